//! Decides whether the pattern of a binding stays within the `read` expression of a topic permission.
//!
//! RabbitMQ tests only the text of the pattern. That suffices for an expression that lists what is allowed. But the text `#` also
//! passes an expression that excludes some keys, such as `^(?!secret\.)`, and the binding would then receive them.

use regex_automata::Input;
use regex_automata::hybrid::dfa::DFA;

/// The length of the word that finds a limit such as `.{1,3}`.
const LONG_WORD: usize = 64;

/// Whether a binding with this pattern is allowed. `matches` tests a text against `regex`.
pub(super) fn allows_pattern(regex: &str, pattern: &str, matches: impl Fn(&str) -> bool) -> bool {
    let Some(wildcard) = pattern.find(['*', '#']) else { return matches(pattern) };

    let mut look_aheads = regex.match_indices("(?!").map(|(start, _)| start);
    let is_spelled_out = |index: usize| {
        (regex.contains('#') || regex.contains(r"\*"))
            && ["~", "x"]
                .iter()
                .all(|other| !matches(&[&pattern[..index], other, &pattern[index + 1..]].concat()))
    };

    // A wildcard that the expression demands stays in the examples. The others become placeholders.
    let template = String::from_iter(pattern.char_indices().map(|(index, character)| match character {
        '*' if !is_spelled_out(index) => "\0",
        '#' if !is_spelled_out(index) => "\0.\0",
        _ => &pattern[index..index + character.len_utf8()],
    }));
    if !template.contains('\0') {
        return matches(pattern);
    }
    let example = |character: char| template.replace('\0', &character.to_string());
    let mut examples = (' '..='~').filter(|character| *character != '.').map(example);

    let has_negated_class = ["[^", r"\D", r"\W", r"\S", r"\P"].iter().any(|class| regex.contains(class));

    // If the wildcard has only passed for any one character, then longer keys must pass too.
    let allows_long_keys = || {
        !matches(&pattern.replace(['*', '#'], "~"))
            || matches(&example('~').replace('~', &"~".repeat(LONG_WORD)))
    };

    matches(pattern)
        && allows_long_keys()
        && !regex.contains("(?<!")
        && look_aheads.all(|start| is_irrelevant(regex, start, &pattern[..wildcard]) == Some(true))
        && (!has_negated_class || examples.all(|key| matches(&key)))
}

/// Whether the negative look-ahead at `start` excludes no key with this prefix. `None` if that is unknown.
fn is_irrelevant(regex: &str, start: usize, prefix: &str) -> Option<bool> {
    // An excluded key matches the expression up to the end of the look-ahead, without its negation.
    let positive = format!("{}(?:{}", regex[..start].replace("(?!", "(?:|"), &regex[start + "(?!".len()..]);
    let behind = positive.len() - (regex.len() - start);
    let mut ends = positive.match_indices(')').map(|(end, _)| end).filter(|end| *end > behind);
    let excluded = ends.find_map(|end| DFA::new(&positive[..=end]).ok())?;

    // A look-ahead within a group can be repeated, or be followed by more of that group.
    if DFA::new(&positive[..behind]).is_err() {
        return None;
    }

    let mut cache = excluded.create_cache();
    let mut state = excluded.start_state_forward(&mut cache, &Input::new(prefix)).ok()?;
    for byte in prefix.bytes() {
        // `a.#` also matches the key `a`.
        if state.is_match() || (byte == b'.' && excluded.next_eoi_state(&mut cache, state).ok()?.is_match()) {
            return Some(false);
        }
        state = excluded.next_state(&mut cache, state, byte).ok()?;
    }
    Some(state.is_dead())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_is_refused_if_it_can_match_an_excluded_key() {
        for (regex, allowed, refused) in [
            (r"^ann\.", "ann.#", "#"),
            (r"^a\.\*$", "a.*", "a.#"),
            (r"^(?!secret\.)", "public.#", "#"),
            (r"^(?!secret\.).*", "sec.*", "*.code"),
            (r"^(?!secret$)", "public.#", "secret.#"),
            (r"^(?!a\.)(?!(b|c)\.x)", "b.y.#", "c.*"),
            (r"^orders\.(?!eu\.)", "orders.us.#", "orders.*.new"),
            (r"^(?!.*secret)", "public.news", "public.#"),
            (r"^((?!secret).)*$", "public.news", "public.#"),
            (r"(?<!\.secret)$", "public.news", "public.*"),
            (r"^a\.[^.]+$", "a.*", "a.#"),
            (r"^[^s]", "a.#", "*.a"),
            (r"^(cmd\.#|news\.(?!internal).*)$", "cmd.#", "news.#"),
            (r"^[^s][^.]*\.#$", "a.#", "*.#"),
            (r"^a\.\D+$", "a.b", "a.*"),
            (r"^a\..{1,3}$", "a.b", "a.*"),
        ] {
            let compiled = fancy_regex::Regex::new(regex).unwrap();
            let allows = |pattern| allows_pattern(regex, pattern, |text| compiled.is_match(text).unwrap());
            assert_eq!([allowed, refused].map(allows), [true, false], "{regex}");
        }
    }
}
