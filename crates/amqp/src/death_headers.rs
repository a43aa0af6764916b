//! The headers that describe why and where a message was dead-lettered (<https://www.rabbitmq.com/docs/dlx#effects>).

use crate::codec::{ArrayBuilder, Properties, TableBuilder, Value};
use crate::routing_keys::{CC, keys_in};
use crate::topology::exchange_of_topic;
use quorate_machine::{Death, DeathReason};
use quorate_types::message::DEATH_HEADER;

/// The headers `x-first-death-*` and `x-last-death-*` of a message with these deaths, which are ordered from the newest.
pub fn first_and_last_death(deaths: &[Death]) -> Vec<(&'static str, &[u8])> {
    // The first death is forgotten if a message has very many.
    let first = deaths.iter().find(|death| death.is_first).or(deaths.last());
    let Some((first, last)) = first.zip(deaths.first()) else { return Vec::new() };

    vec![
        ("x-first-death-exchange", exchange_of_topic(first.first_address.topic.as_str())),
        ("x-first-death-queue", first.queue.as_str().as_bytes()),
        ("x-first-death-reason", reason_name(first.reason)),
        ("x-last-death-exchange", exchange_of_topic(last.address.topic.as_str())),
        ("x-last-death-queue", last.queue.as_str().as_bytes()),
        ("x-last-death-reason", reason_name(last.reason)),
    ]
}

/// Appends all death headers. `routing_key` and `properties` are those with which the message was published.
pub(crate) fn push_death_headers(
    deaths: &[Death],
    routing_key: &[u8],
    properties: &Properties<'_>,
    headers: &mut TableBuilder,
) {
    let mut entries = ArrayBuilder::default();
    for death in deaths {
        entries.push(Value::Table(death_entry(death, routing_key, properties).table()));
    }

    headers.push(DEATH_HEADER, Value::Array(entries.array()));
    for (name, value) in first_and_last_death(deaths) {
        headers.push(name, Value::String(value));
    }
}

fn death_entry(death: &Death, routing_key: &[u8], properties: &Properties<'_>) -> TableBuilder {
    let mut keys = ArrayBuilder::default();
    if let Some(routing_key) = &death.first_address.routing_key {
        keys.push(Value::String(routing_key.as_str().as_bytes()));
    } else {
        keys.push(Value::String(routing_key));
        for key in keys_in(properties.headers.unwrap_or_default(), CC) {
            keys.push(Value::String(key));
        }
    }

    let mut entry = TableBuilder::default();
    if let Some(expiration) = properties.expiration.filter(|_| death.is_first) {
        entry.push("original-expiration", Value::String(expiration));
    }
    entry.push("count", Value::Integer(death.count.into()));
    entry.push("reason", Value::String(reason_name(death.reason)));
    entry.push("queue", Value::String(death.queue.as_str().as_bytes()));
    entry.push("time", Value::Timestamp(death.at.get() / 1_000));
    entry.push("exchange", Value::String(exchange_of_topic(death.first_address.topic.as_str())));
    entry.push("routing-keys", Value::Array(keys.array()));

    entry
}

fn reason_name(reason: DeathReason) -> &'static [u8] {
    match reason {
        DeathReason::Rejected => b"rejected",
        DeathReason::MaxAttempts => b"delivery_limit",
        DeathReason::Expired => b"expired",
        DeathReason::BacklogFull => b"maxlen",
    }
}
