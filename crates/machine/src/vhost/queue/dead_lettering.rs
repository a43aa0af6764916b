//! Turns failed, expired or evicted messages into dead letters of their queue, and keeps those within their limits.
//!
//! If the queue has a dead-letter topic, the leader then [moves](crate::vhost::queue::moves) them. A message is in exactly one place at
//! all times.

use super::dead_letter_store::Amount;
use crate::config::deletion::Deletion;
use crate::context::Context;
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::message::event::EventKind;
use crate::message::provenance::{Address, DeathCause, DeathReason};
use crate::vhost::{
    DeadRun, Destination, Guarantee, Loss, MoveState, Queue, ReadyRun, Removed, Stall, VhostState,
};
use quorate_topology::{DeadLetterLimits, QueueType, WhenFull};
use quorate_types::{Millis, QueueId, QueueName, TopicId};

/// The steps of finding the size of a run, which takes two searches in packed pages.
const STEPS_PER_RUN: u64 = 50;

/// A point-in-time summary of a queue's dead letters. Their count is in [`crate::MessageCounters`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadLettersView {
    /// The stored size of all dead letters.
    pub bytes: u64,
    /// Log time at which the oldest dead letter expires.
    pub next_expiry: Option<Millis>,
    /// The dead letters are at their limit, so the queue drops the oldest or refuses publishes.
    pub is_full: bool,
    /// Number of dead letters that are still on their way to the dead-letter topic.
    pub unmoved: u64,
    /// The obstacle for which dead letters wait.
    pub stall: Option<Stall>,
}

impl Queue {
    /// Whether a message that fails for this reason becomes a dead letter. Otherwise it is dropped.
    pub(crate) fn makes_dead_letter(&self, reason: DeathReason) -> bool {
        let config = &self.config;

        let is_wanted = match reason {
            DeathReason::Expired => config.dead_letter_expired,
            DeathReason::Rejected => !config.drop_rejected,
            DeathReason::MaxAttempts => true,
            DeathReason::BacklogFull => match config.backlog.when_full {
                WhenFull::DeadLetterOldest => true,
                WhenFull::DeadLetterNewest => !config.drop_rejected,
                WhenFull::DropOldest | WhenFull::RejectPublish => false,
            },
        };
        is_wanted && config.has_dead_letters()
    }

    /// The destination of a message that dies now.
    pub(crate) fn destination(&self) -> Option<Destination> {
        let config = &self.config;
        let address = Address {
            topic: config.dead_letter_topic.clone()?,
            routing_key: config.dead_letter_routing_key.clone(),
        };

        let guarantee = if config.queue_type == QueueType::Delay {
            Guarantee::Due
        } else if config.dead_letter_at_least_once {
            Guarantee::AtLeastOnce
        } else if self.retains_dead_letters() {
            Guarantee::KeptIfUnrouted
        } else {
            Guarantee::AtMostOnce
        };
        Some(Destination { address, guarantee })
    }

    /// Whether the queue retains failed messages as dead letters instead of dropping them.
    pub(crate) fn retains_dead_letters(&self) -> bool {
        self.config.dead_letters.messages_max > 0
    }

    /// Whether the queue retains dead letters, and they have reached their message or byte limit.
    pub(crate) fn dead_letters_are_full(&self) -> bool {
        let kept = self.dead_letters.kept;
        let waiting = self.dead_letters.waiting;

        Amount {
            messages: kept.messages + waiting.messages,
            bytes: kept.bytes.saturating_add(waiting.bytes),
            ..kept
        }
        .reaches(&self.config.dead_letters)
    }

    /// Whether the dead letters that must not be dropped have reached a limit.
    pub(crate) fn dead_letters_block_publishes(&self) -> bool {
        let limits = &self.config.dead_letters;

        if limits.keeps_all {
            self.dead_letters_are_full()
        } else {
            self.dead_letters.waiting.reaches(limits)
        }
    }

