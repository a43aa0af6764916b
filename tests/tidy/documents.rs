//! Checks that the tests and files which documents refer to exist, so that a rename cannot leave a guarantee without
//! its test.

use crate::source::{Runner, Source, Violation, is_test_only};
use crate::workspace::Document;
use proc_macro2::{TokenStream, TokenTree};
use std::collections::BTreeSet;
use std::path::Path;
use syn::visit::{self, Visit};
use syn::{ItemFn, Macro};

/// The header of table columns that name tests.
const TEST_COLUMN: &str = "held by";

/// Reports names in backquotes that are not tests, in table columns with the header [`TEST_COLUMN`].
pub fn tests_exist(document: &Document, sources: &[Source]) -> Vec<Violation> {
    let known = test_names(sources.iter());
    let missing = referenced_tests(&document.text).into_iter().filter(|(_, name)| !known.contains(name));
    missing
        .map(|(line, name)| Violation {
            path: document.path.clone(),
            line,
            message: format!("there is no test `{name}`"),
        })
        .collect()
}

/// The rules of ARCHITECTURE.md for which `cargo test` runs no test.
pub fn rules_without_default_test(sources: &[Source]) -> Vec<u32> {
    const RULES: u32 = 12;

    let names = test_names(sources.iter().filter(|source| source.runner == Runner::CargoTest));
    let has_test = |rule: &u32| names.iter().any(|name| name.starts_with(&format!("rule_{rule}_")));

    (1..=RULES).filter(|rule| !has_test(rule)).collect()
}

/// Reports links to files of this repository that do not exist.
pub fn links_resolve(document: &Document, exists: impl Fn(&Path) -> bool) -> Vec<Violation> {
    let mut broken = Vec::new();
    for (number, line) in document.text.lines().enumerate() {
        for rest in line.split("](").skip(1) {
            let target = rest.split([')', '#']).next().unwrap_or_default();
            let is_external = target.is_empty() || target.contains("://");
            let path = document.path.parent().unwrap_or(Path::new("")).join(target);
            if !is_external && !exists(&path) {
                let message = format!("the link to {target} is broken");
                broken.push(Violation { path: document.path.clone(), line: number + 1, message });
            }
        }
    }
    broken
}

/// Returns the test names in a document's tables, with their line numbers.
fn referenced_tests(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut columns: Vec<bool> = Vec::new();
    for (number, line) in text.lines().enumerate() {
        if !line.starts_with('|') {
            columns.clear();
            continue;
        }
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        if columns.is_empty() {
            columns = cells.iter().map(|cell| cell.eq_ignore_ascii_case(TEST_COLUMN)).collect();
            continue;
        }
        let marked = cells.iter().zip(&columns).filter(|(_, marked)| **marked);
        let names = marked.flat_map(|(cell, _)| cell.split('`').skip(1).step_by(2));
        found.extend(names.map(|name| (number + 1, name.to_owned())));
    }
    found
}

fn test_names<'a>(sources: impl Iterator<Item = &'a Source>) -> BTreeSet<String> {
    let mut finder = TestFinder::default();
    for source in sources {
        finder.visit_file(&source.syntax);
    }
    finder.names
}

#[derive(Default)]
struct TestFinder {
    names: BTreeSet<String>,
}

impl TestFinder {
    /// Collects tests that a macro generates (`proptest!`, a contract suite). Every `fn name` in its tokens counts.
    fn scan(&mut self, tokens: TokenStream) {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        for pair in tokens.windows(2) {
            if let [TokenTree::Ident(keyword), TokenTree::Ident(name)] = pair
                && keyword == "fn"
            {
                self.names.insert(name.to_string());
            }
        }
        for token in tokens {
            if let TokenTree::Group(group) = token {
                self.scan(group.stream());
            }
        }
    }
}

impl<'ast> Visit<'ast> for TestFinder {
    fn visit_item_fn(&mut self, function: &'ast ItemFn) {
        if is_test_only(&function.attrs) {
            self.names.insert(function.sig.ident.to_string());
        }
        visit::visit_item_fn(self, function);
    }

    fn visit_macro(&mut self, call: &'ast Macro) {
        self.scan(call.tokens.clone());
    }
}

#[test]
fn reference_to_missing_test_is_reported() {
    let source = Source::snippet(
        "x",
        "src/x.rs",
        "#[test] fn there() {} #[tokio::test] async fn also() {} fn helper() {} proptest! { #[test] fn prop(a in 0..9) {} }",
    );
    let check = |table: &str| {
        let text = format!("`prose` is free\n\n| rule | held by |\n|---|---|\n{table}\n");
        tests_exist(&Document { path: "A.md".into(), text }, std::slice::from_ref(&source)).len()
    };
    assert_eq!(check("| `one` | `there`, `also`, `prop` |"), 0);
    assert_eq!(check("| `one` | `missing` |"), 1);
    assert_eq!(check("| one | `helper` |"), 1, "a helper function must not count as a test");
}

#[test]
fn broken_link_is_reported() {
    let check = |text: &str| {
        let document = Document { path: "docs/a.md".into(), text: text.to_owned() };
        links_resolve(&document, |path| path == Path::new("docs/b.md")).len()
    };
    assert_eq!(
        check("see [b](b.md), [there](b.md#part), [above](#here) and [elsewhere](https://example.org/c.md)"),
        0
    );
    assert_eq!(check("see [b](b.md) and [c](c.md)"), 1);
}
