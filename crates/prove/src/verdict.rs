//! The results of a trial (one run of `quorate prove`): counts of events, and counts of violations.
//!
//! *Workers* are the processes of `--exactly-once`, which move every message to a second topic.

use serde::Serialize;

/// Counts of normal events. These counts do not indicate a problem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// Messages sent to the cluster.
    pub sent: u64,
    /// Messages with a receipt.
    pub confirmed: u64,
    /// Messages that were definitely not stored.
    pub refused: u64,
    /// Messages whose outcome is unknown.
    pub unknown: u64,
    /// Deliveries in all queues, including redeliveries.
    pub delivered: u64,
    /// Deliveries of a message that the same queue had delivered before.
    pub redelivered: u64,
    /// Acks that the cluster confirmed as committed.
    pub acked: u64,
    /// Messages that workers moved to the second topic.
    pub moved: u64,
}

/// Violations of the delivery guarantees. The trial fails if any count is above zero.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Violations {
    /// Confirmed messages that a queue never delivered, summed over all queues.
    pub(crate) lost_undelivered: u64,
    /// Confirmed messages that were missing when the topic was read back.
    pub(crate) lost_stored: u64,
    /// Confirmed messages that no worker moved.
    pub(crate) lost_unmoved: u64,
    /// Messages that workers moved twice.
    pub(crate) moved_twice: u64,
    /// Messages that were seen at two offsets.
    pub(crate) stored_twice: u64,
    /// Messages that were delivered again although their ack was committed.
    pub(crate) delivered_after_ack: u64,
    /// Messages that a single-consumer queue first delivered after a later message of the same publisher.
    pub(crate) out_of_order: u64,
    /// Cases in which two consumers received the same delivery attempt of a message.
    pub(crate) leased_twice: u64,
    /// Cases of two messages at one offset, or of an offset far beyond the number of sent messages.
    pub(crate) offset_clash: u64,
    /// Messages that were refused but were stored anyway.
    pub(crate) phantom: u64,
    /// Payloads that no publisher sent.
    pub(crate) corrupt: u64,
    /// Queues in which the number of routed messages differs from the sum of ready, leased, acked and so on.
    pub(crate) not_conserved: u64,
    /// Groups whose replicas applied the same entries but have different states.
    pub(crate) replicas_differ: u64,
    /// Lost MQTT connections whose will was never published.
    pub(crate) wills_missing: u64,
    /// Wills that were published more than once.
    pub(crate) wills_repeated: u64,
    /// Wills that followed a message of the client's next connection.
    pub(crate) wills_late: u64,
    /// Nodes that exited without being killed.
    pub(crate) nodes_ended: u64,
    /// Workers that panicked, or died of a signal that the trial did not send.
    pub(crate) workers_crashed: u64,
}

impl Violations {
    /// Returns the sum of the `lost_*` counts. One lost message can add to several of them.
    pub(crate) fn lost(&self) -> u64 {
        self.lost_undelivered + self.lost_stored + self.lost_unmoved
    }

    /// Returns the sum of all counts of duplicates.
    pub(crate) fn duplicates(&self) -> u64 {
        self.stored_twice + self.delivered_after_ack + self.moved_twice
    }

    /// Returns true if there is no violation.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
