//! Checks that docs/reference/errors.md explains every error code that a caller can receive.

use crate::source::{Source, Violation};
use crate::workspace::Document;
use quorate_types::{Kind, Reason};
use syn::LitStr;
use syn::visit::Visit;

/// The heading of the section for one kind of reason.
const fn heading(kind: Kind) -> &'static str {
    match kind {
        Kind::Refused => "## Refused",
        Kind::Retryable => "## Retryable",
        Kind::Fatal => "## Fatal",
    }
}

/// Reports reasons that have no row in the section for their kind.
pub fn documented(document: &Document, reasons: &[Reason]) -> Vec<Violation> {
    let explained = |reason: &&Reason| {
        let section = document.text.split(heading(reason.kind())).nth(1).unwrap_or_default();
        let section = section.split("\n## ").next().unwrap_or_default();
        section.contains(&format!("| `{}` |", reason.code()))
    };
    let missing = reasons.iter().filter(|reason| !explained(reason));
    let violation = |reason: &Reason| Violation {
        path: document.path.clone(),
        line: 1,
        message: format!("`{reason}` is not explained under {}", heading(reason.kind())),
    };
    missing.map(violation).collect()
}

/// The files that define the command line's own error codes.
pub const FILES_WITH_CODES: [&str; 2] = ["cli/src/output/failure.rs", "cli/src/output/config_failure.rs"];

/// Reports error codes in `source` that the document does not mention.
pub fn codes_documented(source: &Source, document: &Document) -> Vec<Violation> {
    let mut codes = CodeFinder(Vec::new());
    source.shipped.iter().for_each(|item| codes.visit_item(item));
    let missing = codes.0.iter().filter(|code| !document.text.contains(&format!("`{}`", code.value())));
    let what = |code: &LitStr| format!("`{}` is not explained in {}", code.value(), document.path.display());
    missing.map(|code| source.violation(code.span().start().line, what(code))).collect()
}

/// Collects string literals that look like error codes: only capital letters and underscores.
struct CodeFinder(Vec<LitStr>);

impl<'ast> Visit<'ast> for CodeFinder {
    fn visit_lit_str(&mut self, text: &'ast LitStr) {
        let value = text.value();
        if value.len() > 1 && value.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_') {
            self.0.push(text.clone());
        }
    }
}

#[test]
fn undocumented_code_is_reported() {
    let source = Source::snippet(
        "cli",
        "crates/cli/src/output/failure.rs",
        "fn code(known: bool) -> &'static str { if known { \"NO_REPLY\" } else { \"NO_PORTS\" } }",
    );
    let document = |text: &str| Document { path: "errors.md".into(), text: text.to_owned() };
    assert_eq!(codes_documented(&source, &document("| `NO_REPLY`, `NO_PORTS` | 3 |")).len(), 0);
    assert_eq!(codes_documented(&source, &document("| `NO_REPLY` | 3 |")).len(), 1);
}

#[test]
fn missing_or_misplaced_reason_is_reported() {
    let check = |text: &str| {
        let document = Document { path: "errors.md".into(), text: text.to_owned() };
        documented(&document, &[Reason::NoQuorum]).len()
    };
    assert_eq!(check("## Refused\n| `DUPLICATE` |\n\n## Retryable\n| `NO_QUORUM` | …\n"), 0);
    assert_eq!(check("## Refused\n| `NO_QUORUM` | …\n\n## Retryable\n| `OVERLOADED` |\n"), 1);
    assert_eq!(check("## Retryable\n| `OVERLOADED` |\n"), 1);
}
