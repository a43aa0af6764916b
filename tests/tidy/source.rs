//! A parsed source file, with test-only items separated from shipped items, and the violations that rules report.

use std::fmt;
use std::path::PathBuf;
use syn::spanned::Spanned;
use syn::{Attribute, ImplItem, Item, Meta};

/// The kind of target that a file is compiled into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// A library or a binary.
    Shipped,
    /// An example. Users read examples, so the same rules apply.
    Example,
    /// A build script.
    Build,
    /// A test target, or a module behind `#[cfg(test)]`.
    Test,
}

/// One file of one crate.
pub struct Source {
    /// The short name of the crate: `machine`, not `quorate-machine`.
    pub krate: String,
    /// The path relative to the workspace root.
    pub path: PathBuf,
    pub text: String,
    pub scope: Scope,
    pub runner: Runner,
    /// The complete syntax tree, including tests.
    pub syntax: syn::File,
    /// The items that are not test-only. Empty in [`Scope::Test`].
    pub shipped: Vec<Item>,
    /// Number of lines in test-only items.
    pub test_lines: usize,
}

/// A violation of a rule, with its location.
#[derive(Debug, PartialEq, Eq)]
pub struct Violation {
    pub path: PathBuf,
    pub line: usize,
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path.display(), self.line, self.message)
    }
}

/// The command that runs the tests of a source's target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runner {
    CargoTest,
    /// A suite of `cargo xtask check`, or `cargo bench`.
    OtherCommand,
    None,
}

impl Source {
    pub fn parse(
        krate: &str,
        path: PathBuf,
        text: String,
        scope: Scope,
        runner: Runner,
    ) -> syn::Result<Self> {
        let syntax = syn::parse_file(&text)?;
        let mut test_lines = 0;
        let shipped = match scope {
            Scope::Test => Vec::new(),
            Scope::Shipped | Scope::Example | Scope::Build => {
                strip_test_items(syntax.items.clone(), &mut test_lines)
            }
        };
        Ok(Self { krate: krate.to_owned(), path, text, scope, runner, syntax, shipped, test_lines })
    }

    /// Parses a snippet for a rule's own tests.
    pub fn snippet(krate: &str, path: &str, text: &str) -> Self {
        Self::parse(krate, path.into(), text.to_owned(), Scope::Shipped, Runner::CargoTest)
            .expect("the snippet parses")
    }

    pub fn violation(&self, line: usize, message: impl Into<String>) -> Violation {
        Violation { path: self.path.clone(), line, message: message.into() }
    }

    /// Returns the name of this file's module, without its parents.
    pub fn module(&self) -> &str {
        let path = self.path.parent().filter(|_| self.path.ends_with("mod.rs")).unwrap_or(&self.path);

        path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default()
    }

    /// Whether this file is the root of a library crate.
    pub fn is_lib(&self) -> bool {
        self.path.ends_with("src/lib.rs")
    }
}

/// Whether the attributes make an item test-only: `#[cfg(test)]`, `#[cfg(all(test, …))]`, `#[test]`, `#[tokio::test]`
/// and the like. An item with `#[cfg(any(test, feature = "…"))]` is not test-only.
pub fn is_test_only(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        let names_test = attribute.path().segments.last().is_some_and(|s| s.ident == "test");
        names_test || (attribute.path().is_ident("cfg") && requires_test(&attribute.meta))
    })
}

fn requires_test(cfg: &Meta) -> bool {
    let Meta::List(list) = cfg else { return cfg.path().is_ident("test") };
    if !list.path.is_ident("cfg") && !list.path.is_ident("all") {
        return false;
    }
    let parser = syn::punctuated::Punctuated::<Meta, syn::Token![,]>::parse_terminated;
    list.parse_args_with(parser).is_ok_and(|parts| parts.iter().any(requires_test))
}

fn strip_test_items(items: Vec<Item>, test_lines: &mut usize) -> Vec<Item> {
    let mut kept = Vec::new();
    for mut item in items {
        if is_test_only(attributes(&item)) {
            *test_lines += lines(&item);
            continue;
        }
        match &mut item {
            Item::Mod(module) => {
                if let Some((_, content)) = &mut module.content {
                    *content = strip_test_items(std::mem::take(content), test_lines);
                }
            }
            Item::Impl(block) => block.items.retain(|inner| {
                let test = matches!(inner, ImplItem::Fn(f) if is_test_only(&f.attrs));
                *test_lines += if test { lines(inner) } else { 0 };
                !test
            }),
            _ => {}
        }
        kept.push(item);
    }
    kept
}

fn lines(node: &impl Spanned) -> usize {
    let span = node.span();
    span.end().line - span.start().line + 1
}

pub fn attributes(item: &Item) -> &[Attribute] {
    match item {
        Item::Const(i) => &i.attrs,
        Item::Enum(i) => &i.attrs,
        Item::ExternCrate(i) => &i.attrs,
        Item::Fn(i) => &i.attrs,
        Item::ForeignMod(i) => &i.attrs,
        Item::Impl(i) => &i.attrs,
        Item::Macro(i) => &i.attrs,
        Item::Mod(i) => &i.attrs,
        Item::Static(i) => &i.attrs,
        Item::Struct(i) => &i.attrs,
        Item::Trait(i) => &i.attrs,
        Item::TraitAlias(i) => &i.attrs,
        Item::Type(i) => &i.attrs,
        Item::Union(i) => &i.attrs,
        Item::Use(i) => &i.attrs,
        _ => &[],
    }
}

#[test]
fn test_only_items_are_separated() {
    let source = Source::snippet(
        "x",
        "src/x.rs",
        "fn ships() {}\n#[cfg(test)]\nmod tests {\n fn a() {}\n}\n#[cfg(all(test, unix))]\nfn b() {}\n\
         #[cfg(any(test, feature = \"testing\"))]\nfn can_ship() {}\n#[tokio::test]\nasync fn c() {}\n\
         impl S { #[cfg(test)] fn d() {} fn ships_too() {} }",
    );
    assert_eq!(source.shipped.len(), 3);
    assert_eq!(source.test_lines, 4 + 2 + 2 + 1);
}
