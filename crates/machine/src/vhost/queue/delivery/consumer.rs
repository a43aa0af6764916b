//! A consumer that is attached to a queue: its credit, its priority and the leases that it holds.

use super::send_window::SendWindow;
use crate::op::{ConsumerIdentity, ConsumerMode};
use crate::rows::RowKey;
use quorate_types::{ConsumerId, Limits, NodeId, QueueId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};

/// A consumer that is attached to a queue. Its row stores the fields by position, so their order must not
/// change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Consumer {
    /// Stored in the key of the row.
    #[serde(skip)]
    pub(crate) id: ConsumerId,
    pub(crate) node: NodeId,
    pub(crate) queue: QueueId,
    /// The most messages that the consumer may hold at once.
    pub(crate) credit: u32,
    /// Total number of messages ever granted to the consumer.
    pub(crate) granted: u64,
    pub(crate) send_window: SendWindow,
    /// Consumers with a higher priority are served first.
    pub(crate) priority: i32,
    /// Order in which the consumer attached to the queue. A consumer that replaces one with the same identity
    /// inherits its number.
    pub(crate) attach_order: u64,
    pub(crate) identity: Option<ConsumerIdentity>,
    pub(crate) mode: ConsumerMode,
    /// Set while the consumer's node has failed, to [`crate::NodeFailure::last_index`]. The consumer then gets no messages.
    pub(crate) suspended_after: Option<u64>,
    /// The consumer has left with its node, and is removed when its leases are requeued.
    pub(crate) is_closed: bool,
    /// Number of messages that the consumer holds. Rebuilt on load.
    #[serde(skip)]
    pub(crate) outstanding: u64,
    /// The position (message number in the queue) at which each of the consumer's leases starts. Rebuilt on
    /// load.
    #[serde(skip)]
    pub(crate) lease_starts: BTreeSet<u64>,
}

impl Consumer {
    /// Number of additional messages that the consumer may be granted.
    pub(crate) fn available_credit(&self) -> u64 {
        self.unused_credit().min(self.send_window.free_messages())
    }

    /// Whether only a full send window keeps the consumer from being granted messages.
    pub(crate) fn has_full_window(&self) -> bool {
        self.unused_credit() > 0 && self.send_window.is_full()
    }

    fn unused_credit(&self) -> u64 {
        if self.is_passive() || self.suspended_after.is_some() {
            return 0;
        }
        u64::from(self.credit).saturating_sub(self.outstanding)
    }

    /// Number of new messages that the consumer is certain to take, if they have `bytes` in total.
    pub(crate) fn credit_for(&self, bytes: u64) -> u64 {
        let credit = self.available_credit();

        if bytes < self.send_window.free_bytes() { credit } else { credit.min(1) }
    }

    /// Like [`Self::credit_for`], for messages that their queue would otherwise refuse.
    pub(super) fn burst_credit_for(&self, bytes: u64, limits: &Limits) -> u64 {
        if bytes >= self.send_window.free_bytes() {
            return self.credit_for(bytes);
        }

        self.unused_credit().min(self.send_window.free_for_burst(limits))
    }

    pub(crate) fn is_passive(&self) -> bool {
        self.mode.is_passive()
    }

    /// See [`ConsumerMode::MOVE_PRIORITY`].
    pub(super) fn is_move(&self, version: u32) -> bool {
        self.priority == ConsumerMode::MOVE_PRIORITY && self.mode.only_forwards() && version >= 3
    }

    /// Whether the consumer cannot attach again to keep its leases.
    pub(crate) fn ends_with_connection(&self) -> bool {
        self.identity.is_none() || self.has_unanswered_acks()
    }

    /// Whether the consumer has [`ConsumerIdentity::LAST_EPOCH`], so that its client cannot learn that an ack came too late.
    pub(crate) fn has_unanswered_acks(&self) -> bool {
        self.identity.is_some_and(|identity| identity.epoch == ConsumerIdentity::LAST_EPOCH)
    }

    /// Start positions of the leases that can overlap `first..=last`. The first lease may end before `first`.
    pub(crate) fn candidate_leases(&self, first: u64, last: u64) -> Vec<u64> {
        let preceding = self.lease_starts.range(..=first).next_back();
        let following = self.lease_starts.range((Excluded(first), Included(last)));

        preceding.into_iter().chain(following).copied().collect()
    }

    pub(crate) fn row_key(&self) -> RowKey {
        RowKey::Consumer(self.id)
    }
}
