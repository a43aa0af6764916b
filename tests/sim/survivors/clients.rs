//! The clients that outlive a restore or a promotion.

use super::{KEY, ORIGINAL, Place, QUEUE, RESTORED, RETRY_DELAY, STREAM, Survivors};
use crate::plan::{GUEST, host};
use crate::workload::amqp::connection::{self as amqp, CHANNEL};
use crate::workload::mqtt::connection as mqtt;
use quorate_amqp::client::Event as AmqpEvent;
use quorate_amqp::codec::method::{BasicConsume, BasicPublish, ConfirmSelect};
use quorate_amqp::codec::{Properties, TableBuilder, Value};
use quorate_client::{Client, ConsumerOptions, Message};
use quorate_mqtt::client::{ConnectOptions, Event};
use quorate_mqtt::codec::{Publish, Qos, Version};
use quorate_types::NodeId;
use quorate_types::mqtt::TOPIC;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
const WAIT_MAX: Duration = Duration::from_secs(60);
const OFFSET: &str = "x-stream-offset";

/// The gRPC consumer always holds this many messages.
const HELD_MESSAGES: usize = 5;

/// The MQTT publisher uses these identifiers in turn.
const PACKET_IDS: u64 = 3;

/// The message that the MQTT publisher has not completed.
#[derive(Clone, Copy)]
enum Exchange {
    Published(u64),
    Released(u64),
}

impl Survivors {
    pub(super) async fn run_clients(&self, client: &Client) {
        let mut next_offset = 0;
        let mut exchange = None;
        let mut packet_ids = BTreeSet::new();

        futures::join!(
            self.run_grpc_clients(client),
            self.reconnecting(async |place| self.publish_over_amqp(place).await),
            self.reconnecting(async |place| self.read_stream(place, &mut next_offset).await),
            self.reconnecting(async |place| self.publish_over_mqtt(place, &mut exchange).await),
            self.reconnecting(async |place| self.receive_over_mqtt(place, &mut packet_ids).await),
        );
    }

