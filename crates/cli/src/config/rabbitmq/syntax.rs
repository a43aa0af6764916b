//! The two syntaxes of RabbitMQ's configuration: lines of `key = value`, and Erlang terms.

/// The keys that list the nodes of a cluster begin with this.
pub(super) const NODES_PREFIX: &str = "cluster_formation.classic_config.nodes.";

/// The characters around the words of Erlang terms, including the quotes that shells leave.
const ERLANG_PUNCTUATION: &str = "{}[]<>,\"'\\";

/// One setting, with its key in `rabbitmq.conf`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    pub(crate) key: String,
    pub(crate) value: String,
}

/// Parses a `rabbitmq.conf`. The error is the number of an invalid line.
pub(crate) fn parse_conf(text: &str) -> Result<Vec<Setting>, usize> {
    // A lone CR also ends a line, so that a comment cannot hide the settings after it.
    let lines = (1..).zip(text.lines().flat_map(|line| line.split('\r')).map(str::trim));

    lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .map(|(number, line)| parse_line(line).ok_or(number))
        .collect()
}

/// `#` begins a comment, except within single quotes. Double quotes are part of the value.
fn parse_line(line: &str) -> Option<Setting> {
    let (key, rest) = line.split_once('=')?;
    let key = key.trim_end();
    if !key.chars().all(|character| character.is_ascii_alphanumeric() || "_-.\\".contains(character)) {
        return None;
    }

    let rest = rest.trim_start();
    let value = match rest.strip_prefix('\'').and_then(|quoted| quoted.split_once('\'')) {
        Some((quoted, _)) => quoted,
        None => rest.split('#').next().filter(|value| !value.is_empty())?.trim_end(),
    };
    Some(Setting { key: key.to_owned(), value: value.to_owned() })
}

/// Finds the definitions file and the nodes in a file of Erlang terms, or in the arguments of Erlang. In both, a value is the word
/// after its name.
pub(crate) fn scan_erlang(text: &str) -> Vec<Setting> {
    let is_separator = |character: char| character.is_whitespace() || ERLANG_PUNCTUATION.contains(character);
    let code = text.split(['\r', '\n']).filter_map(|line| line.split('%').next());
    let mut words = code.flat_map(|line| line.split(is_separator)).filter(|word| !word.is_empty()).peekable();

    let mut settings = Vec::new();
    let mut key_prefix = "";
    while let Some(word) = words.next() {
        match word.trim_start_matches('-') {
            "rabbit" => key_prefix = "",
            "rabbitmq_management" => key_prefix = "management.",
            "load_definitions" => {
                let key = format!("{key_prefix}load_definitions");
                settings.extend(words.next().map(|path| Setting { key, value: path.to_owned() }));
            }
            "cluster_nodes" => {
                while let Some(node) = words.next_if(|word| word.contains('@')) {
                    settings.push(Setting { key: format!("{NODES_PREFIX}{node}"), value: node.to_owned() });
                }
            }
            _ => {}
        }
    }
    settings
}

/// Replaces each `$(NAME)` with the value of that variable. The error is the name of a missing one.
pub(crate) fn substitute(value: &str, variable: impl Fn(&str) -> Option<String>) -> Result<String, &str> {
    let mut result = String::new();
    let mut rest = value;

    while let Some((before, mention)) = rest.split_once("$(")
        && let Some((name, after)) = mention.split_once(')')
    {
        result += before;
        result += &variable(name).ok_or(name)?;
        rest = after;
    }
    Ok(result + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(settings: Vec<Setting>) -> Vec<String> {
        settings.into_iter().map(|Setting { key, value }| format!("{key}={value}")).collect()
    }

    #[test]
    fn conf_has_comments_and_single_quotes() {
        let text = "# a = 1\r\n\r\n b.c=two words # why\r\nd = 'x#y ' # why\ne = \"x=y\"\nf = x#y";

        assert_eq!(lines(parse_conf(text).unwrap()), ["b.c=two words", "d=x#y ", "e=\"x=y\"", "f=x"]);
        assert_eq!(parse_conf("a = 1\n\nload_definitions: /a.json"), Err(3));
        assert_eq!(parse_conf("# why\rload_definitions ="), Err(2));
    }

    #[test]
    fn erlang_names_the_definitions_in_arguments_and_in_terms() {
        for text in [
            r#"+S 2:2 -rabbitmq_management load_definitions "/a.json" -rabbit log []"#,
            r#"-rabbitmq_management load_definitions \"/a.json\""#,
            "[{rabbit, []}, % {load_definitions, \"/old\"}\n{rabbitmq_management, [{load_definitions,\n\"/a.json\"}]}].",
        ] {
            assert_eq!(lines(scan_erlang(text)), ["management.load_definitions=/a.json"], "{text}");
        }
        assert_eq!(scan_erlang("[{rabbit, [{cluster_nodes, {['rabbit@a', 'rabbit@b'], disc}}]}].").len(), 2);
    }

    #[test]
    fn variables_are_substituted_once() {
        let variable = |name: &str| (name == "A").then(|| "$(B)".to_owned());

        assert_eq!(substitute("x$(A)y$(", variable).unwrap(), "x$(B)y$(");
        assert_eq!(substitute("$(A)$(B)", variable), Err("B"));
    }
}
