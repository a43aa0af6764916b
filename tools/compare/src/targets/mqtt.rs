//! The target for MQTT 5 with QoS 1. A queue is a persistent session that subscribes to all names below its topic.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_bench::{Consumer, DeliveredMessage, Layout, Producer, Target, pick_round_robin};
use quorate_mqtt::client::{Client, ConnectOptions, Event};
use quorate_mqtt::codec::{Publish, Qos};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

type Connection = Client<TcpStream>;

/// Outlasts any measurement. RabbitMQ allows a day at most.
const SESSION_EXPIRY_S: u32 = 3_600;

/// A cluster that speaks MQTT. Producers and consumers are spread over its nodes.
pub(crate) struct Mqtt {
    pub(crate) addresses: Vec<String>,
}

impl Mqtt {
    async fn connect(&self, index: u32, options: ConnectOptions<'_>) -> Result<Connection> {
        let address = pick_round_robin(&self.addresses, index).context("no node to connect to")?;
        let socket = TcpStream::connect(address).await.with_context(|| format!("connecting to {address}"))?;
        socket.set_nodelay(true)?;

        Ok(Client::connect(socket, options).await?)
    }
}

fn persistent(client_id: &str) -> ConnectOptions<'_> {
    ConnectOptions {
        client_id,
        clean_start: false,
        session_expiry_s: SESSION_EXPIRY_S,
        ..ConnectOptions::default()
    }
}

impl Target for Mqtt {
    type Error = anyhow::Error;
    type Producer = MqttProducer;
    type Consumer = MqttConsumer;

    async fn prepare(&self, layout: &Layout) -> Result<()> {
        for queue in layout.all_queues() {
            let mut connection = self.connect(0, persistent(&queue)).await?;
            let granted =
                connection.subscribe(&format!("{}/#", super::topic_of(&queue)), Qos::AtLeastOnce).await?;

            ensure!(granted == Qos::AtLeastOnce, "the broker granted {granted:?}");
            connection.disconnect().await?;
        }
        Ok(())
    }

    async fn producer(&self, index: u32, window: u32) -> Result<MqttProducer> {
        let client_id = format!("producer-{index}");
        let connection = self
            .connect(index, ConnectOptions { client_id: &client_id, ..ConnectOptions::default() })
            .await?;
        ensure!(
            window <= connection.send_max().into(),
            "the broker allows a window of {}",
            connection.send_max()
        );

        let (sender, receiver) = mpsc::unbounded_channel();
        tokio::spawn(publish_all(connection, receiver));
        Ok(MqttProducer { sender, window: Arc::new(Semaphore::new(window as usize)) })
    }

    async fn consumer(&self, queue: &str, index: u32, credit: u32) -> Result<MqttConsumer> {
        let options = ConnectOptions { receive_max: u16::try_from(credit).ok(), ..persistent(queue) };
        let connection = self.connect(index, options).await?;

        ensure!(connection.session_present(), "the broker has lost the session {queue}");
        Ok(MqttConsumer(connection))
    }

    async fn remove(&self, layout: &Layout) -> Result<()> {
        for queue in layout.all_queues() {
            self.connect(0, ConnectOptions { client_id: &queue, ..ConnectOptions::default() })
                .await?
                .disconnect()
                .await?;
        }
        Ok(())
    }
}

/// Passes messages to the task that owns the connection.
pub(crate) struct MqttProducer {
    /// The window limits the length of this queue.
    sender: mpsc::UnboundedSender<(Publish, Unacked)>,
    window: Arc<Semaphore>,
}

struct Unacked {
    is_accepted: oneshot::Sender<bool>,
    _room: OwnedSemaphorePermit,
}

impl Producer for MqttProducer {
    type Error = anyhow::Error;
    type Confirm = BoxFuture<'static, Result<()>>;

    async fn send(&mut self, topic: &str, routing_key: &str, payload: Bytes) -> Result<Self::Confirm> {
        let (is_accepted, answer) = oneshot::channel();
        let unacked = Unacked { is_accepted, _room: Arc::clone(&self.window).acquire_owned().await? };

        let publish = Publish::new(format!("{topic}/{routing_key}"), payload, Qos::AtLeastOnce);
        self.sender.send((publish, unacked)).ok().context("the connection has ended")?;

        let confirm = async {
            ensure!(answer.await.context("the connection has ended")?, "the broker refused a message");
            Ok(())
        };
        Ok(confirm.boxed())
    }
}

/// Ends when the producer is dropped and all messages are answered, or when the connection fails.
async fn publish_all(mut connection: Connection, mut publishes: mpsc::UnboundedReceiver<(Publish, Unacked)>) {
    let mut unacked: BTreeMap<u16, Unacked> = BTreeMap::new();

    loop {
        tokio::select! {
            biased;
            Some((publish, waiter)) = publishes.recv() => drop(unacked.insert(connection.publish(publish), waiter)),
            event = connection.next_event(), if !unacked.is_empty() => match event {
                Ok(Event::Acked { packet_id, code }) => {
                    unacked.remove(&packet_id).and_then(|waiter| waiter.is_accepted.send(!code.is_error()).ok());
                }
                Ok(_) => {}
                Err(error) => return eprintln!("an MQTT publisher has failed: {error}"),
            },
            else => return,
        }
    }
}

/// The connection of a session. Its acks are written when no further message is waiting.
pub(crate) struct MqttConsumer(Connection);

impl Consumer for MqttConsumer {
    type Error = anyhow::Error;

    async fn next(&mut self) -> Result<Option<DeliveredMessage>> {
        loop {
            if let Event::Message(message) = self.0.next_event().await? {
                self.0.ack(&message);
                return Ok(Some(DeliveredMessage { payload: message.payload, redelivered: message.dup }));
            }
        }
    }

    async fn close(self) {
        // The connection may be closed already.
        let _ = self.0.disconnect().await;
    }
}
