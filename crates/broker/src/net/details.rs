//! The details shown in the list of connections: where each connection comes from, its user and its consumers.

use super::meter::Meter;
use crate::config::ports::Protocol;
use parking_lot::Mutex;
use quorate_machine::{PublishView, Publishes};
use quorate_types::{ConsumerId, GroupId, QueueName, Reason, VhostName, routing_keys};
use quorate_wire::v1::{AmqpChannel, MessageCount, PublishAddress};
use quorate_wire::{ChannelTraffic, sanitize_client_name};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::SetOnce;
use tokio::time::Instant;

/// A connection remembers this many addresses to which it has published.
const ADDRESSES_MAX: usize = 8;

/// Where a connection comes from, and how.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// The other end of the socket, or the client that a proxy has named.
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
    /// How an AMQP client has described itself.
    pub client_properties: OnceLock<BTreeMap<String, String>>,
    pub(crate) opened_at: Instant,
    /// Set when the connection is established, if clients authenticate.
    pub(super) user: OnceLock<String>,
    client_name: OnceLock<String>,
    /// Set if the client speaks another protocol than the first one of its port.
    chosen_protocol: OnceLock<Protocol>,
    opened_host: OnceLock<OpenedHost>,
    /// By the number in their ID, which is unique on this node.
    consumers: Mutex<BTreeMap<u64, Arc<ConsumerDetails>>>,
    /// `None` until the first publish.
    publishing: Mutex<Option<Box<Publishing>>>,
    /// Set when an operator closes an AMQP or MQTT connection.
    close_reason: SetOnce<String>,
}

#[derive(Default)]
struct Publishing {
    meter: Meter,
    /// Distinct, and oldest first.
    addresses: Vec<PublishAddress>,
    /// Only the first addresses of each second are recorded, so that other publishes allocate nothing.
    samples_left: usize,
    last_unrouted: Option<PublishAddress>,
}

