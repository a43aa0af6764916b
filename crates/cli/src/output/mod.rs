//! Writes results as text or JSON, and shows progress on a terminal.
//!
//! Throughout this crate, a *document* is the JSON form of a result, which `--output json` prints. It is a
//! message of the API where one exists, and otherwise a type that derives `Serialize`.
//!
//! Control characters are escaped in all output to a terminal, because the text may come from other users. Files
//! and pipes receive the exact bytes.

pub(crate) mod config_failure;
pub(crate) mod failure;
pub(crate) mod json_line;
pub(crate) mod line_ranges;
pub(crate) mod message_text;
pub(crate) mod suggest;
pub(crate) mod terminal;

use crate::output::failure::{Exit, Failure};

use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use std::io::{ErrorKind, IsTerminal, Write};

/// The warning of the commands whose speed users measure. `None` in an optimised build.
pub(crate) const SLOW_BUILD_WARNING: Option<&str> = if cfg!(debug_assertions) {
    Some("this build is not optimised, and several times slower: to measure, use `cargo build --release`")
} else {
    None
};

/// The help heading of options that many commands share. `quorate help` lists these options in one place.
pub(crate) const COMMON_OPTIONS: &str = "Common options";

/// The format of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Tables and sentences.
    Text,
    /// One JSON document per line.
    Json,
}

/// Writes results to standard output and everything else to standard error.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    format: Format,
    stdout_is_terminal: bool,
}

impl Output {
    /// Creates the output of this process.
    pub(crate) fn new(format: Format) -> Self {
        Self { format, stdout_is_terminal: std::io::stdout().is_terminal() }
    }

    /// Whether results are printed as JSON.
    pub(crate) fn is_json(self) -> bool {
        self.format == Format::Json
    }

    /// Writes a result: `text` in the text format, or `document` in the JSON format.
    pub(crate) fn result(self, text: impl AsRef<str>, document: &impl Serialize) -> Result<(), Failure> {
        if self.is_json() { self.document(document) } else { self.text(text) }
    }

    /// Writes a list: a table in the text format, or an array of documents in the JSON format.
    pub(crate) fn list<T: Serialize>(self, items: &[T], columns: &[Column<T>]) -> Result<(), Failure> {
        self.result(table_of(columns, items), &items)
    }

    /// Writes one line that contains text from other users. On a terminal, that text cannot start a new line.
    pub(crate) fn line(self, text: impl AsRef<str>) -> Result<(), Failure> {
        if self.stdout_is_terminal {
            self.text(terminal::escape_line(text.as_ref()))
        } else {
            self.text(text)
        }
    }

    /// Writes text and a line feed.
    pub(crate) fn text(self, text: impl AsRef<str>) -> Result<(), Failure> {
        self.bytes(format!("{}\n", text.as_ref()).as_bytes())
    }

    /// Writes one JSON document and a line feed.
    pub(crate) fn document(self, document: &impl Serialize) -> Result<(), Failure> {
        self.text(to_json(document)?)
    }

    /// Writes bytes, which are escaped only on a terminal.
    pub(crate) fn bytes(self, bytes: &[u8]) -> Result<(), Failure> {
        if self.stdout_is_terminal {
            self.unescaped(terminal::escape(bytes).as_bytes())
        } else {
            self.unescaped(bytes)
        }
    }

    /// Writes bytes even if they control the terminal. The caller must have escaped any text from other users.
    ///
    /// Flushes at once, because `consume` must not ack a message before it is written.
    pub(crate) fn unescaped(self, bytes: &[u8]) -> Result<(), Failure> {
        let mut stdout = std::io::stdout().lock();
        stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(write_failure)
    }

    /// Writes a note to standard error, unless the format is JSON.
    pub(crate) fn note(self, text: impl AsRef<str>) {
        if !self.is_json() {
            write_to_stderr(text.as_ref());
        }
    }

    /// Writes a state that a script may wait for to standard error, in either format.
    pub(crate) fn status(self, text: &str) {
        self.diagnostic(text, &Diagnostic::Status(text));
    }

    /// Writes the [`SLOW_BUILD_WARNING`] to standard error, in either format.
    pub(crate) fn warn_of_slow_build(self) {
        if let Some(warning) = SLOW_BUILD_WARNING {
            self.diagnostic(&format!("warning: {warning}"), &Diagnostic::Warning(warning));
        }
    }

