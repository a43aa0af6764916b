//! Admission control: refuses a publish if it would exceed the backlog limit of a subscription that rejects publishes
//! when full, or if it reaches a subscription whose dead letters are at their limit.
//!
//! The check runs before anything is stored and covers every topic to which the publish is forwarded. A *commit* is an
//! operation that settles and publishes atomically. Its acks, rejects and nacks of a last attempt free up room first,
//! and the dead letters that they create take up room, as they will when the commit is applied. To *project* is to
//! compute these changes without making them.

use crate::context::Context;
use crate::message::provenance::DeathReason;
use crate::op::publishes::PublishView;
use crate::op::settlement::{Settlement, Verdict};
use crate::op_error::OpError;
use crate::shard::subscription::backlog::byte_share;
use crate::shard::{Block, RemovedRun, Route, RoutingPlan, Shard, Subscription, TopicRouting};
use quorate_types::{ConsumerId, SubscriptionId, simulation};
use std::collections::BTreeMap;

/// The projected effect of an operation on the subscriptions that can refuse publishes.
#[derive(Debug, Default)]
pub(crate) struct BacklogProjection(BTreeMap<SubscriptionId, BacklogDelta>);

/// Projected changes of one subscription, as pairs of messages and bytes. Backlog bytes are counted only if they are
/// limited.
#[derive(Clone, Copy, Debug, Default)]
struct BacklogDelta {
    added: (u64, u64),
    removed: (u64, u64),
    /// Some of the added messages are published. Dead letters alone never cause a refusal.
    is_published: bool,
}

impl Shard {
    /// Whether any subscription refuses publishes when its backlog is full, or has dead letters at their limit. A
    /// publish is refused as a whole, so independent messages then need a publish each.
    pub fn has_rejecting_subscription(&self) -> bool {
        self.config_counts.rejecting > 0 || !self.at_dead_letter_limit.is_empty()
    }

    /// Refuses all of the publishes if they would exceed a subscription's backlog limit, or reach a subscription whose
    /// dead letters are at their limit. `projection` holds the effects of the earlier parts of the same operation.
    pub(crate) fn check_backlogs<'a>(
        &self,
        publishes: impl IntoIterator<Item = (&'a PublishView<'a>, &'a RoutingPlan)>,
        mut projection: BacklogProjection,
    ) -> Result<(), OpError> {
        for (publish, routing) in publishes {
            self.check_dead_letter_limits(routing)?;

            if self.config_counts.rejecting > 0 {
                let count = u32::try_from(publish.count()).unwrap_or(u32::MAX);
                self.project_block(&mut projection, routing, (publish.fragment_bytes, count), None);
            }
        }

        for (id, BacklogDelta { added, removed, is_published, .. }) in projection.0 {
            let Some(subscription) = self.subscriptions.get(&id).filter(|_| is_published) else { continue };
            let messages = subscription.backlog().saturating_sub(removed.0).saturating_add(added.0);
            let bytes = subscription.backlog_bytes.saturating_sub(removed.1).saturating_add(added.1);
            let limit = subscription.config.backlog;
            let is_full = limit.exceeded_by(messages, bytes).is_some();
            if is_full && !simulation::bug_enabled("a full backlog accepts publishes") {
                simulation::reached("publish refused for a full backlog");
                return Err(backlog_full(subscription, (messages, bytes)));
            }
        }
        Ok(())
    }

    /// Refuses a publish that reaches a subscription whose dead letters are at their limit. Dead letters are retained
    /// even beyond the limit, so only this keeps them from growing.
    fn check_dead_letter_limits(&self, routing: &RoutingPlan) -> Result<(), OpError> {
        let routes = routing.topics.iter().flat_map(|reached| &reached.routes);
        let full = routes
            .filter_map(|route| self.subscriptions.get(&route.subscription))
            .find(|s| s.dead_letters_are_full());
        let Some(Subscription { name, .. }) = full else { return Ok(()) };
        Err(OpError::DeadLettersFull(name.clone()))
    }

