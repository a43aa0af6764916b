//! Generates the command reference and the lists of settings in `docs/`, and checks that they are up to date.
//!
//! Each page starts with a hand-written introduction. Everything below [`MARKER`] is generated. To update the pages:
//!
//! `QUORATE_BLESS=1 cargo test --workspace --lib generated_docs`

use crate::app::help;
use crate::config::{RawSettings, Settings};
use clap::error::ErrorKind;
use clap::{Arg, Args, Command};
use quorate_topology::table::IGNORED_POLICY_KEYS;
use quorate_topology::{Combine, Family, Form, Setting, ValueKind};
use std::path::Path;
use toml::Table;

/// The line that ends the introduction of a page.
const MARKER: &str =
    "<!-- Generated below this line: QUORATE_BLESS=1 cargo test --workspace --lib generated_docs -->\n";

/// A fixed width, so that the pages do not depend on the terminal.
const WIDTH: usize = 110;

#[test]
fn command_reference_is_up_to_date() {
    let root = without_env_values(help::command()).term_width(WIDTH);
    let mut text = help_section(&root, &["quorate"]);
    let options = help::render_common_options(Command::new("options").term_width(WIDTH));
    text += &section("## Common options", &options);
    for command in root.get_subcommands().filter(|command| command.get_name() != "options") {
        text += &command_sections(&root, command, &["quorate"]);
    }
    check_page("reference/cli.md", &text);
}

#[test]
fn list_of_settings_is_up_to_date() {
    let defaults = Table::try_from(Settings::resolve(RawSettings::default()).unwrap().effective).unwrap();
    let serve = RawSettings::augment_args(Command::new("serve"));
    let mut text = String::new();
    let mut heading = String::new();
    for argument in serve.get_arguments() {
        let (table, key) = toml_key(argument, &defaults);
        let next = table.map_or("Top-level settings".to_owned(), |table| format!("Section `[{table}]`"));
        if next != heading {
            heading = next;
            text += &format!("\n## {heading}\n\n");
            text +=
                "| Setting | Flag and environment variable | Default | Description |\n|---|---|---|---|\n";
        }
        let default = table.map_or(defaults.get(key), |table| defaults[table].get(key));
        text += &setting_row(argument, key, default);
    }
    check_page("operations/configuration.md", &text);
}

#[test]
fn settings_of_queues_and_topics_are_up_to_date() {
    let mut text = String::new();

    for (heading, family) in [("Queues", Family::Queue), ("Topics", Family::Topic)] {
        text += &format!("\n## {heading}\n\n");
        text += "| Key | In AMQP | Value | Default | Types | With a policy | Description |\n|---|---|---|---|---|---|---|\n";
        text.extend(family.settings().map(|setting| object_setting_row(setting, family)));
    }

    let ignored = Vec::from_iter(IGNORED_POLICY_KEYS.iter().map(|(key, _)| format!("- `{key}`\n")));
    text += &format!("\n## Policy keys without an effect\n\n{}", ignored.concat());
    check_page("reference/settings.md", &text);
}

fn object_setting_row(setting: &Setting, family: Family) -> String {
    let Setting { key, summary, details, .. } = setting;
    let in_amqp = match setting.form {
        Form::Field(name) => format!("field `{name}`"),
        _ => setting.argument().map_or("only in policies".to_owned(), |name| format!("`{name}`")),
    };
    let value = if let ValueKind::Choice(words) = setting.kind {
        words.join(", ")
    } else {
        setting.kind.placeholder().to_owned()
    };
    let types = Vec::from_iter(
        setting.types.iter().filter(|object| object.family() == family).map(|object| object.name()),
    );
    let policy = match setting.policy {
        None => "-",
        Some(Combine::Lower) => "lower",
        Some(Combine::Own) => "own",
        Some(Combine::Policy) => "policy",
    };
    let description = format!("{summary}. {details}");
    let fixed = if setting.is_fixed { " Cannot be changed." } else { "" };

    format!(
        "| `{key}` | {in_amqp} | {value} | {} | {} | {policy} | {}{fixed} |\n",
        setting.describe_defaults(),
        types.join(", "),
        description.trim_end()
    )
}