    /// Writes the error of a failed command to standard error, and returns the command's exit status. Writes nothing
    /// for [`Failure::OutputClosed`], which counts as success.
    pub(crate) fn failure(self, failure: &Failure) -> Exit {
        let code = failure.code();
        let message = &failure.to_string();
        let exit = failure.exit();

        if exit != Exit::Success {
            self.diagnostic(
                &format!("error: {code}: {message}"),
                &Diagnostic::Error { code, message, exit: exit as u8 },
            );
        }
        exit
    }

    fn diagnostic(self, text: &str, document: &Diagnostic<'_>) {
        match to_json(document) {
            Ok(json) if self.is_json() => write_to_stderr(&json),
            _ => write_to_stderr(text),
        }
    }

    /// Returns a spinner for work of unknown length. It is hidden in the JSON format, or if standard error is no
    /// terminal.
    pub(crate) fn spinner(self, text: impl Into<String>) -> ProgressBar {
        self.progress(ProgressBar::new_spinner(), "{spinner} {wide_msg}", text)
    }

    /// Returns a progress bar for work of known length. It is hidden in the same cases as [`Self::spinner`].
    pub(crate) fn bar(self, length: u64, text: impl Into<String>) -> ProgressBar {
        self.progress(ProgressBar::new(length), "{spinner} [{elapsed_precise}] {bar:24} {wide_msg}", text)
    }

    fn progress(self, bar: ProgressBar, template: &str, text: impl Into<String>) -> ProgressBar {
        if self.is_json() {
            return ProgressBar::hidden();
        }
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.set_message(text.into());
        bar.enable_steady_tick(std::time::Duration::from_millis(120));
        bar
    }
}

/// A document on standard error.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Diagnostic<'a> {
    Status(&'a str),
    Warning(&'a str),
    Error { code: &'a str, message: &'a str, exit: u8 },
}

/// Formats a value as one line of JSON.
pub(crate) fn to_json(value: &impl Serialize) -> Result<String, Failure> {
    serde_json::to_string(value).map_err(|error| Failure::Output(error.into()))
}

/// Converts the error of a write to the command's output.
pub(crate) fn write_failure(error: std::io::Error) -> Failure {
    if error.kind() == ErrorKind::BrokenPipe { Failure::OutputClosed } else { Failure::Output(error) }
}

/// A number with its noun, such as "1 message" or "2 messages".
pub(crate) fn counted(number: impl Into<u64>, noun: &str) -> String {
    match number.into() {
        1 => format!("1 {noun}"),
        number => format!("{number} {noun}s"),
    }
}

fn write_to_stderr(text: &str) {
    let mut stderr = std::io::stderr();
    let text = if stderr.is_terminal() { terminal::escape(text.as_bytes()) } else { text.to_owned() };
    // A failure to write to standard error cannot be reported anywhere.
    let _ = writeln!(stderr, "{text}");
}

/// A column of a table: its heading, and the function that formats an item's cell.
pub(crate) type Column<T> = (&'static str, fn(&T) -> String);

/// Formats a [`table`] with one row for each item.
pub(crate) fn table_of<'a, T: 'a>(columns: &[Column<T>], items: impl IntoIterator<Item = &'a T>) -> String {
    let header: Vec<&str> = columns.iter().map(|(heading, _)| *heading).collect();
    let row = |item| columns.iter().map(|(_, cell)| cell(item)).collect();
    table(&header, items.into_iter().map(row).collect())
}

/// Formats a table without borders, so that it is easy to read and to process with tools such as `awk`.
pub(crate) fn table(header: &[&str], rows: Vec<Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header).add_rows(rows);
    // Remove the padding that would separate the first column from a border.
    let lines = table.lines().map(|line| line.strip_prefix(' ').unwrap_or(&line).trim_end().to_owned());
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_lines_up_without_trailing_blanks() {
        let text =
            table(&["NAME", "N"], vec![vec!["a".into(), "1".into()], vec!["long".into(), "22".into()]]);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 3);
        assert_eq!(lines[1].find('1'), lines[2].find("22"));
        assert!(lines.iter().all(|l| !l.ends_with(' ')));
    }
}
