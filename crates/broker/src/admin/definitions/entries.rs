//! Finds the entries of a definitions file that have changed since the cluster last applied one.
//!
//! An entry gets one attempt when it is new, and another whenever the import creates its parent. A later attempt could undo a change
//! by hand. So other starts only create the objects that are still missing.

use super::fields::{Fields, decode_json};
use super::file::{NATIVE, NATIVE_LISTS};
use super::identity::Object;
use super::policies::raise_limits;
use crate::auth::Passwords;
use fancy_regex::Regex;
use quorate_machine::{AppliedDefinitions, Fingerprint, VhostConfig};
use quorate_topology::Settings;
use quorate_types::{Refusal, VhostName};
use quorate_wire::v1;
use ring::digest::{SHA256, digest};
use serde_json::Value as Json;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// An entry includes the name of its user, so equal passwords still get different hashes.
const SALT: [u8; 16] = *b"definitions file";

/// A definitions file, split into the entries of its lists.
pub(crate) struct Entries {
    /// The file with empty lists.
    outline: Json,
    entries: Vec<Entry>,
    /// The objects that a dry run of the candidates creates.
    created: BTreeSet<Object>,
    /// The objects that this dry run changes.
    changed: BTreeSet<Object>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    New,
    /// An earlier import has skipped its virtual host, or an object that [may wait](Object::may_wait). The entry can only create it.
    Waiting,
    Done,
}

struct Entry {
    /// The JSON pointer of its list, such as `/queues`.
    list: String,
    value: Json,
    fingerprint: Fingerprint,
    object: Object,
    parents: Vec<Object>,
    state: State,
    /// Whether this import leaves the entry as it is.
    is_held: bool,
    /// Whether `value` has higher limits than the file.
    is_weakened: bool,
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
                let state = if applied.contains(fingerprint) {
                    State::Done
                } else if applied.contains(waiting_mark(fingerprint)) {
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
                    is_weakened: false,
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

        Ok(Self { outline, entries, created: BTreeSet::new(), changed: BTreeSet::new() })
    }

    /// Does not depend on the formatting of the file, or on the order of its entries.
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let sorted = BTreeSet::from_iter(self.entries.iter().map(|entry| entry.fingerprint));

