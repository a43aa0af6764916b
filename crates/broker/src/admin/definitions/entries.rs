//! Finds the entries of a definitions file that have changed since the cluster last applied one.
//!
//! An entry is imported when it is new, and again whenever a parent is created. If its first attempt fails, it waits. The operator
//! may have made other changes since then, so a waiting entry changes no object, and grants no access on its own.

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

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    New,
    /// An earlier import has skipped the entry, or held it back.
    Waiting,
    Applied,
}

struct Entry {
    /// The JSON pointer of its list, such as `/queues`.
    list: String,
    value: Json,
    fingerprint: Fingerprint,
    object: Object,
    parents: Vec<Object>,
    state: State,
    /// Whether this import leaves the entry out.
    is_held: bool,
    /// Each start declares such an object if it is missing, as in RabbitMQ.
    deletes_itself: bool,
}

impl Entries {
    /// The `untried` entries count as new, unless they have been applied.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the text is not a JSON object.
    pub(crate) async fn parse(
        text: &[u8],
        applied: &AppliedDefinitions,
        untried: &BTreeSet<Fingerprint>,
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
                let state = if applied.contains(fingerprint) {
                    State::Applied
                } else if applied.contains(waiting_mark(fingerprint)) && !untried.contains(&fingerprint) {
                    State::Waiting
                } else {
                    State::New
                };

                entries.push(Entry {
                    list: list.clone(),
                    fingerprint,
                    object: Object::of(name, host, Fields(&value)),
                    parents: Object::parents_of(name, host, Fields(&value)),
                    state,
                    is_held: false,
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

    /// Holds back the users, roles and permissions that could undo a revocation. A waiting one gets another attempt only if the
    /// file corrects its user or its role.
    pub(crate) fn hold_old_access(&mut self, is_change: bool) {
        // A role can release a user, who then releases permissions. A permission never comes without its topic permissions.
        for kind in ["role", "user", "permission"] {
            let corrected = self.objects(|entry| entry.state == State::New && entry.object.kind == kind);

            for entry in self.entries.iter_mut().filter(|entry| entry.state == State::Waiting) {
                if entry.needs_one_of(&corrected) {
                    entry.state = State::New;
                }
            }
        }

        self.hold(|entry| entry.object.is_access() && (!is_change || entry.state == State::Waiting));
    }

    /// Holds back everything that has not been applied, except for access.
    pub(crate) fn hold_unapplied(&mut self) {
        self.hold(|entry| !entry.object.is_access() && entry.state != State::Applied);
    }

    /// The virtual hosts that the import needs.
    pub(crate) fn hosts(&self) -> BTreeSet<String> {
        let homes = self.entries.iter().filter(|entry| entry.is_candidate()).map(|entry| entry.object.home());

        homes.filter(|home| !home.is_empty()).map(str::to_owned).collect()
    }

    /// Holds back the contents of virtual hosts, and returns the new entries among them.
    pub(crate) fn hold_hosts(&mut self, hosts: &BTreeSet<String>) -> BTreeSet<Fingerprint> {
        let is_inside = |entry: &Entry| hosts.contains(entry.object.home());
        self.hold(is_inside);

        let untried = self.entries.iter().filter(|entry| is_inside(entry) && entry.state == State::New);
        untried.map(|entry| entry.fingerprint).collect()
    }

    /// A file with the waiting entries. Its dry run is the plan for [`Self::hold_overwriting`].
    pub(crate) fn waiting(&self) -> String {
        self.file_with(|entry| entry.state == State::Waiting)
    }

    /// Holds back the waiting entries of each virtual host in which one of them would change an object, or add a policy, limit or
    /// link. They stay together, because a queue may need its policy.
    pub(crate) fn hold_overwriting(&mut self, plan: &[v1::ImportedObject]) {
        let created = objects_with("create", plan);
        let affects_others =
            |object: &&Object| !object.is_topology() && !created.contains(&Object::host(object.home()));

        let changed = objects_with("change", plan);
        let homes = BTreeSet::from_iter(
            changed.iter().chain(created.iter().filter(affects_others)).map(Object::home),
        );
        self.hold(|entry| entry.state == State::Waiting && homes.contains(entry.object.home()));
    }

    /// Describes the waiting entries that are held back.
    pub(crate) fn still_waiting(&self) -> Vec<String> {
        let objects = self.objects(|entry| entry.is_held && entry.state == State::Waiting);

        objects.iter().map(|object| format!("the {} {:?}", object.kind, object.name)).collect()
    }

    /// A file with the entries whose objects may be missing. Its dry run is the plan for [`Self::changes`].
    pub(crate) fn candidates(&self) -> String {
        self.file_with(Entry::is_candidate)
    }

    /// A file with the entries that must be imported.
    pub(crate) fn changes(&self, plan: &[v1::ImportedObject]) -> String {
        let created = objects_with("create", plan);
        // The permissions of a waiting virtual host were applied before it, and may have been revoked since.
        let created_on_time = &created - &self.objects(|entry| entry.state == State::Waiting);

        self.file_with(|entry| {
            let created = if entry.object.is_access() { &created_on_time } else { &created };

            entry.state != State::Applied
                || created.contains(&entry.object)
                || entry.parents.iter().any(|parent| created.contains(parent))
        })
    }

    /// One fingerprint for each entry, which records its outcome in the import of [`Self::changes`].
    pub(crate) fn record_after(&self, report: &[v1::ImportedObject]) -> Vec<Fingerprint> {
        let skipped = objects_with("skip", report);

        let record = |entry: &Entry| {
            // The report has only one line for all contents of a skipped virtual host.
            let is_skipped = skipped.contains(&entry.object)
                || (!entry.object.is_access() && skipped.contains(&Object::host(entry.object.home())));
            let waits = entry.state != State::Applied && (entry.is_held || is_skipped);

            if waits { waiting_mark(entry.fingerprint) } else { entry.fingerprint }
        };
        self.entries.iter().map(record).collect()
    }

    fn hold(&mut self, is_held: impl Fn(&Entry) -> bool) {
        for entry in &mut self.entries {
            entry.is_held |= is_held(entry);
        }
    }

    fn objects(&self, is_wanted: impl Fn(&Entry) -> bool) -> BTreeSet<Object> {
        self.entries.iter().filter(|entry| is_wanted(entry)).map(|entry| entry.object.clone()).collect()
    }

    fn file_with(&self, is_wanted: impl Fn(&Entry) -> bool) -> String {
        let mut file = self.outline.clone();

        for entry in self.entries.iter().filter(|entry| !entry.is_held && is_wanted(entry)) {
            if let Some(Json::Array(list)) = file.pointer_mut(&entry.list) {
                list.push(entry.value.clone());
            }
        }
        file.to_string()
    }
}

impl Entry {
    fn is_candidate(&self) -> bool {
        self.deletes_itself || self.state != State::Applied
    }

    fn needs_one_of(&self, objects: &BTreeSet<Object>) -> bool {
        let roles = Fields(&self.value).words("roles").ok().flatten().unwrap_or_default();

        self.parents.iter().any(|parent| objects.contains(parent))
            || roles.iter().any(|role| objects.contains(&Object::new("role", "", role)))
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

/// The cluster records this instead of the fingerprint of an entry that waits.
fn waiting_mark(entry: Fingerprint) -> Fingerprint {
    Fingerprint(!entry.0)
}

fn fingerprint_of(bytes: &[u8]) -> Fingerprint {
    let hash = digest(&SHA256, bytes);

    Fingerprint(u64::from_le_bytes(std::array::from_fn(|index| hash.as_ref()[index])))
}
