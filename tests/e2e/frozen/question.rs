//! The questions that clients ask a cluster about its contents.

use super::contents::{DEPOT, SHOP};
use super::deliveries::{self, describe_message};
use crate::access::ADMIN_PASSWORD;
use crate::flows::{Endpoint, Protocol, peek_all};
use crate::harness::{Cluster, consume, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{
    Client, ClientOptions, Credentials, Message, PeekedState, ProducerOptions, PublishError, ReadOptions, v1,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

/// A request whose answer is recorded. Names refer to the virtual host [`SHOP`], unless the question has another one.
///
/// Past records contain these variants and their answers. So never change one, except to add keys to its answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// The virtual hosts, users, permissions, quotas, policies, links, topics, queues and bindings.
    Definitions,
    /// The permissions of a login, or the reason for its refusal.
    Login { user: String, password: String },
    /// The settings and the retained messages of a topic.
    Topic { name: String },
    /// The settings, counters, messages and dead letters of a queue.
    Queue { vhost: String, name: String },
    /// The number of messages in a queue that are not due.
    Delayed { queue: String },
    /// Waits until a queue has exactly this many ready messages.
    Length { queue: String, ready: u64 },
    /// Publishes a message with an ID, which the topic or a queue may know already.
    Publish { topic: String, routing_key: String, message_id: String },
    /// Opens a producer, and repeats its last publish.
    Producer { name: String, topic: String },
    /// The events of a message, from the journal.
    Trace { message_id: String },
    /// Resumes a shovel, waits until it has emptied its source, and lists the payloads of a queue in [`DEPOT`].
    Shovel { name: String, source: String, destination: String },
    /// Consumes and acks messages through gRPC.
    Consume { queue: String, count: usize },
    /// The messages of a queue, as an AMQP 0-9-1 client receives them.
    Amqp { queue: String },
    /// The same for AMQP 1.0.
    Amqp10 { queue: String },
    /// The same for HTTP.
    Http { queue: String },
    /// The subscriptions and the will of an MQTT session.
    MqttSession { client_id: String },
    /// The messages that the client of an MQTT session receives when it returns.
    MqttMessages { client_id: String },
    /// The retained messages that a new MQTT subscription receives.
    Retained { filter: String },
}

impl Question {
    /// Asks through the node with this index.
    pub async fn ask(&self, cluster: &Cluster, node: usize) -> Result<Json> {
        let shop = cluster.client_of(node)?.vhost(SHOP);
        let endpoint = |protocol| shop_endpoint(cluster, node, protocol);

        match self {
            Self::Definitions => {
                Ok(serde_json::from_slice(&shop.export_definitions(Default::default()).await?)?)
            }
            Self::Login { user, password } => log_in(&cluster.nodes[node].address(), user, password).await,
            Self::Topic { name } => describe_topic(&shop, name).await,
            Self::Queue { vhost, name } => describe_queue(&shop.vhost(vhost), name).await,
            Self::Delayed { queue } => Ok(json!(shop.describe_queue(queue).await?.counters().delayed)),
            Self::Length { queue, ready } => wait_for_length(&shop, queue, *ready).await.map(|()| Json::Null),
            Self::Publish { topic, routing_key, message_id } => {
                publish(&shop, topic, Message::new("again").routing_key(routing_key).message_id(message_id))
                    .await
            }
            Self::Producer { name, topic } => repeat_last_publish(&shop, name, topic).await,
            Self::Trace { message_id } => trace(&shop, message_id).await,
            Self::Shovel { name, source, destination } => run_shovel(&shop, name, source, destination).await,
            Self::Consume { queue, count } => Ok(json!(consume(&shop, queue, *count).await?.payloads)),
            Self::Amqp { queue } => deliveries::amqp(&endpoint(Protocol::Amqp), queue).await,
            Self::Amqp10 { queue } => deliveries::amqp10(&endpoint(Protocol::Amqp10), queue).await,
            Self::Http { queue } => deliveries::http(&cluster.nodes[node], queue).await,
            Self::MqttSession { client_id } => Ok(json!(shop.describe_mqtt_session(client_id).await?)),
            Self::MqttMessages { client_id } => {
                deliveries::mqtt_session(&shop, &endpoint(Protocol::Mqtt), client_id).await
            }
            Self::Retained { filter } => deliveries::retained(&shop, &endpoint(Protocol::Mqtt), filter).await,
        }
    }
}

/// An endpoint for `admin` in [`SHOP`].
pub fn shop_endpoint(cluster: &Cluster, node: usize, protocol: Protocol) -> Endpoint {
    Endpoint::new(protocol, &cluster.nodes[node], "admin", ADMIN_PASSWORD).in_vhost(SHOP)
}

pub async fn wait_for_length(client: &Client, queue: &str, ready: u64) -> Result<()> {
    wait_until(&format!("{ready} ready messages in {queue}"), async || {
        let counters = client.describe_queue(queue).await?.counters();
        ensure!(counters.ready == ready && counters.leased == 0, "{counters:?}");
        Ok(())
    })
    .await
}

pub fn shovel_key(name: &str) -> v1::LinkKey {
    v1::LinkKey { component: "shovel".to_owned(), name: name.to_owned() }
}

async fn log_in(address: &str, user: &str, password: &str) -> Result<Json> {
    let credentials = Some(Credentials::password(user, password)?);
    let client = Client::new(&[address], ClientOptions { credentials, ..Default::default() })?;

    Ok(match client.who_am_i().await {
        Ok(login) => json!(login),
        Err(error) => json!(error.refusal().reason.code()),
    })
}

async fn describe_topic(client: &Client, name: &str) -> Result<Json> {
    let topic = client.find_topic(name).await?.context("the topic does not exist")?;
    let mut reader = client.read(name, ReadOptions { linearizable: true, ..Default::default() });

    let mut messages = Vec::new();
    while let Some(stored) = reader.next().await {
        messages.push(describe_message(&stored?));
    }
    Ok(json!({ "declaration": topic.declaration, "messages": messages }))
}

async fn describe_queue(client: &Client, name: &str) -> Result<Json> {
    let queue = client.describe_queue(name).await?;
    let v1::QueueCounters { routed, acked, dead_lettered, dropped, purged, .. } = queue.counters();

    let waiting = peek_all(client, name, &[]).await?;
    let messages = Vec::from_iter(waiting.iter().map(|peeked| describe_message(&peeked.stored)));

    let mut dead_letters = Vec::new();
    for peeked in peek_all(client, name, &[v1::PeekState::Dead]).await? {
        if let PeekedState::Dead { reason, failure, .. } = peeked.state {
            let message = describe_message(&peeked.stored);
            dead_letters.push(json!({ "reason": reason, "failure": failure, "message": message }));
        }
    }

    Ok(json!({
        "declaration": queue.declaration,
        "policies": queue.policies,
        "is_paused": queue.stats().pause.is_some(),
        "counters": {
            "routed": routed, "acked": acked, "dead_lettered": dead_lettered, "dropped": dropped, "purged": purged,
        },
        "messages": messages,
        "dead_letters": dead_letters,
    }))
}

async fn publish(client: &Client, topic: &str, message: Message) -> Result<Json> {
    let receipt = client.publisher(Default::default()).publish(topic, message).await?;

    Ok(json!({ "duplicate": receipt.duplicate, "routed": receipt.routed }))
}

async fn repeat_last_publish(client: &Client, name: &str, topic: &str) -> Result<Json> {
    let producer = client.producer(name, ProducerOptions::default()).await?;
    let sequence = producer.last_sequence();

    let outcome = match producer.publish_at(sequence, topic, [Message::new("again")]).await {
        Ok(receipt) => json!(receipt.offset),
        Err(PublishError::Duplicate) => json!("duplicate"),
        Err(error) => return Err(error.into()),
    };
    Ok(json!({ "last_sequence": sequence, "outcome": outcome }))
}

async fn trace(client: &Client, message_id: &str) -> Result<Json> {
    let request = v1::TraceRequest { id: message_id.to_owned().into(), ..Default::default() };
    let stories = client.trace(request, drop).await?.stories;

    Ok(json!(Vec::from_iter(stories.iter().flat_map(|story| &story.events))))
}

async fn run_shovel(client: &Client, name: &str, source: &str, destination: &str) -> Result<Json> {
    client.control_link(&shovel_key(name), v1::LinkAction::Resume).await?;
    wait_for_length(client, source, 0).await?;

    let moved = peek_all(&client.vhost(DEPOT), destination, &[]).await?;
    Ok(moved.iter().map(|peeked| deliveries::text(&peeked.stored.message.payload)).collect())
}