        fingerprint_of(&Vec::from_iter(sorted.iter().flat_map(|entry| entry.0.to_le_bytes())))
    }

    /// The virtual hosts that the import needs.
    pub(crate) fn hosts(&self) -> BTreeSet<String> {
        let candidates = self.entries.iter().filter(|entry| self.is_candidate(entry));
        let homes = candidates.map(|entry| entry.object.home());

        homes.filter(|home| !home.is_empty()).map(str::to_owned).collect()
    }

    /// Holds back the users, roles and permissions.
    pub(crate) fn hold_access(&mut self) {
        self.hold(|entry| entry.object.is_access());
    }

    /// Holds back virtual hosts and their contents.
    pub(crate) fn hold_hosts(&mut self, hosts: &BTreeSet<String>) {
        self.hold(|entry| hosts.contains(entry.object.home()));
    }

    /// A file with the entries whose objects may be missing. Pass its dry run to [`Self::set_plan`].
    pub(crate) fn candidates(&self) -> String {
        self.file_with(|entry| self.is_candidate(entry))
    }

    /// Returns whether the plan creates a parent of further entries, which then need another dry run.
    pub(crate) fn set_plan(&mut self, plan: &[v1::ImportedObject]) -> bool {
        let count = self.count_candidates();
        self.created.extend(objects_with("create", plan));
        self.changed = objects_with("change", plan);

        self.count_candidates() > count
    }

    /// The objects whose waiting entries are given up, because they now exist with other settings.
    pub(crate) fn given_up(&self) -> impl Iterator<Item = &Object> {
        let waiting = self.entries.iter().filter(|entry| entry.state == State::Waiting && !entry.is_held);

        waiting.filter(|entry| !self.is_due(entry)).map(|entry| &entry.object)
    }

    /// The objects whose entries could delete messages: policies, and existing queues and exchanges. The highest priority is first.
    pub(crate) fn risky_objects(&self) -> Vec<Object> {
        let is_risky =
            |object: &Object| object.is_policy() || (object.is_topology() && self.changed.contains(object));
        let risky = self.due().filter(|entry| is_risky(&entry.object));
        let sorted = BTreeSet::from_iter(risky.map(|entry| (Reverse(entry.priority()), &entry.object)));

        sorted.into_iter().map(|(_, object)| object.clone()).collect()
    }

    /// Raises the limits of a policy by one step, so that the import can still apply its other keys, such as a dead-letter exchange.
    ///
    /// After the first step, no limit is lower than in `current`. After the second, no queue reaches one. Returns `false` if no step
    /// is left.
    pub(crate) fn weaken(&mut self, policy: &Object, current: &VhostConfig) -> bool {
        let entry = self.entries.iter_mut().find(|entry| entry.object == *policy);

        entry.is_some_and(|entry| entry.raise_limits(current) || entry.raise_limits(&VhostConfig::default()))
    }

    /// Takes the first step for the policies that this one may hide. Without it, they could reach queues for which they are not meant.
    pub(crate) fn weaken_below(&mut self, policy: &Object, current: &VhostConfig) {
        let top = self.entries.iter().find(|entry| entry.object == *policy).map(Entry::priority);

        for entry in &mut self.entries {
            let is_rival = entry.object.kind == policy.kind && entry.object.home() == policy.home();
            if is_rival && Some(entry.priority()) < top {
                entry.raise_limits(current);
            }
        }
    }

    /// The policies whose limits this import has raised.
    pub(crate) fn weakened(&self) -> impl Iterator<Item = &Object> {
        self.due().filter(|entry| entry.is_weakened).map(|entry| &entry.object)
    }

    /// A file with the entries that must be imported. It leaves out the given objects.
    pub(crate) fn changes_without(&self, objects: &BTreeSet<Object>) -> String {
        self.file_with(|entry| self.is_due(entry) && !objects.contains(&entry.object))
    }

    /// The fingerprints that record the state of each entry after an import with this report. A new entry has none.
    pub(crate) fn record_after(&self, report: &[v1::ImportedObject]) -> Vec<Fingerprint> {
        let skipped = objects_with("skip", report);

        let records = self.entries.iter().filter_map(|entry| match entry.state_after(&skipped) {
            State::New => None,
            State::Waiting => Some(waiting_mark(entry.fingerprint)),
            State::Done => Some(entry.fingerprint),
        });
        records.collect()
    }

    fn is_candidate(&self, entry: &Entry) -> bool {
        entry.state != State::Done || entry.deletes_itself || self.has_new_parent(entry)
    }

    fn count_candidates(&self) -> usize {
        self.entries.iter().filter(|entry| self.is_candidate(entry)).count()
    }

    fn due(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| !entry.is_held && self.is_due(entry))
    }

    fn is_due(&self, entry: &Entry) -> bool {
        self.has_new_parent(entry)
            || match entry.state {
                State::New => true,
                State::Waiting => !self.changed.contains(&entry.object),
                State::Done => entry.deletes_itself && self.created.contains(&entry.object),
            }
    }

    fn has_new_parent(&self, entry: &Entry) -> bool {
        entry.parents.iter().any(|parent| self.created.contains(parent))
    }

    fn hold(&mut self, is_held: impl Fn(&Entry) -> bool) {
        for entry in &mut self.entries {
            entry.is_held |= is_held(entry);
        }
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
    /// The priority of a policy, and 0 for other entries. An operator policy is the value of a parameter.
    fn priority(&self) -> i64 {
        let policy = Fields(self.value.get("value").unwrap_or(&self.value));

        policy.integer("priority").ok().flatten().unwrap_or(0)
    }

    /// Raises the limits of a policy to their values in `floor`. Returns whether that changes the entry.
    fn raise_limits(&mut self, floor: &VhostConfig) -> bool {
        let pointer = if self.list == "/policies" { "/definition" } else { "/value/definition" };
        let Some(Json::Object(definition)) = self.value.pointer_mut(pointer) else { return false };
        let policy = self.object.policy_kind().and_then(|kind| floor.policy(kind, &self.object.name));

        let before = definition.clone();
        raise_limits(definition, policy.map_or(&Settings::new(), |policy| &policy.definition));

        let has_changed = *definition != before;
        self.is_weakened |= has_changed;
        has_changed
    }

    fn state_after(&self, skipped: &BTreeSet<Object>) -> State {
        let home = self.object.home();
        // The report has only one line for all contents of a skipped virtual host.
        let is_host_skipped = !home.is_empty() && skipped.contains(&Object::host(home));

        if self.is_held || self.state == State::Done {
            self.state
        } else if is_host_skipped || (self.object.may_wait() && skipped.contains(&self.object)) {
            State::Waiting
        } else {
            State::Done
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

/// The cluster records this instead of the fingerprint of an entry that waits.
fn waiting_mark(entry: Fingerprint) -> Fingerprint {
    Fingerprint(!entry.0)
}

fn fingerprint_of(bytes: &[u8]) -> Fingerprint {
    let hash = digest(&SHA256, bytes);

    Fingerprint(u64::from_le_bytes(std::array::from_fn(|index| hash.as_ref()[index])))
}
