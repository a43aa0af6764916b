//! Backlog limits: evicts the oldest messages from subscriptions that have too many unsettled messages or bytes. A
//! subscription that rejects publishes instead is handled in `routing/admission.rs`.
//!
//! Eviction runs at the end of each log entry, in order of position, and includes leased messages. So the newest
//! messages remain, however the operations were batched into entries. One large publish can displace millions of
//! small blocks from many subscriptions, so eviction has a budget of its own, and ticks continue where it ran out.
//!
//! Evicted messages can be dead-lettered, and dead letters can overflow other subscriptions. Two rules keep
//! subscriptions that dead-letter into each other's topics from stalling an entry. A message that arrived as an evicted
//! dead letter is not sent to a dead-letter topic when it is evicted again. A subscription that overflows again in the
//! same entry sends messages there only within a budget. Messages that these rules exclude stay in the subscription as
//! dead letters, or are dropped if it retains none.

use crate::config::backlog::WhenFull;
use crate::context::Context;
use crate::message::finished::Outcome;
use crate::message::provenance::DeathReason;
use crate::shard::topic::Block;
use crate::shard::{ReadyRun, RemovedRun, Shard, Subscription, Topic};
use quorate_types::{SubscriptionId, simulation};

impl Subscription {
    /// Number of unsettled messages.
    pub(crate) fn backlog(&self) -> u64 {
        self.counters.ready + self.counters.leased + self.counters.delayed
    }

    /// Whether the subscription counts backlog bytes.
    pub(crate) fn tracks_bytes(&self) -> bool {
        self.config.backlog.tracks_bytes()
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
        self.config.backlog.exceeded_by(self.backlog(), self.backlog_bytes)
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
        Some(RemovedRun::from(&part.lease))
    }

    /// Evicts the oldest messages until the backlog is within its limit, or the entry's eviction budget is exhausted.
    /// `is_repeat` is set if this function already ran for the subscription in this entry.
    pub(crate) fn enforce_backlog_limit(&mut self, id: SubscriptionId, is_repeat: bool, ctx: &mut Context) {
        let Some(end) = self.subscriptions.get(&id).map(|s| s.next_position) else { return };
        while let Some(subscription) = self.subscriptions.get_mut(&id) {
            let Some(excess) = subscription.excess() else { return };
            if simulation::bug_enabled("a full backlog does not evict") || !ctx.eviction_budget.spend() {
                return;
            }
            let is_repeat = is_repeat || subscription.next_position != end;
            let Some((position, oldest)) = subscription.first_run() else { return };
            let ReadyRun { topic, offset, count, .. } = oldest.messages();
            let block = self.topics.get(&topic).and_then(|topic| topic.block_at(offset));
            let Some((first, block)) = block else { return };
            let skipped = offset - first;
            let excess_count = excess.0.max(block.messages_for_bytes(skipped, excess.1));
            let mut count = count.min(u64::from(block.count) - skipped).min(excess_count);
            // Messages that a purge covers count as purged, so stop at the end of the purge.
            let purged_count = subscription.purge_end(oldest.is_leased()).saturating_sub(position);
            if purged_count > 0 {
                count = count.min(purged_count);
            }
            let should_dead_letter = subscription.config.backlog.when_full == WhenFull::DeadLetterOldest;
            let was_evicted_before =
                block.death().is_some_and(|last| last.reason == DeathReason::BacklogFull);
            let Some(removed) = self.take_first((id, position), count, ctx) else { return };
            if oldest.is_leased() {
                simulation::reached("leased message evicted");
            }
            if purged_count > 0 {
                self.finish_messages(id, removed, Outcome::Purged, ctx);
            } else if should_dead_letter && !was_evicted_before && (!is_repeat || ctx.overflow_budget.spend())
            {
                simulation::reached("oldest message dead-lettered");
                self.dead_letter_or_drop(id, removed, DeathReason::BacklogFull, ctx);
            } else if should_dead_letter {
                // Bypass the dead-letter topic, which could overflow further subscriptions.
                self.dead_letter_in_place(id, &removed, DeathReason::BacklogFull, ctx);
            } else {
                simulation::reached("oldest message dropped");
                self.finish_messages(id, removed, Outcome::Dropped { reason: DeathReason::BacklogFull }, ctx);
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
