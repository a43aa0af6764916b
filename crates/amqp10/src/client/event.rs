//! The events and errors of the client.

use super::Message;
use crate::codec::{self, FrameError, Malformed};
use bytes::Bytes;
use thiserror::Error;

/// Identifies a link. The client does not reuse handles, and both brokers allow 256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkHandle(pub(super) u32);

/// Something that the server has sent on its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A receiver has got a message.
    Delivery(Delivery),
    /// The server has settled a message of the client.
    Outcome {
        /// The number that [`super::Client::send`] has returned.
        number: u64,
        /// The server's answer.
        verdict: Verdict,
    },
    /// A drain has ended, so the link has no credit.
    Drained(LinkHandle),
    /// The server has closed a link.
    Detached(LinkHandle, Refusal),
}

/// A message that a receiver has got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The receiver.
    pub link: LinkHandle,
    /// The delivery ID, which counts the deliveries of all links and wraps around.
    pub id: u32,
    /// The encoded message.
    pub encoded: Bytes,
}

/// The outcome of a message that the client has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The message is stored.
    Accepted,
    /// No queue has taken the message.
    Released,
    /// The server has refused the message.
    Rejected(Refusal),
}

/// An error that the server has sent. Both texts are empty if it has given no reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Error)]
#[error("{condition}: {description}")]
pub struct Refusal {
    /// A symbol such as `amqp:not-found`.
    pub condition: String,
    /// The explanation for people.
    pub description: String,
}

/// Why a request has failed. The client remains usable only after [`Self::LinkRefused`] and [`Self::RequestRefused`].
#[derive(Debug, Error)]
pub enum ClientError {
    /// The socket has failed or ended.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The server has sent bytes that are no frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The server has sent a frame or a message that is invalid, or that the client did not expect.
    #[error("the server has violated the protocol")]
    Protocol,
    /// The login has failed with this code of `sasl-outcome`.
    #[error("the server has refused the login with the code {0}")]
    LoginRefused(u8),
    /// The server has refused to attach a link.
    #[error("the server has refused the link: {0}")]
    LinkRefused(Refusal),
    /// The response to a management request has an error status.
    #[error("the server has answered with the status {status}: {text}")]
    RequestRefused {
        /// An HTTP status.
        status: u16,
        /// The body of the response.
        text: String,
    },
    /// The server has ended the session.
    #[error("the server has ended the session: {0}")]
    SessionEnded(Refusal),
    /// The server has closed the connection.
    #[error("the server has closed the connection: {0}")]
    ConnectionClosed(Refusal),
}

impl Delivery {
    /// Reads the sections of the message.
    ///
    /// # Errors
    /// The message is malformed.
    #[inline]
    pub fn message(&self) -> Result<Message<'_>, Malformed> {
        Message::parse(&self.encoded)
    }
}

impl From<Option<codec::Error<'_>>> for Refusal {
    fn from(error: Option<codec::Error<'_>>) -> Self {
        let codec::Error { condition, description } = error.unwrap_or_default();

        Self {
            condition: condition.as_str().unwrap_or_default().to_owned(),
            description: description.as_str().unwrap_or_default().to_owned(),
        }
    }
}

impl From<Malformed> for ClientError {
    fn from(_: Malformed) -> Self {
        Self::Protocol
    }
}
