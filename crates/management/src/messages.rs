//! Publishes and fetches single messages, for tests and troubleshooting.

use crate::channel::{self, CHANNEL};
use crate::error::{ApiError, Reply, ok};
use crate::request::ApiRequest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use quorate_amqp::client::{Delivery, Event};
use quorate_amqp::codec::method::{BasicAck, BasicNack, BasicPublish, ConfirmSelect};
use quorate_amqp::codec::{Method, Properties, TableBuilder};
use quorate_broker::definitions::fields::Fields;
use quorate_broker::definitions::objects::short_string;
use quorate_topology::exchange_name;
use quorate_types::{Reason, Refusal};
use serde_json::{Value as Json, json};

/// One request fetches no more messages once it has this many, or this many bytes.
const FETCHED_MESSAGES_MAX: usize = 1_000;
const FETCHED_BYTES_MAX: usize = 8 << 20;

/// Answers after the confirm, so a message that is reported as routed is on the disks of a majority.
pub(crate) async fn publish(request: &ApiRequest<'_>, host: &str, exchange: &str) -> Reply {
    let host = request.host(host).await?;
    let body = request.json().await?;
    let fields = Fields(&body);

    let payload: Bytes = match fields.optional_text("payload_encoding")?.unwrap_or("string") {
        "string" => fields.text("payload")?.to_owned().into(),
        "base64" => STANDARD
            .decode(fields.text("payload")?)
            .map_err(|_| ApiError::invalid("the payload is not Base64"))?
            .into(),
        _ => return Err(ApiError::invalid("payload_encoding must be string or base64")),
    };
    let properties = encode_properties(fields.nested("properties"))?;
    let method = BasicPublish {
        exchange: short_string(exchange_name(exchange))?,
        routing_key: short_string(fields.text("routing_key")?)?,
        mandatory: true,
        ..BasicPublish::default()
    };

    let mut client = channel::open(request, &host).await?;
    client.call(CHANNEL, ConfirmSelect::default()).await?;
    client.publish(CHANNEL, method, &properties, &payload);

    let mut is_routed = true;
    loop {
        match client.next_event().await? {
            Event::Returned { .. } => is_routed = false,
            Event::Confirm(confirm) if confirm.is_ack => return ok(&json!({ "routed": is_routed })),
            Event::Confirm(_) => {
                return Err(ApiError::invalid("Unable to publish message. Check queue limits."));
            }
            Event::Blocked => {
                return Err(Refusal::new(
                    Reason::Unavailable,
                    "the cluster is short of disk space or memory",
                )
                .into());
            }
            _ => {}
        }
    }
}

/// The messages are settled together at the end, so that a requeued message is not fetched twice.
pub(crate) async fn get(request: &ApiRequest<'_>, host: &str, queue: &str) -> Reply {
    let host = request.host(host).await?;
    let body = request.json().await?;
    let fields = Fields(&body);

    short_string(queue)?;
    let settlement = settlement_of(fields.text("ackmode")?)?;
    let count = fields.integer("count")?.unwrap_or(1).min(FETCHED_MESSAGES_MAX);
    let payload_bytes_max = fields.integer("truncate")?.unwrap_or(usize::MAX);
    let wants_base64 = fields.optional_text("encoding")? == Some("base64");

    request.wait_for_large_read().await;
    let mut client = channel::open(request, &host).await?;
    let mut messages = Vec::new();
    let mut bytes = 0;
    while messages.len() < count
        && bytes < FETCHED_BYTES_MAX
        && let Some(delivery) = client.get(CHANNEL, queue).await?
    {
        bytes += delivery.message.body.len() + delivery.message.properties.len();
        messages.push(message_json(&delivery, payload_bytes_max, wants_base64));
    }

    client.send(CHANNEL, settlement);
    client.close().await?;
    ok(&messages.into())
}

/// The method that settles all messages of the channel.
fn settlement_of(mode: &str) -> Result<Method<'static>, ApiError> {
    let nack = |requeue| BasicNack { delivery_tag: 0, multiple: true, requeue }.into();

    match mode {
        "ack_requeue_false" => Ok(BasicAck { delivery_tag: 0, multiple: true }.into()),
        "reject_requeue_false" => Ok(nack(false)),
        "ack_requeue_true" | "reject_requeue_true" => Ok(nack(true)),
        _ => Err(ApiError::invalid(
            "ackmode must be ack_requeue_true, ack_requeue_false, reject_requeue_true or reject_requeue_false",
        )),
    }
}

fn message_json(delivery: &Delivery, payload_bytes_max: usize, wants_base64: bool) -> Json {
    let message = &delivery.message;
    let payload = &message.body[..message.body.len().min(payload_bytes_max)];
    let text = std::str::from_utf8(payload).ok().filter(|_| !wants_base64);

    json!({
        "exchange": String::from_utf8_lossy(&message.exchange),
        "routing_key": String::from_utf8_lossy(&message.routing_key),
        "redelivered": delivery.redelivered,
        "message_count": delivery.remaining,
        "properties": Properties::decode(&message.properties).unwrap_or_default().to_json(),
        "payload_bytes": message.body.len(),
        "payload": text.map_or_else(|| STANDARD.encode(payload), str::to_owned),
        "payload_encoding": if text.is_some() { "string" } else { "base64" },
    })
}

fn encode_properties(fields: Fields<'_>) -> Result<BytesMut, Refusal> {
    let headers = TableBuilder::from_json(&fields.map("headers")?);
    let mut properties = Properties {
        headers: fields.get("headers").map(|_| headers.table()),
        delivery_mode: fields.integer("delivery_mode")?,
        priority: fields.integer("priority")?,
        timestamp: fields.integer("timestamp")?,
        ..Properties::default()
    };
    for (name, property) in properties.texts_mut() {
        *property = fields.optional_text(name)?.map(short_string).transpose()?;
    }

    let mut encoded = BytesMut::new();
    properties.encode(&mut encoded);
    Ok(encoded)
}
