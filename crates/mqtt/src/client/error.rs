//! The errors of the client.

use crate::codec::{Packet, PacketError, ReasonCode};
use std::io;
use thiserror::Error;

/// Why a request has failed, or the connection has ended.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The server refused the connection or a filter. After a refused filter, the connection still works.
    #[error("the server refused the request: {0}")]
    Refused(ReasonCode),
    /// The server sent `DISCONNECT`.
    #[error("the server closed the connection: {0}")]
    Disconnected(ReasonCode),
    /// The socket failed, or ended without `DISCONNECT`.
    #[error("the connection was lost: {0}")]
    Io(#[from] io::Error),
    /// The server sent a packet that cannot be decoded.
    #[error("the server sent an invalid packet: {0}")]
    InvalidPacket(#[from] PacketError),
    /// The server sent a packet that does not answer the client's request.
    #[error("the server sent an unexpected {name}")]
    UnexpectedPacket {
        /// The name of the packet.
        name: &'static str,
    },
}

impl ClientError {
    pub(super) fn unexpected(packet: &Packet) -> Self {
        Self::UnexpectedPacket { name: packet.name() }
    }
}