/// Compares the generated part of a page with `generated`, or replaces it if `QUORATE_BLESS` is set.
fn check_page(page: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page);
    let text = std::fs::read_to_string(&path).unwrap();
    let (introduction, current) = text.split_once(MARKER).expect("the page contains the marker");
    if std::env::var_os("QUORATE_BLESS").is_some() {
        std::fs::write(&path, format!("{introduction}{MARKER}{generated}")).unwrap();
    } else {
        assert!(current == generated, "docs/{page} is out of date: run this test with QUORATE_BLESS=1");
    }
}

/// Keeps the current values of environment variables out of the help.
fn without_env_values(command: Command) -> Command {
    command.mut_args(|argument| argument.hide_env_values(true)).mut_subcommands(without_env_values)
}

/// Returns the sections of `command` and of its subcommands. `parents` are the words that precede its name.
fn command_sections(root: &Command, command: &Command, parents: &[&str]) -> String {
    if command.is_hide_set() {
        return String::new();
    }
    let words = [parents, &[command.get_name()]].concat();
    let inner: String =
        command.get_subcommands().map(|inner| command_sections(root, inner, &words)).collect();
    help_section(root, &words) + &inner
}

/// Returns a section with the output of `--help` for the command line `words`.
fn help_section(root: &Command, words: &[&str]) -> String {
    let help = root.clone().try_get_matches_from([words, &["--help"]].concat()).unwrap_err();
    assert_eq!(help.kind(), ErrorKind::DisplayHelp, "{help}");
    let level = if words.len() > 2 { "###" } else { "##" };
    section(&format!("{level} {}", words.join(" ")), &without_common_options(&help.to_string()))
}

/// Removes the options that every command repeats, because the page describes them once.
fn without_common_options(help: &str) -> String {
    let without_help_option = help.split("\n\n").map(|paragraph| {
        let lines = paragraph.lines().filter(|line| {
            !line.trim_start().starts_with("-h, --help") && !line.trim_start().starts_with("Print help")
        });
        lines.collect::<Vec<_>>().join("\n")
    });

    let paragraphs: Vec<String> = without_help_option
        .filter(|text| !text.is_empty() && text != "Options:" && !text.starts_with("Common options (see"))
        .collect();
    paragraphs.join("\n\n")
}

fn section(heading: &str, help: &str) -> String {
    let lines: Vec<&str> = help.trim_end().lines().map(str::trim_end).collect();
    format!("\n{heading}\n\n```text\n{}\n```\n", lines.join("\n"))
}

/// Returns the table and the key of a setting in the configuration file.
///
/// An argument's id is either `table.key` or only the key. In the second case, the defaults show which table has the key.
fn toml_key<'a>(argument: &'a Arg, defaults: &'a Table) -> (Option<&'a str>, &'a str) {
    let id = argument.get_id().as_str();
    if let Some((table, key)) = id.split_once('.') {
        return (Some(table), key);
    }
    let table = defaults.iter().find(|(_, value)| value.get(id).is_some());
    (table.map(|(name, _)| name.as_str()), id)
}

fn setting_row(argument: &Arg, key: &str, default: Option<&toml::Value>) -> String {
    let flag = argument.get_long().unwrap();
    let variable = argument.get_env().unwrap().to_string_lossy();
    let help = argument.get_long_help().or(argument.get_help()).unwrap().to_string();
    let mut description = help.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut default = default.map_or("not set".to_owned(), |value| format!("`{value}`"));
    // Some help texts describe their default in words.
    if let Some((before, rest)) = description.split_once(" [default: ") {
        let (words, after) = rest.split_once(']').unwrap();
        default = words.to_owned();
        description = format!("{before}{after}");
    }
    let description = description.trim_end_matches('.');
    format!("| `{key}` | `--{flag}`<br>`{variable}` | {default} | {description}. |\n")
}