    /// Projects which messages a settlement removes from its subscription, and where its dead letters go. The consumer
    /// must hold the leases.
    ///
    /// Subtracts from `steps_left` the routing steps (units of work) that applying the settlement will take.
    pub(crate) fn project_settlement(
        &self,
        consumer: ConsumerId,
        settlement: &Settlement,
        projection: &mut BacklogProjection,
        steps_left: &mut u64,
        ctx: &Context,
    ) {
        let Some(id) = self.consumers.get(&consumer).map(|consumer| consumer.subscription) else { return };
        let Some(subscription) = self.subscriptions.get(&id) else { return };
        for position in self.candidate_leases(consumer, settlement.first, settlement.last) {
            let Some(lease) = subscription.leases.get(&position) else { continue };
            let begin = settlement.first.max(position);
            let end = settlement.last.saturating_add(1).min(position + lease.count);
            if begin >= end {
                continue;
            }
            let removed = RemovedRun::from(&lease.part(begin - position, end - begin));
            let mut fail =
                |reason| self.project_dead_letters(id, &removed, reason, projection, steps_left, ctx);
            let is_last = subscription.config.is_last_attempt(lease.label.attempts_used(lease.attempt));
            match settlement.verdict {
                Verdict::Ack => {}
                Verdict::Reject => fail(DeathReason::Rejected),
                Verdict::Nack | Verdict::NackAfter { .. } if is_last => fail(DeathReason::MaxAttempts),
                Verdict::Nack | Verdict::NackAfter { .. } | Verdict::Extend | Verdict::Release => continue,
            }

            if subscription.config.backlog.rejects_publishes() {
                let delta = projection.0.entry(id).or_default();
                delta.removed.0 += removed.count;
                if subscription.tracks_bytes() {
                    delta.removed.1 += self.message_bytes(removed.topic, removed.offset, removed.count);
                }
            }
        }
    }

    /// Projects what failed messages add to the subscriptions of their dead-letter topic.
    fn project_dead_letters(
        &self,
        id: SubscriptionId,
        removed: &RemovedRun,
        reason: DeathReason,
        projection: &mut BacklogProjection,
        steps_left: &mut u64,
        ctx: &Context,
    ) {
        let Some(target) = self.dead_letter_topic(id) else { return };

        for (subject, block) in self.dead_letter_blocks(id, removed, reason, ctx.now) {
            if let Some(routing) = self.route_dead_letters(target, &subject, &block, steps_left) {
                self.project_block(projection, &routing, (block.bytes, block.count), Some(&block));
            }
        }
    }

    /// Projects what storing a block adds to each subscription. `block` is its size in bytes and messages.
    /// `dead_letters` is the block itself if it holds dead letters rather than published messages.
    fn project_block(
        &self,
        projection: &mut BacklogProjection,
        routing: &RoutingPlan,
        block: (u32, u32),
        dead_letters: Option<&Block>,
    ) {
        for (index, TopicRouting { received, routes, .. }) in routing.topics.iter().enumerate() {
            for Route { subscription: id, messages } in
                routes.iter().filter(|route| !self.is_cycle(dead_letters, route.subscription))
            {
                let rejecting = self.subscriptions.get(id).filter(|s| s.config.backlog.rejects_publishes());
                let Some(subscription) = rejecting else { continue };
                let delta = projection.0.entry(*id).or_default();
                delta.added.0 += messages.count;
                delta.is_published |= dead_letters.is_none();
                if !subscription.tracks_bytes() {
                    continue;
                }
                let piece_count = received.partition_point(|piece| piece.start <= messages.start);
                let Some(piece) = received[..piece_count].last() else { continue };
                // In a downstream topic, each forwarded range is a separate block with its share of the bytes.
                let bytes = byte_share(block, 0, piece.count);
                let to_u32 = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
                let topic_block = if index == 0 { block } else { (to_u32(bytes), to_u32(piece.count)) };
                delta.added.1 += byte_share(topic_block, messages.start - piece.start, messages.count);
            }
        }
    }
}

/// The error for a publish after which the backlog would have this many messages and bytes, which exceeds its limit.
fn backlog_full(state: &Subscription, (messages, bytes): (u64, u64)) -> OpError {
    let (subscription, limit) = (state.name.clone(), state.config.backlog);
    if let Some(max) = limit.messages_max.filter(|max| messages > *max) {
        return OpError::BacklogMessagesFull { subscription, before: state.backlog(), after: messages, max };
    }
    let max = limit.bytes_max.unwrap_or(u64::MAX);
    OpError::BacklogBytesFull { subscription, before: state.backlog_bytes, after: bytes, max }
}
