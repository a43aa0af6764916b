//! The details shown in the list of connections: where each connection comes from, its user and its consumers.

use crate::config::ports::Protocol;
use parking_lot::Mutex;
use quorate_types::{ConsumerId, GroupId, NamespaceName, SubscriptionName};
use quorate_wire::sanitize_client_name;
use quorate_wire::v1::AmqpChannel;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

/// Where a connection comes from, and how.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// The other end of the socket.
    pub remote: SocketAddr,
    pub(crate) protocol: Protocol,
    pub(crate) tls: bool,
}

/// The facts about a connection that a list of connections shows.
pub struct ConnectionDetails {
    /// Unique within the port's table. Newer connections have higher numbers.
    pub number: u64,
    /// The address and protocol of the connection.
    pub origin: Origin,
    pub(crate) opened_at: Instant,
    /// Set when the connection is established, if clients authenticate.
    pub(super) user: OnceLock<String>,
    client_name: OnceLock<String>,
    amqp: OnceLock<AmqpDetails>,
    /// By the number in their ID, which is unique on this node.
    consumers: Mutex<BTreeMap<u64, Arc<ConsumerDetails>>>,
}

impl ConnectionDetails {
    pub(super) fn new(number: u64, origin: Origin) -> Self {
        Self {
            number,
            origin,
            opened_at: Instant::now(),
            user: OnceLock::new(),
            client_name: OnceLock::new(),
            amqp: OnceLock::new(),
            consumers: Mutex::default(),
        }
    }

    /// The user who made the connection's first authenticated request.
    pub fn user(&self) -> Option<&str> {
        self.user.get().map(String::as_str)
    }

    /// The name that the client has given itself. Empty if it has given none.
    pub(crate) fn client_name(&self) -> &str {
        self.client_name.get().map_or("", String::as_str)
    }

    /// Records the client's name. Only the first call has an effect.
    pub fn set_client_name(&self, name: &[u8]) {
        self.client_name.get_or_init(|| sanitize_client_name(name));
    }

    /// Records what an AMQP client has said in its handshake. Only the first call has an effect. A long name is cut.
    pub fn set_amqp(
        &self,
        virtual_host: &str,
        connection_name: Option<&str>,
        relayed_for: Option<SocketAddr>,
    ) {
        self.set_client_name(connection_name.unwrap_or_default().as_bytes());

        self.amqp.get_or_init(|| AmqpDetails {
            virtual_host: virtual_host.to_owned(),
            relayed_for,
            channels: Mutex::default(),
        });
    }

    /// Records the state of an AMQP channel, or with `None` that it is closed.
    pub fn set_channel(&self, number: u16, channel: Option<AmqpChannel>) {
        let Some(amqp) = self.amqp() else { return };

        match channel {
            Some(channel) => amqp.channels.lock().insert(number, channel),
            None => amqp.channels.lock().remove(&number),
        };
    }

    /// `None` until an AMQP client has opened a virtual host, and for other protocols.
    pub(crate) fn amqp(&self) -> Option<&AmqpDetails> {
        self.amqp.get()
    }

    /// The consumers that are attached through this connection, oldest first.
    pub(crate) fn consumers(&self) -> Vec<Arc<ConsumerDetails>> {
        self.consumers.lock().values().cloned().collect()
    }

    /// Lists a consumer under this connection until the returned guard is dropped.
    pub(crate) fn list_consumer(self: &Arc<Self>, consumer: ConsumerDetails) -> ListedConsumer {
        let consumer = Arc::new(consumer);
        self.consumers.lock().insert(consumer.id.number, Arc::clone(&consumer));
        ListedConsumer { connection: Arc::clone(self), consumer }
    }
}

/// The facts about an AMQP connection that a list of connections shows.
pub(crate) struct AmqpDetails {
    pub(crate) virtual_host: String,
    /// The client's address, if another node relays the connection.
    pub(crate) relayed_for: Option<SocketAddr>,
    channels: Mutex<BTreeMap<u16, AmqpChannel>>,
}

impl AmqpDetails {
    /// The open channels, by number.
    pub(crate) fn channels(&self) -> Vec<AmqpChannel> {
        self.channels.lock().values().cloned().collect()
    }
}

/// The facts about a consumer that a list of connections shows.
pub(crate) struct ConsumerDetails {
    pub(crate) id: ConsumerId,
    pub(crate) namespace: NamespaceName,
    pub(crate) subscription: SubscriptionName,
    pub(crate) shard: u32,
    pub(crate) group: GroupId,
    /// `None` if authentication is off.
    pub(crate) user: Option<String>,
    /// The client's address. For a proxied consumer it differs from the address of the connection.
    pub(crate) remote: SocketAddr,
    /// Empty if the client has not named itself.
    pub(crate) client_name: Arc<str>,
    pub(crate) last_ack: Arc<LastAck>,
}

/// The time of a consumer's last ack.
#[derive(Debug, Default)]
pub(crate) struct LastAck(Mutex<Option<Instant>>);

impl LastAck {
    /// Records that the consumer has acked now.
    pub(crate) fn record(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    /// `None` until the first ack.
    pub(crate) fn get(&self) -> Option<Instant> {
        *self.0.lock()
    }
}

/// Removes a consumer from the list of its connection when it is dropped.
pub(crate) struct ListedConsumer {
    connection: Arc<ConnectionDetails>,
    consumer: Arc<ConsumerDetails>,
}

impl ListedConsumer {
    pub(crate) fn details(&self) -> &ConsumerDetails {
        &self.consumer
    }
}

impl Drop for ListedConsumer {
    fn drop(&mut self) {
        self.connection.consumers.lock().remove(&self.consumer.id.number);
    }
}
