//! Decides which messages become dead letters of their queue, and keeps those within their limits.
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
    Admission, DeadRun, Destination, Guarantee, Loss, MoveState, Queue, Queues, ReadyRun, Removed, Stall,
    Tables, Topics,
};
use quorate_topology::{DeadLetterLimits, QueueType, WhenFull};
use quorate_types::{Millis, TopicId};
use serde::{Deserialize, Serialize};

/// The steps of finding the size of a run, which takes two searches in packed pages.
const STEPS_PER_RUN: u64 = 50;

/// A point-in-time summary of a queue's dead letters. Their count is in [`crate::MessageCounters`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLettersView {
    /// The stored size of all dead letters.
    pub bytes: u64,
    /// Log time at which the oldest dead letter expires.
    pub next_expiry: Option<Millis>,
    /// The dead letters are at a limit. The queue drops the oldest kept ones, or refuses publishes because of the waiting ones.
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
        let has_topic = config.dead_letter_topic.is_some();

        match reason {
            DeathReason::MaxAttempts => has_topic || config.keeps_dead_letters(),
            DeathReason::Rejected => has_topic || (config.keep_rejected && config.keeps_dead_letters()),
            DeathReason::Expired => has_topic,
            DeathReason::BacklogFull => has_topic && config.backlog.when_full != WhenFull::RejectPublish,
        }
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
        } else {
            Guarantee::AtMostOnce
        };
        Some(Destination { address, guarantee })
    }

    /// See [`DeadLettersView::is_full`].
    pub(crate) fn dead_letters_are_full(&self) -> bool {
        let kept = self.dead_letters.kept;

        self.dead_letters.block_publishes || (kept.messages > 0 && kept.reaches(&self.config.dead_letters))
    }

    /// Number of dead letters that count as lost if the queue is deleted.
    pub(crate) fn dead_letters_lost_by_deletion(&self) -> u64 {
        // The leader still tries once to move the pending dead letters of a deleted queue.
        let leaving = if self.dead_letters.owed == 0 { self.dead_letters.pending.messages } else { 0 };

        self.counters.dead - leaving
    }

    pub(crate) fn view_dead_letters(&self, queues: &Queues) -> DeadLettersView {
        DeadLettersView {
            bytes: self.dead_letters.bytes(),
            next_expiry: self.dead_letters.next_expiry(&self.config.dead_letters),
            is_full: self.dead_letters_are_full(),
            unmoved: self.dead_letters.unmoved(),
            stall: self.stall(queues),
        }
    }

    /// Dead-letters or drops failed messages, as the settings say.
    ///
    /// Dead letters are retained even beyond their limit, because a message that returned to the queue would break the order
    /// of its key. The queue then drops older ones.
    pub(crate) fn dead_letter_or_drop(
        &mut self,
        removed: Removed<'_>,
        death: DeathCause,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        if self.makes_dead_letter(death.reason) {
            let state =
                if self.config.dead_letter_topic.is_some() { MoveState::Pending } else { MoveState::Kept };
            return self.retain_dead_letters(removed, death, state, tables, ctx);
        }

        self.remove(removed, removed.cause_of(death.reason), tables, ctx);
    }

    /// Takes messages that have reached a delivery limit in a dead-letter cycle, and keeps them as dead letters.
    pub(crate) fn keep_from_cycle(
        &mut self,
        run: ReadyRun,
        admission: Admission,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        // The queue has not refused them, so they use up positions like all its messages.
        self.next_position += run.count;

        let death = DeathReason::MaxAttempts.into();
        self.retain_dead_letters(Removed::Arriving(run, admission), death, MoveState::Kept, tables, ctx);
    }

    /// Makes messages the newest dead letters, regardless of the limits.
    pub(crate) fn retain_dead_letters(
        &mut self,
        removed: Removed<'_>,
        death: DeathCause,
        state: MoveState,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        let mut run = removed.messages();
        run.label = run.label.without_expiry();

        if matches!(removed, Removed::Arriving(..)) {
            self.counters.routed += run.count;
            self.report(&run, EventKind::Enqueued, ctx);
        }

        let cause = removed.cause_of(death.reason);
        self.record_loss(Loss { cause, is_dead_letter: true, count: run.count, last_at: ctx.now }, ctx);
        self.report(&run, EventKind::Died(cause, removed.attempt()), ctx);
        let number = self.dead_letters.next_number;
        self.dead_letters.next_number += run.count;

        let DeathCause { reason, failure } = death;
        let destination = self.destination().filter(|_| state.awaits_move());
        let dead_run = DeadRun { run, reason, failure, dead_lettered_at: ctx.now, state, destination };
        self.put_dead_letters(number, dead_run, tables, ctx);
    }

    /// Stores dead letters at their numbers, and merges them with the previous run if they continue it.
    pub(super) fn put_dead_letters(
        &mut self,
        mut number: u64,
        mut dead_run: DeadRun,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        let state = dead_run.state;

        self.counters.dead += dead_run.run.count;
        let amount = self.dead_letters.amount_mut(state);
        amount.bytes = amount.bytes.saturating_add(dead_run.run.stored_bytes(tables.topics));

        let previous = number.checked_sub(1).and_then(|last| self.dead_letters.runs().containing(last));
        if let Some((first, previous)) = previous.filter(|(_, previous)| previous.is_continued_by(&dead_run))
        {
            dead_run.run = ReadyRun { count: previous.run.count + dead_run.run.count, ..previous.run };
            number = first;
            self.dead_letters.remove(first, ctx);
        }

        self.dead_letters.insert(number, dead_run, ctx);
        self.after_change_of_dead_letters(state, tables, ctx);
    }

    /// Takes out `count` dead letters from the number `first` on. They must all belong to one run.
    pub(super) fn take_dead_letters(
        &mut self,
        first: u64,
        count: u64,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) -> Option<DeadRun> {
        let (number, _) = self.dead_letters.runs().containing(first)?;
        let whole = self.dead_letters.remove(number, ctx)?;
        let skipped = first - number;
        let taken = whole.part(skipped, count);

        for rest in [0..skipped, skipped + count..whole.run.count] {
            if !rest.is_empty() {
                let kept = whole.part(rest.start, rest.end - rest.start);
                self.dead_letters.insert(number + rest.start, kept, ctx);
            }
        }

        self.counters.dead -= count;
        let amount = self.dead_letters.amount_mut(taken.state);
        amount.bytes = amount.bytes.saturating_sub(taken.run.stored_bytes(tables.topics));

        self.after_change_of_dead_letters(taken.state, tables, ctx);
        Some(taken)
    }

    /// Removes up to `count` dead letters starting at `number`, from one run and within the entry's budget. Returns how
    /// many were removed.
    pub(super) fn drop_dead_letters(
        &mut self,
        (number, count): (u64, u64),
        cause: Cause,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) -> u64 {
        let last = number.saturating_add(count.saturating_sub(1));
        let dead_letters = self.dead_letters.next_in(number, last);
        let Some((number, DeadRun { run, .. })) = dead_letters.filter(|_| ctx.spend()) else { return 0 };

        let topic = tables.topics.get(&run.topic);
        let count = topic.map_or(run.count, |topic| topic.count_within_budget(run.offset, run.count, ctx));
        self.remove_dead_letters(number, count, cause, tables, ctx);
        count
    }

    /// Passes dead letters of one run to the gate.
    pub(super) fn remove_dead_letters(
        &mut self,
        number: u64,
        count: u64,
        cause: Cause,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        if count > 0
            && let Some(dead_run) = self.take_dead_letters(number, count, tables, ctx).expected()
        {
            self.remove(Removed::Dead(&dead_run), cause, tables, ctx);
        }
    }

    /// Drops the kept dead letters that exceed their age or a size limit, within the entry's budget.
    pub(crate) fn expire_dead_letters(&mut self, tables: &mut Tables<'_>, ctx: &mut Context) {
        while let Some((number, count)) = self.dead_letters_beyond_limits(tables.topics, ctx.now) {
            if self.drop_dead_letters((number, count), Cause::DeadLetterLimit, tables, ctx) < count {
                return;
            }
        }
    }

    /// Whether kept dead letters exceed a size limit.
    pub(super) fn has_excess_dead_letters(&self, topics: &Topics) -> bool {
        self.dead_letters_beyond_limits(topics, Millis::new(0)).is_some()
    }

    /// The dead letters of the oldest kept run that exceed a limit at `now`, as their first number and their count.
    fn dead_letters_beyond_limits(&self, topics: &Topics, now: Millis) -> Option<(u64, u64)> {
        let (number, oldest) = self.dead_letters.in_state(MoveState::Kept).next()?;
        let count = count_beyond(&oldest, self.dead_letters.kept, &self.config.dead_letters, topics, now);

        (count > 0).then_some((number, count))
    }

    /// Adds the dead letters that new limits would drop to `deletion`.
    pub(super) fn preview_dead_letter_limits(
        &self,
        limits: &DeadLetterLimits,
        deletion: &mut Deletion,
        topics: &Topics,
        ctx: &mut Context,
    ) {
        let mut kept = self.dead_letters.kept;

        for (_, oldest) in self.dead_letters.in_state(MoveState::Kept) {
            ctx.count_steps(STEPS_PER_RUN);
            if ctx.steps_left() == 0 {
                return deletion.add(kept.messages, kept.bytes);
            }

            let count = count_beyond(&oldest, kept, limits, topics, ctx.now);
            let bytes = oldest.run.part(0, count).stored_bytes(topics);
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
        (topic, from, end): (TopicId, u64, u64),
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        while let Some((number, count)) = self.dead_letters.next_from_topic(topic, (from, end))
            && ctx.forbidden_cause != Some(Cause::Sought)
        {
            ctx.spend();
            self.remove_dead_letters(number, count, Cause::Sought, tables, ctx);
        }
    }

    fn after_change_of_dead_letters(&mut self, state: MoveState, tables: &mut Tables<'_>, ctx: &mut Context) {
        ctx.touch_queue(self.id);

        let waiting = self.dead_letters.waiting;
        self.dead_letters.block_publishes = waiting.messages >= ctx.limits.waiting_dead_letters_max.into()
            || waiting.bytes >= ctx.limits.waiting_dead_letter_bytes_max.into();

        if let MoveState::Blocked(awaited) = state {
            tables.moves.set_blocked(self.id, awaited, self.dead_letters.has(state));
        }
        if self.expires_at.is_some() {
            tables.lifetimes.update(self);
        }
    }
}

/// Number of messages in the oldest kept run that exceed the limits. The message that reaches the limit in bytes stays.
fn count_beyond(
    oldest: &DeadRun,
    kept: Amount,
    limits: &DeadLetterLimits,
    topics: &Topics,
    now: Millis,
) -> u64 {
    let ReadyRun { topic, offset, count, .. } = oldest.run;
    if oldest.dead_lettered_at.after(limits.age) <= now {
        return count;
    }
    if !kept.reaches(limits) {
        return 0;
    }

    let excess_bytes = kept.bytes.checked_sub(limits.bytes_max);
    let by_size = topics
        .get(&topic)
        .zip(excess_bytes)
        .map_or(0, |(topic, bytes)| topic.count_within(offset, count, bytes));
    kept.messages.saturating_sub(limits.messages_max).max(by_size).min(count)
}
