//! Lists the messages that the leader must read for its next move.

use crate::message::provenance::{Address, Death};
use crate::paged::Keyed;
use crate::vhost::{DeadRun, MoveState, Queue, Room, VhostState};
use quorate_topology::QueueType;
use quorate_types::{Millis, QueueId, TopicId};
use std::collections::BTreeSet;

/// The leader reads this many messages more than their destination has room for. Its consumers make room in the meantime.
const READ_AHEAD: u64 = 32;

/// The next dead letters that the leader must move out of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingDeadLetters {
    /// The queue that gave up on the messages. It may be deleted.
    pub queue: QueueId,
    /// The messages, in the order in which they must be moved.
    pub runs: Vec<PendingRun>,
    /// Whether the move needs the [content](crate::DeadLetterRun::content) of the messages.
    pub needs_content: bool,
    /// Whether the move needs their [sizes](crate::DeadLetterRun::payload_bytes).
    pub needs_sizes: bool,
    /// Whether the messages have only been [delayed](quorate_topology::TopicConfig::has_delays), and so keep their options.
    pub were_delayed: bool,
    /// Whether a message may reach more than one queue.
    pub may_multiply: bool,
    /// Set if the queue delivers nothing until these messages have left: the time at which the first was stored.
    pub blocks_consumers_since: Option<Millis>,
}

/// Pending dead letters with consecutive numbers and offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingRun {
    /// The dead-letter number of the first message.
    pub number: u64,
    /// The topic that stores the messages.
    pub topic: TopicId,
    /// The offset of the first message.
    pub offset: u64,
    /// Number of messages, at least 1.
    pub count: u64,
    /// The death whose headers belong to the content, if the move needs that.
    pub death: Option<Box<Death>>,
}

impl VhostState {
    /// Up to `messages_max` dead letters of one queue that can move now. Starts with the first queue after `after` and
    /// wraps around, so that none starves.
    pub fn pending_dead_letters(
        &self,
        after: Option<QueueId>,
        messages_max: u64,
    ) -> Option<PendingDeadLetters> {
        let queue = self.queues.get(&self.moves.next_source(after)?)?;
        let chosen = self.movable_runs(queue, messages_max);

        // A dead letter without a route can take the queue's present address instead of its own.
        let present = queue.destination();
        let destinations = chosen.iter().filter_map(|(_, dead)| dead.destination.as_ref()).chain(&present);
        let addresses = BTreeSet::from_iter(destinations.map(|destination| &destination.address));
        let mut topics = addresses.iter().filter_map(|address| self.topic_names.get(address.topic.as_str()));

        let needs_content = topics.any(|topic| self.may_route_by_content(topic));
        let were_delayed = queue.config.queue_type == QueueType::Delay;
        let runs = Vec::from_iter(chosen.iter().map(|(number, dead)| {
            let destination = dead.destination.as_ref().filter(|_| needs_content && !were_delayed);
            let death = destination.and_then(|destination| self.death_of(queue, dead, &destination.address));
            PendingRun {
                number: *number,
                topic: dead.run.topic,
                offset: dead.run.offset,
                count: dead.run.count,
                death: death.map(Box::new),
            }
        }));

        let blocks_consumers = queue.attached_count() > 0
            && queue.next_expiry().is_some()
            && queue.next_removable_expiry().is_none();
        Some(PendingDeadLetters {
            queue: queue.id,
            needs_content,
            needs_sizes: self.config_counts.tracking_bytes > 0,
            were_delayed,
            may_multiply: addresses.iter().any(|address| self.may_multiply(address)),
            blocks_consumers_since: runs
                .first()
                .filter(|_| blocks_consumers)
                .and_then(|run| self.topics.get(&run.topic)?.stored_at(run.offset)),
            runs,
        })
    }

    /// The death that a move to `address` adds to the messages.
    pub(crate) fn death_of(&self, queue: &Queue, dead: &DeadRun, address: &Address) -> Option<Death> {
        let source = self.topic_name(dead.run.topic)?.clone();

        Some(Death {
            attempts: dead.run.attempts,
            at: dead.dead_lettered_at,
            failure: dead.failure.clone(),
            next_address: address.clone(),
            ..Death::new(queue.name.clone(), dead.reason, source, address.topic.clone())
        })
    }

    /// The next runs of a retry. Without one, the runs whose destination has room again, and then the pending runs.
    fn movable_runs(&self, queue: &Queue, mut messages_left: u64) -> Vec<(u64, DeadRun)> {
        let dead_letters = &queue.dead_letters;
        let mut chosen = first_messages(dead_letters.untried_runs(), &mut messages_left);
        if !chosen.is_empty() {
            return chosen;
        }

        for awaited in dead_letters.awaited_queues().filter(|id| self.moves.with_room.contains(id)) {
            let blocked = || dead_letters.in_state(MoveState::Blocked(awaited));
            let mut wanted = self
                .queues
                .get(&awaited)
                .map_or(messages_left, |awaited| self.count_to_read(awaited, blocked(), messages_left));

            messages_left -= wanted;
            chosen.extend(first_messages(blocked(), &mut wanted));
            messages_left += wanted;
        }

        chosen.extend(first_messages(dead_letters.in_state(MoveState::Pending), &mut messages_left));
        chosen
    }

    /// About how many of the blocked messages their destination can take, up to `max`.
    fn count_to_read<'a>(
        &self,
        awaited: &Queue,
        blocked: impl Iterator<Item = Keyed<'a, DeadRun>>,
        max: u64,
    ) -> u64 {
        if !awaited.config.backlog.rejects_publishes() {
            return max;
        }

        let mut room = Room::of(awaited);
        let mut count = READ_AHEAD + self.free_credit(awaited, max, 0, Millis::default());
        for (_, dead) in blocked {
            let run = &dead.run;
            let fitting = self.topics.get(&run.topic).map_or(0, |topic| room.take_stored(topic, run));
            count += fitting;
            if fitting < run.count || count >= max {
                break;
            }
        }
        count.min(max)
    }
}

/// Returns up to `messages_left` messages, and subtracts their number.
fn first_messages<'a>(
    runs: impl Iterator<Item = Keyed<'a, DeadRun>>,
    messages_left: &mut u64,
) -> Vec<(u64, DeadRun)> {
    let parts = runs.map_while(|(number, dead)| {
        let count = dead.run.count.min(*messages_left);
        *messages_left -= count;
        (count > 0).then(|| (number, dead.part(0, count)))
    });

    parts.collect()
}
