//! Runs the golden scenarios in `tests/scenarios/*.txt`, which contain commands and their expected output.
//!
//! A line that starts with `>` is one log entry, whose operations are separated by ` ; `. The following lines, up to
//! the next command, comment or blank line, are the expected replies and effects. A line that starts with `#` is a
//! comment. `script/mod.rs` lists the commands.
//!
//! After an intended change of behaviour, regenerate the output and review the diff:
//! `QUORATE_BLESS=1 cargo test --workspace --test suite scenarios`

use crate::machine::script::Script;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

fn files() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> = entries.filter(|p| p.extension().is_some_and(|e| e == "txt")).collect();
    files.sort();
    files
}

/// Runs a scenario and returns its text with the expected output replaced by the actual output.
fn run_scenario(text: &str) -> String {
    let mut script = Script::new();
    let mut out = String::new();
    let mut in_output = false;
    for line in text.lines() {
        if let Some(entry) = line.strip_prefix('>') {
            in_output = true;
            let _ = writeln!(out, "{line}");
            for line in script.execute(entry.trim()) {
                let _ = writeln!(out, "{line}");
            }
        } else if line.is_empty() || line.starts_with('#') {
            in_output = false;
            let _ = writeln!(out, "{line}");
        } else {
            assert!(in_output, "line is not a command, a comment or output: {line:?}");
        }
    }
    script.check_replay();
    out
}

/// Describes the first line that differs and the command before it.
fn first_difference(expected: &str, found: &str) -> Option<String> {
    let (mut expected, mut found) = (expected.lines(), found.lines());
    let mut command = "";
    for number in 1.. {
        match (expected.next(), found.next()) {
            (None, None) => return None,
            (Some(a), Some(b)) if a == b => command = if a.starts_with('>') { a } else { command },
            (a, b) => {
                let (a, b) = (a.unwrap_or("(end)"), b.unwrap_or("(end)"));
                return Some(format!("line {number}, after {command:?}:\n  expected {a}\n  found    {b}"));
            }
        }
    }
    None
}

#[test]
fn scenarios_produce_their_expected_output() {
    let bless = std::env::var_os("QUORATE_BLESS").is_some();
    let files = files();
    assert!(!files.is_empty(), "no scenarios were found");
    let mut failures = Vec::new();
    for path in files {
        let expected = fs::read_to_string(&path).unwrap();
        assert!(expected.lines().any(|line| line.starts_with('>')), "{} has no commands", path.display());
        let found = run_scenario(&expected);
        if bless {
            // Write and rename, so that a concurrent test run never reads a partial file.
            let draft = path.with_extension("draft");
            fs::write(&draft, &found).unwrap();
            fs::rename(&draft, &path).unwrap();
        } else if let Some(difference) = first_difference(&expected, &found) {
            failures.push(format!("{}: {difference}", path.display()));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
