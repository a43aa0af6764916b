//! Runs the contract over MQTT 5.
//!
//! MQTT has one topic and no transactions, and its clients name no queue. So a topic of the fixture becomes a topic name here, and the
//! rules about those other things are left out. The rules that expect a missing or forbidden name have their own versions below.

use super::fixture::{APP, Fixture, JOBS, SECRET};
use super::{Adapter, Login, Outgoing, PAYLOAD};
use crate::harness::{Node, wait_until};
use anyhow::{Context, Result, bail, ensure};
use quorate_client::{Reason, v1};
use quorate_mqtt::client::{Client, ConnectOptions, Event};
use quorate_mqtt::codec::{Property, Publish, Qos};
use quorate_types::mqtt::TOPIC;
use serde_json::json;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::net::TcpStream;

super::contract! {
    Mqtt:
    publishes_deliveries_and_acks_are_counted,
    message_is_traced_from_publish_to_ack,
    tail_shows_a_message_and_its_trace_names_the_publisher,
    wrong_password_and_foreign_vhost_are_refused,
    old_password_is_refused,
    new_password_closes_connections_only_on_request,
    topic_permission_restricts_the_routing_keys_of_an_open_client,
    revoked_permission_stops_an_open_client,
    rate_quota_slows_a_publisher_down,
    connection_limit_of_a_vhost_holds,
}

struct Mqtt {
    client: Client<TcpStream>,
    /// The messages that arrived while the client waited for something else.
    received: VecDeque<Publish>,
}

impl Mqtt {
    async fn next_answer(&mut self) -> Result<Event> {
        loop {
            match self.client.next_event().await? {
                Event::Message(message) => self.received.push_back(message),
                answer => return Ok(answer),
            }
        }
    }
}

fn name_of(topic: &str) -> String {
    topic.replace('.', "/")
}

impl Adapter for Mqtt {
    type Delivery = Publish;

    const JOBS_TOPIC: &str = TOPIC;

    async fn prepare(node: &Fixture) -> Result<()> {
        node.permit(r"^(app\.|amq\.topic$|mqtt-subscription-)").await?;

        // The first connection creates the topic.
        wait_until("the permissions to apply", async || node.connect::<Self>(APP).await)
            .await?
            .client
            .disconnect()
            .await?;
        Ok(node.admin.bind(TOPIC, JOBS, JOBS).await?)
    }

    /// Also subscribes, because the rules publish a job before they receive it.
    async fn connect(node: &Node, Login { user, password, vhost, name }: Login) -> Result<Self> {
        static CONNECTIONS: AtomicU32 = AtomicU32::new(0);

        let socket = TcpStream::connect(node.mqtt_address()).await?;
        socket.set_nodelay(true)?;
        let client_id = format!("{name}-{}", CONNECTIONS.fetch_add(1, Ordering::Relaxed));
        let user = format!("{vhost}:{user}");
        let options = ConnectOptions {
            client_id: &client_id,
            user: Some(&user),
            password: Some(password),
            ..Default::default()
        };

        let mut client = Client::connect(socket, options).await?;
        client.subscribe(&name_of(JOBS), Qos::AtLeastOnce).await?;
        Ok(Self { client, received: VecDeque::new() })
    }

    async fn publish(&mut self, topic: &str, message: Outgoing) -> Result<()> {
        let trace = message.trace.map(|trace| trace.to_string());
        let properties = trace.iter().map(|trace| Property::User(("traceparent", trace.as_str()))).collect();
        self.client
            .publish(Publish { properties, ..Publish::new(name_of(topic), PAYLOAD, Qos::AtLeastOnce) });

        let answer = self.next_answer().await?;
        ensure!(matches!(answer, Event::Acked { code, .. } if !code.is_error()), "{answer:?}");
        Ok(())
    }

    async fn receive(&mut self, queue: &str) -> Result<Publish> {
        ensure!(queue == JOBS, "the client subscribes only to the jobs");
        if let Some(message) = self.received.pop_front() {
            return Ok(message);
        }

        match self.client.next_event().await? {
            Event::Message(message) => Ok(message),
            other => bail!("{other:?}"),
        }
    }

    async fn ack(&mut self, delivery: Publish) -> Result<()> {
        self.client.ack(&delivery);
        Ok(self.client.flush().await?)
    }

    async fn commit(&mut self, _delivery: Option<Publish>, _topic: &str) -> Result<()> {
        bail!("MQTT has no transactions")
    }

    async fn create_queue(&mut self, _name: &str) -> Result<()> {
        bail!("MQTT cannot create a queue")
    }

    async fn delete_queue(&mut self, _name: &str) -> Result<()> {
        bail!("MQTT cannot delete a queue")
    }
}

