//! The reasons for which a shovel fails and tries again.

use quorate_amqp::client::ClientError;
use quorate_broker::ConnectError;
use quorate_types::Reason;
use thiserror::Error;

/// A failure at one end of a shovel.
#[derive(Debug, Error)]
pub(crate) enum Failure {
    #[error("source: {0}")]
    Source(Problem),
    #[error("destination: {0}")]
    Destination(Problem),
}

/// A failure of one connection. The message contains no secret.
#[derive(Debug, Error)]
pub(crate) enum Problem {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("the server has not answered in time")]
    Timeout,
    #[error("the server has stopped sending heartbeats")]
    Silent,
    #[error("the server sends more than the link has asked for, or does not read")]
    Flood,
    #[error("the server sent a delivery without its position, or a malformed origin")]
    NoPosition,
    #[error("the server has cancelled the consumer: its queue may have been deleted")]
    Cancelled,
    #[error("the queue was deleted and created again")]
    Recreated,
    #[error("the queue is a stream, which does not remember which messages were moved: use a queue instead")]
    Stream,
    #[error("the server has refused a message: a queue may be full")]
    Nacked,
    #[error("a message has reached no queue")]
    Unroutable,
    #[error("a message has malformed properties")]
    MalformedProperties,
    #[error("the checkpoint cannot be read: a newer version may have written it")]
    MalformedCheckpoint,
    #[error("another node has run the link in the meantime")]
    Replaced,
    #[error("dest-keep-address needs a destination on Quorate")]
    CannotKeepAddress,
    #[error("src-on-demand needs a destination in the link's own virtual host")]
    CannotSeeDemand,

    #[error("the local queue is full and has no worker, so the link has returned its messages")]
    NoDemand,
    #[error("it is the destination queue itself, in this cluster: correct the address of the source")]
    SameQueue,
}

impl Problem {
    /// The reply code, if the server has closed the channel or the connection.
    pub(crate) fn reply_code(&self) -> Option<u16> {
        let Self::Client(error) = self else { return None };
        Some(error.reason()?.code)
    }
}

impl Failure {
    /// The code of Quorate's refusal, from a reply text such as `PRECONDITION_FAILED - BACKLOG_FULL: …`.
    pub(super) fn code(&self) -> Option<Reason> {
        let (Self::Source(problem) | Self::Destination(problem)) = self;
        let Problem::Client(error) = problem else { return None };

        let (_, text) = error.reason()?.text.split_once(" - ")?;
        Reason::from_code(text.split_once(':')?.0)
    }
}
