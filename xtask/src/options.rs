//! The command line of `cargo xtask check`.

use crate::suites::{Due, SUITES, Suite};

#[derive(Default)]
pub(crate) struct Options<'a> {
    pub(crate) suites: Vec<&'static Suite>,
    /// Further arguments for the program of the suite.
    pub(crate) arguments: &'a [&'a str],
    /// Whether a skipped check is a failure.
    pub(crate) is_strict: bool,
    pub(crate) installs_tools: bool,
}

impl<'a> Options<'a> {
    /// The error is a message for the user.
    pub(crate) fn parse(words: &'a [&'a str]) -> Result<Self, String> {
        let mut parts = words.splitn(2, |word| *word == "--");
        let own_words = parts.next().unwrap_or_default();
        let mut options = Self { arguments: parts.next().unwrap_or_default(), ..Self::default() };
        let mut due = Due::Sample;

        for word in own_words {
            match *word {
                "--all" => due = Due::Release,
                "--strict" => options.is_strict = true,
                "--install" => options.installs_tools = true,
                name => {
                    let suite = SUITES.iter().find(|suite| suite.name == name);
                    options.suites.push(suite.ok_or(format!("there is no suite or option `{name}`"))?);
                }
            }
        }

        if options.suites.is_empty() {
            options.suites.extend(SUITES.iter().filter(|suite| [Due::Merge, due].contains(&suite.due)));
        } else if due == Due::Release {
            return Err("--all selects the suites itself: name none".to_owned());
        }

        if options.suites.len() > 1 && !options.arguments.is_empty() {
            return Err("the arguments after `--` are for one suite: name exactly one".to_owned());
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suites::Program;

    #[test]
    fn checks_before_a_merge_and_a_release_include_the_test_command_of_the_readme() {
        assert!(include_str!("../../README.md").contains("\ncargo test --workspace\n"));

        for words in [&[][..], &["--all"]] {
            let suites = Options::parse(words).unwrap().suites;

            assert!(suites.iter().any(|suite| matches!(suite.program, Program::Cargo("test --workspace"))));
            assert_eq!(suites.iter().any(|suite| suite.name == "e2e"), !words.is_empty());
            assert_eq!(suites.iter().any(|suite| suite.name == "e2e-sample"), words.is_empty());
        }
    }

    #[test]
    fn arguments_need_exactly_one_known_suite() {
        assert_eq!(Options::parse(&["mqtt", "--", "--all", "--"]).unwrap().arguments, ["--all", "--"]);

        for words in [&["mqqt"][..], &["--", "-k"], &["mqtt", "amqp", "--", "-k"], &["mqtt", "--all"]] {
            assert!(Options::parse(words).is_err(), "{words:?}");
        }
    }
}
