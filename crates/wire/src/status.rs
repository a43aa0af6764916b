//! Conversions between refusals and gRPC errors.
//!
//! A refusal is sent as a gRPC status with its stable reason code in the metadata, or as a `quorate.v1.Error` if
//! several operations share a stream. The gRPC code is for proxies and for generic gRPC clients.

use crate::tls::TLS_REQUIRED;
use crate::v1;
use quorate_types::{Kind, Reason, Refusal};
use std::time::Duration;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// Metadata key of the reason's stable code.
pub const REASON_KEY: &str = "quorate-reason";
/// Metadata key of the time to wait before a retry can succeed, in milliseconds.
pub const RETRY_AFTER_KEY: &str = "quorate-retry-after-ms";

/// The text for `UNIMPLEMENTED`, which tonic sends without one.
const UNKNOWN_CALL: &str =
    "the node does not support this call because it runs an older version; upgrade the node";

/// Replaces tonic's text, which users see if they give the port of AMQP or of the dashboard.
const NOT_GRPC: &str =
    "the connection broke, or this port does not serve gRPC (the client port is 7411 by default)";

/// Maximum length of a status text, which may quote a client's input. Even when percent-encoded, a text of this length
/// fits the 8 KiB of metadata that gRPC clients accept by default.
const TEXT_BYTES_MAX: usize = 2 << 10;

/// The gRPC code of a reason.
pub const fn code_of(reason: Reason) -> Code {
    match reason {
        Reason::InvalidArgument | Reason::MessageTooLarge => Code::InvalidArgument,
        Reason::VhostNotFound
        | Reason::TopicNotFound
        | Reason::QueueNotFound
        | Reason::BindingNotFound
        | Reason::ConsumerNotFound
        | Reason::LinkNotFound
        | Reason::ProducerNotFound
        | Reason::OwnerNotFound
        | Reason::NodeNotFound
        | Reason::ConnectionNotFound
        | Reason::UserNotFound
        | Reason::RoleNotFound
        | Reason::SessionNotFound => Code::NotFound,
        Reason::VhostExists
        | Reason::TopicExists
        | Reason::QueueExists
        | Reason::BindingExists
        | Reason::AlreadyPublished
        | Reason::UserExists
        | Reason::Duplicate => Code::AlreadyExists,
        Reason::VhostNotEmpty
        | Reason::VhostProtected
        | Reason::WouldDeleteMessages
        | Reason::TopicInUse
        | Reason::TopicHasBindings
        | Reason::RoleInUse
        | Reason::Unroutable
        | Reason::QueueExclusive
        | Reason::QueueInUse
        | Reason::QueueNotEmpty
        | Reason::WrongOwner
        | Reason::StaleLease
        | Reason::NotScheduled
        | Reason::ProducerFenced
        | Reason::ProducerExpired
        | Reason::StaleBoot
        | Reason::WrongCluster
        | Reason::WrongIncarnation
        | Reason::NodeRemoved
        | Reason::QuorumAtRisk
        | Reason::Upgrading => Code::FailedPrecondition,
        Reason::OffsetOutOfRange => Code::OutOfRange,
        Reason::SequenceGap | Reason::VhostChanged | Reason::DrainBusy => Code::Aborted,
        Reason::NotLeader
        | Reason::NoQuorum
        | Reason::NotReady
        | Reason::VhostRestoring
        | Reason::Unavailable => Code::Unavailable,
        Reason::Unauthenticated => Code::Unauthenticated,
        Reason::PermissionDenied => Code::PermissionDenied,
        Reason::LimitReached
        | Reason::BacklogFull
        | Reason::Overloaded
        | Reason::DiskLow
        | Reason::MemoryHigh
        | Reason::QuotaExceeded => Code::ResourceExhausted,
        Reason::StorageFailed => Code::Internal,
    }
}

/// Converts a refusal to a gRPC status.
pub fn status_of(refusal: &Refusal) -> Status {
    let text = &refusal.message[..refusal.message.floor_char_boundary(TEXT_BYTES_MAX)];
    let mut status = Status::new(code_of(refusal.reason), text);
    status.metadata_mut().insert(REASON_KEY, MetadataValue::from_static(refusal.reason.code()));
    status
}

/// Adds the time after which the client can retry to a status.
pub fn with_retry_after(mut status: Status, wait: Duration) -> Status {
    // Round up, so that the client does not retry too early.
    let ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).saturating_add(1);
    status.metadata_mut().insert(RETRY_AFTER_KEY, MetadataValue::from(ms));
    status
}

