//! Dead-lettering: moves failed, expired or evicted messages to the subscription's dead-letter topic, or retains them
//! in the subscription. The dead-letter topic refers to the original payloads; nothing is copied.
//!
//! A *block* is a topic's record of where consecutive messages are stored in the log.

use crate::context::Context;
use crate::expected::Expected;
use crate::message::finished::Outcome;
use crate::message::options::MessageOptions;
use crate::message::provenance::{Death, DeathReason};
use crate::op::publishes::{RunView, Runs};
use crate::shard::topic::Block;
use crate::shard::{RemovedRun, RoutingPlan, STEPS_PER_ROUTE, Shard};
use quorate_types::simulation;
use quorate_types::{Millis, Subject, SubscriptionId, TopicId};

impl Shard {
    /// Dead-letters or drops messages that were removed from the queue.
    ///
    /// Expired messages are dropped unless `dead_letter_expired` is set. The messages go to the dead-letter topic if
    /// there is one, it is certain to store them, and the operation has enough of its work limit (its *steps*) left to
    /// route them. Otherwise [`Self::dead_letter_in_place`] handles them.
    pub(crate) fn dead_letter_or_drop(
        &mut self,
        id: SubscriptionId,
        removed: impl Into<RemovedRun>,
        reason: DeathReason,
        ctx: &mut Context,
    ) {
        let removed = removed.into();
        let Some(subscription) = self.subscriptions.get(&id).expected() else { return };
        if reason == DeathReason::Expired && !subscription.config.dead_letter_expired {
            return self.finish_messages(id, removed, Outcome::Expired, ctx);
        }
        let Some(target) = self.dead_letter_topic(id) else {
            return self.dead_letter_in_place(id, &removed, reason, ctx);
        };
        let mut handled = 0;
        for (subject, block) in self.dead_letter_blocks(id, &removed, reason, ctx.now) {
            let part = removed.part(handled, u64::from(block.count));
            handled += part.count;

            let steps_before = ctx.steps_left();
            let routing = ctx.with_steps_left(|left| self.route_dead_letters(target, &subject, &block, left));
            // Routing also uses up the entry's budget, so that timeouts and expiry leave their remaining work to later
            // entries.
            let routes = (steps_before - ctx.steps_left()) / STEPS_PER_ROUTE;
            ctx.spend_many(u32::try_from(routes).unwrap_or(u32::MAX));
            let Some(routing) = routing else {
                simulation::reached("dead-letter topic stores nothing");
                self.dead_letter_in_place(id, &part, reason, ctx);
                continue;
            };
            let offset = self.topics.get(&target).map_or(0, |topic| topic.next_offset);
            if !simulation::bug_enabled("a dead letter is lost") {
                simulation::reached("dead letter stored");
                let runs = [dead_letter_run(&subject, &block)];
                self.append_and_forward(Runs::Listed(&runs), block, &routing, ctx);
            }
            self.finish_messages(id, part, Outcome::DeadLettered { reason, topic: target, offset }, ctx);
        }
    }

    /// Retains messages in their subscription as dead letters, or drops them if it retains none.
    ///
    /// The messages are retained even beyond the limit, because a message that returned to the queue would break the
    /// order of its key. The subscription then refuses publishes.
    pub(crate) fn dead_letter_in_place(
        &mut self,
        id: SubscriptionId,
        removed: &RemovedRun,
        reason: DeathReason,
        ctx: &mut Context,
    ) {
        let Some(subscription) = self.subscriptions.get(&id).expected() else { return };

        if subscription.retains_dead_letters() {
            self.retain_dead_letters(id, removed, reason, ctx);
        } else if reason == DeathReason::Expired {
            self.finish_messages(id, *removed, Outcome::Expired, ctx);
        } else {
            self.finish_messages(id, *removed, Outcome::Dropped { reason }, ctx);
        }
    }

    /// The subscription's dead-letter topic, if it has one and that topic exists.
    pub(crate) fn dead_letter_topic(&self, id: SubscriptionId) -> Option<TopicId> {
        let name = self.subscriptions.get(&id)?.config.dead_letter_topic.as_ref()?;
        self.topic_names.get(name.as_str())
    }

    /// Computes where dead letters are routed if they are appended to the topic `target`. `None` if they are not
    /// certain to be stored, or if `steps_left` does not suffice.
    pub(crate) fn route_dead_letters(
        &self,
        target: TopicId,
        subject: &Subject,
        block: &Block,
        steps_left: &mut u64,
    ) -> Option<RoutingPlan> {
        let run = [dead_letter_run(subject, block)];
        let runs = Runs::Listed(&run);
        let routing = self.route_within(target, runs, steps_left)?;
        (!self.certainly_retained(&routing, runs, Some(block)).is_empty()).then_some(routing)
    }

    /// Builds the blocks to append to the dead-letter topic: one for each source block of the messages. They refer to
    /// the original payloads.
    pub(crate) fn dead_letter_blocks(
        &self,
        id: SubscriptionId,
        removed: &RemovedRun,
        reason: DeathReason,
        now: Millis,
    ) -> Vec<(Subject, Block)> {
        let Some(subscription) = self.subscriptions.get(&id).expected() else { return Vec::new() };
        let Some(origin) = self.topics.get(&removed.topic).expected() else { return Vec::new() };
        // The state machine does not know the original subjects, so dead letters are routed by the subscription's name.
        let subject = Subject::parse(subscription.name.as_str()).unwrap_or_default();
        let death = Death {
            subscription: subscription.name.clone(),
            reason,
            attempts: removed.attempts,
            count: 1,
            at: now,
            topic: origin.name.clone(),
        };
        let parts = origin.split_by_block(removed.offset, removed.count);
        let blocks = parts.filter_map(|part| part.reference(&origin.name, Some(&death), now));
        blocks.map(|block| (subject.clone(), block)).collect()
    }
}

/// The routing data of a block of dead letters.
fn dead_letter_run<'a>(subject: &'a Subject, block: &Block) -> RunView<'a> {
    RunView { subject: subject.as_str(), count: block.count, options: MessageOptions::default() }
}
