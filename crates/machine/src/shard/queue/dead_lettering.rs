//! Dead-lettering: turns failed, expired or evicted messages into dead letters of their queue.
//!
//! If the queue has a dead-letter topic, they are pending. The state machine does not know their
//! routing keys, so the leader reads them and proposes [`crate::ShardOp::MoveDeadLetters`]. A message is in
//! exactly one place at all times.

use crate::context::Context;
use crate::expected::Expected;
use crate::message::finished::Outcome;
use crate::message::provenance::{Death, DeathCause, DeathReason};
use crate::shard::MoveState;
use crate::shard::sets::wrapping_after;
use crate::shard::{DeadRun, Queue, RemovedRun, Shard};
use quorate_topology::QueueType;
use quorate_types::{QueueId, TopicId};

/// The oldest dead letters that the leader must move out of one queue.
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

impl Shard {
    /// Whether the leader has dead letters to move.
    pub fn has_pending_dead_letters(&self) -> bool {
        !self.with_pending_dead_letters.is_empty()
    }

    /// Up to `messages_max` pending dead letters of one queue. Starts with the first queue after `after` and
    /// wraps around, so that none starves.
    pub fn pending_dead_letters(
        &self,
        after: Option<QueueId>,
        messages_max: u64,
    ) -> Option<PendingDeadLetters> {
        let queue = wrapping_after(&self.with_pending_dead_letters, after).next()?;
        let state = self.queues.get(&queue)?;
        let needs_content =
            self.dead_letter_topic(queue).is_some_and(|topic| self.may_route_by_content(topic));

        let were_delayed = state.config.queue_type == QueueType::Delay;
        let mut runs = Vec::new();
        let mut messages_left = messages_max;
        for (number, dead_run) in state.dead_letters.pending_runs() {
            let count = dead_run.run.count.min(messages_left);
            if count == 0 {
                break;
            }

            let death = if needs_content && !were_delayed {
                self.death_of(state, dead_run).map(Box::new)
            } else {
                None
            };
            runs.push(PendingRun {
                number,
                topic: dead_run.run.topic,
                offset: dead_run.run.offset,
                count,
                death,
            });
            messages_left -= count;
        }

        Some(PendingDeadLetters {
            queue,
            runs,
            needs_content,
            needs_sizes: self.config_counts.tracking_bytes > 0,
            were_delayed,
        })
    }

    /// The death that a move adds to the messages.
    pub(crate) fn death_of(&self, queue: &Queue, dead: &DeadRun) -> Option<Death> {
        let source = self.topic_name(dead.run.topic)?.clone();
        let target = queue.config.dead_letter_topic.clone()?;

        let mut death = Death::new(queue.name.clone(), dead.reason, source, target);
        death.attempts = dead.run.attempts;
        death.at = dead.dead_lettered_at;
        death.failure = dead.failure.clone();
        death.next_address.routing_key = queue.config.dead_letter_routing_key.clone();
        Some(death)
    }

    /// Dead-letters or drops messages that were removed from the queue. Expired messages are dropped unless
    /// `dead_letter_expired` is set.
    ///
    /// Dead letters are retained even beyond their limit, because a message that returned to the queue would break the order
    /// of its key. The queue then drops older ones, or refuses publishes.
    pub(crate) fn dead_letter_or_drop(
        &mut self,
        id: QueueId,
        removed: impl Into<RemovedRun>,
        cause: DeathCause,
        ctx: &mut Context,
    ) {
        let removed = removed.into();
        let Some(queue) = self.queues.get(&id).expected() else { return };

        let config = &queue.config;
        let is_wanted = match cause.reason {
            DeathReason::Expired => config.dead_letter_expired,
            DeathReason::Rejected => !config.drop_rejected,
            DeathReason::BacklogFull => !config.drop_rejected || config.backlog.evicts_oldest(),
            DeathReason::MaxAttempts => true,
        };

        if is_wanted && config.has_dead_letters() {
            let state = if config.dead_letter_topic.is_some() { MoveState::Pending } else { MoveState::Kept };
            self.retain_dead_letters(id, &removed, cause, state, ctx);
        } else {
            self.finish_messages(id, removed, Outcome::dropped(cause.reason), ctx);
        }
    }

    /// The queue's dead-letter topic, if it has one and that topic exists.
    pub(crate) fn dead_letter_topic(&self, id: QueueId) -> Option<TopicId> {
        let name = self.queues.get(&id)?.config.dead_letter_topic.as_ref()?;
        self.topic_names.get(name.as_str())
    }
}