/// Converts a gRPC status to a refusal. If the status has no reason (it is from a proxy or the transport), or a reason
/// that this version does not know, the reason is derived from the gRPC code.
pub fn refusal_of(status: &Status) -> Refusal {
    let code = status.metadata().get(REASON_KEY).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let reason = parse_reason_or(code, reason_of_code(status.code()));

    let text = match status.code() {
        // tonic generates this status, without a text, if the node has no such method.
        Code::Unimplemented => UNKNOWN_CALL,
        // This is how tonic reports HTTP/2's `INADEQUATE_SECURITY`. It drops the text that the node has sent.
        Code::PermissionDenied if status.message().starts_with("h2 protocol error") => TLS_REQUIRED,
        _ if status.message().starts_with("h2 protocol error") => NOT_GRPC,
        _ => status.message(),
    };
    Refusal::new(reason, text)
}

/// Converts a refusal to the error message that is used inside a stream.
pub fn error_of(refusal: &Refusal) -> v1::Error {
    v1::Error {
        reason: refusal.reason.code().to_owned(),
        message: refusal.message.clone(),
        retryable: refusal.reason.kind() != Kind::Refused,
    }
}

/// Converts an in-stream error to a refusal. A reason that this version does not know is classified by the `retryable`
/// flag.
pub fn refusal_of_error(error: &v1::Error) -> Refusal {
    let fallback = if error.retryable { Reason::Unavailable } else { Reason::InvalidArgument };
    Refusal::new(parse_reason_or(&error.reason, fallback), error.message.clone())
}

/// Parses a reason's stable code. Returns `fallback` if this version does not know the code.
pub(crate) fn parse_reason_or(code: &str, fallback: Reason) -> Reason {
    Reason::from_code(code).unwrap_or(fallback)
}

/// The most likely reason for a bare gRPC code. The transport reports broken connections as Unknown, Internal or
/// Cancelled, and a message above the decoding limit as `OutOfRange`.
const fn reason_of_code(code: Code) -> Reason {
    match code {
        Code::InvalidArgument | Code::NotFound | Code::AlreadyExists | Code::FailedPrecondition => {
            Reason::InvalidArgument
        }
        Code::Unimplemented => Reason::Upgrading,
        Code::PermissionDenied => Reason::PermissionDenied,
        Code::Unauthenticated => Reason::Unauthenticated,
        Code::OutOfRange => Reason::MessageTooLarge,
        Code::ResourceExhausted => Reason::Overloaded,
        Code::DeadlineExceeded => Reason::NoQuorum,
        Code::Ok | Code::Cancelled | Code::Unknown | Code::Aborted | Code::Internal | Code::Unavailable => {
            Reason::Unavailable
        }
        Code::DataLoss => Reason::StorageFailed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_survives_a_status_and_an_in_stream_error() {
        for &reason in Reason::ALL {
            let refusal = Refusal::new(reason, format!("the topic \"ü\" \n {reason}"));
            assert_eq!(refusal_of(&status_of(&refusal)), refusal);
            assert_eq!(refusal_of_error(&error_of(&refusal)), refusal);
            assert_ne!(code_of(reason), Code::Ok);
        }
    }

    #[test]
    fn status_without_metadata_keeps_its_kind() {
        for &reason in Reason::ALL {
            // `ResourceExhausted` covers both limits (not retryable) and overload (retryable). A needless retry at a
            // limit is harmless, but an overload must always be retried.
            let limits = [Reason::LimitReached, Reason::BacklogFull];
            let exempt = limits.contains(&reason) || reason == Reason::StorageFailed;
            let bare = Status::new(code_of(reason), "x");
            assert!(exempt || refusal_of(&bare).reason.kind() == reason.kind(), "{reason}");
        }
    }

    #[test]
    fn unimplemented_status_means_older_version() {
        let refusal = refusal_of(&Status::new(Code::Unimplemented, ""));
        assert_eq!(refusal, Refusal::new(Reason::Upgrading, UNKNOWN_CALL));
    }

    #[test]
    fn unknown_in_stream_reason_uses_retryable_flag() {
        let newer =
            |retryable| v1::Error { reason: "FROM_THE_FUTURE".into(), retryable, ..Default::default() };
        assert!(refusal_of_error(&newer(true)).is_retryable());
        assert!(!refusal_of_error(&newer(false)).is_retryable());
    }
}
