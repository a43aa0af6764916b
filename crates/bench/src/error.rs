//! The errors that end a measurement.

use thiserror::Error;
use tokio::task::JoinError;

/// The reason why a measurement failed. `E` is the error type of the target's client. The first error ends the
/// measurement, because its results would be meaningless.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BenchError<E> {
    /// The topics or queues could not be created. For callers of [`Target::prepare`](crate::Target::prepare).
    #[error("cannot prepare the topic: {0:#}")]
    Prepare(E),
    /// A producer could not connect, or a message was not confirmed.
    #[error("a message was not confirmed: {0:#}")]
    Publish(E),
    /// A consumer failed.
    #[error("a consumer failed: {0:#}")]
    Consume(E),
    /// A consumer received a payload that does not have the format of a load.
    #[error(
        "the queue delivered a message of {bytes} bytes that this load did not publish: is the topic used by others?"
    )]
    ForeignMessage {
        /// The size of the payload in bytes.
        bytes: usize,
    },
    /// The broker stopped confirming messages.
    #[error("{confirmed} messages were confirmed, then none for {waited_s} s")]
    ConfirmsStalled {
        /// The number of messages confirmed before the stall.
        confirmed: u64,
        /// The duration of the stall in seconds.
        waited_s: u64,
    },
    /// The broker stopped delivering messages.
    #[error("{delivered} of {expected} messages were delivered, then nothing for {waited_s} s")]
    DeliveriesStalled {
        /// The number of messages delivered before the stall.
        delivered: u64,
        /// The number of deliveries expected.
        expected: u64,
        /// The duration of the stall in seconds.
        waited_s: u64,
    },
    /// A task of the load was cancelled or panicked, or a consumer's stream ended early.
    #[error("the load was cancelled before it finished")]
    Cancelled,
}

impl<E> From<JoinError> for BenchError<E> {
    fn from(_: JoinError) -> Self {
        Self::Cancelled
    }
}
