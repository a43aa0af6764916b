//! The intended differences between protocols.

use crate::data::delivery::MessageForm;

/// How a protocol uses a [`crate::VhostClient`]. All other rules are the same for every protocol.
#[derive(Clone, Copy, Debug)]
pub struct OpenOptions {
    /// Whether the protocol can ask its client to send a request again. The broker then answers an overload or a shortage
    /// with a retryable refusal.
    ///
    /// Otherwise an operation waits for room, and is applied in the node's current session or not at all. The protocol must
    /// then hold publishes during a [shortage](crate::VhostClient::shortage), because waiting in the broker would delay the
    /// acks behind them. It must close its connection after a refusal that is not [final](quorate_types::Refusal::is_final).
    pub client_retries: bool,
    /// Whether this is a connection or a stream, and not a single request. Only these count against the limits on
    /// connections and on publishers.
    pub is_long_lived: bool,
    /// Whether an administrator may publish as another user without the tag for it. Commands that move or import
    /// messages need this, but RabbitMQ's applications expect a refusal.
    pub administrators_impersonate: bool,
    /// The form in which consumers receive messages.
    pub form: MessageForm,
}
