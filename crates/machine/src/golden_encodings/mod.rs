//! Golden tests for the encodings of everything that is stored or sent.
//!
//! Each example has a line with its bytes. The lines of a release are in `tests/frozen/VERSION/encodings.txt` and never change,
//! because a node could then no longer read its own disk, or log entries from nodes that run another version. `golden.txt` has
//! the lines that are not released yet.
//!
//! Add a new enum variant at the end, because variants are encoded by their position. That includes a new kind of row.
//! It does not compile until it is listed in `variants.rs`. It also needs an example in this folder and a line in
//! `golden.txt`, which this command writes:
//!
//! ```sh
//! QUORATE_BLESS=1 cargo test --workspace --lib -- --ignored write_golden_file
//! ```
#![expect(clippy::too_many_lines, reason = "the examples are long lists")]

mod administration;
mod errors;
mod mqtt;
mod rows;
mod values;
mod variants;

use crate::codec;
use crate::rows::RowKey;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::fs;
use variants::Variants;

const UNRELEASED_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/golden_encodings/golden.txt");
/// The file in the folder of a release.
const RELEASED_FILE: &str = "encodings.txt";

const FILE_HEADER: &str = "\
# The bytes of what is stored and sent: kind, name, hexadecimal digits. A released line never changes.
";

/// Decodes bytes and compares the result with an example. Returns a description of the problem, if there is one.
type DecodeCheck = Box<dyn Fn(&[u8]) -> Option<String>>;

/// An example value: its title, its current encoding, and a check that decodes bytes back to the value.
struct Example {
    kind: &'static str,
    name: String,
    bytes: Vec<u8>,
    read: DecodeCheck,
}

