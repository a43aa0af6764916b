//! Lists the messages that the leader must read for its next move.

use super::MoveIndex;
use crate::message::provenance::{Address, Death};
use crate::paged::Keyed;
use crate::vhost::{Consumers, DeadRun, MoveState, Queue, Queues, Room, Topics};
use quorate_types::{Millis, QueueId, TopicId};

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
    /// Whether a redrive had returned the messages to the queue before that death.
    pub is_redriven: bool,
}

impl Queue {
    /// Whether the consumers receive nothing until pending dead letters have left.
    pub(crate) fn moves_block_consumers(&self) -> bool {
        self.attached_count() > 0 && self.next_expiry().is_some() && self.next_removable_expiry().is_none()
    }

    /// The death that a move to `address` adds to the messages.
    pub(crate) fn death_of(&self, dead: &DeadRun, address: &Address, topics: &Topics) -> Option<Death> {
        let source = topics.get(&dead.run.topic)?.name().clone();

        Some(Death {
            attempts: dead.run.attempts,
            at: dead.dead_lettered_at,
            failure: dead.failure.clone(),
            next_address: address.clone(),
            ..Death::new(self.name.clone(), dead.reason, source, address.topic.clone())
        })
    }

    /// The next runs of a retry. Without one, the runs whose destination has room again, and then the pending runs.
    pub(crate) fn movable_runs(
        &self,
        mut messages_left: u64,
        moves: &MoveIndex,
        queues: &Queues,
        consumers: &Consumers,
        topics: &Topics,
    ) -> Vec<(u64, DeadRun)> {
        let dead_letters = &self.dead_letters;
        let mut chosen = first_messages(dead_letters.untried_runs(), &mut messages_left);
        if !chosen.is_empty() {
            return chosen;
        }

        for awaited in dead_letters.awaited_queues().filter(|id| moves.with_room.contains(id)) {
            let blocked = || dead_letters.in_state(MoveState::Blocked(awaited));
            let mut wanted = queues.get(&awaited).map_or(messages_left, |awaited| {
                awaited.count_to_read(blocked(), messages_left, consumers, topics)
            });

            messages_left -= wanted;
            chosen.extend(first_messages(blocked(), &mut wanted));
            messages_left += wanted;
        }

        chosen.extend(first_messages(dead_letters.in_state(MoveState::Pending), &mut messages_left));
        chosen
    }

    /// About how many of the messages that wait for this queue it can take, up to `max`.
    fn count_to_read<'a>(
        &self,
        blocked: impl Iterator<Item = Keyed<'a, DeadRun>>,
        max: u64,
        consumers: &Consumers,
        topics: &Topics,
    ) -> u64 {
        if !self.config.backlog.rejects_publishes() {
            return max;
        }

        let mut room = Room::of(self);
        let mut count = READ_AHEAD + self.free_credit(consumers, max, 0, Millis::default());
        for (_, dead) in blocked {
            let run = &dead.run;
            let fitting = topics.get(&run.topic).map_or(0, |topic| room.take_stored(topic, run));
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
