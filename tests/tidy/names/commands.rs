//! Extracts commands, options, their values and their variables from the command reference, which is generated from
//! `--help`.

use super::name::{Name, sorted_lines};
use super::read;
use super::serde_types::attribute_option;
use crate::workspace::Workspace;
use anyhow::Result;
use syn::Item;

/// The deepest indentation of the first line of an option or an argument. Descriptions have a deeper one.
const ENTRY_INDENT_MAX: usize = 6;

pub fn in_reference(workspace: &Workspace) -> Result<Vec<Name>> {
    Ok(parse_reference(&read(workspace, "docs/reference/cli.md")?))
}

/// Returns the second names of commands, which have no section in the reference.
pub fn aliases(workspace: &Workspace) -> Result<Vec<Name>> {
    let mut names = Vec::new();

    for item in workspace.shipped_items("cli") {
        let Item::Enum(commands) = item else { continue };
        for command in &commands.variants {
            let alias = attribute_option(&command.attrs, "command", "visible_alias");
            names.extend(alias.map(|alias| Name::new("command alias", alias)));
        }
    }
    Ok(names)
}

fn parse_reference(page: &str) -> Vec<Name> {
    let mut names = Vec::new();

    for section in page.split("\n##").skip(1) {
        let (heading, help) = section.split_once('\n').unwrap_or((section, ""));
        let command = match heading.trim_start_matches(['#', ' ']) {
            "Common options" => "quorate",
            command => command,
        };

        names.push(Name::new("command", command));
        names.extend(entries(help).iter().flat_map(|entry| parse_entry(command, entry)));
    }
    names
}

/// Returns the lines of each option and argument.
fn entries(help: &str) -> Vec<Vec<&str>> {
    let mut entries: Vec<Vec<&str>> = Vec::new();
    let mut is_in_entry = false;

    for line in help.lines().filter(|line| !line.is_empty()) {
        let text = line.trim_start();
        let indent = line.len() - text.len();

        if indent <= ENTRY_INDENT_MAX {
            is_in_entry = indent > 0 && text.starts_with(['-', '<', '[']);
            entries.extend(is_in_entry.then(|| vec![text]));
        } else if let Some(entry) = entries.last_mut().filter(|_| is_in_entry) {
            entry.push(text);
        }
    }
    entries
}

fn parse_entry(command: &str, lines: &[&str]) -> Vec<Name> {
    let text = lines.join(" ");
    let words = lines[0].split(' ').take_while(|word| word.starts_with('-'));
    let flags: Vec<&str> = words.filter_map(|word| word.split([',', '[', '=', '.']).next()).collect();

    // The placeholder of a positional argument is no name, because users do not type it.
    let owner = flags.last().map_or(command.to_owned(), |flag| format!("{command} {flag}"));
    let options = [flags, note(&text, "alias"), note(&text, "aliases")].concat();
    let values = [note(&text, "possible values"), note(&text, "one of"), described_values(lines)].concat();

    let mut names = Vec::new();
    names.extend(options.iter().map(|option| Name::new("option", format!("{command} {option}"))));
    names.extend(values.iter().map(|value| Name::new("option value", format!("{owner} {value}"))));
    names.extend(
        note(&text, "env").iter().map(|name| Name::new("option variable", format!("{owner} {name}"))),
    );
    names
}

/// Returns the items of a note such as `[possible values: text, json]`.
fn note<'a>(text: &'a str, label: &str) -> Vec<&'a str> {
    let items = text.split_once(&format!("[{label}: ")).and_then(|(_, rest)| rest.split_once(']'));

    items.map_or_else(Vec::new, |(items, _)| items.split(", ").collect())
}

/// Returns the values that have a line with a description each.
fn described_values<'a>(lines: &[&'a str]) -> Vec<&'a str> {
    let list = lines.iter().skip_while(|line| **line != "Possible values:");

    list.filter_map(|line| line.strip_prefix("- ")?.split(':').next()).collect()
}

#[test]
fn both_layouts_of_the_help_are_read() {
    let page = "
## Common options
  -o, --output <FORMAT>  Format, unlike --raw [env: QUORATE_OUTPUT] [possible values: text,
                         json]

### quorate queue bind
Arguments:
  <SHELL>  Shell [possible values: zsh]
Options:
      --join[=<BOOL>]
          --data-dir overrides this.

          [alias: --add]
      --match <MODE>
          Possible values:
          - all: All headers
Examples:
  quorate queue bind --example
";

    assert_eq!(
        sorted_lines(parse_reference(page)),
        [
            "command: quorate",
            "command: quorate queue bind",
            "option value: quorate --output json",
            "option value: quorate --output text",
            "option value: quorate queue bind --match all",
            "option value: quorate queue bind zsh",
            "option variable: quorate --output QUORATE_OUTPUT",
            "option: quorate --output",
            "option: quorate -o",
            "option: quorate queue bind --add",
            "option: quorate queue bind --join",
            "option: quorate queue bind --match",
        ]
    );
}
