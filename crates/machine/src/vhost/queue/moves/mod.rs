//! Decides which dead letters and due messages the leader must move next.
//!
//! The state machine does not know their routing keys, so the leader reads them and proposes
//! [`crate::VhostOp::MoveDeadLetters`]. A message goes to all its queues in one step, or waits. A waiting message is not read
//! again until the queue that it waits for has room, or until a route changes ([`retry`]). Messages for other queues pass it.

mod outcome;
mod pending;
mod retry;

pub use pending::{PendingDeadLetters, PendingRun};
pub(crate) use retry::Retry;

use crate::vhost::sets::{set_member, wrapping_after};
use crate::vhost::{MoveState, Queue, Queues};
use quorate_types::{QueueId, QueueName, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Why dead letters cannot leave their queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stall {
    /// This destination is full.
    Full(QueueName),
    /// This topic is missing, or routes them nowhere.
    Unrouted(TopicName),
    /// A bug has tried to remove them without an allowed cause.
    Withheld,
}

/// The *sources* of moves: queues with dead letters that await theirs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MoveIndex {
    /// The sources that have pending dead letters, or a retry.
    pending: BTreeSet<QueueId>,
    /// The sources that have waiting or withheld dead letters.
    stalled: BTreeSet<QueueId>,
    /// The sources that wait for each destination.
    blocked: BTreeMap<QueueId, BTreeSet<QueueId>>,
    /// The destinations in `blocked` that are no longer full.
    with_room: BTreeSet<QueueId>,
}

impl MoveIndex {
    /// Derives the index from all queues of a virtual host.
    pub(crate) fn of(queues: &Queues) -> Self {
        let mut index = Self::default();

        for queue in queues.values() {
            index.update(queue.id, Some(queue));
            for awaited in queue.dead_letters.awaited_queues() {
                index.set_blocked(queue.id, awaited, true);
                index.update_room(awaited, queues.get(&awaited));
            }
        }
        index
    }

    /// Whether the leader has dead letters to move.
    pub(crate) fn has_work(&self) -> bool {
        !self.pending.is_empty() || !self.with_room.is_empty()
    }

    /// The sources that have pending dead letters, or a retry.
    pub(crate) fn pending(&self) -> &BTreeSet<QueueId> {
        &self.pending
    }

    /// The sources that have waiting or withheld dead letters.
    pub(crate) fn stalled(&self) -> &BTreeSet<QueueId> {
        &self.stalled
    }

    /// Must be called at the end of each entry that has changed or removed a queue.
    pub(crate) fn update(&mut self, id: QueueId, queue: Option<&Queue>) {
        let dead_letters = queue.filter(|queue| queue.counters.dead > 0).map(|queue| &queue.dead_letters);

        set_member(&mut self.pending, id, dead_letters.is_some_and(|dead| dead.has_pending()));
        set_member(
            &mut self.stalled,
            id,
            dead_letters.is_some_and(|dead| dead.waiting.messages > 0 || dead.has(MoveState::Withheld)),
        );
        self.update_room(id, queue);
    }

    /// Must be called when dead letters have begun to wait for this queue.
    pub(crate) fn update_room(&mut self, id: QueueId, queue: Option<&Queue>) {
        set_member(
            &mut self.with_room,
            id,
            self.blocked.contains_key(&id) && !queue.is_some_and(Queue::is_full),
        );
    }

    pub(super) fn set_blocked(&mut self, source: QueueId, awaited: QueueId, is_blocked: bool) {
        let sources = self.blocked.entry(awaited).or_default();
        set_member(sources, source, is_blocked);

        if sources.is_empty() {
            self.blocked.remove(&awaited);
            self.with_room.remove(&awaited);
        }
    }

    /// The first source after `after` that has work for the leader. Wraps around, so that none starves.
    pub(crate) fn next_source(&self, after: Option<QueueId>) -> Option<QueueId> {
        let sets = self.with_room.iter().filter_map(|id| self.blocked.get(id)).chain([&self.pending]);

        sets.filter_map(|sources| wrapping_after(sources, after).next())
            .min_by_key(|id| (Some(*id) <= after, *id))
    }
}

impl Queue {
    /// One reason why dead letters cannot leave the queue.
    pub(crate) fn stall(&self, queues: &Queues) -> Option<Stall> {
        if self.dead_letters.has(MoveState::Withheld) {
            return Some(Stall::Withheld);
        }

        let mut awaited = self.dead_letters.awaited_queues().filter_map(|id| queues.get(&id));
        if let Some(full) = awaited.find(|awaited| awaited.is_full()) {
            return Some(Stall::Full(full.name.clone()));
        }

        let (_, oldest) = self.dead_letters.in_state(MoveState::Unrouted).next()?;
        Some(Stall::Unrouted(oldest.destination.as_ref()?.address.topic.clone()))
    }
}
