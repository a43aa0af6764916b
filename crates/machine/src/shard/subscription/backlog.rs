//! Backlog limits: evicts the oldest messages from subscriptions that have too many unsettled messages or bytes. A
//! subscription that rejects publishes instead is handled in `routing/admission.rs`.
//!
//! Eviction runs at the end of each log entry, in order of position. So the newest messages remain, however the operations
//! were batched into entries. One large publish can displace millions of small blocks from many subscriptions, so eviction has
//! a budget of its own, and ticks continue where it ran out.
//!
//! The messages that *count* towards the limit are all unsettled ones, or only the waiting ones.

use crate::config::backlog::WhenFull;
use crate::context::Context;
use crate::message::finished::Outcome;
use crate::message::provenance::DeathReason;
use crate::rows::RowKey;
use crate::shard::topic::Block;
use crate::shard::{Lease, QueuedRun, ReadyRun, RemovedRun, Shard, Subscription, Topic};
use quorate_types::{SubscriptionId, simulation};

impl Subscription {
    /// Number of unsettled messages.
    pub(crate) fn backlog(&self) -> u64 {
        self.counters.ready + self.counters.leased + self.counters.delayed
    }

    /// Number of messages that count towards the limit.
    pub(crate) fn counted_messages(&self) -> u64 {
        let excluded = if self.config.backlog.excludes_leased { self.counters.leased } else { 0 };
        self.backlog() - excluded
    }

    /// Size of the messages that count towards the limit, if it limits bytes.
    pub(crate) fn counted_bytes(&self) -> u64 {
        self.backlog_bytes.saturating_sub(self.leased_bytes)
    }

    /// The oldest run that counts towards the limit, with its position.
    fn oldest_counted_run(&self) -> Option<(u64, QueuedRun)> {
        if self.config.backlog.excludes_leased {
            self.unleased_ending_after(0).next()
        } else {
            self.first_run()
        }
    }

    /// Whether the subscription counts backlog bytes.
    pub(crate) fn tracks_bytes(&self) -> bool {
        self.config.backlog.tracks_bytes()
    }

    /// Whether the size of its messages may count against a limit, here or after they have become dead letters.
    pub(crate) fn may_lead_to_byte_limit(&self) -> bool {
        self.tracks_bytes() || self.config.dead_letter_topic.is_some()
    }

    /// Adds the bytes of new messages to the backlog, if the subscription counts bytes.
    pub(crate) fn add_backlog_bytes(&mut self, topic: Option<&Topic>, (offset, count): (u64, u64)) {
        let Some(topic) = topic.filter(|_| self.tracks_bytes()) else { return };
        self.backlog_bytes = self.backlog_bytes.saturating_add(topic.bytes_in_range(offset, count, u32::MAX));
    }

    /// The number of messages and bytes that must be evicted. `None` if the backlog is within its limit, if the
    /// subscription rejects publishes instead, or if it is deleted and drops all messages anyway.
    pub(crate) fn excess(&self) -> Option<(u64, u64)> {
        if self.deleting || self.config.backlog.when_full == WhenFull::RejectPublish {
            return None;
        }

        // Messages that a consumer is about to get must not be evicted.
        if self.has_deferred_grants && self.config.backlog.excludes_leased {
            return None;
        }

        self.config.backlog.exceeded_by(self.counted_messages(), self.counted_bytes())
    }
}

impl Shard {
    /// Removes up to `count` messages from the start of the run at `position`. If they were leased, their consumer gets
    /// its credit back.
    pub(crate) fn take_first(
        &mut self,
        (id, position): (SubscriptionId, u64),
        count: u64,
        ctx: &mut Context,
    ) -> Option<RemovedRun> {
        let subscription = self.subscriptions.get_mut(&id)?;
        ctx.touch_subscription(id);
        if let Some(run) = subscription.take_from_run(position, (0, count), ctx) {
            return Some(RemovedRun::from(&run));
        }
        let last = position.saturating_add(count - 1);
        let part = subscription.take_lease_part(position, (position, last), ctx)?;
        self.restore_credit(id, &part);
        self.subtract_leased_bytes(id, &part.lease);

        Some(RemovedRun::from(&part.lease))
    }