impl ConnectionDetails {
    pub(super) fn new(number: u64, origin: Origin) -> Self {
        Self {
            number,
            origin,
            client_properties: OnceLock::new(),
            opened_at: Instant::now(),
            user: OnceLock::new(),
            client_name: OnceLock::new(),
            chosen_protocol: OnceLock::new(),
            opened_host: OnceLock::new(),
            consumers: Mutex::default(),
            publishing: Mutex::default(),
            close_reason: SetOnce::new(),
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

    /// The protocol that the client speaks.
    pub(crate) fn protocol(&self) -> Protocol {
        self.chosen_protocol.get().copied().unwrap_or(self.origin.protocol)
    }

    /// Records the protocol that the client has chosen on a port that has several. Only the first call has an effect.
    pub fn set_protocol(&self, protocol: Protocol) {
        self.chosen_protocol.get_or_init(|| protocol);
    }

    /// Records the client's name. Only the first call has an effect.
    pub fn set_client_name(&self, name: &[u8]) {
        self.client_name.get_or_init(|| sanitize_client_name(name));
    }

    /// Records what an AMQP or MQTT client has said in its handshake. Only the first call has an effect. A long name is cut.
    pub fn set_virtual_host(
        &self,
        virtual_host: &str,
        connection_name: Option<&str>,
        relayed_for: Option<SocketAddr>,
    ) {
        self.set_client_name(connection_name.unwrap_or_default().as_bytes());

        self.opened_host.get_or_init(|| OpenedHost {
            virtual_host: virtual_host.to_owned(),
            relayed_for,
            blocked_by: Mutex::default(),
            channels: Mutex::default(),
        });
    }

    /// Records the state of an AMQP channel, or with `None` that it is closed.
    pub fn set_channel(&self, number: u16, channel: Option<AmqpChannel>) {
        let Some(host) = self.opened_host() else { return };

        match channel {
            Some(channel) => host.channels.lock().entry(number).or_default().description = channel,
            None => drop(host.channels.lock().remove(&number)),
        }
    }

    /// Adds to the counters of an open AMQP channel.
    pub fn record_traffic(&self, number: u16, traffic: ChannelTraffic) {
        let Some(host) = self.opened_host() else { return };
        let mut channels = host.channels.lock();
        let Some(channel) = channels.get_mut(&number) else { return };

        let age = self.opened_at.elapsed();
        let meters = channel.meters.get_or_insert_default();
        meters.published.add(traffic.published, age);
        meters.delivered.add(traffic.delivered, age);
        meters.acked.add(traffic.acked, age);
    }

    /// Counts the `count` messages in `publishes`.
    pub(crate) fn record_published(&self, vhost: &VhostName, publishes: &Publishes, count: u64) {
        if count == 0 {
            return;
        }

        let mut publishing = self.publishing.lock();
        let publishing = publishing.get_or_insert_default();

        if publishing.meter.add(count, self.opened_at.elapsed()) {
            publishing.samples_left = ADDRESSES_MAX;
        }

        let runs = publishes
            .iter()
            .flat_map(|publish| publish.runs.map(move |run| (publish.topic, run.routing_key)));
        for (topic, keys) in runs.take(publishing.samples_left) {
            publishing.samples_left -= 1;

            let address = address_of(vhost, topic, keys);
            publishing.addresses.retain(|known| *known != address);
            if publishing.addresses.len() == ADDRESSES_MAX {
                publishing.addresses.remove(0);
            }
            publishing.addresses.push(address);
        }
    }

    /// Remembers that the message with this number in a publish has matched no binding.
    pub(crate) fn record_unrouted(&self, vhost: &VhostName, publish: &PublishView<'_>, number: u32) {
        let mut keys = publish.runs.flat_map(|run| std::iter::repeat_n(run.routing_key, run.count as usize));

        self.publishing.lock().get_or_insert_default().last_unrouted =
            keys.nth(number as usize).map(|keys| address_of(vhost, publish.topic, keys));
    }

    pub(crate) fn last_unrouted(&self) -> Option<PublishAddress> {
        self.publishing.lock().as_ref()?.last_unrouted.clone()
    }

    /// The messages that the client has sent.
    pub(crate) fn published(&self) -> MessageCount {
        let meter = self.publishing.lock().as_ref().map(|publishing| publishing.meter);
        meter.unwrap_or_default().read(self.opened_at.elapsed())
    }

    /// The addresses of some recent messages, oldest first.
    pub(crate) fn recent_addresses(&self) -> Vec<PublishAddress> {
        self.publishing.lock().as_ref().map(|publishing| publishing.addresses.clone()).unwrap_or_default()
    }

    /// The open AMQP channels, by number.
    pub(crate) fn channels(&self) -> Vec<AmqpChannel> {
        let Some(host) = self.opened_host() else { return Vec::new() };
        let age = self.opened_at.elapsed();

        host.channels.lock().values().map(|channel| channel.describe(age)).collect()
    }

    /// Number of open AMQP channels.
    pub(crate) fn channel_count(&self) -> u32 {
        self.opened_host().map_or(0, |host| u32::try_from(host.channels.lock().len()).unwrap_or(u32::MAX))
    }

    /// Asks the protocol to close the connection. Only the first reason counts.
    pub(super) fn request_close(&self, reason: String) {
        self.close_reason.set(reason).ok();
    }

    /// Completes with an operator's reason for closing the connection. The port closes the socket a few seconds later.
    pub async fn close_requested(&self) -> &str {
        self.close_reason.wait().await
    }

    /// Records the shortage for which the node holds the publishes of the client, if it does.
    pub fn set_blocked(&self, reason: Option<Reason>) {
        if let Some(host) = self.opened_host() {
            *host.blocked_by.lock() = reason;
        }
    }

    /// `None` until an AMQP or MQTT client has opened a virtual host, and for other protocols.
    pub(crate) fn opened_host(&self) -> Option<&OpenedHost> {
        self.opened_host.get()
    }

    /// The consumers that are attached through this connection, oldest first.
    pub(crate) fn consumers(&self) -> Vec<Arc<ConsumerDetails>> {
        self.consumers.lock().values().cloned().collect()
    }

    /// Records the end of the input. If another node relays the connection, the client may not have left.
    pub(crate) fn end_input(&self) {
        if self.opened_host().is_some_and(|host| host.relayed_for.is_some()) {
            self.lose_consumers();
        }
    }

    /// Records that the broker, and not the client, ends the connection. Durable auto-delete queues then wait for their consumers.
    pub fn lose_consumers(&self) {
        self.consumers.lock().values().for_each(|consumer| consumer.is_lost.store(true, Ordering::Relaxed));
    }

    /// Lists a consumer under this connection until the returned guard is dropped.
    pub(crate) fn list_consumer(self: &Arc<Self>, consumer: ConsumerDetails) -> ListedConsumer {
        let consumer = Arc::new(consumer);
        self.consumers.lock().insert(consumer.id.number, Arc::clone(&consumer));
        ListedConsumer { connection: Arc::clone(self), consumer }
    }
}

fn address_of(vhost: &VhostName, topic: &str, keys: &str) -> PublishAddress {
    PublishAddress {
        vhost: vhost.to_string(),
        topic: topic.to_owned(),
        routing_key: routing_keys(keys).next().unwrap_or_default().to_owned(),
    }
}

/// The facts about an AMQP or MQTT connection that a list of connections shows.
pub(crate) struct OpenedHost {
    pub(crate) virtual_host: String,
    /// The client's address, if another node relays the connection.
    pub(crate) relayed_for: Option<SocketAddr>,
    pub(crate) blocked_by: Mutex<Option<Reason>>,
    channels: Mutex<BTreeMap<u16, ChannelDetails>>,
}

#[derive(Default)]
struct ChannelDetails {
    description: AmqpChannel,
    /// `None` until the first message, because a client can open thousands of idle channels.
    meters: Option<Box<ChannelMeters>>,
}

#[derive(Clone, Copy, Default)]
struct ChannelMeters {
    published: Meter,
    delivered: Meter,
    acked: Meter,
}

impl ChannelDetails {
    fn describe(&self, connection_age: Duration) -> AmqpChannel {
        let meters = self.meters.as_deref().copied().unwrap_or_default();

        AmqpChannel {
            published: Some(meters.published.read(connection_age)),
            delivered: Some(meters.delivered.read(connection_age)),
            acked: Some(meters.acked.read(connection_age)),
            ..self.description.clone()
        }
    }
}

/// The facts about a consumer that a list of connections shows.
pub(crate) struct ConsumerDetails {
    pub(crate) id: ConsumerId,
    pub(crate) vhost: VhostName,
    pub(crate) queue: QueueName,
    /// See [`crate::AttachRequest::permission_name`]. For the reader of a stream, it is the name of that stream.
    pub(crate) permission_name: Option<QueueName>,
    pub(crate) group: GroupId,
    /// `None` if authentication is off.
    pub(crate) user: Option<String>,
    /// The client's address. For a proxied consumer it differs from the address of the connection.
    pub(crate) remote: SocketAddr,
    /// Empty if the client has not named itself.
    pub(crate) client_name: Arc<str>,
    pub(crate) last_ack: Arc<LastAck>,
    /// Set if the broker, and not the client, ends the connection.
    pub(crate) is_lost: Arc<AtomicBool>,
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
