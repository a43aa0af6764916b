//! The details shown in the list of connections: where each connection comes from, its user and its consumers.

use parking_lot::Mutex;
use quorate_types::{ConsumerId, GroupId, NamespaceName, SubscriptionName};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

/// The protocol that a port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    /// gRPC calls of one user that another node passes on.
    Proxy,
    Dashboard,
    /// Raft and the other calls between nodes.
    Peer,
    /// The health and metrics pages.
    Http,
}

impl Protocol {
    /// The name in a list of connections.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Proxy => "proxy",
            Self::Dashboard => "dashboard",
            Self::Peer => "peer",
            Self::Http => "http",
        }
    }
}

/// Where a connection comes from, and how.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) remote: SocketAddr,
    pub(crate) protocol: Protocol,
    pub(crate) tls: bool,
}

/// The facts about a connection that a list of connections shows.
pub(crate) struct ConnectionDetails {
    /// Unique within the port's table. Newer connections have higher numbers.
    pub(crate) number: u64,
    pub(crate) origin: Origin,
    pub(crate) opened_at: Instant,
    /// Set when the connection is established, if clients authenticate.
    pub(super) user: OnceLock<String>,
    /// By the number in their ID, which is unique on this node.
    consumers: Mutex<BTreeMap<u64, Arc<ConsumerDetails>>>,
}

impl ConnectionDetails {
    pub(super) fn new(number: u64, origin: Origin) -> Self {
        Self { number, origin, opened_at: Instant::now(), user: OnceLock::new(), consumers: Mutex::default() }
    }

    /// The user who made the connection's first authenticated request.
    pub(crate) fn user(&self) -> Option<&str> {
        self.user.get().map(String::as_str)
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
