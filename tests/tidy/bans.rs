//! Rules against banned constructs: panics, printing in libraries, nondeterminism in the state machine, unbiased
//! `select!`, and hand-written JSON in the command line.
//!
//! Clippy enforces some of these bans by type and reports them in the editor. These rules match names, also inside macros,
//! and an attribute cannot silence them.

use crate::source::{Scope, Source, Violation};
use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, ExprMethodCall, Macro};

/// Methods that panic instead of handling a case.
const PANICKING_METHODS: &[&str] = &["unwrap", "expect", "unwrap_err", "expect_err"];

/// Macros that are banned outside tests. `unreachable!` and `assert!` are allowed, because they state invariants.
const PANICKING_MACROS: &[&str] = &["panic", "todo", "unimplemented", "dbg"];

/// Reports explicit panics outside tests. A client must not be able to crash a node, and a node must stop only
/// deliberately, with an error.
pub fn no_explicit_panics(source: &Source) -> Vec<Violation> {
    let mut finder = PanicFinder { source, found: Vec::new() };
    for item in &source.shipped {
        finder.visit_item(item);
    }
    finder.found
}

struct PanicFinder<'a> {
    source: &'a Source,
    found: Vec<Violation>,
}

impl PanicFinder<'_> {
    fn report(&mut self, line: usize, what: &str) {
        self.found.push(self.source.violation(line, format!("{what} outside tests: return an error")));
    }

    /// Searches tokens for `.unwrap`, `panic!` and the like, because syn does not parse macro arguments.
    fn scan(&mut self, tokens: TokenStream) {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        for pair in tokens.windows(2) {
            match pair {
                [TokenTree::Punct(dot), TokenTree::Ident(name)] if dot.as_char() == '.' => {
                    let name = name.to_string();
                    if PANICKING_METHODS.contains(&name.as_str()) {
                        self.report(pair[1].span().start().line, &format!(".{name}()"));
                    }
                }
                [TokenTree::Ident(name), TokenTree::Punct(bang)] if bang.as_char() == '!' => {
                    let name = name.to_string();
                    if PANICKING_MACROS.contains(&name.as_str()) {
                        self.report(pair[0].span().start().line, &format!("{name}!"));
                    }
                }
                _ => {}
            }
        }
        for token in tokens {
            if let TokenTree::Group(group) = token {
                self.scan(group.stream());
            }
        }
    }
}

impl<'ast> Visit<'ast> for PanicFinder<'_> {
    fn visit_expr_method_call(&mut self, call: &'ast ExprMethodCall) {
        let name = call.method.to_string();
        if PANICKING_METHODS.contains(&name.as_str()) {
            self.report(call.method.span().start().line, &format!(".{name}()"));
        }
        visit::visit_expr_method_call(self, call);
    }

    fn visit_macro(&mut self, call: &'ast Macro) {
        if let Some(name) = call.path.segments.last().map(|s| &s.ident)
            && PANICKING_MACROS.iter().any(|m| name == m)
        {
            self.report(name.span().start().line, &format!("{name}!"));
        }
        self.scan(call.tokens.clone());
        visit::visit_macro(self, call);
    }

    fn visit_attribute(&mut self, attribute: &'ast Attribute) {
        let required_lints = ["unwrap_used", "expect_used", "todo", "unimplemented", "dbg_macro"];
        if let syn::Meta::List(list) = &attribute.meta
            && (list.path.is_ident("allow") || list.path.is_ident("expect"))
        {
            let text = list.tokens.to_string().replace(' ', "");
            for lint in required_lints.iter().filter(|lint| text.contains(&format!("clippy::{lint}"))) {
                self.report(
                    list.path.segments[0].ident.span().start().line,
                    &format!("allow(clippy::{lint})"),
                );
            }
        }
    }
}

/// Reports print macros in libraries. Libraries log through `tracing`, which operators can filter. Only binaries and
/// examples may print.
pub fn libraries_do_not_print(source: &Source) -> Vec<Violation> {
    let is_binary = ["cli", "tests", "compare", "xtask"].contains(&source.krate.as_str());
    let is_library = !is_binary && source.scope == Scope::Shipped;
    let mut finder = PrintFinder { source, found: Vec::new() };
    source.shipped.iter().filter(|_| is_library).for_each(|item| finder.visit_item(item));
    finder.found
}

struct PrintFinder<'a> {
    source: &'a Source,
    found: Vec<Violation>,
}

impl<'ast> Visit<'ast> for PrintFinder<'_> {
    fn visit_macro(&mut self, call: &'ast Macro) {
        if let Some(name) = call.path.segments.last().map(|s| &s.ident)
            && ["print", "println", "eprint", "eprintln"].iter().any(|m| name == m)
        {
            let what = format!("{name}! in a library: use tracing");
            self.found.push(self.source.violation(name.span().start().line, what));
        }
        visit::visit_macro(self, call);
    }
}

