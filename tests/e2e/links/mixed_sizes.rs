//! Tests backlogs that begin with a small message. The shovel then asks for more messages than fit into its memory.

use super::{Application, CHANNEL, NO_PROPERTIES, put, start_cluster, wait_for_length, wait_for_link};
use crate::harness::WAIT_TIMEOUT;
use anyhow::{Context, Result, ensure};
use bytes::{Bytes, BytesMut};
use quorate_amqp::client::ConnectOptions;
use quorate_amqp::codec::method::{
    BasicCancelOk, BasicConsumeOk, BasicDeliver, BasicPublish, BasicQosOk, ChannelOpenOk, ConnectionCloseOk,
    ConnectionOpenOk, ConnectionStart, ConnectionTune, QueueDeclareOk, TxCommit,
};
use quorate_amqp::codec::{Method, encode_content};
use quorate_client::v1::LinkState;
use quorate_types::Parts;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// Together they exceed each buffer of a link.
const MESSAGES: u64 = 60;
/// The type of a frame that carries a method (AMQP 0-9-1 §4.2.3).
const METHOD_FRAME: u8 = 1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shovel_keeps_its_connection_to_another_broker_when_the_messages_become_large() -> Result<()> {
    let cluster = start_cluster(1).await?;
    let client = cluster.client(0)?;

    for (name, count) in [("all", MESSAGES), ("some", 25)] {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let uri = format!("amqp://{}", listener.local_addr()?);
        let definition = json!({ "src-uri": uri, "src-queue": "documents", "dest-queue": name, "src-delete-after": count });
        put(&client, name, definition).await?;

        let mut broker = OtherBroker::accept(&listener).await?;
        broker.serve_until(|broker| broker.is_closed).await?;

        ensure!(broker.acked == count, "{} of {count} messages were acked", broker.acked);
        ensure!(broker.highest_prefetch <= count, "the shovel asked for {}", broker.highest_prefetch);
        wait_for_length(&cluster, name, count).await?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shovel_remembers_the_size_of_messages_when_it_connects_again() -> Result<()> {
    let cluster = start_cluster(1).await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let uri = format!("amqp://{}", listener.local_addr()?);
    put(&cluster.client(0)?, "in", json!({ "src-uri": uri, "src-queue": "documents", "dest-queue": "out" }))
        .await?;

    OtherBroker::accept(&listener).await?.serve_until(|broker| broker.acked > 1).await?;
    let mut second = OtherBroker::accept(&listener).await?;
    second.serve_until(|broker| broker.acked > 0).await?;

    ensure!(second.highest_prefetch < 32, "the shovel asked for {}", second.highest_prefetch);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shovel_within_quorate_moves_messages_that_become_large() -> Result<()> {
    let cluster = start_cluster(1).await?;
    let client = cluster.client(0)?;
    let mut application = Application::connect(&cluster, ConnectOptions::default()).await?;

    application.declare("first", json!({})).await?;
    for number in 1..=MESSAGES {
        let method = BasicPublish { routing_key: b"first", ..Default::default() };
        application.0.publish(CHANNEL, method, NO_PROPERTIES, &body(number));
        application.0.call(CHANNEL, TxCommit {}).await?;
    }

    let remote = format!("amqp://{}", cluster.nodes[0].amqp_address());
    for (uri, from, to) in [("amqp://", "first", "second"), (&remote, "second", "third")] {
        put(&client, to, json!({ "src-uri": uri, "src-queue": from, "dest-queue": to })).await?;

        wait_for_length(&cluster, from, 0).await?;
        wait_for_length(&cluster, to, MESSAGES).await?;
        wait_for_link(&client, to, |link| link.state() == LinkState::Running).await?;
    }
    cluster.finish().await
}

fn body(number: u64) -> Bytes {
    vec![0; if number == 1 { 10 } else { 1 << 20 }].into()
}

/// One connection to a broker with one queue. Like RabbitMQ, it sends a whole prefetch before it answers the next method.
struct OtherBroker {
    socket: TcpStream,
    /// The tag of the last delivery.
    delivered: u64,
    acked: u64,
    prefetch: u64,
    highest_prefetch: u64,
    is_closed: bool,
}

impl OtherBroker {
    async fn accept(listener: &TcpListener) -> Result<Self> {
        let (mut socket, _) = timeout(WAIT_TIMEOUT, listener.accept()).await??;
        let _protocol_header = socket.read_u64().await?;

        let mut broker =
            Self { socket, delivered: 0, acked: 0, prefetch: 0, highest_prefetch: 0, is_closed: false };
        broker.send(0, ConnectionStart::default()).await?;
        Ok(broker)
    }

    async fn serve_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        while !is_done(self) {
            timeout(WAIT_TIMEOUT, self.answer_method()).await?.context("the connection was lost")?;
        }
        Ok(())
    }

    async fn answer_method(&mut self) -> Result<()> {
        match Method::decode(&self.next_method().await?)? {
            Method::ConnectionStartOk(_) => self.send(0, ConnectionTune::default()).await?,
            Method::ConnectionOpen(_) => self.send(0, ConnectionOpenOk::default()).await?,
            Method::ChannelOpen(_) => self.send(CHANNEL, ChannelOpenOk::default()).await?,
            Method::QueueDeclare(_) => self.send(CHANNEL, QueueDeclareOk::default()).await?,
            Method::BasicCancel(_) => self.send(CHANNEL, BasicCancelOk::default()).await?,
            Method::BasicAck(ack) => {
                self.acked = ack.delivery_tag;
                self.deliver(self.prefetch.saturating_sub(self.delivered - self.acked)).await?;
            }
            Method::BasicQos(qos) => {
                self.prefetch = qos.prefetch_count.into();
                self.highest_prefetch = self.highest_prefetch.max(self.prefetch);
                self.send(CHANNEL, BasicQosOk {}).await?;
            }
            Method::BasicConsume(_) => {
                self.send(CHANNEL, BasicConsumeOk::default()).await?;
                self.deliver(self.prefetch).await?;
            }
            Method::ConnectionClose(_) => {
                self.is_closed = true;
                self.send(0, ConnectionCloseOk {}).await?;
            }
            _ => {}
        }
        Ok(())
    }

    async fn deliver(&mut self, count: u64) -> Result<()> {
        for _ in 0..count.min(MESSAGES - self.delivered) {
            self.delivered += 1;
            self.send(CHANNEL, BasicDeliver { delivery_tag: self.delivered, ..Default::default() }).await?;

            let mut content = Parts::default();
            encode_content(CHANNEL, NO_PROPERTIES, &body(self.delivered), 128 << 10, &mut content);
            self.socket.write_all(&content.concat()).await?;
        }
        Ok(())
    }

    async fn send(&mut self, channel: u16, method: impl Into<Method<'static>>) -> Result<()> {
        let mut frame = BytesMut::new();
        method.into().encode(channel, &mut frame);

        Ok(self.socket.write_all(&frame).await?)
    }

    async fn next_method(&mut self) -> Result<Vec<u8>> {
        loop {
            let frame_type = self.socket.read_u8().await?;
            let _channel = self.socket.read_u16().await?;
            let mut payload = vec![0; self.socket.read_u32().await? as usize];
            self.socket.read_exact(&mut payload).await?;
            let _frame_end = self.socket.read_u8().await?;

            if frame_type == METHOD_FRAME {
                return Ok(payload);
            }
        }
    }
}
