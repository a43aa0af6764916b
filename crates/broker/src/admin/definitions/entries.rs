//! Finds the entries of a definitions file that have changed since the cluster last applied one.

use super::fields::{Fields, decode_json};
use super::file::NATIVE;
use crate::auth::Passwords;
use quorate_machine::{AppliedDefinitions, Fingerprint};
use quorate_types::Refusal;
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

struct Entry {
    /// The JSON pointer of its list, such as `/queues`.
    list: String,
    value: Json,
    fingerprint: Fingerprint,
}

impl Entries {
    /// # Errors
    /// `INVALID_ARGUMENT` if the text is not a JSON object.
    pub(crate) async fn parse(text: &[u8], passwords: &Passwords) -> Result<Self, Refusal> {
        let mut outline = decode_json(text)?;
        outline.sort_all_objects();

        let mut lists = take_lists(&mut outline, "");
        lists.extend(take_lists(&mut outline, &format!("/{NATIVE}")));

        let mut entries = Vec::new();
        for (list, values) in lists {
            for value in values {
                let mut text = format!("{list} {value}");

                // A fast hash on disk would let a thief guess the password.
                if value.get("password").is_some() {
                    text = passwords.hash_with_salt(&text, SALT).await?.0;
                }
                entries.push(Entry {
                    list: list.clone(),
                    value,
                    fingerprint: fingerprint_of(text.as_bytes()),
                });
            }
        }
        Ok(Self { outline, entries })
    }

    /// Does not depend on the formatting of the file, or on the order of its entries.
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let sorted = BTreeSet::from_iter(self.fingerprints());

        fingerprint_of(&Vec::from_iter(sorted.iter().flat_map(|entry| entry.0.to_le_bytes())))
    }

    pub(crate) fn fingerprints(&self) -> impl Iterator<Item = Fingerprint> {
        self.entries.iter().map(|entry| entry.fingerprint)
    }

    /// Forgets the changes of everything but users, roles and permissions.
    pub(crate) fn keep_only_access_changes(&mut self, applied: &AppliedDefinitions) {
        self.entries.retain(|entry| applied.contains(entry.fingerprint) || entry.is_access());
    }

    /// Forgets the skipped users, roles and permissions, because a later attempt could undo a revocation. Returns whether any
    /// other entry is not applied.
    pub(crate) fn prepare_retry(&mut self, applied: &AppliedDefinitions) -> bool {
        self.entries.retain(|entry| applied.contains(entry.fingerprint) || !entry.is_access());
        self.fingerprints().any(|entry| !applied.contains(entry))
    }

    /// A file with only the entries that were not applied, and the entries that belong to an object which `plan` creates again.
    pub(crate) fn changes_since(&self, applied: &AppliedDefinitions, plan: &[v1::ImportedObject]) -> String {
        let created = plan.iter().filter(|object| object.action == "create");
        let created = BTreeSet::from_iter(
            created.map(|object| [object.kind.as_str(), &object.virtual_host, &object.name]),
        );
        let mut file = self.outline.clone();

        for entry in self.entries.iter().filter(|entry| {
            !applied.contains(entry.fingerprint) || entry.owners().iter().any(|owner| created.contains(owner))
        }) {
            if let Some(Json::Array(list)) = file.pointer_mut(&entry.list) {
                list.push(entry.value.clone());
            }
        }
        file.to_string()
    }

    /// The entries that count as applied after an import of the changes. A correct entry can be skipped for a mistake in
    /// another one, and must then be applied together with the correction.
    pub(crate) fn applied_after(
        &self,
        before: &AppliedDefinitions,
        skipped: &[&v1::ImportedObject],
    ) -> Vec<Fingerprint> {
        let applied = self.entries.iter().filter(|entry| {
            before.contains(entry.fingerprint)
                || !skipped.iter().any(|object| entry.may_be_skipped_as(object))
        });

        applied.filter(|entry| !entry.deletes_itself()).map(|entry| entry.fingerprint).collect()
    }
}

impl Entry {
    fn is_access(&self) -> bool {
        ["users", "roles", "permissions"].iter().any(|list| self.list.ends_with(list))
    }

    /// Such an object never counts as applied, so that each start declares it again, as in RabbitMQ.
    fn deletes_itself(&self) -> bool {
        self.value["auto_delete"] == true || !self.value["arguments"]["x-expires"].is_null()
    }

    /// The kind, the virtual host and the name of each object whose deletion also deletes this entry.
    fn owners(&self) -> [[&str; 3]; 4] {
        let text = |key| self.value[key].as_str().unwrap_or_default();

        [
            ["virtual host", "", text("vhost")],
            ["user", "", text("user")],
            ["exchange", text("vhost"), text("source")],
            [text("destination_type"), text("vhost"), text("destination")],
        ]
    }

    fn may_be_skipped_as(&self, object: &v1::ImportedObject) -> bool {
        let fields = Fields(&self.value);

        let has_name = fields.label("name") == object.name && fields.label("vhost") == object.virtual_host;

        match object.kind.as_str() {
            "virtual host" => {
                fields.label(if self.list == "/vhosts" { "name" } else { "vhost" }) == object.name
            }
            "binding" => self.list.ends_with("bindings"),
            kind @ ("exchange" | "queue" | "role" | "user") => {
                has_name && self.list.ends_with(&format!("/{kind}s"))
            }
            "policy" => has_name && self.list == "/policies",
            "quota" => self.list.ends_with("/quotas"),
            "permission" => self.list.ends_with("permissions") && fields.label("user") == object.name,
            "topic permission" => {
                self.list == "/topic_permissions"
                    && object.name.starts_with(&format!("{} on ", fields.label("user")))
            }
            _ => has_name && self.list == "/parameters",
        }
    }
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
