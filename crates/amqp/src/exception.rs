//! Exceptions: the errors with which a server closes a channel or a connection (§4.8).

use crate::codec::MethodId;
use quorate_types::{Reason, Refusal};
use std::fmt::Display;
use thiserror::Error;

/// The numeric code of an [`Exception`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum ReplyCode {
    /// The node cannot serve the connection. The client should connect again, preferably to another node.
    ConnectionForced = 320,
    /// The user lacks a permission, or the name is reserved.
    AccessRefused = 403,
    /// The queue or exchange does not exist.
    NotFound = 404,
    /// The queue belongs to another connection.
    ResourceLocked = 405,
    /// The method conflicts with the current state, or has an invalid argument.
    PreconditionFailed = 406,
    /// A frame cannot be decoded.
    FrameError = 501,
    /// The method is not allowed at this point.
    CommandInvalid = 503,
    /// The channel is not open, or is already open.
    ChannelError = 504,
    /// A frame of another type was expected.
    UnexpectedFrame = 505,
    /// The connection holds too much memory.
    ResourceError = 506,
    /// The server forbids the request.
    NotAllowed = 530,
    /// The server lacks the feature.
    NotImplemented = 540,
    /// The server has a fault.
    InternalError = 541,
}

impl ReplyCode {
    /// The name with which a reply text begins.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ConnectionForced => "CONNECTION_FORCED",
            Self::AccessRefused => "ACCESS_REFUSED",
            Self::NotFound => "NOT_FOUND",
            Self::ResourceLocked => "RESOURCE_LOCKED",
            Self::PreconditionFailed => "PRECONDITION_FAILED",
            Self::FrameError => "FRAME_ERROR",
            Self::CommandInvalid => "COMMAND_INVALID",
            Self::ChannelError => "CHANNEL_ERROR",
            Self::UnexpectedFrame => "UNEXPECTED_FRAME",
            Self::ResourceError => "RESOURCE_ERROR",
            Self::NotAllowed => "NOT_ALLOWED",
            Self::NotImplemented => "NOT_IMPLEMENTED",
            Self::InternalError => "INTERNAL_ERROR",
        }
    }

    /// Whether an exception with this code closes the whole connection. The other codes close one channel.
    pub const fn closes_connection(self) -> bool {
        !matches!(
            self,
            Self::AccessRefused | Self::NotFound | Self::ResourceLocked | Self::PreconditionFailed
        )
    }

    /// Creates an exception with this code for a refusal of the broker.
    pub fn for_refusal(self, refusal: &Refusal) -> Exception {
        self.because(&refusal.message).with_reason(refusal.reason)
    }

    const fn usual_reason(self) -> Reason {
        match self {
            Self::ConnectionForced | Self::InternalError => Reason::Unavailable,
            Self::AccessRefused => Reason::PermissionDenied,
            Self::NotFound => Reason::QueueNotFound,
            Self::ResourceLocked => Reason::WrongOwner,
            Self::ResourceError => Reason::LimitReached,
            _ => Reason::InvalidArgument,
        }
    }

    /// Creates an exception with this code. Where RabbitMQ has a text for the error, use its words, because
    /// applications search them.
    pub fn because(self, detail: impl Display) -> Exception {
        let mut text = format!("{} - {detail}", self.name());

        if text.len() > Exception::TEXT_BYTES_MAX {
            text.truncate(text.floor_char_boundary(Exception::TEXT_BYTES_MAX - ELLIPSIS.len()));
            text.push_str(ELLIPSIS);
        }

        Exception { code: self, text, reason: self.usual_reason(), method: MethodId::default() }
    }
}

const ELLIPSIS: &str = "...";

/// The content of a `channel.close` or `connection.close` that reports an error.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{text}")]
pub struct Exception {
    /// The reply code, which also decides whether the channel or the connection is closed.
    pub code: ReplyCode,
    /// The reply text, such as `NOT_FOUND - no queue 'q' in vhost '/'`. At most 255 bytes.
    pub text: String,
    /// The method that failed, or 0/0.
    pub method: MethodId,
    /// The reason under which metrics and logs show the error.
    pub reason: Reason,
}

impl Exception {
    /// The reply text is a short string.
    const TEXT_BYTES_MAX: usize = 255;

    /// Replaces the reason that is usual for the reply code.
    #[must_use]
    pub fn with_reason(self, reason: Reason) -> Self {
        Self { reason, ..self }
    }

    /// The reply text without the name of its code.
    pub fn detail(&self) -> &str {
        self.text.split_once(" - ").map_or(&self.text, |(_, detail)| detail)
    }

    /// Names the method that failed.
    #[must_use]
    pub(crate) fn caused_by(self, method: MethodId) -> Self {
        Self { method, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_cut_between_characters() {
        let exception = ReplyCode::NotFound.because(format_args!("x{}", "ü".repeat(200)));

        assert_eq!(exception.text.len(), 254);
        assert!(exception.text.starts_with("NOT_FOUND - xü") && exception.text.ends_with("ü..."));
    }
}
