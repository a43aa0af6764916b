//! Runs the contract over AMQP 0-9-1.

use super::fixture::{APP, Fixture, JOBS, RESULTS};
use super::{Adapter, Login, Outgoing, PAYLOAD, encode};
use crate::harness::Node;
use anyhow::{Result, bail, ensure};
use quorate_amqp::client::{Client, ClientError, ConnectOptions, Delivery, Event};
use quorate_amqp::codec::method::{
    BasicPublish, ConfirmSelect, QueueDeclare, QueueDelete, TxCommit, TxSelect,
};
use quorate_amqp::codec::{Properties, TableBuilder, Value};
use quorate_client::{Reason, v1};
use std::collections::VecDeque;
use tokio::net::TcpStream;

super::contract!(Amqp);

/// A channel cannot have both confirms and transactions.
const CONFIRMED: u16 = 1;
const MAIN: u16 = 2;

struct Amqp {
    client: Client<TcpStream>,
    is_consuming: bool,
    /// The deliveries that arrived while the client waited for something else.
    received: VecDeque<Delivery>,
}

impl Amqp {
    fn send(&mut self, channel: u16, topic: &str, message: Outgoing) {
        let mut headers = TableBuilder::default();
        if let Some(trace) = message.trace {
            headers.push("traceparent", Value::String(trace.to_string().as_bytes()));
        }

        let properties = Properties {
            headers: Some(headers.table()),
            user_id: message.user_id.map(str::as_bytes),
            ..Default::default()
        };
        let method = BasicPublish { exchange: topic.as_bytes(), ..Default::default() };
        self.client.publish(channel, method, &encode(properties), &PAYLOAD);
    }

    async fn next_answer(&mut self) -> Result<Event, ClientError> {
        loop {
            match self.client.next_event().await? {
                Event::Delivery(delivery) => self.received.push_back(delivery),
                answer => return Ok(answer),
            }
        }
    }
}

impl Adapter for Amqp {
    type Delivery = Delivery;

    async fn connect(node: &Node, Login { user, password, vhost, name }: Login) -> Result<Self> {
        let socket = TcpStream::connect(node.amqp_address()).await?;
        socket.set_nodelay(true)?;
        let options =
            ConnectOptions { user, password, virtual_host: vhost, name: Some(name), heartbeat_s: 0 };

        let mut client = Client::connect(socket, options).await?;
        client.open_channel(MAIN).await?;
        client.open_channel(CONFIRMED).await?;
        client.call(CONFIRMED, ConfirmSelect::default()).await?;
        Ok(Self { client, is_consuming: false, received: VecDeque::new() })
    }

    async fn publish(&mut self, topic: &str, message: Outgoing) -> Result<()> {
        self.send(CONFIRMED, topic, message);

        let answer = self.next_answer().await?;
        ensure!(matches!(answer, Event::Confirm(confirm) if confirm.is_ack), "{answer:?}");
        Ok(())
    }

    async fn receive(&mut self, queue: &str) -> Result<Delivery> {
        if !std::mem::replace(&mut self.is_consuming, true) {
            self.client.consume(MAIN, queue).await?;
        }
        if let Some(delivery) = self.received.pop_front() {
            return Ok(delivery);
        }

        match self.client.next_event().await? {
            Event::Delivery(delivery) => Ok(delivery),
            other => bail!("{other:?}"),
        }
    }

    async fn ack(&mut self, delivery: Delivery) -> Result<()> {
        self.client.ack(&delivery);
        Ok(self.client.flush().await?)
    }

    async fn commit(&mut self, delivery: Option<Delivery>, topic: &str) -> Result<()> {
        self.client.call(MAIN, TxSelect {}).await?;
        self.send(MAIN, topic, Outgoing::default());
        if let Some(delivery) = delivery {
            self.client.ack(&delivery);
        }

        // `call` would not return for `connection.blocked`.
        self.client.send(MAIN, TxCommit {});
        match self.next_answer().await {
            Err(ClientError::UnexpectedMethod { name: "tx.commit-ok" }) => Ok(()),
            other => bail!("{:?}", other?),
        }
    }

    async fn create_queue(&mut self, name: &str) -> Result<()> {
        let declare = QueueDeclare { queue: name.as_bytes(), durable: true, ..Default::default() };
        Ok(self.client.call(MAIN, declare).await?)
    }

    async fn delete_queue(&mut self, name: &str) -> Result<()> {
        Ok(self.client.call(MAIN, QueueDelete { queue: name.as_bytes(), ..Default::default() }).await?)
    }
}

#[tokio::test]
async fn stream_quota_does_not_close_a_worker_that_holds_a_job() -> Result<()> {
    let node = Fixture::start().await?;
    node.set_quota(v1::Quota { streams_max: Some(1), ..Default::default() }).await?;
    node.add_job().await?;

    let mut worker: Amqp = node.connect(APP).await?;
    let job = worker.receive(JOBS).await?;
    node.expect_put_off(Reason::QuotaExceeded, worker.publish(RESULTS, Outgoing::default())).await?;

    node.set_quota(v1::Quota { streams_max: Some(2), ..Default::default() }).await?;
    while !matches!(worker.next_answer().await?, Event::Confirm(_)) {}
    worker.ack(job).await?;
    node.expect_metric("settled_messages_total", 1).await?;

    node.finish().await
}