    /// Counts the bytes of the leases that a subscription has just granted.
    pub(crate) fn add_leased_bytes(&mut self, id: SubscriptionId, ctx: &mut Context) {
        for lease in ctx.unmeasured_leases.drain(..) {
            let bytes = self.message_bytes(lease.topic, lease.offset, lease.count);
            let Some(subscription) = self.subscriptions.get_mut(&id) else { continue };

            subscription.leased_bytes = subscription.leased_bytes.saturating_add(bytes);
            ctx.dirty.insert(RowKey::Subscription(id));
        }
    }

    /// Must be called when a lease ends, before its messages are finished.
    pub(crate) fn subtract_leased_bytes(&mut self, id: SubscriptionId, lease: &Lease) {
        let subscription = self.subscriptions.get_mut(&id);
        let Some(subscription) = subscription.filter(|s| s.config.backlog.tracks_leased_bytes()) else {
            return;
        };

        let bytes = lease.to_ready(lease.attempt).bytes_in(&self.topics);
        subscription.leased_bytes = subscription.leased_bytes.saturating_sub(bytes);
    }

    /// Evicts the oldest messages until the backlog is within its limit, or the entry's eviction budget is exhausted.
    pub(crate) fn enforce_backlog_limit(&mut self, id: SubscriptionId, ctx: &mut Context) {
        while let Some(subscription) = self.subscriptions.get_mut(&id) {
            let Some((excess_messages, excess_bytes)) = subscription.excess() else { return };
            if simulation::bug_enabled("a full backlog does not evict") || !ctx.eviction_budget.spend() {
                return;
            }

            let Some((position, oldest)) = subscription.oldest_counted_run() else { return };
            let ReadyRun { topic, offset, count, .. } = oldest.messages();
            let block = self.topics.get(&topic).and_then(|topic| topic.block_at(offset));
            let Some((first, block)) = block else { return };

            let skipped = offset - first;
            let excess_count = excess_messages.max(block.messages_for_bytes(skipped, excess_bytes));
            let mut count = count.min(u64::from(block.count) - skipped).min(excess_count);

            // Messages that a purge covers count as purged, so stop at the end of the purge.
            let purged_count = subscription.purge_end(oldest.is_leased()).saturating_sub(position);
            if purged_count > 0 {
                count = count.min(purged_count);
            }

            let should_dead_letter = subscription.config.backlog.when_full == WhenFull::DeadLetterOldest;
            let Some(removed) = self.take_first((id, position), count, ctx) else { return };
            if oldest.is_leased() {
                simulation::reached("leased message evicted");
            }

            if purged_count > 0 {
                self.finish_messages(id, removed, Outcome::Purged, ctx);
            } else if should_dead_letter {
                simulation::reached("oldest message dead-lettered");
                self.dead_letter_or_drop(id, removed, DeathReason::BacklogFull.into(), ctx);
            } else {
                simulation::reached("oldest message dropped");
                self.finish_messages(id, removed, Outcome::dropped(DeathReason::BacklogFull), ctx);
            }
        }
    }
}

impl Block {
    /// The share of the block's bytes for the `count` messages that follow the first `skipped`. The shares of all parts
    /// add up to the block's size.
    pub(crate) fn byte_share(&self, skipped: u64, count: u64) -> u64 {
        byte_share((self.bytes, self.count), skipped, count)
    }

    /// How many messages after the first `skipped` are needed to reach `bytes`; all of them if they have fewer bytes.
    pub(crate) fn messages_for_bytes(&self, skipped: u64, bytes: u64) -> u64 {
        let (block_bytes, count) = (u64::from(self.bytes), u64::from(self.count));
        let remaining = count.saturating_sub(skipped);
        match self.byte_share(0, skipped).saturating_add(bytes) {
            _ if bytes == 0 => 0,
            upto if upto > block_bytes => remaining,
            upto => (upto * count).div_ceil(block_bytes).saturating_sub(skipped).min(remaining),
        }
    }
}

/// The share of the bytes for the `count` messages that follow the first `skipped`, in a block of `total` messages.
pub(crate) fn byte_share((bytes, total): (u32, u32), skipped: u64, count: u64) -> u64 {
    let total = u64::from(total.max(1));
    let bytes_before = |messages: u64| u64::from(bytes) * messages.min(total) / total;
    bytes_before(skipped.saturating_add(count)) - bytes_before(skipped)
}
