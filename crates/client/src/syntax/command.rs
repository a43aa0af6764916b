//! `quorate` commands that an operator can paste into a shell.

use std::fmt::{self, Display};

/// A command line. Its text is quoted for the shell, so that no argument can run as code or count as an option.
#[derive(Clone, Debug)]
pub struct Command {
    subcommand: String,
    arguments: Vec<String>,
    /// Already quoted.
    options: Vec<String>,
}

impl Command {
    /// `subcommand` is the part after `quorate`, such as `queue purge`. It is not quoted.
    pub fn new(subcommand: &str) -> Self {
        Self { subcommand: subcommand.to_owned(), arguments: Vec::new(), options: Vec::new() }
    }

    /// Appends a positional argument.
    #[must_use]
    pub fn argument(mut self, value: impl Display) -> Self {
        self.arguments.push(value.to_string());
        self
    }

    /// Appends `--name value`.
    #[must_use]
    pub fn option(mut self, name: &str, value: impl Display) -> Self {
        let value = value.to_string();
        // A value such as `-x` would count as an option, and an option such as `--compact` needs `=` before its value.
        let needs_equals_sign = value.starts_with('-') || ["true", "false"].contains(&value.as_str());
        self.options.push(format!("--{name}{}{}", if needs_equals_sign { '=' } else { ' ' }, quote(&value)));
        self
    }

    /// Appends `--vhost NAME`.
    #[must_use]
    pub fn vhost(self, vhost: &str) -> Self {
        self.option("vhost", vhost)
    }

    /// Appends `--name value` once for each value. An `Option` appends it only if it is `Some`.
    #[must_use]
    pub fn options(self, name: &str, values: impl IntoIterator<Item: Display>) -> Self {
        values.into_iter().fold(self, |command, value| command.option(name, value))
    }

    /// Appends `--name` if `is_set` is true.
    #[must_use]
    pub fn flag(mut self, name: &str, is_set: bool) -> Self {
        self.options.extend(is_set.then(|| format!("--{name}")));
        self
    }
}

impl Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = self.arguments.iter().map(|argument| quote(argument));
        let options = self.options.iter().cloned();
        let words: Vec<String> = if self.arguments.iter().any(|argument| argument.starts_with('-')) {
            options.chain(["--".to_owned()]).chain(arguments).collect()
        } else {
            arguments.chain(options).collect()
        };
        write!(f, "quorate {}", self.subcommand)?;
        words.iter().try_for_each(|word| write!(f, " {word}"))
    }
}

/// Quotes one word for the shell. The result is one line of visible characters.
///
/// Quoting libraries keep control characters as they are, but a terminal would act on them when they are pasted. Here they
/// are written as `$'\x1b'` (POSIX.1-2024, bash and zsh). No backslash precedes a quote inside quotes, so the word is also
/// harmless in a shell with other rules.
fn quote(word: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "_.,:/@=+-".contains(character);
    if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain) {
        return word.to_owned();
    }
    let quote_character = |character: char| match character {
        '\'' | '\\' => format!("'\\{character}'"),
        '\n' => "'$'\\n''".to_owned(),
        _ if is_invisible(character) => {
            let escapes: String =
                character.to_string().bytes().map(|byte| format!("\\x{byte:02x}")).collect();
            format!("'$'{escapes}''")
        }
        _ => character.to_string(),
    };
    format!("'{}'", word.chars().map(quote_character).collect::<String>())
}

/// Whether a character is a control or direction character, has no width, or looks like a space without being one.
pub fn is_invisible(character: char) -> bool {
    character.is_control()
        || (character.is_whitespace() && character != ' ')
        || matches!(character, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}')
        || matches!(character, '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{e0000}'..='\u{e007f}')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a command in bash, with a function in place of the program, and returns the arguments that arrive.
    fn arguments_after_shell(command: &Command) -> Vec<String> {
        let script = format!("quorate() {{ printf '%s\\0' \"$@\"; }}; {command}");
        let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
        assert!(output.status.success(), "{script}");
        String::from_utf8(output.stdout).unwrap().split_terminator('\0').map(str::to_owned).collect()
    }

    #[test]
    fn hostile_text_reaches_the_program_unchanged() {
        let texts = [
            "it's \"$(exit 7)\" `exit 7`",
            "a\nexit 7\r\t",
            "\\'; exit 7 #",
            "\u{202e}\u{1b}[2J é",
            "*",
            "~",
            "",
        ];
        for text in texts {
            let command = Command::new("publish").argument(text).option("key", text);
            assert!(!command.to_string().contains(is_invisible), "{command}");
            assert_eq!(arguments_after_shell(&command), ["publish", text, "--key", text]);
        }
    }

    #[test]
    fn text_with_a_leading_dash_does_not_become_an_option() {
        let command = Command::new("publish").argument("orders").argument("--file=x").option("key", "-k");
        assert_eq!(command.to_string(), "quorate publish --key=-k -- orders --file=x");
    }
}
