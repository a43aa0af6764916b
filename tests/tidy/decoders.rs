//! Requires a fuzz target for every decoder. Otherwise a decoder might only ever be tested with valid input.

use crate::source::{Scope, Source, Violation};
use crate::workspace::Document;
use std::path::Path;
use syn::visit::{self, Visit};
use syn::{ExprPath, ImplItemFn, ItemFn};

/// The document that lists the fuzz targets by the source files of their decoders.
pub const TABLE: &str = "docs/development/fuzzing.md";

/// Exempt crates: test code, and crates that only parse benchmark results or process information from the kernel.
const EXEMPT_CRATES: &[&str] = &["processes", "fuzz", "tests", "compare", "xtask"];

/// Reports a file that defines a decoder or parses JSON or TOML, unless the table lists the file or the `mod.rs` in its
/// folder.
pub fn are_fuzzed(source: &Source, table: &Document) -> Vec<Violation> {
    if source.scope != Scope::Shipped || EXEMPT_CRATES.contains(&source.krate.as_str()) {
        return Vec::new();
    }
    let mut finder = DecoderFinder(None);
    source.shipped.iter().for_each(|item| finder.visit_item(item));
    let Some(line) = finder.0 else { return Vec::new() };
    let path = source.path.strip_prefix("crates").unwrap_or(&source.path);
    let is_listed = |path: &Path| table.text.contains(&format!("`{}`", path.display()));
    if is_listed(path) || is_listed(&path.with_file_name("mod.rs")) {
        return Vec::new();
    }
    vec![source.violation(line, format!("this decoder is not listed in {TABLE}: add a fuzz target for it"))]
}

/// Finds the line of the first decoder in a file.
struct DecoderFinder(Option<usize>);

impl DecoderFinder {
    fn check(&mut self, name: &syn::Ident) {
        if name == "decode" || name.to_string().starts_with("decode_") {
            self.0.get_or_insert(name.span().start().line);
        }
    }
}

impl<'ast> Visit<'ast> for DecoderFinder {
    fn visit_item_fn(&mut self, function: &'ast ItemFn) {
        self.check(&function.sig.ident);
        visit::visit_item_fn(self, function);
    }

    fn visit_impl_item_fn(&mut self, function: &'ast ImplItemFn) {
        self.check(&function.sig.ident);
        visit::visit_impl_item_fn(self, function);
    }

    fn visit_expr_path(&mut self, path: &'ast ExprPath) {
        let names: Vec<String> = path.path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        if let [.., module, function] = names.as_slice()
            && ["serde_json", "toml"].contains(&module.as_str())
            && function.starts_with("from_")
        {
            self.0.get_or_insert(path.path.segments[0].ident.span().start().line);
        }
        visit::visit_expr_path(self, path);
    }
}

#[test]
fn unlisted_decoder_is_reported() {
    let text = "| `x/src/a.rs` | `fuzz_a` |\n| `x/src/rows/mod.rs` | `fuzz_rows` |".to_owned();
    let table = Document { path: TABLE.into(), text };
    let count = |path: &str, text: &str| are_fuzzed(&Source::snippet("x", path, text), &table).len();
    let decoder = "fn decode(bytes: &[u8]) {}";
    assert_eq!(count("crates/x/src/a.rs", decoder), 0);
    assert_eq!(count("crates/x/src/rows/topic.rs", decoder), 0);
    assert_eq!(count("crates/x/src/b.rs", decoder), 1);
    assert_eq!(count("crates/x/src/b.rs", "impl S { fn decode_it(bytes: &[u8]) {} }"), 1);
    assert_eq!(count("crates/x/src/b.rs", "fn read() { let a: A = serde_json::from_slice(b)?; }"), 1);
    assert_eq!(count("crates/x/src/b.rs", "fn encode() {} #[cfg(test)] mod t { fn decode() {} }"), 0);
}
