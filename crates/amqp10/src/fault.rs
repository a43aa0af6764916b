//! The errors that a client receives, with the conditions of the specification (§2.8.15 to §2.8.18).

use crate::codec::{Error, Value};
use quorate_amqp::{Exception, ReplyCode};
use quorate_types::Reason;
use std::fmt::Display;

pub(crate) const DECODE_ERROR: &str = "amqp:decode-error";
pub(crate) const INVALID_FIELD: &str = "amqp:invalid-field";
pub(crate) const NOT_FOUND: &str = "amqp:not-found";
pub(crate) const NOT_IMPLEMENTED: &str = "amqp:not-implemented";
pub(crate) const PRECONDITION_FAILED: &str = "amqp:precondition-failed";
pub(crate) const RESOURCE_DELETED: &str = "amqp:resource-deleted";
pub(crate) const UNAUTHORIZED_ACCESS: &str = "amqp:unauthorized-access";
pub(crate) const HANDLE_IN_USE: &str = "amqp:session:handle-in-use";
pub(crate) const UNATTACHED_HANDLE: &str = "amqp:session:unattached-handle";
pub(crate) const MESSAGE_SIZE_EXCEEDED: &str = "amqp:link:message-size-exceeded";
pub(crate) const TRANSFER_LIMIT_EXCEEDED: &str = "amqp:link:transfer-limit-exceeded";

/// An error that rejects a delivery, or that ends a link, a session or a connection.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) condition: &'static str,
    /// Has the description, and the reason for logs and metrics.
    pub(crate) exception: Exception,
}

impl Fault {
    /// Creates a fault that does not close the connection.
    pub(crate) fn new(condition: &'static str, description: impl Display) -> Self {
        Self { condition, exception: ReplyCode::PreconditionFailed.because(description) }
    }

    /// The fault of a message, or of a part of one, that has more than `bytes_max` bytes.
    pub(crate) fn too_large(what: &str, bytes: usize, bytes_max: impl Display) -> Self {
        let exception = ReplyCode::PreconditionFailed
            .because(format_args!("{what} size ({bytes} bytes) > maximum {what} size ({bytes_max} bytes)"));

        Self { condition: MESSAGE_SIZE_EXCEEDED, exception: exception.with_reason(Reason::MessageTooLarge) }
    }

    /// The fault with which a connection is closed. It begins with RabbitMQ's words, because applications search for them.
    pub(crate) fn of_connection(exception: Exception) -> Self {
        let cause = match (exception.code, exception.reason) {
            (_, Reason::Unauthenticated) => "credential expired",
            (ReplyCode::ConnectionForced, _) => "Connection forced",
            _ => return exception.into(),
        };

        exception
            .code
            .because(format_args!("{cause}: {}", exception.detail()))
            .with_reason(exception.reason)
            .into()
    }

    /// Whether the whole connection must be closed. Unlike in AMQP 0-9-1, a missing feature ends only its link.
    pub(crate) fn closes_connection(&self) -> bool {
        self.exception.code.closes_connection() && self.exception.code != ReplyCode::NotImplemented
    }

    /// The form in which frames carry the fault.
    pub(crate) fn error(&self) -> Error<'_> {
        Error {
            condition: Value::symbol(self.condition),
            description: Value::string(self.exception.detail()),
        }
    }
}

impl From<Exception> for Fault {
    fn from(exception: Exception) -> Self {
        let condition = match (exception.code, exception.reason) {
            // RabbitMQ's clients connect again after any other condition.
            (_, Reason::Unauthenticated) => UNAUTHORIZED_ACCESS,
            (ReplyCode::ConnectionForced, _) => "amqp:connection:forced",
            (ReplyCode::ResourceError, _) | (_, Reason::QuotaExceeded | Reason::LimitReached) => {
                "amqp:resource-limit-exceeded"
            }
            (_, Reason::MessageTooLarge) => MESSAGE_SIZE_EXCEEDED,
            (ReplyCode::AccessRefused | ReplyCode::NotAllowed, _) | (_, Reason::PermissionDenied) => {
                UNAUTHORIZED_ACCESS
            }
            (ReplyCode::NotFound, _) => NOT_FOUND,
            (ReplyCode::ResourceLocked, _) => "amqp:resource-locked",
            (ReplyCode::PreconditionFailed, _) => PRECONDITION_FAILED,
            (ReplyCode::FrameError, _) => DECODE_ERROR,
            (ReplyCode::UnexpectedFrame | ReplyCode::ChannelError, _) => "amqp:connection:framing-error",
            (ReplyCode::CommandInvalid, _) => "amqp:not-allowed",
            (ReplyCode::NotImplemented, _) => NOT_IMPLEMENTED,
            (ReplyCode::InternalError, _) => "amqp:internal-error",
        };

        Self { condition, exception }
    }
}
