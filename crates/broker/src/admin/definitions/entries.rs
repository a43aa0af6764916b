//! Finds the entries of a definitions file that have changed since the cluster last applied one.

use super::fields::{Fields, decode_json};
use super::file::NATIVE;
use crate::auth::Passwords;
use fancy_regex::Regex;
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
    /// Each start declares such an object if it is missing, as in RabbitMQ.
    deletes_itself: bool,
}

impl Entries {
    /// # Errors
    /// `INVALID_ARGUMENT` if the text is not a JSON object.
    pub(crate) async fn parse(text: &[u8], passwords: &Passwords) -> Result<Self, Refusal> {
        let mut outline = decode_json(text)?;
        outline.sort_all_objects();

        let expiring = expiring_patterns(&outline);
        let mut lists = take_lists(&mut outline, "");
        lists.extend(take_lists(&mut outline, &format!("/{NATIVE}")));

        let mut entries = Vec::new();
        for (list, values) in lists {
            for value in without_overridden(&list, values) {
                let mut text = format!("{list} {value}");

                // A fast hash on disk would let a thief guess the password.
                if value.get("password").is_some() {
                    text = passwords.hash_with_salt(&text, SALT).await?.0;
                }
                entries.push(Entry {
                    list: list.clone(),
                    deletes_itself: deletes_itself(&list, &value, &expiring),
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
    /// other entry is not applied, or may have deleted itself.
    pub(crate) fn prepare_retry(&mut self, applied: &AppliedDefinitions) -> bool {
        self.entries.retain(|entry| applied.contains(entry.fingerprint) || !entry.is_access());
        self.entries.iter().any(|entry| entry.deletes_itself || !applied.contains(entry.fingerprint))
    }

    /// A file with the entries whose objects may be missing. Its dry run is the plan for [`Self::changes_since`].
    pub(crate) fn candidates(&self, applied: &AppliedDefinitions) -> String {
        self.file_with(|entry| entry.deletes_itself || !applied.contains(entry.fingerprint))
    }

    /// A file with only the entries that were not applied, and the entries that belong to an object which `plan` creates again.
    pub(crate) fn changes_since(&self, applied: &AppliedDefinitions, plan: &[v1::ImportedObject]) -> String {
        let created = plan.iter().filter(|object| object.action == "create");
        let created = BTreeSet::from_iter(
            created.map(|object| [object.kind.as_str(), &object.virtual_host, &object.name]),
        );

        self.file_with(|entry| {
            !applied.contains(entry.fingerprint) || entry.owners().iter().any(|owner| created.contains(owner))
        })
    }

    fn file_with(&self, is_wanted: impl Fn(&Entry) -> bool) -> String {
        let mut file = self.outline.clone();

        for entry in self.entries.iter().filter(|entry| is_wanted(entry)) {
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

        applied.map(|entry| entry.fingerprint).collect()
    }
}

impl Entry {
    fn is_access(&self) -> bool {
        ["users", "roles", "permissions"].iter().any(|list| self.list.ends_with(list))
    }

    /// The kind, the virtual host and the name of each object whose deletion also deletes this entry.
    fn owners(&self) -> [[&str; 3]; 5] {
        let text = |key| self.value[key].as_str().unwrap_or_default();

        [
            ["virtual host", "", text("vhost")],
            ["user", "", text("user")],
            ["exchange", text("vhost"), text("source")],
            [self.value["destination_type"].as_str().unwrap_or("queue"), text("vhost"), text("destination")],
            [self.list.trim_matches(['/', 's']), text("vhost"), text("name")],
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

/// Of two entries for one object, the last applies.
fn without_overridden(list: &str, mut values: Vec<Json>) -> Vec<Json> {
    if ["users", "roles", "permissions", "policies", "parameters", "quotas"]
        .iter()
        .any(|end| list.ends_with(end))
    {
        let mut seen = BTreeSet::new();
        values.reverse();
        values.retain(|value| {
            seen.insert(["vhost", "name", "user", "exchange", "component"].map(|key| value[key].to_string()))
        });
        values.reverse();
    }
    values
}

/// The patterns of the policies that make queues expire, each with its virtual host.
fn expiring_patterns(file: &Json) -> Vec<(Json, Regex)> {
    let policies = file["policies"].as_array().into_iter().flatten();

    policies
        .filter(|policy| !policy["definition"]["expires"].is_null())
        .filter_map(|policy| Some((policy["vhost"].clone(), Regex::new(policy["pattern"].as_str()?).ok()?)))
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
