//! Extracts the keys of the command line's JSON output from the types that derive `Serialize`. The commands that print
//! a message of the gRPC API are covered by its [fields](super::protobuf).
//!
//! The owner of a key is its Rust type, which users do not see. If no type has that name any more, the most similar
//! object takes its place. So a type can be renamed, moved, flattened, or replaced by a message of the API.

use super::name::{Name, sorted_lines};
use super::protobuf;
use super::serde_types::SerdeType;
use crate::source::Source;
use crate::workspace::Workspace;
use anyhow::Result;
use std::collections::{BTreeMap, BTreeSet};

const KIND: &str = "JSON key";

/// The crates whose types the command line prints.
const PRINTED_CRATES: [&str; 4] = ["cli", "client", "bench", "prove"];
/// A crate whose types are printed only as flattened parts of those types.
const SHARED_CRATE: &str = "types";

type Keys = BTreeSet<String>;

pub fn extract(workspace: &Workspace) -> Result<Vec<Name>> {
    Ok(Objects::load(workspace)?.names())
}

/// The JSON objects that the command line can print.
pub struct Objects {
    /// The keys of each type by its [`owner`], including the keys of its flattened fields.
    types: BTreeMap<String, Keys>,
    /// The keys of each message of the gRPC API, by its name.
    messages: BTreeMap<String, Keys>,
}

impl Objects {
    pub fn load(workspace: &Workspace) -> Result<Self> {
        let mut messages = BTreeMap::new();

        for file in protobuf::files(workspace)?.iter().filter(|file| file.package() == "quorate.v1") {
            for message in &file.message_type {
                // The fields of a `oneof` are nested under its name.
                let key = |field| protobuf::oneof_of(message, field).unwrap_or(field.name()).to_owned();
                messages.insert(message.name().to_owned(), message.field.iter().map(key).collect());
            }
        }
        Self::new(&workspace.sources, messages)
    }

    fn new(sources: &[Source], messages: BTreeMap<String, Keys>) -> Result<Self> {
        let is_printed = |source: &Source| PRINTED_CRATES.contains(&source.krate.as_str());
        let mut all = Vec::new();
        for source in sources.iter().filter(|source| is_printed(source) || source.krate == SHARED_CRATE) {
            for item in &source.shipped {
                all.extend(SerdeType::parse(source, item)?);
            }
        }

        // A flattened type is no owner, so that keys can move between it and the type that contains it.
        let parts: BTreeSet<String> = all
            .iter()
            .flat_map(|outer| outer.flattened.iter().filter_map(|path| find_type(&all, outer, path)))
            .map(owner)
            .collect();

        let mut types: BTreeMap<String, Keys> = BTreeMap::new();
        for one in all.iter().filter(|one| is_printed(one.source) && !parts.contains(&owner(one))) {
            types.entry(owner(one)).or_default().extend(keys_of(one, &all, &messages));
        }
        Ok(Self { types, messages })
    }

    fn names(&self) -> Vec<Name> {
        self.types.iter().flat_map(|(owner, keys)| keys.iter().map(|key| name(owner, key))).collect()
    }

    /// Returns the keys in `frozen` whose type has disappeared, and which the most similar object still has.
    pub fn moved_keys(&self, frozen: &[Name]) -> BTreeSet<Name> {
        let mut orphans: BTreeMap<&str, Keys> = BTreeMap::new();
        for name in frozen.iter().filter(|name| name.kind == KIND) {
            if let Some((owner, key)) = name.text.split_once(' ')
                && !self.types.contains_key(owner)
            {
                orphans.entry(owner).or_default().insert(key.to_owned());
            }
        }

        let mut moved = BTreeSet::new();
        for (owner, keys) in orphans {
            let objects = self.types.values().chain(self.messages.values());
            let kept = objects.map(|object| &keys & object).max_by_key(Keys::len).unwrap_or_default();

            moved.extend(kept.iter().map(|key| name(owner, key)));
        }
        moved
    }
}

fn name(owner: &str, key: &str) -> Name {
    Name::new(KIND, format!("{owner} {key}"))
}

fn owner(one: &SerdeType<'_>) -> String {
    format!("{}::{}::{}", one.source.krate, one.source.module(), one.name)
}

fn keys_of(one: &SerdeType<'_>, all: &[SerdeType<'_>], messages: &BTreeMap<String, Keys>) -> Keys {
    let mut keys = one.keys.clone();

    for path in &one.flattened {
        if let Some(part) = find_type(all, one, path) {
            keys.extend(keys_of(part, all, messages));
        } else if let Some(message) =
            path.segments.last().and_then(|last| messages.get(&last.ident.to_string()))
        {
            keys.extend(message.iter().cloned());
        }
    }
    keys
}

/// Returns the type that `outer` means by `path`. Among types with the same name, that is the nearest one.
fn find_type<'a>(
    all: &'a [SerdeType<'a>],
    outer: &SerdeType<'_>,
    path: &syn::Path,
) -> Option<&'a SerdeType<'a>> {
    if path.segments.iter().any(|segment| segment.ident == "v1") {
        return None;
    }

    let name = &path.segments.last()?.ident;
    let candidates = all.iter().filter(|one| one.name == name && !std::ptr::eq(*one, outer));
    candidates
        .max_by_key(|one| (one.source.path == outer.source.path, one.source.krate == outer.source.krate))
}

fn objects_in(path: &str, code: &str) -> Objects {
    let messages = BTreeMap::from([("Vhost".to_owned(), Keys::from(["name".to_owned()]))]);

    Objects::new(&[Source::snippet("cli", path, code)], messages).expect("the snippet is valid")
}

#[test]
fn keys_follow_the_attributes_of_serde() {
    let code = r#"
        #[derive(Serialize)]
        struct Row {
            r#type: u8,
            #[serde(rename = "p99.9")] p999: u8,
            #[serde(skip)] skipped: u8,
            #[serde(flatten)] host: v1::Vhost,
            #[serde(flatten)] state: State,
        }
        #[derive(Serialize)]
        #[serde(tag = "state", rename_all = "snake_case")]
        enum State { NotReady { node: u8 } }
        #[derive(Deserialize)]
        struct Input { read: u8 }"#;

    assert_eq!(
        sorted_lines(objects_in("src/list/mod.rs", code).names()),
        ["name", "node", "p99.9", "state = not_ready", "type"]
            .map(|key| format!("JSON key: cli::list::Row {key}"))
    );
}

#[test]
fn renamed_type_keeps_only_the_keys_that_it_still_has() {
    let frozen = objects_in("a.rs", "#[derive(Serialize)] struct Old { a: u8, b: u8, c: u8 }").names();
    let present = objects_in(
        "b.rs",
        "#[derive(Serialize)] struct New { a: u8, b: u8 } #[derive(Serialize)] struct Other { c: u8 }",
    );

    assert_eq!(
        sorted_lines(present.moved_keys(&frozen)),
        ["JSON key: cli::a::Old a", "JSON key: cli::a::Old b"]
    );
}

#[test]
fn other_type_cannot_replace_one_that_still_exists() {
    let frozen = objects_in("a.rs", "#[derive(Serialize)] struct Row { a: u8 }").names();
    let present = objects_in(
        "a.rs",
        "#[derive(Serialize)] struct Row { b: u8 } #[derive(Serialize)] struct Other { a: u8 }",
    );

    assert!(present.moved_keys(&frozen).is_empty());
}