    /// Whether a message that has died for this reason might stay in the queue forever after a redrive. It then has no time to
    /// live, and the queue has no consumer. An absent MQTT client receives the message when it returns.
    pub(crate) fn would_strand(&self, reason: DeathReason) -> bool {
        let would_expire = reason == DeathReason::Expired
            || (reason == DeathReason::BacklogFull && self.config.ttl.is_some());

        would_expire
            && self.config.dead_letter_topic.is_some()
            && self.attached_count() == 0
            && !self.config.queue_type.is_mqtt()
    }
}

impl VhostState {
    /// Names of up to `max` queues whose dead letters are at their limit.
    pub fn queues_at_dead_letter_limit(&self, max: usize) -> Vec<&QueueName> {
        let full = self.at_dead_letter_limit.iter().filter_map(|id| self.queues.get(id));
        full.map(|queue| &queue.name).take(max).collect()
    }

    /// The queue's dead-letter topic, if it has one and that topic exists.
    pub(crate) fn dead_letter_topic(&self, id: QueueId) -> Option<TopicId> {
        let name = self.queues.get(&id)?.config.dead_letter_topic.as_ref()?;
        self.topic_names.get(name.as_str())
    }

    pub(crate) fn view_dead_letters(&self, queue: &Queue) -> DeadLettersView {
        DeadLettersView {
            bytes: queue.dead_letters.bytes(),
            next_expiry: queue.dead_letters.next_expiry(&queue.config.dead_letters),
            is_full: queue.dead_letters_are_full(),
            unmoved: queue.dead_letters.unmoved(),
            stall: self.stall_of(queue),
        }
    }

    /// Dead-letters or drops failed messages, as the settings of their queue say.
    ///
    /// Dead letters are retained even beyond their limit, because a message that returned to the queue would break the order
    /// of its key. The queue then drops older ones, or refuses publishes.
    pub(crate) fn dead_letter_or_drop(
        &mut self,
        id: QueueId,
        removed: Removed<'_>,
        death: DeathCause,
        ctx: &mut Context,
    ) {
        let Some(queue) = self.queues.get(&id).expected() else { return };
        if queue.makes_dead_letter(death.reason) {
            let state =
                if queue.config.dead_letter_topic.is_some() { MoveState::Pending } else { MoveState::Kept };
            return self.retain_dead_letters(id, removed, death, state, ctx);
        }

        self.remove(id, removed, removed.cause_of(death.reason), ctx);
    }

    /// Makes messages the newest dead letters of a queue, regardless of the limits.
    pub(crate) fn retain_dead_letters(
        &mut self,
        id: QueueId,
        removed: Removed<'_>,
        death: DeathCause,
        state: MoveState,
        ctx: &mut Context,
    ) {
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };
        let mut run = removed.messages();
        run.label = run.label.without_expiry();

        if matches!(removed, Removed::Arriving(..)) {
            queue.counters.routed += run.count;
            queue.report(&run, EventKind::Enqueued, ctx);
        }

        let cause = removed.cause_of(death.reason);
        queue.record_loss(Loss { cause, is_dead_letter: true, count: run.count, last_at: ctx.now }, ctx);
        queue.report(&run, EventKind::Died(cause, removed.attempt()), ctx);
        let number = queue.dead_letters.next_number;
        queue.dead_letters.next_number += run.count;