/// Names that a pure function of the log must not use: clocks, randomness, hash order, I/O and concurrency.
const IMPURE: &[&str] = &[
    "SystemTime",
    "Instant",
    "HashMap",
    "HashSet",
    "RandomState",
    "DefaultHasher",
    "rand",
    "tokio",
    "futures",
    "env",
    "fs",
    "net",
    "io",
    "thread",
    "process",
    "Mutex",
    "RwLock",
    "AtomicU64",
    "async",
    "await",
];

/// Reports nondeterministic constructs in the state machine. The same log entries must produce the same state on every
/// node and in every version (rule 6 in ARCHITECTURE.md). Also covers `types`, on which the state machine depends.
pub fn machine_is_pure(source: &Source) -> Vec<Violation> {
    if !["machine", "types"].contains(&source.krate.as_str()) || source.scope != Scope::Shipped {
        return Vec::new();
    }
    let mut finder = ImpurityFinder { source, found: Vec::new() };
    for item in &source.shipped {
        finder.visit_item(item);
    }
    finder.found
}

struct ImpurityFinder<'a> {
    source: &'a Source,
    found: Vec<Violation>,
}

impl ImpurityFinder<'_> {
    fn check(&mut self, ident: &proc_macro2::Ident) {
        if IMPURE.iter().any(|name| ident == name) {
            let what = format!(
                "`{ident}` in {}: the state machine must be a pure function of the log",
                self.source.krate
            );
            self.found.push(self.source.violation(ident.span().start().line, what));
        }
    }

    fn scan(&mut self, tokens: TokenStream) {
        for token in tokens {
            match token {
                TokenTree::Ident(ident) => self.check(&ident),
                TokenTree::Group(group) => self.scan(group.stream()),
                TokenTree::Punct(_) | TokenTree::Literal(_) => {}
            }
        }
    }
}

impl<'ast> Visit<'ast> for ImpurityFinder<'_> {
    fn visit_path(&mut self, path: &'ast syn::Path) {
        for segment in &path.segments {
            self.check(&segment.ident);
        }
        visit::visit_path(self, path);
    }

    fn visit_use_tree(&mut self, tree: &'ast syn::UseTree) {
        match tree {
            syn::UseTree::Path(path) => self.check(&path.ident),
            syn::UseTree::Name(name) => self.check(&name.ident),
            syn::UseTree::Rename(rename) => self.check(&rename.ident),
            syn::UseTree::Glob(_) | syn::UseTree::Group(_) => {}
        }
        visit::visit_use_tree(self, tree);
    }

    fn visit_signature(&mut self, signature: &'ast syn::Signature) {
        if let Some(token) = signature.asyncness {
            let what = "an async fn in a crate that does no I/O";
            self.found.push(self.source.violation(token.span.start().line, what));
        }
        visit::visit_signature(self, signature);
    }

    fn visit_macro(&mut self, call: &'ast Macro) {
        self.scan(call.tokens.clone());
        visit::visit_macro(self, call);
    }
}

/// Reports `select!` without `biased;`. It polls its branches in a random order that the simulator's seed does not
/// control.
pub fn select_is_biased(source: &Source) -> Vec<Violation> {
    let mut finder = SelectFinder { source, found: Vec::new() };
    for item in &source.shipped {
        finder.visit_item(item);
    }
    finder.found
}

struct SelectFinder<'a> {
    source: &'a Source,
    found: Vec<Violation>,
}

impl<'ast> Visit<'ast> for SelectFinder<'_> {
    fn visit_macro(&mut self, call: &'ast Macro) {
        let name = call.path.segments.last().map(|s| s.ident.to_string()).unwrap_or_default();
        let first = call.tokens.clone().into_iter().next().map(|t| t.to_string()).unwrap_or_default();
        if name == "select" && first != "biased" {
            let line = call.path.segments[0].ident.span().start().line;
            self.found.push(
                self.source.violation(line, "select! without `biased;` polls its branches in random order"),
            );
        }
        visit::visit_macro(self, call);
    }
}

/// The files of `quorate migrate` that build requests in RabbitMQ's formats. They print no JSON.
const MIGRATE_REQUESTS: &[&str] = &[
    "migrate/definitions.rs",
    "migrate/delays.rs",
    "migrate/delivery_limits.rs",
    "migrate/host.rs",
    "migrate/record.rs",
];

/// Reports `json!` in the command line. Its output is derived from the messages of the API, so that both have the same
/// names.
pub fn cli_json_is_derived(source: &Source) -> Vec<Violation> {
    if source.krate != "cli" || MIGRATE_REQUESTS.iter().any(|file| source.path.ends_with(file)) {
        return Vec::new();
    }

    let mut finder = JsonFinder { source, found: Vec::new() };
    for item in &source.shipped {
        finder.visit_item(item);
    }
    finder.found
}

