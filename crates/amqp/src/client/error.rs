//! The errors of the client.

use crate::codec::{FrameError, FrameKind, Malformed, MethodError, MethodId};
use std::io;
use thiserror::Error;

/// Why a channel or the connection has ended.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The server closed the connection.
    #[error("the server closed the connection: {0}")]
    ConnectionClosed(CloseReason),
    /// The server closed one channel.
    #[error("the server closed channel {channel}: {reason}")]
    ChannelClosed {
        /// The number of the channel.
        channel: u16,
        /// The server's reason.
        reason: CloseReason,
    },
    /// The socket failed, or ended without `connection.close`.
    #[error("the connection was lost: {0}")]
    Io(#[from] io::Error),
    /// The server sent bytes that are not a frame.
    #[error("the server sent an invalid frame: {0}")]
    InvalidFrame(#[from] FrameError),
    /// The server sent a method frame that cannot be decoded.
    #[error("the server sent an invalid method: {0}")]
    InvalidMethod(#[from] MethodError),
    /// The server sent a content header that cannot be decoded.
    #[error("the server sent an invalid content header: {0}")]
    InvalidHeader(#[from] Malformed),
    /// The frames of a message are in the wrong order, or its body is longer than its header says.
    #[error("the server sent an unexpected {kind:?} frame on channel {channel}")]
    UnexpectedFrame {
        /// The number of the channel.
        channel: u16,
        /// The type of the frame.
        kind: FrameKind,
    },
    /// The server sent a method that does not answer the client's request.
    #[error("the server sent an unexpected {name}")]
    UnexpectedMethod {
        /// The name of the method.
        name: &'static str,
    },
    /// The client skips the message, which stays unacked.
    #[error("a message has {bytes} bytes, and at most {max} are supported")]
    MessageTooLarge {
        /// The size of its body.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// The server has begun too many messages, or too large ones, at the same time.
    #[error("the server sent too many incomplete messages")]
    TooManyIncompleteMessages,
}

/// The arguments of the server's `connection.close` or `channel.close`.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{code} {text}")]
pub struct CloseReason {
    /// The reply code, such as 404.
    pub code: u16,
    /// The reply text, such as `NOT_FOUND - no queue 'orders' in vhost '/'`.
    pub text: String,
    /// The method that failed.
    pub method: MethodId,
}

impl ClientError {
    /// The server's reason, if the server closed the connection or a channel.
    pub fn reason(&self) -> Option<&CloseReason> {
        match self {
            Self::ConnectionClosed(reason) | Self::ChannelClosed { reason, .. } => Some(reason),
            _ => None,
        }
    }
}
