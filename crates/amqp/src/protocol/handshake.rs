//! The node's part in opening a connection: the login, the virtual host, and the handover to another node.

use crate::exception::Exception;
use crate::request::{Credentials, Secret};
use quorate_wire::peer::AmqpHandover;

/// The largest frame before the limits are negotiated: the longest token as the password, and 4 KiB for the client's properties.
pub const INITIAL_FRAME_MAX: usize = quorate_wire::TOKEN_BYTES_MAX + (4 << 10);

/// The largest frame that the server offers, as in RabbitMQ.
pub const FRAME_MAX: u32 = 128 << 10;

/// The answers to the requests that identify a client and open its virtual host.
pub trait Handshake {
    /// Answers [`crate::Request::Login`]. The client learns only that a login failed, not why.
    fn logged_in(&mut self, is_accepted: bool);

    /// Answers [`crate::Request::UpdateSecret`]. A refusal closes the connection, as in RabbitMQ.
    fn secret_updated(&mut self, is_accepted: bool);

    /// Answers [`crate::Request::Open`].
    fn opened(&mut self, result: Result<(), Exception>);

    /// Describes the handshake for another node, which can then answer [`crate::Request::Open`] in place of this one.
    fn handover(&self) -> AmqpHandover;

    /// Makes a new connection continue the handshake of another node. The next request is [`crate::Request::Open`].
    fn take_over(&mut self, handover: AmqpHandover);
}

/// Reads a response of the mechanism PLAIN: an unused identity, the user and the password, separated by zero bytes (RFC 4616).
/// Returns `None` if the response is malformed.
pub fn plain_credentials(response: &[u8]) -> Option<Credentials> {
    let mut fields = str::from_utf8(response.splitn(2, |byte| *byte == 0).nth(1)?).ok()?.splitn(2, '\0');

    Some(Credentials::Password {
        user: fields.next()?.to_owned(),
        password: Secret(fields.next()?.to_owned()),
    })
}
