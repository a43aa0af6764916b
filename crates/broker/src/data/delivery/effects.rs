//! Routes the effects of applied log entries from consensus to the `Delivery` of each group, and their events to the journal and to tails.

use super::{Delivery, WatchedTopics};
use parking_lot::Mutex;
use quorate_consensus::{EffectSink, GroupEvent};
use quorate_journal::Journal;
use quorate_machine::{Effect, EntryEvents};
use quorate_types::GroupId;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// Receives the events of all groups on this node. It is created before the groups. The gateway adds and removes the
/// delivery of each group.
pub(crate) struct EffectRouter {
    pub(crate) journal: Arc<Journal>,
    pub(crate) watched_topics: Arc<WatchedTopics>,
    deliveries: Mutex<BTreeMap<GroupId, Arc<Delivery>>>,
    placement: watch::Sender<u64>,
}

impl EffectRouter {
    pub(crate) fn new(journal: Arc<Journal>) -> Self {
        Self {
            journal,
            watched_topics: Arc::default(),
            deliveries: Mutex::default(),
            placement: watch::Sender::default(),
        }
    }

    /// Returns a watch that is notified when the system group's state changes (not only the placement, but also nodes,
    /// virtual hosts, users, roles or quotas), and when its replica catches up or installs a snapshot.
    pub(crate) fn placement_changed(&self) -> watch::Receiver<u64> {
        self.placement.subscribe()
    }

    pub(crate) fn add(&self, group: GroupId, delivery: Arc<Delivery>) {
        self.deliveries.lock().insert(group, delivery);
    }

    pub(crate) fn remove(&self, group: GroupId) {
        self.deliveries.lock().remove(&group);
    }
}

impl EffectSink for EffectRouter {
    fn record(&self, group: GroupId, entry: &EntryEvents<'_>) {
        self.journal.record(group, entry);
        self.watched_topics.record(group, entry.events);
    }

    fn emit(&self, group: GroupId, event: GroupEvent) {
        let has_system_changed = match &event {
            GroupEvent::Effects { effects, .. } => {
                effects.iter().any(|e| matches!(e, Effect::PlacementChanged))
            }
            GroupEvent::CaughtUp | GroupEvent::Installed => group == GroupId::SYSTEM,
        };
        if has_system_changed {
            self.placement.send_modify(|n| *n += 1);
        }
        let delivery = self.deliveries.lock().get(&group).cloned();
        if let Some(delivery) = delivery {
            delivery.handle_event(event);
        }
    }
}