impl Example {
    /// An example of a plain value, encoded as it would be inside another value.
    fn value<T>(kind: &'static str, name: &str, value: T) -> Self
    where
        T: Serialize + DeserializeOwned + PartialEq + Debug + 'static,
    {
        let mut bytes = Vec::new();
        codec::append(&mut bytes, &value);
        let decode = |bytes: &[u8]| {
            let mut rest = bytes;
            codec::take::<T>(&mut rest)
                .filter(|_| rest.is_empty())
                .ok_or_else(|| "malformed or trailing bytes".to_owned())
        };
        Self::with_codec((kind, name.to_owned()), value, bytes, decode)
    }

    /// An example of an enum variant, named after the variant.
    fn variant<T>(kind: &'static str, value: T) -> Self
    where
        T: Variants + Serialize + DeserializeOwned + PartialEq + Debug + 'static,
    {
        Self::value(kind, value.variant(), value)
    }

    /// Two examples for a row: its key and its value.
    fn row<T: PartialEq + Debug + 'static, E: std::fmt::Display>(
        (key, example): (RowKey, &str),
        value: T,
        bytes: Vec<u8>,
        decode: impl Fn(&[u8]) -> Result<T, E> + 'static,
    ) -> [Self; 2] {
        let name = key.variant();
        let name = if example.is_empty() { name.to_owned() } else { format!("{name}.{example}") };
        let decode_key = |bytes: &[u8]| RowKey::decode(bytes).ok_or("unknown row key");
        [
            Self::with_codec(("key", name.clone()), key, key.encode(), decode_key),
            Self::with_codec(("row", name), value, bytes, decode),
        ]
    }

    /// Like [`Self::row`], for a value that is stored without conversion.
    fn plain_row<T>(key: (RowKey, &str), value: T) -> [Self; 2]
    where
        T: Serialize + DeserializeOwned + PartialEq + Debug + 'static,
    {
        let bytes = codec::encode_row(&value);
        Self::row(key, value, bytes, codec::decode_row)
    }

    /// An example of a value with its own encoder and decoder.
    fn with_codec<T: PartialEq + Debug + 'static, E: std::fmt::Display>(
        (kind, name): (&'static str, String),
        value: T,
        bytes: Vec<u8>,
        decode: impl Fn(&[u8]) -> Result<T, E> + 'static,
    ) -> Self {
        let read = move |bytes: &[u8]| match decode(bytes) {
            Ok(found) if found == value => None,
            Ok(found) => Some(format!("decoded as {found:?} instead of {value:?}")),
            Err(error) => Some(format!("cannot be decoded: {error}")),
        };
        Self { kind, name, bytes, read: Box::new(read) }
    }

    fn title(&self) -> String {
        format!("{} {}", self.kind, self.name)
    }
}

fn examples() -> Vec<Example> {
    let mut all = values::examples();
    all.extend(rows::examples());
    all.extend(administration::examples());
    all.extend(errors::examples());
    all.extend(mqtt::examples());
    all
}

/// The bytes in a file, by title.
fn read_lines(path: impl AsRef<std::path::Path>) -> BTreeMap<String, Vec<u8>> {
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let entries = lines.map(|line| line.rsplit_once(' ').expect("kind, name and digits"));

    let golden: Vec<_> =
        entries.map(|(title, digits)| (title.to_owned(), hex::decode(digits).unwrap())).collect();
    let by_title: BTreeMap<_, _> = golden.iter().cloned().collect();
    assert_eq!(by_title.len(), golden.len(), "two lines have the same title");
    by_title
}

/// The lines of all releases. Of two lines with the same title, that of the first release counts.
fn released() -> BTreeMap<String, Vec<u8>> {
    let newest_first = quorate_fuzz::frozen_releases().into_iter().rev();

    newest_first.flat_map(|release| read_lines(release.join(RELEASED_FILE))).collect()
}

/// The text of a file with the examples that no release has.
fn unreleased_text() -> String {
    let released = released();
    let new = examples().into_iter().filter(|example| !released.contains_key(&example.title()));
    let lines: String =
        new.map(|example| format!("{} {}\n", example.title(), hex::encode(&example.bytes))).collect();

    format!("{FILE_HEADER}{lines}")
}

#[test]
fn encodings_match_the_golden_file() {
    let mut golden = read_lines(UNRELEASED_FILE);
    golden.extend(released());

    let mut problems = Vec::new();
    for example in examples() {
        let title = example.title();
        let Some(bytes) = golden.remove(title.as_str()) else {
            problems.push(format!(
                "{title} is new: add its line to golden.txt as described in golden_encodings/mod.rs"
            ));
            continue;
        };
        let (was, is) = (hex::encode(&bytes), hex::encode(&example.bytes));
        if was != is {
            problems.push(format!("{title} is now encoded as\n  {is}\nbut its line has\n  {was}"));
        }
        if let Some(what) = (example.read)(&bytes) {
            problems.push(format!("the line of {title}: {what}"));
        }
    }
    problems.extend(
        golden.keys().map(|title| format!("{title} has a line but no example, so decoding it is untested")),
    );
    assert!(
        problems.is_empty(),
        "{}\n\nDisks and other nodes depend on these bytes. Follow the recipes under \"Keep upgrades working\" in CONTRIBUTING.md.",
        problems.join("\n")
    );
}

#[test]
fn every_variant_has_an_example() {
    let examples = examples();
    for (kind, variants) in variants::all() {
        let of_kind = examples.iter().filter(|example| example.kind == kind);
        // A row may have several examples, named `Kind.example`.
        let named: BTreeSet<&str> = of_kind.map(|example| example.name.split('.').next().unwrap()).collect();
        let missing: Vec<_> = variants.iter().filter(|variant| !named.contains(*variant)).collect();
        assert!(missing.is_empty(), "no example of {kind} {missing:?}: add one in golden_encodings/");
    }
}

#[test]
#[ignore = "writes golden.txt: see the top of this file"]
fn write_golden_file() {
    if std::env::var_os("QUORATE_BLESS").is_none() {
        // A run of all ignored tests must not accept a changed format.
        return;
    }
    fs::write(UNRELEASED_FILE, unreleased_text()).unwrap();
}

#[test]
#[ignore = "`cargo xtask freeze` runs it"]
fn freeze_encodings() {
    let Some(release) = quorate_fuzz::folder_to_freeze() else { return };

    fs::write(release.join(RELEASED_FILE), unreleased_text()).unwrap();
}
