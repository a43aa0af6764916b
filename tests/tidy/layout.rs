//! Rules about file layout and leftovers: code in `lib.rs`, markers of unfinished work, local paths, unused files and
//! tests that never run.

use crate::source::{Runner, Scope, Source, Violation};
use crate::workspace::{Document, Workspace};
use syn::Item;

/// Reports code in `lib.rs`. Newcomers open that file first, so it contains only documentation, modules and re-exports.
pub fn lib_is_a_table_of_contents(source: &Source) -> Vec<Violation> {
    if !source.is_lib() || source.scope != Scope::Shipped {
        return Vec::new();
    }
    let stray = |item: &&Item| match item {
        Item::Mod(module) => module.content.is_some(),
        Item::Use(_) | Item::ExternCrate(_) => false,
        _ => true,
    };
    let line_of = |item: &Item| syn::spanned::Spanned::span(item).start().line;
    let what = "lib.rs may contain only documentation, attributes, `mod` lines and re-exports: move this into a module";
    source.shipped.iter().filter(stray).map(|item| source.violation(line_of(item), what)).collect()
}

/// Markers of unfinished work, split in two so that this file does not match itself.
const UNFINISHED: &[&str] =
    &[concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X"), concat!("HA", "CK")];

/// Parts of paths that exist only on a developer's computer.
const LOCAL_PATHS: &[&str] =
    &[concat!("/ho", "me/"), concat!("/ro", "ot/"), concat!("/Use", "rs/"), concat!("/wo", "rk/")];

pub fn no_leftovers(source: &Source) -> Vec<Violation> {
    leftovers(&source.text).into_iter().map(|(line, what)| source.violation(line, what)).collect()
}

pub fn no_leftovers_in_text(document: &Document) -> Vec<Violation> {
    let found = leftovers(&document.text).into_iter();
    found.map(|(line, message)| Violation { path: document.path.clone(), line, message }).collect()
}

fn leftovers(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let words: Vec<&str> = line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').collect();
        for mark in UNFINISHED.iter().filter(|mark| words.contains(mark)) {
            found.push((number + 1, format!("{mark}: do it now, or open an issue")));
        }
        for prefix in LOCAL_PATHS.iter().filter(|place| line.contains(*place)) {
            found.push((number + 1, format!("{prefix}: this path exists only on one computer")));
        }
    }
    found
}

/// Reports source files that belong to no target. They are silently not compiled, linted or tested.
pub fn no_orphans(workspace: &Workspace) -> Vec<Violation> {
    let reached = |path: &_| workspace.sources.iter().any(|s| &s.path == path);
    let orphans = workspace.files.iter().filter(|path| !reached(*path));
    orphans
        .map(|path| Violation {
            path: path.clone(),
            line: 1,
            message: "no target compiles this file".to_owned(),
        })
        .collect()
}

/// Reports tests in targets with `test = false` that no suite names. That setting saves building the target, but its tests
/// silently never run.
pub fn every_test_runs(source: &Source) -> Vec<Violation> {
    let never_run = source.runner == Runner::None && (source.test_lines > 0 || source.scope == Scope::Test);
    let what = "these tests never run, because their target has `test = false` in Cargo.toml";
    never_run.then(|| source.violation(1, what)).into_iter().collect()
}

#[test]
fn test_that_never_runs_is_reported() {
    let count = |runner: Runner, scope: Scope, text: &str| {
        every_test_runs(&Source { runner, scope, ..Source::snippet("x", "crates/x/src/a.rs", text) }).len()
    };
    assert_eq!(count(Runner::CargoTest, Scope::Shipped, "fn a() {}\n#[test]\nfn b() {}"), 0);
    assert_eq!(count(Runner::None, Scope::Shipped, "fn a() {}"), 0);
    assert_eq!(count(Runner::None, Scope::Shipped, "fn a() {}\n#[test]\nfn b() {}"), 1);
    // A test target, or a file behind `#[cfg(test)]`.
    assert_eq!(count(Runner::CargoTest, Scope::Test, "fn a() {}"), 0);
    assert_eq!(count(Runner::None, Scope::Test, "fn a() {}"), 1);
}

#[test]
fn code_in_lib_rs_is_reported() {
    let count = |path: &str, text: &str| lib_is_a_table_of_contents(&Source::snippet("x", path, text)).len();
    assert_eq!(count("crates/x/src/lib.rs", "//! Docs.\nmod a;\npub mod b;\npub use a::A;"), 0);
    assert_eq!(count("crates/x/src/lib.rs", "pub fn f() {}"), 1);
    assert_eq!(count("crates/x/src/lib.rs", "mod a { }"), 1);
    assert_eq!(count("crates/x/src/lib.rs", "pub const A: u8 = 1; struct S;"), 2);
    assert_eq!(count("crates/x/src/a.rs", "pub fn f() {}"), 0);
}

#[test]
fn leftovers_are_reported() {
    for mark in UNFINISHED {
        assert_eq!(
            leftovers(&format!("// fine\n// {mark}: later")),
            [(2, format!("{mark}: do it now, or open an issue"))]
        );
    }
    for prefix in LOCAL_PATHS {
        assert_eq!(leftovers(&format!("let p = \"{prefix}me\";")).len(), 1);
    }
    assert!(leftovers("// a method and a hacksaw; see /tmp").is_empty());
}

#[test]
fn uncompiled_file_is_reported() {
    let source = Source::snippet("x", "crates/x/src/lib.rs", "");
    let files = ["crates/x/src/lib.rs", "crates/x/src/forgotten.rs"].map(Into::into);
    let workspace = Workspace {
        root: "".into(),
        sources: vec![source],
        dependencies: Vec::new(),
        manifests: Vec::new(),
        documents: Vec::new(),
        files: files.into(),
    };
    assert_eq!(no_orphans(&workspace).len(), 1);
}