async fn start() -> Result<Fixture> {
    let node = Fixture::start().await?;
    Mqtt::prepare(&node).await?;
    Ok(node)
}

#[tokio::test]
async fn refusals_are_counted_once_by_reason() -> Result<()> {
    let node = start().await?;
    node.add_full_queue("app.full").await?;
    node.admin.bind(TOPIC, "app.full", JOBS).await?;

    let mut app: Mqtt = node.connect(APP).await?;
    ensure!(app.publish(JOBS, Outgoing::default()).await.is_err());
    ensure!(app.publish(&"x".repeat(256), Outgoing::default()).await.is_err());
    ensure!(app.client.subscribe("a/#/b", Qos::AtMostOnce).await.is_err());

    node.expect_metric(r#"publish_refused_total{reason="BACKLOG_FULL"}"#, 1).await?;
    node.expect_metric(r#"publish_refused_total{reason="INVALID_ARGUMENT"}"#, 1).await?;
    node.expect_metric(r#"requests_refused_total{reason="INVALID_ARGUMENT"}"#, 1).await?;
    node.expect_metric("published_messages_total", 1).await?;
    node.finish().await
}

#[tokio::test]
async fn forbidden_actions_are_refused_and_audited() -> Result<()> {
    let node = start().await?;
    node.admin.bind(TOPIC, SECRET, SECRET).await?;
    let permission =
        json!({ "user": "app", "vhost": "shop", "exchange": TOPIC, "write": r"^app\.", "read": r"^app\." });
    node.import(json!({ "topic_permissions": [permission] })).await?;

    let mut app: Mqtt = node.connect(APP).await?;
    ensure!(app.publish(SECRET, Outgoing::default()).await.is_err());
    ensure!(app.client.subscribe("#", Qos::AtMostOnce).await.is_err());
    app.publish(JOBS, Outgoing::default()).await?;

    for act in ["publish", "bind"] {
        node.expect_log("audit", json!({ "user": "app", "act": act, "reason": "PERMISSION_DENIED" })).await?;
    }
    ensure!(node.counters(SECRET).await?.routed == 0);
    node.finish().await
}

#[tokio::test]
async fn shortage_stops_publishers_but_lets_a_subscriber_drain() -> Result<()> {
    let mut node = start().await?;
    let mut app: Mqtt = node.connect(APP).await?;
    let kept = Publish { retain: true, ..Publish::new(name_of(JOBS), PAYLOAD, Qos::AtLeastOnce) };
    app.client.publish(kept);
    app.next_answer().await?;
    node.restart_with_disk_limit(140).await?;

    let mut app: Mqtt = node.connect(APP).await?;
    node.expect_put_off(Reason::DiskLow, app.publish(JOBS, Outgoing::default())).await?;

    // The ack overtakes the held message.
    let job = app.receive(JOBS).await?;
    app.ack(job).await?;
    node.expect_metric("settled_messages_total", 1).await?;

    let listed = node.admin.list_connections(v1::ListConnectionsRequest::default()).await?;
    ensure!(listed.connections.iter().any(|connection| !connection.blocked_by.is_empty()));
    ensure!(node.counters(JOBS).await?.routed == 1);
    node.finish().await
}

#[tokio::test]
async fn stream_quota_counts_a_connection_once() -> Result<()> {
    let node = start().await?;
    node.permit(".*").await?;
    node.set_quota(v1::Quota { streams_max: Some(1), ..Default::default() }).await?;

    let mut app: Mqtt = wait_until("room for a connection", async || node.connect(APP).await).await?;
    app.client.subscribe("$share/workers/app/results", Qos::AtLeastOnce).await?;
    app.publish(JOBS, Outgoing::default()).await?;
    app.receive(JOBS).await?;

    node.expect_put_off(Reason::QuotaExceeded, node.publish_once::<Mqtt>()).await?;

    drop(app);
    wait_until("room for a connection", async || node.publish_once::<Mqtt>().await).await?;
    node.finish().await
}

#[tokio::test]
async fn errors_are_logged_at_a_limited_rate() -> Result<()> {
    let node = start().await?;
    let mut app: Mqtt = node.connect(APP).await?;
    for _ in 0..60 {
        ensure!(app.client.subscribe("a/#/b", Qos::AtMostOnce).await.is_err());
    }

    node.expect_log("client", json!({ "user": "app", "protocol": "mqtt", "reason": "INVALID_ARGUMENT" }))
        .await?;
    let lines = node.log_lines("client", &json!({ "user": "app" }));
    let name = lines.first().and_then(|line| line["name"].as_str()).context("the line names no client")?;
    ensure!(name.starts_with(APP.name) && lines.len() < 60, "{lines:?}");
    node.finish().await
}
