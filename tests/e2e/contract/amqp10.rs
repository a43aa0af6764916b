//! Runs the contract over AMQP 1.0.
//!
//! The server has no transactions for this version. The rules that use one only as a means have their own versions below.

use super::fixture::{APP, Fixture, JOBS, RESULTS};
use super::{Adapter, Login, Outgoing, PAYLOAD};
use crate::harness::amqp10::{Connection, connect};
use crate::harness::{Node, WAIT_TIMEOUT};
use anyhow::{Context, Result, bail, ensure};
use quorate_amqp10::client::{ConnectOptions, Delivery, Event, LinkHandle, Message, Verdict};
use quorate_amqp10::codec::{Builder, Outcome, Value};
use quorate_client::{Reason, v1};
use std::collections::{BTreeMap, VecDeque};
use tokio::time::timeout;

super::contract!(without transactions Amqp10);

/// No rule receives more messages.
const CREDIT: u32 = 100;

struct Amqp10 {
    client: Connection,
    /// The link to each topic.
    senders: BTreeMap<String, LinkHandle>,
    is_consuming: bool,
    /// The deliveries that arrived while the client waited for something else.
    received: VecDeque<Delivery>,
}

impl Amqp10 {
    async fn sender(&mut self, topic: &str) -> Result<LinkHandle> {
        if let Some(sender) = self.senders.get(topic) {
            return Ok(*sender);
        }

        let sender = self.client.attach_sender(Some(&format!("/exchanges/{topic}"))).await?;
        self.senders.insert(topic.to_owned(), sender);
        Ok(sender)
    }

    async fn expect_accepted(&mut self) -> Result<()> {
        loop {
            match self.client.next_event().await? {
                Event::Delivery(delivery) => self.received.push_back(delivery),
                Event::Outcome { verdict: Verdict::Accepted, .. } => return Ok(()),
                other => bail!("{other:?}"),
            }
        }
    }

    async fn manage_queue(&mut self, method: &str, name: &str) -> Result<()> {
        self.client.manage(method, &format!("/queues/{name}"), Value::Null).await?;
        Ok(())
    }
}

impl Adapter for Amqp10 {
    type Delivery = Delivery;

    async fn connect(node: &Node, Login { user, password, vhost, name }: Login) -> Result<Self> {
        let options = ConnectOptions {
            user: Some(user),
            password,
            virtual_host: vhost,
            container_id: name,
            ..Default::default()
        };
        let client = connect(node, options).await?;

        Ok(Self { client, senders: BTreeMap::new(), is_consuming: false, received: VecDeque::new() })
    }

    async fn publish(&mut self, topic: &str, Outgoing { trace, user_id }: Outgoing) -> Result<()> {
        let mut headers = Builder::default();
        if let Some(trace) = trace {
            headers.insert(Value::string("traceparent"), trace.to_string().as_str());
        }

        let payload = PAYLOAD;
        let mut message = Message { application_properties: headers.map(), ..Message::new(&payload) };
        message.properties.user_id = user_id.map_or(Value::Null, |user| Value::Binary(user.as_bytes()));

        let sender = self.sender(topic).await?;
        self.client.send(sender, message.encode());
        self.expect_accepted().await
    }

    async fn receive(&mut self, queue: &str) -> Result<Delivery> {
        if !std::mem::replace(&mut self.is_consuming, true) {
            let receiver = self.client.attach_receiver(&format!("/queues/{queue}"), false).await?;
            self.client.flow(receiver, CREDIT);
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
        self.client.settle(delivery.id..=delivery.id, Outcome::Accepted);
        Ok(self.client.flush().await?)
    }

    async fn commit(&mut self, _delivery: Option<Delivery>, _topic: &str) -> Result<()> {
        bail!("the server has no transactions for AMQP 1.0")
    }

    async fn create_queue(&mut self, name: &str) -> Result<()> {
        self.manage_queue("PUT", name).await
    }

    async fn delete_queue(&mut self, name: &str) -> Result<()> {
        self.manage_queue("DELETE", name).await
    }
}

#[tokio::test]
async fn refusal_hides_a_name_that_the_user_may_not_see() -> Result<()> {
    let node = Fixture::start().await?;
    node.add_full_queue("payroll").await?;

    let error = node.publish_once::<Amqp10>().await.err().context("the publish must fail")?.to_string();

    ensure!(error.contains("Rejected") && error.contains("full") && !error.contains("payroll"), "{error}");
    node.finish().await
}

#[tokio::test]
async fn shortage_stops_publishers_but_lets_their_connection_settle() -> Result<()> {
    let mut node = Fixture::start().await?;
    node.add_job().await?;
    node.restart_with_disk_limit(140).await?;

    let mut worker: Amqp10 = node.connect(APP).await?;
    node.expect_put_off(Reason::DiskLow, worker.publish(RESULTS, Outgoing::default())).await?;

    let job = worker.receive(JOBS).await?;
    worker.ack(job).await?;
    node.expect_metric("settled_messages_total", 1).await?;

    ensure!(node.counters(RESULTS).await?.routed == 0);
    node.finish().await
}

#[tokio::test]
async fn stream_quota_holds_a_publish_but_lets_its_connection_settle() -> Result<()> {
    let node = Fixture::start().await?;
    node.set_quota(v1::Quota { streams_max: Some(1), ..Default::default() }).await?;
    node.add_job().await?;

    let mut worker: Amqp10 = node.connect(APP).await?;
    let job = worker.receive(JOBS).await?;
    node.expect_put_off(Reason::QuotaExceeded, worker.publish(RESULTS, Outgoing::default())).await?;

    worker.ack(job).await?;
    node.expect_metric("settled_messages_total", 1).await?;

    node.set_quota(v1::Quota { streams_max: Some(2), ..Default::default() }).await?;
    timeout(WAIT_TIMEOUT, worker.expect_accepted()).await??;
    node.finish().await
}
