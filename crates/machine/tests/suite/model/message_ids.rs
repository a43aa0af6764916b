//! Deduplication by message id in the model, which keeps the original result for each topic and id.

use crate::model::case::TOPICS;
use crate::model::pair::Pair;
use crate::model::vhost::{Model, static_name};
use quorate_machine::{Appended, KeyHash, PublishView};
use quorate_types::Reason;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The deduplication window of each topic, and the remembered ids.
#[derive(Clone, Default)]
pub(crate) struct MessageIds {
    pub(crate) windows: BTreeMap<&'static str, Duration>,
    /// The timestamp and original result for each (topic, id).
    pub(crate) records: BTreeMap<(&'static str, KeyHash), (u64, Appended)>,
}

fn message_id(publish: &PublishView<'_>) -> Option<KeyHash> {
    publish.runs.map(|run| run.options.message_id).find(|id| id.is_some())
}

impl Model {
    fn is_expired(&self, topic: &str, stored: u64) -> bool {
        let window =
            self.ids.windows.get(topic).map_or(0, |window| u64::try_from(window.as_millis()).unwrap());
        stored + window <= self.now
    }

    /// Changes a topic's window. Expired ids are removed first, so that a longer window does not revive them.
    pub(crate) fn set_window(&mut self, name: &'static str, window: Option<Duration>) {
        let expired: Vec<_> = self.ids.records.iter().filter(|((topic, _), _)| *topic == name).collect();
        let expired = expired.into_iter().filter(|(_, (stored, _))| self.is_expired(name, *stored));
        let expired: Vec<(&'static str, KeyHash)> = expired.map(|(key, _)| *key).collect();
        self.ids.records.retain(|key, _| !expired.contains(key));
        match window {
            Some(window) => {
                self.ids.windows.insert(name, window);
            }
            None => {
                self.ids.windows.remove(name);
                self.ids.records.retain(|(topic, _), _| *topic != name);
            }
        }
    }

    pub(crate) fn published_before(&self, publish: &PublishView<'_>) -> Result<Option<Appended>, Reason> {
        let name = static_name(&TOPICS, publish.topic);
        let Some(id) = message_id(publish).filter(|_| self.ids.windows.contains_key(name)) else {
            return Ok(None);
        };
        if publish.count() > 1 {
            return Err(Reason::InvalidArgument);
        }
        let first = self.ids.records.get(&(name, id)).filter(|(stored, _)| !self.is_expired(name, *stored));
        Ok(first.map(|(_, first)| first.clone()))
    }

    /// Whether no earlier publish of the same commit has this id. Adds the id to `ids`.
    pub(crate) fn is_new_id(
        &self,
        publish: &PublishView<'_>,
        ids: &mut BTreeSet<(&'static str, KeyHash)>,
    ) -> bool {
        let name = static_name(&TOPICS, publish.topic);
        let id = message_id(publish).filter(|_| self.ids.windows.contains_key(name));
        id.is_none_or(|id| ids.insert((name, id)))
    }

    pub(crate) fn remember(&mut self, publish: &PublishView<'_>, appended: &Appended) {
        let name = static_name(&TOPICS, publish.topic);
        let Some(id) = message_id(publish).filter(|_| self.ids.windows.contains_key(name)) else { return };
        if !appended.discarded.is_empty() {
            return;
        }
        let first = Appended { duplicate_of: Some(self.entry), ..appended.clone() };
        self.ids.records.insert((name, id), (self.now, first));
    }
}

impl Pair {
    /// Checks that each topic remembers all ids within its window, and no expired id once no timer task is due.
    pub(crate) fn compare_message_ids(&self) {
        for name in self.model.topics.keys() {
            let found = self.driver.topic_view(name).message_ids;
            let known = self.model.ids.records.iter().filter(|((topic, _), _)| topic == name);
            let within =
                known.filter(|(_, (stored, _))| !self.model.is_expired(name, *stored)).count() as u64;
            assert!(found >= within, "topic {name} remembers {found} of {within} message ids");
            if self.driver.machine.next_due().is_none_or(|at| at.get() > self.driver.time) {
                assert_eq!(found, within, "message ids of {name}");
            }
        }
    }
}
