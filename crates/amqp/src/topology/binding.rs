//! Bindings from an exchange to a queue or to another exchange.

use quorate_types::{SubscriptionName, TopicName};

/// A binding as a client names it. The type of the source decides what the key means
/// ([`super::ExchangeKind::filter`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// The exchange that routes the messages.
    pub source: TopicName,
    /// The receiver of the matching messages.
    pub destination: Destination,
    /// The binding key.
    pub key: String,
}

/// The receiving end of a [`Binding`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A queue.
    Queue(SubscriptionName),
    /// An exchange, which routes the messages again.
    Exchange(TopicName),
}
