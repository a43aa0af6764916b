//! Restricts each third-party technology to the crates or files that own it, so that it can be replaced in one place.

use crate::source::{Source, Violation};
use crate::workspace::Dependency;
use std::path::Path;
use syn::visit::{self, Visit};

/// Each package, or family of packages with this prefix, and the crates that may depend on it.
const OWNERS: &[(&str, &[&str])] = &[
    ("openraft", &["consensus"]),
    ("sled", &["storage"]),
    // The simulator supplies its own network.
    ("tonic", &["wire", "auth", "broker", "grpc", "client", "consensus", "tests"]),
    ("prost", &["wire", "amqp", "broker", "grpc", "amqp-server", "http-api", "client", "consensus"]),
    ("rustls", &["wire"]),
    ("tokio-rustls", &["wire"]),
    ("encoding_rs_io", &["wire"]),
    ("argon2", &["auth"]),
    ("fancy-regex", &["auth", "management"]),
    ("ring", &["auth", "broker", "links", "management", "dashboard", "cli"]),
    ("axum", &["broker", "http-api", "management", "node", "dashboard"]),
    ("askama", &["dashboard"]),
    ("prometheus-client", &["broker"]),
    // A test collects the spans that nodes export.
    ("opentelemetry", &["broker", "tests"]),
    ("clap", &["cli", "tests", "compare"]),
    ("indicatif", &["cli", "tests"]),
    ("comfy-table", &["cli"]),
    ("turmoil", &["tests"]),
    ("bolero", &["fuzz"]),
    // Libraries use error enums. `anyhow` is for binaries, including the benchmark driver, and for tests.
    ("anyhow", &["cli", "tests", "compare"]),
];

/// Reports dependencies on a technology by a crate that does not own it.
pub fn check_dependencies(dependencies: &[Dependency]) -> Vec<Violation> {
    let forbidden = dependencies.iter().filter(|d| {
        let owned = OWNERS.iter().find(|(family, _)| is_in_family(family, &d.on));
        // Test and build dependencies are not restricted.
        owned.is_some_and(|(_, owners)| d.shipped && !owners.contains(&d.from.as_str()))
    });
    let violation = |d: &Dependency| Violation {
        path: format!("crates/{}/Cargo.toml", d.from).into(),
        line: 1,
        message: format!("{} must not be a dependency of {}", d.on, d.from),
    };
    forbidden.map(violation).collect()
}

fn is_in_family(family: &str, package: &str) -> bool {
    package == family || package.strip_prefix(family).is_some_and(|rest| rest.starts_with('-'))
}

/// Reports uses of bincode outside files and folders with `codec` in their name. bincode is unmaintained and must stay
/// replaceable.
pub fn bincode_in_codec_files(source: &Source) -> Vec<Violation> {
    if is_codec(&source.path) {
        return Vec::new();
    }
    let mut finder = BincodeFinder { lines: Vec::new() };
    for item in &source.shipped {
        finder.visit_item(item);
    }
    let what = "bincode is used outside a codec file: move this into codec*.rs or a codec folder";
    finder.lines.into_iter().map(|line| source.violation(line, what)).collect()
}

fn is_codec(path: &Path) -> bool {
    path.iter().any(|part| {
        let part = part.to_string_lossy();
        let stem = part.strip_suffix(".rs").unwrap_or(&part);
        stem.split('_').any(|word| word == "codec" || word == "codecs")
    })
}

struct BincodeFinder {
    lines: Vec<usize>,
}

impl<'ast> Visit<'ast> for BincodeFinder {
    fn visit_ident(&mut self, ident: &'ast proc_macro2::Ident) {
        if ident == "bincode" {
            self.lines.push(ident.span().start().line);
        }
        visit::visit_ident(self, ident);
    }
}

#[test]
fn technology_outside_its_owner_is_reported() {
    let depends =
        |from: &str, on: &str| Dependency { from: from.to_owned(), on: on.to_owned(), shipped: true };
    assert!(
        check_dependencies(&[depends("consensus", "openraft-rt"), depends("broker", "tonic")]).is_empty()
    );
    assert_eq!(check_dependencies(&[depends("broker", "openraft-rt")]).len(), 1);
    assert_eq!(check_dependencies(&[depends("consensus", "sled")]).len(), 1);
    assert_eq!(check_dependencies(&[depends("machine", "tonic-prost")]).len(), 1);
    assert_eq!(check_dependencies(&[depends("broker", "anyhow")]).len(), 1);
}

#[test]
fn bincode_outside_a_codec_file_is_reported() {
    let text = "use bincode::config;\nfn f() -> u8 { bincode::decode(b\"\") }";
    assert!(bincode_in_codec_files(&Source::snippet("machine", "src/codec/topic.rs", text)).is_empty());
    assert!(bincode_in_codec_files(&Source::snippet("machine", "src/codec.rs", text)).is_empty());
    assert_eq!(bincode_in_codec_files(&Source::snippet("machine", "src/topic.rs", text)).len(), 2);
}
