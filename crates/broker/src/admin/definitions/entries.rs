//! Finds the entries of a definitions file that have changed since the cluster last applied one.
//!
//! One rule selects them: an entry is imported until that has succeeded once, and again whenever its object or a parent is created.

use super::fields::{Fields, decode_json};
use super::file::{NATIVE, NATIVE_LISTS};
use super::identity::Object;
use crate::auth::Passwords;
use fancy_regex::Regex;
use quorate_machine::{AppliedDefinitions, Fingerprint};
use quorate_types::{Refusal, VhostName};
use quorate_wire::v1;
use ring::digest::{SHA256, digest};
use serde_json::Value as Json;
use std::collections::BTreeSet;

/// An entry includes the name of its user, so equal passwords still get different hashes.
const SALT: [u8; 16] = *b"definitions file";

/// A definitions file, split into the entries of its lists.
pub(crate) struct Entries {
    /// The file with empty lists.
    outline: Json,
    entries: Vec<Entry>,
}

/// The kinds of entries that one start of a node may import.
#[derive(Clone, Copy)]
pub(crate) struct Scope {
    /// Users, roles and permissions.
    pub(crate) access: bool,
    /// All other entries that have not been applied yet.
    pub(crate) pending: bool,
    /// All other entries that have been applied, and are due again because an object is missing.
    pub(crate) applied: bool,
}

struct Entry {
    /// The JSON pointer of its list, such as `/queues`.
    list: String,
    value: Json,
    fingerprint: Fingerprint,
    object: Object,
    parents: Vec<Object>,
    is_applied: bool,
    /// Each start declares such an object if it is missing, as in RabbitMQ.
    deletes_itself: bool,
}

impl Entries {
    /// # Errors
    /// `INVALID_ARGUMENT` if the text is not a JSON object.
    pub(crate) async fn parse(
        text: &[u8],
        applied: &AppliedDefinitions,
        passwords: &Passwords,
    ) -> Result<Self, Refusal> {
        let mut outline = decode_json(text)?;
        outline.sort_all_objects();
        // Without this list, a part of the file could pass for the export of one virtual host.
        if let Some(fields) = outline.as_object_mut() {
            fields.entry("vhosts").or_insert(Json::Array(Vec::new()));
        }

        let expiring = expiring_patterns(&outline);
        let mut lists = take_lists(&mut outline, "");
        lists.extend(take_lists(&mut outline, &format!("/{NATIVE}")));

        let mut entries = Vec::new();
        for (list, values) in lists {
            let name = list.rsplit('/').next().unwrap_or_default();
            let default_host = if NATIVE_LISTS.contains(&name) { VhostName::DEFAULT } else { "" };

            for value in values {
                let mut text = format!("{list} {value}");

                // A fast hash on disk would let a thief guess the password.
                if value.get("password").is_some() {
                    text = passwords.hash_with_salt(&text, SALT).await?.0;
                }
                let fingerprint = fingerprint_of(text.as_bytes());
                let host = value["vhost"].as_str().unwrap_or(default_host);

                entries.push(Entry {
                    list: list.clone(),
                    fingerprint,
                    object: Object::of(name, host, Fields(&value)),
                    parents: Object::parents_of(name, host, Fields(&value)),
                    is_applied: applied.contains(fingerprint),
                    deletes_itself: deletes_itself(&list, &value, &expiring),
                    value,
                });
            }
        }

        // Of two entries for one object, the last applies. But bindings can have equal names, and declarations must agree.
        let mut seen = BTreeSet::new();
        entries.reverse();
        entries.retain(|entry| entry.object.is_topology() || seen.insert(entry.object.clone()));
        entries.reverse();

        Ok(Self { outline, entries })
    }

    /// Does not depend on the formatting of the file, or on the order of its entries.
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let sorted = BTreeSet::from_iter(self.entries.iter().map(|entry| entry.fingerprint));

