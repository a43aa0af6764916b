//! The results of the futures that a connection waits for, apart from its socket and its operations.

use crate::virtual_host::VirtualHost;
use futures::FutureExt;
use futures::future::{AbortHandle, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use quorate_amqp::{AttachedConsumer, Exception, Pulled, Reply};
use quorate_broker::{Caller, Consumer, Relay};
use quorate_types::{ConsumerId, Refusal};
use std::sync::Arc;

/// The futures of one connection. A future is polled only after it was woken, so idle consumers cost no time.
pub(crate) type Events = FuturesUnordered<BoxFuture<'static, Event>>;

/// Something that a connection must react to.
pub(crate) enum Event {
    /// The caller, or `None` if the credentials are wrong.
    LoggedIn(Result<Option<Caller>, Refusal>),
    /// The same for the new token of an open connection.
    TokenChecked(Result<Option<Caller>, Refusal>),
    Opened(Result<Arc<VirtualHost>, Exception>),
    /// Another node has taken over the connection, and waits for its bytes.
    HandedOver(Relay),
    /// The consumers are detached, and the exclusive queues are deleted.
    Released,
    Open(OpenEvent),
}

/// Something that happens to an open connection.
pub(crate) enum OpenEvent {
    /// A call has ended.
    Replied { channel: u16, result: Result<Reply, Exception> },
    /// The call of a `basic.consume` has ended.
    Attached { channel: u16, result: Result<Attachment, Exception> },
    /// The call of a `basic.cancel` has made its consumer passive.
    Cancelled { channel: u16, consumer: ConsumerId },
    /// The call of a `basic.get` has ended, and returns the passive consumer that it has borrowed or attached.
    Pulled { channel: u16, getter: Option<Attachment>, result: Result<Box<Pulled>, Exception> },
    /// A consumer has messages, or was closed.
    ConsumerReady { consumer: ConsumerId, result: Result<(), Refusal> },
    /// The messages of a consumer have waited long enough for room on their channel.
    HoldEnded(ConsumerId),
    /// The local replica has applied the new credit of a consumer.
    CreditChanged { consumer: ConsumerId, result: Result<(), Refusal> },
    /// The virtual host has answered a change of credit for which the consumer has not waited.
    LinkCreditAnswered { consumer: ConsumerId, is_applied: bool },
    /// The local replica has all messages that a drain must deliver.
    CaughtUp { consumer: ConsumerId, result: Result<(), Refusal> },
    /// A [`Wait`] was dropped.
    WaitAbandoned,
    /// Users or roles have changed.
    AccessChanged,
    /// The node has stopped serving clients.
    Draining,
    /// An operator closes the connection, for this reason.
    CloseRequested(String),
    /// The node session of the connection has ended, or the virtual host has left this node.
    NodeSessionEnded(Refusal),
}

/// An attached consumer.
pub(crate) struct Attachment {
    pub(crate) consumer: Box<Consumer>,
    pub(crate) names: Box<AttachedConsumer>,
}

/// Adds a future to the events of an open connection.
pub(crate) fn wait_for(events: &Events, event: impl Future<Output = OpenEvent> + Send + 'static) {
    events.push(Box::pin(async move { Event::Open(event.await) }));
}

/// A future among the events of a connection, which is abandoned when this value is dropped.
pub(crate) struct Wait(AbortHandle);

impl Wait {
    pub(crate) fn new(events: &Events, event: impl Future<Output = OpenEvent> + Send + 'static) -> Self {
        let (event, handle) = abortable(event);
        wait_for(events, event.map(|result| result.unwrap_or(OpenEvent::WaitAbandoned)));

        Self(handle)
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.0.abort();
    }
}