    /// Drops a connection at any step when the place changes.
    async fn reconnecting(&self, mut connection: impl AsyncFnMut(Place) -> Option<()>) {
        let mut places = self.place.subscribe();

        loop {
            let place = *places.borrow_and_update();
            tokio::select! {
                biased;
                _ = places.changed() => {}
                _ = Box::pin(connection(place)) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// The library finds a promoted node by itself.
    async fn run_grpc_clients(&self, client: &Client) {
        let run = async |vhost| {
            let client = client.vhost(vhost);
            let consuming = async {
                loop {
                    self.consume(&client).await;
                    sleep(RETRY_DELAY).await;
                }
            };
            futures::future::join(self.publish_over_grpc(&client), consuming).await;
        };

        let mut places = self.place.subscribe();
        tokio::select! {
            biased;
            _ = places.wait_for(|place| place.vhost == RESTORED) => {}
            () = Box::pin(run(ORIGINAL)) => {}
        }
        Box::pin(run(RESTORED)).await;
    }

    async fn publish_over_grpc(&self, client: &Client) {
        let publisher = client.publisher(Default::default());

        loop {
            let number = self.next_message().await;
            if publisher.publish(TOPIC, Message::new(number.to_string()).routing_key(KEY)).await.is_ok() {
                self.confirmed.borrow_mut().insert(number, "gRPC");
            }
        }
    }

    async fn consume(&self, client: &Client) -> Option<()> {
        let mut consumer =
            client.consume(QUEUE, ConsumerOptions { keep_leases: true, ..Default::default() }).await.ok()?;
        let mut held = VecDeque::new();

        loop {
            let delivery = consumer.next().await?.ok()?;
            self.record("gRPC", &delivery.message.payload);
            held.push_back(delivery);
            if held.len() > HELD_MESSAGES {
                drop(held.pop_front()?.ack());
            }
        }
    }

    async fn publish_over_amqp(&self, place: Place) -> Option<()> {
        let mut connection = place.open_amqp().await?;
        connection.call(ConfirmSelect::default()).await.ok()?;

        loop {
            let number = self.next_message().await;
            let method = BasicPublish {
                exchange: TOPIC.as_bytes(),
                routing_key: KEY.as_bytes(),
                ..Default::default()
            };
            connection.client.publish(CHANNEL, method, &[0, 0], &number.to_string().into());

            if let AmqpEvent::Confirm(confirm) =
                connection.next_event(Instant::now() + WAIT_MAX).await.ok()??
                && confirm.is_ack
            {
                self.confirmed.borrow_mut().insert(number, "AMQP");
            }
        }
    }

    async fn read_stream(&self, place: Place, next_offset: &mut i64) -> Option<()> {
        let mut arguments = TableBuilder::default();
        arguments.push(OFFSET, Value::Integer(*next_offset));

        let mut connection = place.open_amqp().await?;
        connection.request(async |client| client.set_prefetch(CHANNEL, 100).await).await.ok()?;
        connection
            .call(BasicConsume {
                queue: STREAM.as_bytes(),
                arguments: arguments.table(),
                ..Default::default()
            })
            .await
            .ok()?;

        while let AmqpEvent::Delivery(delivery) =
            connection.next_event(Instant::now() + WAIT_MAX).await.ok()??
        {
            let Value::Integer(offset) =
                Properties::decode(&delivery.message.properties).ok()?.headers?.get(OFFSET)?
            else {
                return None;
            };
            *next_offset = offset + 1;
            self.record("AMQP", &delivery.message.body);
            connection.client.ack(&delivery);
        }
        None
    }

    async fn publish_over_mqtt(&self, place: Place, exchange: &mut Option<Exchange>) -> Option<()> {
        let mut connection = place.open_mqtt("meter").await?;

        loop {
            if exchange.is_none() {
                *exchange = Some(Exchange::Published(self.next_message().await));
            }
            let (Exchange::Published(number) | Exchange::Released(number)) = (*exchange)?;
            let packet_id = u16::try_from(1 + number % PACKET_IDS).ok()?;

            if let Some(Exchange::Published(_)) = exchange {
                connection.client.publish(Publish {
                    packet_id,
                    ..Publish::new(KEY, number.to_string(), Qos::ExactlyOnce)
                });
            } else {
                connection.client.release(packet_id);
            }

            *exchange = match connection.next_event(Instant::now() + WAIT_MAX).await.ok()?? {
                Event::Received { code, .. } if !code.is_error() => {
                    self.confirmed.borrow_mut().insert(number, "MQTT");
                    Some(Exchange::Released(number))
                }
                _ => None,
            };
        }
    }

    async fn receive_over_mqtt(&self, place: Place, packet_ids: &mut BTreeSet<u16>) -> Option<()> {
        let mut connection = place.open_mqtt("display").await?;
        if !connection.client.session_present() {
            packet_ids.clear();
        }
        connection.subscribe(KEY, Qos::ExactlyOnce).await.ok()?;
        self.is_subscribed.set(true);

        loop {
            match connection.next_event(Instant::now() + WAIT_MAX).await.ok()?? {
                Event::Message(message) => {
                    if message.qos < Qos::ExactlyOnce || packet_ids.insert(message.packet_id) {
                        self.record("MQTT", &message.payload);
                    }
                    connection.client.ack(&message);
                }
                Event::Released { packet_id } => {
                    packet_ids.remove(&packet_id);
                    connection.client.complete(packet_id);
                }
                _ => {}
            }
        }
    }

    async fn next_message(&self) -> u64 {
        loop {
            sleep(PUBLISH_INTERVAL).await;
            if self.has_traffic.get() && self.first_counted.get().is_some() {
                return self.next_number.replace(self.next_number.get() + 1);
            }
        }
    }

    fn record(&self, protocol: &'static str, payload: &[u8]) {
        let number = String::from_utf8_lossy(payload).parse().ok();
        self.received.borrow_mut().extend(number.map(|number| (protocol, number)));
    }
}

impl Place {
    async fn open_amqp(self) -> Option<amqp::Connection> {
        amqp::Connection::open(&host(NodeId::new(self.node)), self.vhost).await.ok()
    }

    async fn open_mqtt(self, client_id: &str) -> Option<mqtt::Connection> {
        // Until the virtual host exists, its name would count as a part of the user's.
        self.open_amqp().await?;

        let user = format!("{}:{GUEST}", self.vhost);
        let options = ConnectOptions { user: Some(&user), ..mqtt::persistent(client_id, Version::V5) };
        mqtt::Connection::open_at(&host(NodeId::new(self.node)), options, false).await.ok()
    }
}
