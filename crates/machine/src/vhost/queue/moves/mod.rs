//! Decides which dead letters and due messages the leader must move next.
//!
//! The state machine does not know their routing keys, so the leader reads them and proposes
//! [`crate::VhostOp::MoveDeadLetters`]. A message goes to all its queues in one step, or waits. A waiting message is not read
//! again until the queue that it waits for has room, or until a route changes ([`retry`]). Messages for other queues pass it.

mod pending;
mod retry;

pub use pending::{PendingDeadLetters, PendingRun};
pub(crate) use retry::Retry;

use crate::vhost::sets::{set_member, wrapping_after};
use crate::vhost::{MoveState, Queue, VhostState};
use quorate_types::{Millis, QueueId, QueueName, TopicName};
use std::collections::{BTreeMap, BTreeSet};

/// Why dead letters cannot leave their queue.
#[derive(Clone, Debug, PartialEq, Eq)]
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

    pub(crate) fn update_room(&mut self, id: QueueId, queue: Option<&Queue>) {
        set_member(
            &mut self.with_room,
            id,
            self.blocked.contains_key(&id) && !queue.is_some_and(Queue::is_full),
        );
    }

    pub(crate) fn set_blocked(&mut self, source: QueueId, awaited: QueueId, is_blocked: bool) {
        let sources = self.blocked.entry(awaited).or_default();
        set_member(sources, source, is_blocked);

        if sources.is_empty() {
            self.blocked.remove(&awaited);
        }
    }

    /// The first source after `after` that has work for the leader. Wraps around, so that none starves.
    fn next_source(&self, after: Option<QueueId>) -> Option<QueueId> {
        let sets = self.with_room.iter().filter_map(|id| self.blocked.get(id)).chain([&self.pending]);

        sets.filter_map(|sources| wrapping_after(sources, after).next())
            .min_by_key(|id| (Some(*id) <= after, *id))
    }
}

impl VhostState {
    /// Whether the leader has dead letters to move.
    pub fn has_pending_dead_letters(&self) -> bool {
        !self.moves.pending.is_empty() || !self.moves.with_room.is_empty()
    }

    /// Whether a message that has died by `time` is on its way to this topic. Takes time for each queue with pending dead letters.
    pub fn is_moving_to(&self, topic: &TopicName, time: Millis) -> bool {
        let sources = self.moves.pending.iter().filter_map(|id| self.queues.get(id));

        sources.filter_map(|queue| queue.dead_letters.in_state(MoveState::Pending).next()).any(|(_, dead)| {
            dead.dead_lettered_at <= time
                && dead.destination.as_ref().is_some_and(|to| to.address.topic == *topic)
        })
    }

    /// The queues whose dead letters cannot leave, each with one reason.
    pub fn stalls(&self) -> impl Iterator<Item = (&QueueName, Stall)> {
        let queues = self.moves.stalled.iter().filter_map(|id| self.queues.get(id));

        queues.filter_map(|queue| Some((&queue.name, self.stall_of(queue)?)))
    }

    pub(crate) fn stall_of(&self, queue: &Queue) -> Option<Stall> {
        let dead_letters = &queue.dead_letters;
        if dead_letters.has(MoveState::Withheld) {
            return Some(Stall::Withheld);
        }
        if let Some(full) = dead_letters
            .awaited_queues()
            .filter_map(|id| self.queues.get(&id))
            .find(|awaited| awaited.is_full())
        {
            return Some(Stall::Full(full.name.clone()));
        }

        let (_, oldest) = dead_letters.in_state(MoveState::Unrouted).next()?;
        Some(Stall::Unrouted(oldest.destination.as_ref()?.address.topic.clone()))
    }

    pub(crate) fn rebuild_move_index(&self) -> MoveIndex {
        let mut index = MoveIndex::default();

        for queue in self.queues.values() {
            index.update(queue.id, Some(queue));
            for awaited in queue.dead_letters.awaited_queues() {
                index.set_blocked(queue.id, awaited, true);
                index.update_room(awaited, self.queues.get(&awaited));
            }
        }
        index
    }
}
