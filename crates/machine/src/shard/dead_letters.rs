//! Messages that a subscription gives up: they go to its dead-letter topic, by reference, or stay in it as dead letters.

use super::topic::{Block, Piece};
use super::{Context, Delayed, Gone, Ready, Routing, STEPS_PER_ROUTE, Shard, Topic};
use crate::ended::Outcome;
use crate::op::PublishRun;
use crate::options::MessageOptions;
use crate::provenance::{Death, DeathReason};
use crate::publishes::Runs;
use quorate_types::probe;
use quorate_types::{Millis, Subject, SubscriptionId, TopicId};
use std::time::Duration;

/// How long a failed message waits at least when it cannot become a dead letter, so that it does not fail again at once.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(60);

impl Shard {
    /// Messages that were taken out of the queue at a position leave it.
    ///
    /// They go to the dead-letter topic if something stores them there, else they stay in the subscription as dead letters. They also
    /// stay when the operation has no steps left to route them.
    pub(crate) fn give_up(
        &mut self,
        (id, position): (SubscriptionId, u64),
        gone: impl Into<Gone>,
        reason: DeathReason,
        ctx: &mut Context<'_>,
    ) {
        let gone = gone.into();
        let Some(subscription) = self.subscriptions.get(&id) else { return };
        if reason == DeathReason::Expired && !subscription.config.dead_letter_expired {
            return self.conclude(id, gone, Outcome::Expired, ctx);
        }
        let Some(target) = self.dead_letter_topic(id) else {
            return self.bury((id, position), &gone, reason, ctx);
        };
        let mut done = 0;
        for (block, run) in self.letters(id, &gone, reason, ctx.now) {
            let part = gone.part(done, u64::from(run.count));
            let place = (id, position + done);
            done += part.count;
            let runs = [run];
            let steps_before = ctx.steps_left();
            let routing = ctx.with_steps_left(|left| self.routing_of_letters(target, &runs, &block, left));
            // Routing also uses up transitions, so that timeouts and expiry leave their remaining work to later entries.
            ctx.spend_some(
                u32::try_from((steps_before - ctx.steps_left()) / STEPS_PER_ROUTE).unwrap_or(u32::MAX),
            );
            let Some(routing) = routing else {
                probe::sometimes("dead-letter topic stores nothing");
                self.bury(place, &part, reason, ctx);
                continue;
            };
            let offset = self.topics.get(&target).map_or(0, |topic| topic.next_offset);
            if !probe::planted("a dead letter is lost") {
                probe::sometimes("dead letter stored");
                self.store(Runs::Plain(&runs), block, &routing, ctx);
            }
            self.conclude(id, part, Outcome::DeadLettered { reason, topic: target, offset }, ctx);
        }
    }

    /// Messages stay in their subscription as dead letters, unless it keeps none.
    ///
    /// At the limit, failed messages return to the queue. Expired and overflowing messages cannot return, so they exceed the limit;
    /// the subscription refuses publishes then.
    pub(super) fn bury(
        &mut self,
        (id, position): (SubscriptionId, u64),
        gone: &Gone,
        reason: DeathReason,
        ctx: &mut Context<'_>,
    ) {
        let Some(subscription) = self.subscriptions.get(&id) else { return };
        if !subscription.keeps_dead_letters() {
            let outcome =
                if reason == DeathReason::Expired { Outcome::Expired } else { Outcome::Dropped { reason } };
            return self.conclude(id, *gone, outcome, ctx);
        }
        let kept = match reason {
            DeathReason::Expired | DeathReason::BacklogFull => gone.count,
            DeathReason::Rejected | DeathReason::MaxAttempts => {
                let topic = self.topics.get(&gone.topic);
                let bytes = topic.map_or(0, |topic| topic.weigh(gone.offset, gone.count, u32::MAX));
                subscription.room_for_dead_letters((gone.count, bytes), (0, 0))
            }
        };
        if kept > 0 {
            self.keep_dead(id, &gone.part(0, kept), reason, ctx);
        }
        if kept < gone.count {
            probe::sometimes("no room for a dead letter");
            self.retry_later((id, position + kept), &gone.part(kept, gone.count - kept), ctx);
        }
    }

    /// Puts failed messages back to their positions, to be delivered again after the longest backoff.
    fn retry_later(&mut self, (id, position): (SubscriptionId, u64), gone: &Gone, ctx: &mut Context<'_>) {
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return };
        if subscription.config.kind.has_sticky_keys() {
            subscription.keys.came_back(gone.label.key, position);
        }
        subscription.ledger.redelivered += gone.count;
        let due = ctx.now.after(subscription.config.backoff.longest().max(RETRY_DELAY_MIN));
        let run = Ready { label: gone.label, ..gone.run() };
        subscription.put_delayed(position, Delayed { run, due }, ctx);
        ctx.touch_subscription(id);
    }

    /// The dead-letter topic of a subscription, if it has one: that is there, because it cannot be deleted before it.
    pub(crate) fn dead_letter_topic(&self, id: SubscriptionId) -> Option<TopicId> {
        let name = self.subscriptions.get(&id)?.config.dead_letter_topic.as_ref()?;
        self.topic_names.get(name.as_str())
    }

    /// Where dead letters go from their topic; `None` if nothing is certain to store them, or if `steps_left` does not suffice.
    pub(super) fn routing_of_letters(
        &self,
        target: TopicId,
        runs: &[PublishRun],
        letters: &Block,
        steps_left: &mut u64,
    ) -> Option<Routing> {
        let runs = Runs::Plain(runs);
        let routing = self.routing_within(target, runs, steps_left)?;
        (!self.kept(&routing, runs, Some(letters)).is_empty()).then_some(routing)
    }

    /// What goes to a dead-letter topic of messages that a subscription gives up: a block for each in which they lie.
    pub(super) fn letters(
        &self,
        id: SubscriptionId,
        gone: &Gone,
        reason: DeathReason,
        now: Millis,
    ) -> Vec<(Block, PublishRun)> {
        let (Some(subscription), Some(origin)) = (self.subscriptions.get(&id), self.topics.get(&gone.topic))
        else {
            return Vec::new();
        };
        // Nobody has looked into the messages: they are routed by who gave them up.
        let subject = Subject::parse(subscription.name.as_str()).unwrap_or_default();
        let death = Death {
            subscription: subscription.name.clone(),
            reason,
            attempts: gone.attempts,
            count: 1,
            at: now,
            topic: origin.name.clone(),
        };
        let run = |count| PublishRun { subject: subject.clone(), count, options: MessageOptions::default() };
        let blocks = references(origin, gone, &death, now).into_iter();
        blocks
            .map(|block| {
                let run = run(block.count);
                (block, run)
            })
            .collect()
    }
}

/// Blocks that refer to messages where they lie.
fn references(origin: &Topic, run: &Gone, death: &Death, now: Millis) -> Vec<Block> {
    let end = run.offset.saturating_add(run.count);
    let reference = |piece: Piece<'_>| piece.reference(&origin.name, Some(death), now);
    origin.pieces(run.offset, end).filter_map(reference).collect()
}
