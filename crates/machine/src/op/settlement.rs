//! Settlements: the requests with which a consumer acks, nacks, rejects, releases or extends its leases.

use quorate_topology::QueueConfig;
use quorate_types::FailureText;
use serde::{Deserialize, Serialize};

/// Applies a verdict to the leased messages at positions `first..=last` of the consumer's queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedSettlement", into = "EncodedSettlement")]
pub struct Settlement {
    /// The first position.
    pub first: u64,
    /// The last position (inclusive).
    pub last: u64,
    /// The attempt in which the messages were delivered, from 1. The settlement is stale for a lease of any other
    /// attempt.
    pub attempt: u32,
    /// The consumer's decision about the messages.
    pub verdict: Verdict,
    /// Why processing failed. It is stored if this settlement makes the messages dead letters.
    pub failure: Option<FailureText>,
}

/// Consecutive messages that a consumer received in the same attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRange {
    /// The first position.
    pub first: u64,
    /// The last position (inclusive).
    pub last: u64,
    /// The attempt in which the messages were delivered, from 1.
    pub attempt: u32,
}

impl Settlement {
    /// The most settlements in one operation. Equal to the largest credit, so that each message can be settled
    /// separately.
    pub const PER_OP_MAX: usize = 10_000;

    /// The memory that the settlements and their texts occupy.
    pub(crate) fn total_bytes(settlements: &[Self]) -> usize {
        let failures = settlements.iter().filter_map(|settlement| settlement.failure.as_ref());

        size_of_val(settlements) + failures.map(|failure| failure.as_str().len()).sum::<usize>()
    }
}

/// The encoding of a settlement in the log. It stores a length instead of the last position to save space: many
/// queues settle each message, mostly in short ranges.
#[derive(Serialize, Deserialize)]
struct EncodedSettlement {
    first: u64,
    /// Number of positions after the first. Wraps around if the range ends before it begins; such a range is refused
    /// when it is applied.
    additional: u64,
    attempt: u32,
    verdict: EncodedVerdict,
}

/// A verdict and its failure text. Unlike an `Option`, this costs no byte if there is no text.
#[derive(Serialize, Deserialize)]
enum EncodedVerdict {
    Ack,
    Nack,
    Reject,
    NackAfter { delay_ms: u32 },
    Extend,
    Release,
    Return,
    Skip,
    WithFailure(Verdict, FailureText),
    Deny,
    AutoAck,
    Park(PermissionsChecksum),
}

impl From<Settlement> for EncodedSettlement {
    fn from(Settlement { first, last, attempt, verdict, failure }: Settlement) -> Self {
        let verdict = match (verdict, failure) {
            (Verdict::Ack, None) => EncodedVerdict::Ack,
            (Verdict::Nack, None) => EncodedVerdict::Nack,
            (Verdict::Reject, None) => EncodedVerdict::Reject,
            (Verdict::NackAfter { delay_ms }, None) => EncodedVerdict::NackAfter { delay_ms },
            (Verdict::Extend, None) => EncodedVerdict::Extend,
            (Verdict::Release, None) => EncodedVerdict::Release,
            (Verdict::Return, None) => EncodedVerdict::Return,
            (Verdict::Skip, None) => EncodedVerdict::Skip,
            (Verdict::Deny, None) => EncodedVerdict::Deny,
            (Verdict::AutoAck, None) => EncodedVerdict::AutoAck,
            (Verdict::Park(permissions), None) => EncodedVerdict::Park(permissions),
            (verdict, Some(failure)) => EncodedVerdict::WithFailure(verdict, failure),
        };

        Self { first, additional: last.wrapping_sub(first), attempt, verdict }
    }
}

impl From<EncodedSettlement> for Settlement {
    fn from(EncodedSettlement { first, additional, attempt, verdict }: EncodedSettlement) -> Self {
        let (verdict, failure) = match verdict {
            EncodedVerdict::Ack => (Verdict::Ack, None),
            EncodedVerdict::Nack => (Verdict::Nack, None),
            EncodedVerdict::Reject => (Verdict::Reject, None),
            EncodedVerdict::NackAfter { delay_ms } => (Verdict::NackAfter { delay_ms }, None),
            EncodedVerdict::Extend => (Verdict::Extend, None),
            EncodedVerdict::Release => (Verdict::Release, None),
            EncodedVerdict::Return => (Verdict::Return, None),
            EncodedVerdict::Skip => (Verdict::Skip, None),
            EncodedVerdict::Deny => (Verdict::Deny, None),
            EncodedVerdict::AutoAck => (Verdict::AutoAck, None),
            EncodedVerdict::Park(permissions) => (Verdict::Park(permissions), None),
            EncodedVerdict::WithFailure(verdict, failure) => (verdict, Some(failure)),
        };

        Self { first, last: first.wrapping_add(additional), attempt, verdict, failure }
    }
}

/// A consumer's decision about leased messages. An ack, the most common verdict, is encoded in one byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The message was processed and is delivered again only after a seek.
    Ack,
    /// The message was not processed. It is requeued at its old position and redelivered after the queue's
    /// backoff. After its last attempt it is treated as by `Reject`.
    Nack,
    /// The message cannot be processed. It is dropped, unless its queue has a dead-letter topic or keeps rejected messages.
    Reject,
    /// Like `Nack`, but with an explicit delay instead of the queue's backoff.
    NackAfter {
        /// The delay in milliseconds, at most [`quorate_topology::Backoff::DELAY_MAX`]. With 0 the message is ready immediately.
        delay_ms: u32,
    },
    /// The message is still being processed. Its lease is extended to a full consumer timeout from now.
    Extend,
    /// No application has seen the message. It is ready again immediately, at its old position, and the attempt does
    /// not count.
    Release,
    /// AMQP's `basic.nack`. Like `Nack`, but no failure in a queue that has a [`quorate_topology::RetryType`].
    Return,
    /// A rule of MQTT says that the message is not sent. Any other queue treats this like `Reject`.
    Skip,
    /// The user of an MQTT session may not read the message, which ends as `unauthorized`. Any other queue treats this like `Reject`.
    Deny,
    /// The message was sent to a consumer that sends no acks. Like `Ack`, but a trace does not claim that it was processed.
    AutoAck,
    /// With these permissions, the user of an MQTT session may no longer make the subscription. The message waits for
    /// [`crate::MqttOp::Unpark`], and the attempt does not count. Any other queue treats this like `Release`.
    Park(PermissionsChecksum),
}

/// Tells whether the permissions of a user have changed. The broker computes it, and the state machine only compares it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermissionsChecksum(pub u32);

impl Verdict {
    /// Whether the message ends as acked.
    pub fn is_ack(self) -> bool {
        matches!(self, Self::Ack | Self::AutoAck)
    }

    /// Whether the message ends without having failed.
    pub fn completes_message(self) -> bool {
        self.is_ack() || matches!(self, Self::Skip | Self::Deny)
    }

    /// Whether a message stays in its queue after this verdict in this attempt.
    pub(crate) fn keeps_message(self, config: &QueueConfig, attempt: u32) -> bool {
        let is_free = matches!(self, Self::Release | Self::Park(_))
            || (self == Self::Return && config.retry_type.is_some());
        is_free || (self.requeues_message() && !config.is_last_attempt(attempt))
    }

    /// Whether the consumer asks for the message to be delivered again.
    pub(crate) fn requeues_message(self) -> bool {
        matches!(self, Self::Nack | Self::NackAfter { .. } | Self::Release | Self::Return | Self::Park(_))
    }
}
