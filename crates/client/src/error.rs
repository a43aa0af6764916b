//! The client's error types, one per operation.

use crate::syntax::format_duration;
use quorate_types::{Reason, Refusal};
use quorate_wire::AddressError;
use std::time::Duration;
use thiserror::Error;

/// Why a client could not be created.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConnectError {
    /// The list of nodes is empty.
    #[error("no node given: name at least one as host:port")]
    NoNodes,
    /// A node address is malformed.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// A password or token would be sent to another machine without encryption.
    #[error(
        "refusing to send a password or token to {address} in plain text: set `ClientOptions::tls`, or allow it with `ClientOptions::insecure`"
    )]
    Insecure {
        /// The address that is not a loopback address.
        address: String,
    },
    /// No node answered, or the first call was refused, for example with `UNAUTHENTICATED`.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CallError {
    /// The cluster refused the call, and an immediate retry would fail too. The reason code is stable.
    #[error("{0}")]
    Refused(Refusal),
    /// No node completed the call in time. If the call modifies something, it may or may not have taken effect.
    #[error("timed out after {}, tried {nodes}; last: {last}", format_duration(*.after))]
    TimedOut {
        /// The timeout of the call.
        after: Duration,
        /// The addresses of the configured nodes.
        nodes: String,
        /// The error of the last attempt.
        last: Refusal,
    },
}

impl CallError {
    /// The refusal or, after a timeout, the error of the last attempt.
    #[must_use]
    pub fn refusal(&self) -> &Refusal {
        match self {
            Self::Refused(refusal) | Self::TimedOut { last: refusal, .. } => refusal,
        }
    }
}

impl From<Refusal> for CallError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Whether a call was refused for `reason`.
pub(crate) fn is_refused<T>(result: &Result<T, CallError>, reason: Reason) -> bool {
    matches!(result, Err(CallError::Refused(refusal)) if refusal.reason == reason)
}

/// Why a message was not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PublishError {
    /// The message was refused and is not stored.
    #[error("{0}")]
    Refused(Refusal),
    /// The message could not be sent in time. It is not stored and never will be. Earlier parts of the same batch may
    /// be stored.
    #[error("not sent within {}: no node accepted the message; it is not stored{}", format_duration(*.after), not_sent_because(last))]
    NotSent {
        /// The publisher's timeout.
        after: Duration,
        /// The publisher's most recent error, if any.
        last: Option<Refusal>,
    },
    /// The message was not confirmed in time. It may already be stored, or be stored later, because the publisher keeps
    /// retrying. A producer also reports this for a queued message that it has not sent yet.
    #[error("not confirmed within {}: it may or may not be stored{}", format_duration(*.after), because(last))]
    TimedOut {
        /// The publisher's timeout.
        after: Duration,
        /// The publisher's most recent error, if any.
        last: Option<Refusal>,
    },
    /// The message was sent, but its result can no longer be determined: the publisher's session has ended, or the
    /// cluster no longer caches the result. The message may be stored, so publishing it again can create a duplicate.
    #[error("the session ended or the result is no longer cached: the message may or may not be stored")]
    OutcomeUnknown,
    /// A [`Producer`](crate::Producer) reused a sequence number whose result is no longer cached. The original message
    /// was stored or refused, and this one is not stored.
    #[error(
        "the sequence number was already used and its result is no longer cached; the message is not stored again"
    )]
    Duplicate,
    /// The publisher's background task has stopped, normally because its runtime shut down. A message that had been
    /// sent may be stored.
    #[error("the publisher is closed")]
    Closed,
}

/// Why a request got no reply.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// Publishing the request failed, or its outcome is unknown.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// No reply arrived in time: no node was reached, no consumer has replied yet, or the reply was lost.
    #[error("no reply within {}{}", format_duration(*.after), if *.stored { "; the request may be stored and processed" } else { ": no node was reached, the request is not stored" })]
    TimedOut {
        /// The timeout of the request.
        after: Duration,
        /// Whether the request may be stored.
        stored: bool,
    },
}

/// Why a consumer could not attach or has ended, or why one delivery is unusable.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConsumeError {
    /// The cluster refused the consumer, for example because the queue does not exist. This ends the consumer.
    #[error("{0}")]
    Refused(Refusal),
    /// The first attach timed out.
    #[error("could not attach within {}; last: {last}", format_duration(*.after))]
    TimedOut {
        /// The timeout of the attach.
        after: Duration,
        /// The error of the last attempt.
        last: Refusal,
    },
    /// A node delivered bytes that are not a valid message. The consumer continues with the next message.
    #[error("the message at position {position} of the queue is malformed; it stays unsettled")]
    Malformed {
        /// Position of the message in the queue.
        position: u64,
    },
}

/// Why a settlement failed, or why its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SettleError {
    /// A message was no longer leased to this consumer: it was already settled, or its lease had expired. After an
    /// expired lease, the message has been or will be redelivered.
    #[error("{stale} of {count} messages settled together were no longer leased to this consumer")]
    Stale {
        /// Number of messages in the range that was settled, including this one.
        count: u64,
        /// Number of stale messages in the range. If it is less than `count`, this message may or may not be stale.
        stale: u64,
    },
    /// The settlement was refused, and the message is not settled.
    #[error("{0}")]
    Refused(Refusal),
    /// The connection was lost before the settlement was confirmed. Also returned if a settlement was sent again and
    /// found no lease, because the first request may have succeeded.
    #[error("{}", if *.sent { "the consumer was detached, or a retry found no lease: the message may or may not be settled" } else { "the consumer was detached before the settlement was sent: the message is not settled" })]
    Detached {
        /// Whether the settlement had been sent. If not, the message is certainly not settled.
        sent: bool,
    },
}

/// Formats the cause of a timeout, such as a full disk or a lost quorum, which an operator has to fix.
fn because(last: &Option<Refusal>) -> String {
    last.as_ref().map(|last| format!("; last: {last}")).unwrap_or_default()
}

/// Like [`because`]. The text of `NO_QUORUM` calls an outcome unknown, but it means an earlier request, such as the opening
/// of the session. Next to a message that was never sent, that text would mislead.
fn not_sent_because(last: &Option<Refusal>) -> String {
    match last {
        Some(Refusal { reason: reason @ Reason::NoQuorum, .. }) => {
            because(&Some(Refusal::new(*reason, "no majority of the nodes answered")))
        }
        _ => because(last),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_that_was_not_sent_has_no_unknown_outcome() {
        let last = Some(Refusal::new(Reason::NoQuorum, "the outcome of the operation is unknown"));
        let text = PublishError::NotSent { after: Duration::from_secs(90), last }.to_string();

        assert!(["1m 30s", "it is not stored", "NO_QUORUM"].iter().all(|part| text.contains(part)), "{text}");
        assert!(!text.contains("unknown"), "{text}");
    }
}