        fingerprint_of(&Vec::from_iter(sorted.iter().flat_map(|entry| entry.0.to_le_bytes())))
    }

    /// A file with the entries whose objects may be missing. Its dry run is the plan for [`Self::changes`].
    pub(crate) fn candidates(&self, scope: Scope) -> String {
        self.file_with(scope, |entry| entry.deletes_itself || !entry.is_applied)
    }

    /// Whether the pending entries would change an existing object, directly or through a new policy.
    pub(crate) fn would_overwrite(&self, plan: &[v1::ImportedObject]) -> bool {
        let mut changed = objects_with("change", plan);
        for entry in self.entries.iter().filter(|entry| entry.is_applied) {
            changed.remove(&entry.object);
        }

        !changed.is_empty() || objects_with("create", plan).iter().any(Object::is_policy)
    }

    /// A file with the entries that must be imported.
    pub(crate) fn changes(&self, scope: Scope, plan: &[v1::ImportedObject]) -> String {
        let created = objects_with("create", plan);

        self.file_with(scope, |entry| {
            !entry.is_applied
                || created.contains(&entry.object)
                || entry.parents.iter().any(|parent| created.contains(parent))
        })
    }

    /// The entries that count as applied after the import of [`Self::changes`].
    pub(crate) fn applied_after(&self, scope: Scope, report: &[v1::ImportedObject]) -> Vec<Fingerprint> {
        let skipped = objects_with("skip", report);
        // The report has only one line for all contents of a skipped virtual host.
        let is_skipped = |object: &Object| {
            skipped.contains(object)
                || (!object.is_access() && skipped.contains(&Object::host(&object.virtual_host)))
        };

        let applied = self
            .entries
            .iter()
            .filter(|entry| entry.is_applied || (scope.includes(entry) && !is_skipped(&entry.object)));
        applied.map(|entry| entry.fingerprint).collect()
    }

    fn file_with(&self, scope: Scope, is_wanted: impl Fn(&Entry) -> bool) -> String {
        let mut file = self.outline.clone();

        for entry in self.entries.iter().filter(|entry| scope.includes(entry) && is_wanted(entry)) {
            if let Some(Json::Array(list)) = file.pointer_mut(&entry.list) {
                list.push(entry.value.clone());
            }
        }
        file.to_string()
    }
}

impl Scope {
    fn includes(self, entry: &Entry) -> bool {
        match (entry.object.is_access(), entry.is_applied) {
            (true, _) => self.access,
            (false, false) => self.pending,
            (false, true) => self.applied,
        }
    }
}

fn objects_with(action: &str, report: &[v1::ImportedObject]) -> BTreeSet<Object> {
    report.iter().filter(|line| line.action == action).map(Object::reported).collect()
}

/// The patterns of the policies that make queues expire, each with its virtual host.
fn expiring_patterns(file: &Json) -> Vec<(Json, Regex)> {
    let entries = ["policies", "parameters"].into_iter().filter_map(|list| file[list].as_array()).flatten();

    // An operator policy is the value of a parameter.
    entries
        .map(|entry| (&entry["vhost"], entry.get("value").unwrap_or(entry)))
        .filter(|(_, policy)| !policy["definition"]["expires"].is_null())
        .filter_map(|(vhost, policy)| Some((vhost.clone(), Regex::new(policy["pattern"].as_str()?).ok()?)))
        .collect()
}

fn deletes_itself(list: &str, entry: &Json, expiring: &[(Json, Regex)]) -> bool {
    let name = entry["name"].as_str().unwrap_or_default();
    let applies = |(vhost, pattern): &(Json, Regex)| {
        *vhost == entry["vhost"] && pattern.is_match(name).unwrap_or(false)
    };
    let is_set = |pointer| entry.pointer(pointer).is_some_and(|value| value.as_bool().unwrap_or(true));

    ["/auto_delete", "/arguments/x-expires", "/settings/auto-delete", "/settings/expires"]
        .into_iter()
        .any(is_set)
        || (list == "/queues" && expiring.iter().any(applies))
}

/// Empties the lists of the object at a JSON pointer, and returns their pointers and their entries.
fn take_lists(file: &mut Json, section: &str) -> Vec<(String, Vec<Json>)> {
    let fields = file.pointer_mut(section).and_then(Json::as_object_mut).into_iter().flatten();

    fields
        .filter_map(|(name, value)| {
            Some((format!("{section}/{name}"), std::mem::take(value.as_array_mut()?)))
        })
        .collect()
}

fn fingerprint_of(bytes: &[u8]) -> Fingerprint {
    let hash = digest(&SHA256, bytes);

    Fingerprint(u64::from_le_bytes(std::array::from_fn(|index| hash.as_ref()[index])))
}
