//! Limits the length of files, so that they stay readable. Clippy's `too_many_lines` limits functions.

use crate::source::{Scope, Source, Violation};
use crate::workspace::Document;

/// The most lines in a file, excluding tests. Aim for 150 and consider a split at 400.
const FILE_LINES_MAX: usize = 600;
/// The most lines in the README, so that a visitor reads all of it.
const README_LINES_MAX: usize = 130;

pub fn check_file(source: &Source) -> Vec<Violation> {
    if source.scope == Scope::Test {
        return Vec::new();
    }
    let lines = source.text.lines().count() - source.test_lines;
    let what =
        format!("{lines} lines without tests; the limit is {FILE_LINES_MAX}: split the file by subject");
    if lines > FILE_LINES_MAX { vec![source.violation(1, what)] } else { Vec::new() }
}

pub fn check_readme(readme: &Document) -> Vec<Violation> {
    let lines = readme.text.lines().count();
    if lines <= README_LINES_MAX {
        return Vec::new();
    }

    let message = format!("{lines} lines; the limit is {README_LINES_MAX}: move details to docs/");
    vec![Violation { path: readme.path.clone(), line: 1, message }]
}

#[test]
fn long_file_is_reported_without_counting_tests() {
    let long = |lines: usize| "// line\n".repeat(lines);
    assert!(check_file(&Source::snippet("x", "src/x.rs", &long(600))).is_empty());
    assert_eq!(check_file(&Source::snippet("x", "src/x.rs", &long(601))).len(), 1);
    let tests = format!("{}#[cfg(test)]\nmod tests {{\n{}}}\n", long(590), long(500));
    assert!(check_file(&Source::snippet("x", "src/x.rs", &tests)).is_empty());
}
