//! Admission control: refuses a publish if it would exceed the backlog limit of a subscription that rejects publishes
//! when full, or if it reaches a subscription whose dead letters are at their limit.
//!
//! The check runs before anything is stored and covers every topic to which the publish is forwarded. A *commit* is an
//! operation that settles and publishes atomically, and its settlements change the backlog first. To *project* is to compute
//! these changes without making them.

use crate::block::FragmentSize;
use crate::op::publishes::PublishView;
use crate::op::settlement::{Settlement, Verdict};
use crate::op_error::OpError;
use crate::shard::subscription::backlog::byte_share;
use crate::shard::{Route, RoutingPlan, Shard, Subscription, TopicRouting};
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
    /// Some of the added messages are published. Requeued messages alone never cause a refusal.
    is_published: bool,
}

impl Shard {
    /// Whether any subscription refuses publishes when its backlog is full, or has dead letters at their limit. A
    /// publish is refused as a whole, so independent messages then need a publish each.
    pub fn has_rejecting_subscription(&self) -> bool {
        self.config_counts.rejecting > 0 || !self.at_dead_letter_limit.is_empty()
    }

    /// Whether any subscription limits the bytes of its backlog. Each message counts as an equal share of its fragment, so
    /// the limit is exact only if messages of different sizes have different fragments.
    pub fn has_byte_limit(&self) -> bool {
        self.config_counts.tracking_bytes > 0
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

            if self.config_counts.rejecting == 0 {
                continue;
            }

            if routing.fragments.is_empty() {
                let count = u32::try_from(publish.count()).unwrap_or(u32::MAX);
                self.project_block(
                    &mut projection,
                    routing,
                    FragmentSize { bytes: publish.fragment_bytes, count },
                );
            }
            for fragment in &routing.fragments {
                self.project_block(&mut projection, &fragment.plan, fragment.size);
            }
        }

        for (id, BacklogDelta { added, removed, is_published, .. }) in projection.0 {
            let Some(subscription) = self.subscriptions.get(&id).filter(|_| is_published) else { continue };
            let messages = subscription.counted_messages().saturating_sub(removed.0).saturating_add(added.0);
            let bytes = subscription.counted_bytes().saturating_sub(removed.1).saturating_add(added.1);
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

    /// Projects how a settlement changes the messages that count towards the limit of its subscription. The consumer must
    /// hold the leases.
    pub(crate) fn project_settlement(
        &self,
        consumer: ConsumerId,
        settlement: &Settlement,
        projection: &mut BacklogProjection,
    ) {
        let subscription =
            self.consumers.get(&consumer).and_then(|c| self.subscriptions.get(&c.subscription));
        let Some(subscription) = subscription.filter(|s| s.config.backlog.rejects_publishes()) else {
            return;
        };
        let delta = projection.0.entry(subscription.id).or_default();

        for position in self.candidate_leases(consumer, settlement.first, settlement.last) {
            let Some(lease) = subscription.leases.get(&position) else { continue };
            let begin = settlement.first.max(position);
            let end = settlement.last.saturating_add(1).min(position + lease.count);
            if begin >= end {
                continue;
            }

            let is_last_attempt =
                subscription.config.is_last_attempt(lease.label.attempts_used(lease.attempt));
            let is_requeued = match settlement.verdict {
                Verdict::Extend => continue,
                Verdict::Ack | Verdict::Reject => false,
                Verdict::Nack | Verdict::NackAfter { .. } => !is_last_attempt,
                Verdict::Release => true,
            };
            let (messages, bytes) = match (subscription.config.backlog.excludes_leased, is_requeued) {
                (true, true) => &mut delta.added,
                (false, false) => &mut delta.removed,
                _ => continue,
            };

            *messages += end - begin;
            if subscription.tracks_bytes() {
                *bytes += self.message_bytes(lease.topic, lease.offset + (begin - position), end - begin);
            }
        }
    }

    /// Projects what storing a block adds to each subscription.
    fn project_block(&self, projection: &mut BacklogProjection, routing: &RoutingPlan, size: FragmentSize) {
        let block = (size.bytes, size.count);

        for (index, TopicRouting { received, routes, .. }) in routing.topics.iter().enumerate() {
            for Route { subscription: id, messages } in routes {
                let rejecting = self.subscriptions.get(id).filter(|s| s.config.backlog.rejects_publishes());
                let Some(subscription) = rejecting else { continue };
                let delta = projection.0.entry(*id).or_default();
                delta.added.0 += messages.count;
                delta.is_published = true;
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
        return OpError::BacklogMessagesFull {
            subscription,
            before: state.counted_messages(),
            after: messages,
            max,
        };
    }
    let max = limit.bytes_max.unwrap_or(u64::MAX);
    OpError::BacklogBytesFull { subscription, before: state.counted_bytes(), after: bytes, max }
}