        let DeathCause { reason, failure } = death;
        let destination = queue.destination().filter(|_| state.awaits_move());
        self.put_dead_letters(
            id,
            number,
            DeadRun { run, reason, failure, dead_lettered_at: ctx.now, state, destination },
            ctx,
        );
    }

    /// Stores dead letters at their numbers, and merges them with the previous run if they continue it.
    pub(crate) fn put_dead_letters(
        &mut self,
        id: QueueId,
        mut number: u64,
        mut dead_run: DeadRun,
        ctx: &mut Context,
    ) {
        let bytes = self.stored_bytes(&dead_run.run);
        let state = dead_run.state;
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };

        queue.counters.dead += dead_run.run.count;
        let amount = queue.dead_letters.amount_mut(state);
        amount.bytes = amount.bytes.saturating_add(bytes);

        let previous = number.checked_sub(1).and_then(|last| queue.dead_letters.runs().containing(last));
        if let Some((first, previous)) = previous.filter(|(_, previous)| previous.is_continued_by(&dead_run))
        {
            dead_run.run = ReadyRun { count: previous.run.count + dead_run.run.count, ..previous.run };
            number = first;
            queue.dead_letters.remove(first, ctx);
        }

        queue.dead_letters.insert(number, dead_run, ctx);
        self.after_change_of_dead_letters(id, state, ctx);
    }

    /// Takes out `count` dead letters from the number `first` on. They must all belong to one run.
    pub(crate) fn take_dead_letters(
        &mut self,
        id: QueueId,
        first: u64,
        count: u64,
        ctx: &mut Context,
    ) -> Option<DeadRun> {
        let (number, whole) = self.queues.get(&id)?.dead_letters.runs().containing(first)?;
        let skipped = first - number;
        let taken = whole.part(skipped, count);
        let bytes = self.stored_bytes(&taken.run);

        let queue = self.queues.get_mut(&id)?;
        let whole = queue.dead_letters.remove(number, ctx)?;
        for rest in [0..skipped, skipped + count..whole.run.count].into_iter().filter(|rest| !rest.is_empty())
        {
            queue.dead_letters.insert(
                number + rest.start,
                whole.part(rest.start, rest.end - rest.start),
                ctx,
            );
        }

        queue.counters.dead -= count;
        let amount = queue.dead_letters.amount_mut(taken.state);
        amount.bytes = amount.bytes.saturating_sub(bytes);

        self.after_change_of_dead_letters(id, taken.state, ctx);
        Some(taken)
    }

    /// Removes up to `count` dead letters starting at `number`, from one run and within the entry's budget. Returns how
    /// many were removed.
    pub(crate) fn drop_dead_letters(
        &mut self,
        id: QueueId,
        (number, count): (u64, u64),
        cause: Cause,
        ctx: &mut Context,
    ) -> u64 {
        let last = number.saturating_add(count.saturating_sub(1));
        let dead_letters = self.queues.get(&id).and_then(|queue| queue.dead_letters.next_in(number, last));
        let Some((number, DeadRun { run, .. })) = dead_letters.filter(|_| ctx.spend()) else { return 0 };

        let count = self
            .topics
            .get(&run.topic)
            .map_or(run.count, |topic| topic.count_within_budget(run.offset, run.count, ctx));
        self.remove_dead_letters(id, number, count, cause, ctx);
        count
    }

    /// Passes dead letters of one run to the gate.
    pub(crate) fn remove_dead_letters(
        &mut self,
        id: QueueId,
        number: u64,
        count: u64,
        cause: Cause,
        ctx: &mut Context,
    ) {
        if count > 0
            && let Some(dead_run) = self.take_dead_letters(id, number, count, ctx).expected()
        {
            self.remove(id, Removed::Dead(&dead_run), cause, ctx);
        }
    }

    /// Drops the kept dead letters that exceed their age or a size limit, within the entry's budget.
    pub(crate) fn expire_dead_letters(&mut self, id: QueueId, ctx: &mut Context) {
        while let Some(queue) = self.queues.get(&id) {
            let Some((number, oldest)) = queue.dead_letters.in_state(MoveState::Kept).next() else { return };
            let count =
                self.count_beyond(&oldest, queue.dead_letters.kept, &queue.config.dead_letters, ctx.now);

            if count == 0 || self.drop_dead_letters(id, (number, count), Cause::DeadLetterLimit, ctx) < count
            {
                return;
            }
        }
    }

    /// Number of dead letters in the oldest kept run that exceed a size limit, unless that is 0.
    pub(crate) fn excess_dead_letters(&self, queue: &Queue) -> Option<u64> {
        let (_, oldest) = queue.dead_letters.in_state(MoveState::Kept).next()?;

        Some(self.count_beyond(&oldest, queue.dead_letters.kept, &queue.config.dead_letters, Millis::new(0)))
            .filter(|count| *count > 0)
    }

    /// Adds the dead letters that new limits would drop to `deletion`.
    pub(crate) fn preview_dead_letter_limits(
        &self,
        queue: &Queue,
        limits: &DeadLetterLimits,
        deletion: &mut Deletion,
        ctx: &mut Context,
    ) {
        let mut kept = queue.dead_letters.kept;

        for (_, oldest) in queue.dead_letters.in_state(MoveState::Kept) {
            ctx.count_steps(STEPS_PER_RUN);
            if ctx.steps_left() == 0 {
                return deletion.add(kept.messages, kept.bytes);
            }

            let count = self.count_beyond(&oldest, kept, limits, ctx.now);
            let bytes = self.stored_bytes(&oldest.run.part(0, count));
            deletion.add(count, bytes);
            if count < oldest.run.count {
                return;
            }

            kept.messages -= count;
            kept.bytes = kept.bytes.saturating_sub(bytes);
        }
    }

    /// Removes the dead letters with offsets `from..end` of a topic, because those messages were routed to the
    /// queue again.
    pub(crate) fn remove_rerouted_dead_letters(
        &mut self,
        id: QueueId,
        (topic, from, end): (TopicId, u64, u64),
        ctx: &mut Context,
    ) {
        while let Some(queue) = self.queues.get(&id)
            && let Some((number, count)) = queue.dead_letters.next_from_topic(topic, (from, end))
            && ctx.forbidden_cause != Some(Cause::Sought)
        {
            ctx.spend();
            self.remove_dead_letters(id, number, count, Cause::Sought, ctx);
        }
    }

    /// Moves dead letters to the end of their queue, where they become `run`. They must all belong
    /// to one run.
    pub(crate) fn requeue_dead_letters(
        &mut self,
        id: QueueId,
        number: u64,
        run: ReadyRun,
        ctx: &mut Context,
    ) {
        if self.take_dead_letters(id, number, run.count, ctx).is_none() {
            return;
        }
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };

        let position = queue.positions_at_end(run.count);
        queue.put_ready(position, run, ctx);

        queue.report(&run, EventKind::Redriven, ctx);
    }

    pub(crate) fn stored_bytes(&self, run: &ReadyRun) -> u64 {
        self.topics.get(&run.topic).map_or(0, |topic| topic.bytes_in_range(run.offset, run.count))
    }

    /// Number of messages in the oldest kept run that exceed the limits. The message that reaches the limit in bytes stays.
    fn count_beyond(&self, oldest: &DeadRun, kept: Amount, limits: &DeadLetterLimits, now: Millis) -> u64 {
        let ReadyRun { topic, offset, count, .. } = oldest.run;
        if oldest.dead_lettered_at.after(limits.age) <= now {
            return count;
        }
        if limits.keeps_all || !kept.reaches(limits) {
            return 0;
        }

        let excess_bytes = kept.bytes.checked_sub(limits.bytes_max);
        let by_size = self
            .topics
            .get(&topic)
            .zip(excess_bytes)
            .map_or(0, |(topic, bytes)| topic.count_within(offset, count, bytes));
        kept.messages.saturating_sub(limits.messages_max).max(by_size).min(count)
    }

    fn after_change_of_dead_letters(&mut self, id: QueueId, state: MoveState, ctx: &mut Context) {
        let Some(queue) = self.queues.get(&id) else { return };
        ctx.touch_queue(id);

        if let MoveState::Blocked(awaited) = state {
            self.moves.set_blocked(id, awaited, queue.dead_letters.has(state));
            self.moves.update_room(awaited, self.queues.get(&awaited));
        }
        if queue.expires_at.is_some() {
            self.lifetimes.update(queue);
        }
    }
}