struct JsonFinder<'a> {
    source: &'a Source,
    found: Vec<Violation>,
}

impl JsonFinder<'_> {
    fn check(&mut self, macro_name: &proc_macro2::Ident) {
        if macro_name == "json" {
            let what = "json! in the command line: print a message of the API, or derive Serialize";
            self.found.push(self.source.violation(macro_name.span().start().line, what));
        }
    }

    fn scan(&mut self, tokens: TokenStream) {
        let mut tokens = tokens.into_iter().peekable();
        while let Some(token) = tokens.next() {
            match (token, tokens.peek()) {
                (TokenTree::Ident(name), Some(TokenTree::Punct(bang))) if bang.as_char() == '!' => {
                    self.check(&name)
                }
                (TokenTree::Group(group), _) => self.scan(group.stream()),
                _ => {}
            }
        }
    }
}

impl<'ast> Visit<'ast> for JsonFinder<'_> {
    fn visit_macro(&mut self, call: &'ast Macro) {
        if let Some(name) = call.path.segments.last() {
            self.check(&name.ident);
        }
        self.scan(call.tokens.clone());
    }
}

#[test]
fn explicit_panics_are_reported_even_inside_macros() {
    let count = |text: &str| no_explicit_panics(&Source::snippet("node", "src/x.rs", text)).len();
    assert_eq!(count("fn f() { a.unwrap(); }"), 1);
    assert_eq!(count("fn f() { a.b()?.expect(\"c\"); }"), 1);
    assert_eq!(count("fn f() { panic!(\"no\"); }"), 1);
    assert_eq!(count("fn f() { todo!() }"), 1);
    assert_eq!(count("fn f() { println!(\"{}\", a.unwrap()); }"), 1);
    assert_eq!(count("fn f() { select! { biased; x = y => { panic!(\"deep\") } } }"), 1);
    assert_eq!(count("#[allow(clippy::unwrap_used)]\nfn f() {}"), 1);
    assert_eq!(count("#[cfg(test)]\nmod tests { #[test] fn t() { a.unwrap(); } }"), 0);
    assert_eq!(count("fn f() { a.unwrap_or_default(); unreachable!(); }"), 0);
}

#[test]
fn print_in_library_is_reported() {
    let count = |krate: &str| {
        libraries_do_not_print(&Source::snippet(krate, "src/x.rs", "fn f() { eprintln!(\"here\"); }")).len()
    };
    assert_eq!(count("storage"), 1);
    assert_eq!(count("cli"), 0);
}

#[test]
fn impurity_is_reported_only_in_the_state_machine() {
    let count = |krate: &str, text: &str| machine_is_pure(&Source::snippet(krate, "src/x.rs", text)).len();
    assert_eq!(count("machine", "use std::time::{Duration, Instant};"), 1);
    assert_eq!(count("machine", "fn f() { std::time::SystemTime::now(); }"), 1);
    assert_eq!(count("machine", "struct S { a: std::collections::HashMap<u8, u8> }"), 1);
    assert_eq!(count("machine", "fn f() { rand::random::<u8>(); }"), 1);
    assert_eq!(count("machine", "fn f() { std::env::var(\"A\"); std::fs::read(\"b\"); }"), 2);
    assert_eq!(count("machine", "async fn f() {}"), 1);
    assert_eq!(count("machine", "fn f() { vec![Instant::now()]; }"), 1);
    assert_eq!(count("machine", "use std::collections::BTreeMap; use std::time::Duration;"), 0);
    assert_eq!(count("machine", "#[cfg(test)] mod tests { use std::collections::HashMap; }"), 0);
    assert_eq!(count("node", "use std::time::Instant;"), 0);
}

#[test]
fn unbiased_select_is_reported() {
    let count = |text: &str| select_is_biased(&Source::snippet("node", "src/x.rs", text)).len();
    assert_eq!(count("fn f() { tokio::select! { a = b => {} } }"), 1);
    assert_eq!(count("fn f() { tokio::select! { biased; a = b => {} } }"), 0);
}

#[test]
fn hand_written_json_is_reported_only_in_the_command_line() {
    let count =
        |krate: &str, path: &str, text: &str| cli_json_is_derived(&Source::snippet(krate, path, text)).len();
    let by_hand = "fn f() { serde_json::json!({}); }";

    assert_eq!(count("cli", "src/x.rs", by_hand), 1);
    assert_eq!(count("cli", "src/x.rs", "fn f() { select! { biased; a = b => print(json!(a)) } }"), 1);
    assert_eq!(count("cli", "src/migrate/migration.rs", by_hand), 1);
    assert_eq!(count("cli", "src/migrate/host.rs", by_hand), 0);
    assert_eq!(count("cli", "src/x.rs", "#[cfg(test)] mod tests { fn f() { json!({}); } }"), 0);
    assert_eq!(count("management", "src/x.rs", by_hand), 0);
}
