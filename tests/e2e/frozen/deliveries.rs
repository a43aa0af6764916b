//! Receives messages in each protocol, and describes them as JSON.

use super::contents::SHOP;
use crate::access::ADMIN_PASSWORD;
use crate::flows::Endpoint;
use crate::harness::amqp::CHANNEL;
use crate::harness::{HttpClient, Node, amqp10, mqtt};
use anyhow::Result;
use quorate_amqp10::codec::{Reader, Section};
use quorate_client::{Client, StoredMessage, v1};
use quorate_mqtt::codec::{Property, Qos};
use serde_json::{Map, Value as Json, json};

/// More than any frozen queue holds.
const MESSAGES_MAX: u32 = 100;

/// Escapes all bytes that are not printable, so that a record is both exact and readable.
pub fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

pub fn describe_message(StoredMessage { offset, timestamp, message }: &StoredMessage) -> Json {
    let headers = message.headers.iter().map(|(name, value)| format!("{name}: {}", text(value)));

    json!({
        "offset": offset,
        "stored_ms": timestamp.get(),
        "routing_key": message.routing_key,
        "key": text(&message.key),
        "headers": Vec::from_iter(headers),
        "payload": text(&message.payload),
        "message_id": message.message_id,
        "priority": message.priority,
        "ttl_s": message.ttl.as_secs(),
        "delay_s": message.delay.as_secs(),
        "amqp_properties": text(&message.amqp_properties),
    })
}

pub async fn amqp(endpoint: &Endpoint, queue: &str) -> Result<Json> {
    let mut connection = endpoint.connect_amqp().await?;
    let mut messages = Vec::new();

    while let Some(delivery) = connection.get(CHANNEL, queue).await? {
        messages.push(json!({
            "exchange": text(&delivery.message.exchange),
            "routing_key": text(&delivery.message.routing_key),
            "properties": text(&delivery.message.properties),
            "body": text(&delivery.message.body),
        }));
    }
    Ok(json!(messages))
}

pub async fn amqp10(endpoint: &Endpoint, queue: &str) -> Result<Json> {
    let mut connection = endpoint.connect_amqp10().await?;
    let receiver = connection.attach_receiver(&format!("/queues/{queue}"), false).await?;

    let mut messages = Vec::new();
    for delivery in amqp10::drain(&mut connection, receiver, MESSAGES_MAX).await? {
        let message = delivery.message()?;
        let annotations = message
            .annotations
            .entries()
            .map(|(name, value)| (name.as_str().unwrap_or_default().to_owned(), json!(value.as_str())));

        messages.push(json!({
            "durable": message.header.durable,
            "priority": message.header.priority,
            "annotations": Map::from_iter(annotations),
            "bare_message": text(bare_message(&delivery.encoded)?),
        }));
    }
    Ok(json!(messages))
}

/// The sections that no broker may change, including the footer (§3.2).
fn bare_message(encoded: &[u8]) -> Result<&[u8]> {
    let mut reader = Reader::new(encoded);

    for section in [Section::Header, Section::DeliveryAnnotations, Section::MessageAnnotations] {
        if section.enter(&mut reader) {
            reader.read()?;
        }
    }
    Ok(reader.rest())
}

pub async fn http(node: &Node, queue: &str) -> Result<Json> {
    let client = HttpClient::new(node.ports.dashboard, "admin", ADMIN_PASSWORD);
    let path = format!("/v1/vhosts/{SHOP}/queues/{queue}/pull?max={MESSAGES_MAX}");

    client.send("POST", &path, b"").await?.json()
}

pub async fn mqtt_session(client: &Client, endpoint: &Endpoint, client_id: &str) -> Result<Json> {
    let session = client.describe_mqtt_session(client_id).await?.session.unwrap_or_default();
    let mut connection = endpoint.open_mqtt_session(client_id).await?;

    let messages = receive_mqtt(&mut connection, usize::try_from(session.waiting + session.unacked)?).await?;
    Ok(json!({ "session_present": connection.session_present(), "messages": messages }))
}

pub async fn retained(client: &Client, endpoint: &Endpoint, filter: &str) -> Result<Json> {
    let request = v1::ListRetainedMessagesRequest { filter: filter.to_owned(), ..Default::default() };
    let count = client.retained_messages(request).await?.messages.len();

    let mut connection = endpoint.connect_mqtt(Default::default()).await?;
    connection.subscribe(filter, Qos::AtLeastOnce).await?;
    receive_mqtt(&mut connection, count).await
}

async fn receive_mqtt(connection: &mut mqtt::Connection, count: usize) -> Result<Json> {
    let mut messages = Vec::new();

    for _ in 0..count {
        let message = mqtt::next_message(connection).await?;
        let properties = message.properties.iter().filter_map(|property| match property {
            Property::ContentType(value) => Some(("content type".to_owned(), json!(value))),
            Property::ResponseTopic(value) => Some(("response topic".to_owned(), json!(value))),
            Property::CorrelationData(value) => Some(("correlation data".to_owned(), json!(text(value)))),
            Property::User((name, value)) => Some((format!("user property {name}"), json!(value))),
            _ => None,
        });

        messages.push(json!({
            "topic": message.topic,
            "payload": text(&message.payload),
            "qos": message.qos as u8,
            "retain": message.retain,
            "dup": message.dup,
            "properties": Map::from_iter(properties),
        }));
    }
    Ok(json!(messages))
}
