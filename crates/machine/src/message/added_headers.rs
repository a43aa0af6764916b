//! The headers that the broker adds to a message's AMQP properties, for consumers of any protocol. Most of them describe why and
//! where it was dead-lettered (<https://www.rabbitmq.com/docs/dlx#effects>).

use crate::{Death, DeathReason};
use bytes::BytesMut;
use quorate_topology::exchange_name;
use quorate_types::message::{
    ArrayBuilder, BCC, CC, DEATH_HEADER, Properties, Table, TableBuilder, Value, is_death_header, keys_in,
};
use quorate_types::{DEFAULT_EXCHANGE, TopicName};
use std::borrow::Cow;

/// The size of a content header frame without its properties.
const HEADER_FRAME_OVERHEAD_BYTES: usize = 20;

/// The facts about one delivery that become headers.
#[derive(Clone, Copy, Debug)]
pub struct AddedHeaders<'a> {
    /// The routing key with which the message was published.
    pub routing_key: &'a str,
    /// The exchange from which a link has taken the message.
    pub original_exchange: Option<&'a [u8]>,
    /// Newest first. Empty unless the message is a dead letter.
    pub deaths: &'a [Death],
    /// The headers that the type of the queue adds.
    pub counters: [Option<Counter>; 2],
}

/// A header with a number: the offset in a stream, or the number of earlier deliveries by a quorum queue.
#[derive(Clone, Copy, Debug)]
pub struct Counter {
    /// The name of the header.
    pub name: &'static str,
    /// The number.
    pub value: u64,
}

impl AddedHeaders<'_> {
    /// Replaces `encoded` with the properties that a consumer with this frame size receives.
    pub fn encode(&self, published: Properties<'_>, frame_max: usize, encoded: &mut BytesMut) {
        // A client would drop its connection after an oversized frame. So leave out the oldest deaths, and then the counters.
        let additions = (0..=self.deaths.len()).rev().map(|count| (&self.deaths[..count], self.counters));

        for (deaths, counters) in additions.chain([(&[][..], [None; 2])]) {
            encoded.clear();
            self.encode_with(published, deaths, counters, encoded);
            if encoded.len() + HEADER_FRAME_OVERHEAD_BYTES <= frame_max {
                break;
            }
        }
    }

    /// Encodes the properties without `BCC`, and with the headers that the server adds.
    fn encode_with(
        &self,
        published: Properties<'_>,
        deaths: &[Death],
        counters: [Option<Counter>; 2],
        encoded: &mut BytesMut,
    ) {
        let is_dead_letter = !self.deaths.is_empty();
        let is_removed = |name: &[u8]| {
            name == BCC.as_bytes()
                || (is_dead_letter && is_death_header(name))
                || self.counters.iter().flatten().any(|counter| name == counter.name.as_bytes())
        };

        let mut headers = TableBuilder::default();
        headers.copy_from(published.headers.unwrap_or_default(), |name| !is_removed(name));
        if !deaths.is_empty() {
            push_death_headers(
                &self.with_original_exchange(deaths),
                self.routing_key.as_bytes(),
                &published,
                &mut headers,
            );
        }
        for Counter { name, value } in counters.into_iter().flatten() {
            headers.push(name, Value::Integer(value.cast_signed()));
        }

        let has_headers = published.headers.is_some() || headers.table() != Table::default();
        let properties = Properties {
            headers: has_headers.then(|| headers.table()),
            expiration: published.expiration.filter(|_| !is_dead_letter),
            ..published
        };
        properties.encode(encoded);
    }

    /// The deaths as they would be if a link had published the message to its original exchange.
    fn with_original_exchange<'d>(&self, deaths: &'d [Death]) -> Cow<'d, [Death]> {
        let original =
            self.original_exchange.and_then(|name| TopicName::parse(str::from_utf8(name).ok()?).ok());
        let Some(original) = original else { return Cow::Borrowed(deaths) };

        let mut deaths = deaths.to_vec();
        for death in deaths
            .iter_mut()
            .filter(|death| death.is_first && death.first_address.topic.as_str() == DEFAULT_EXCHANGE)
        {
            death.first_address.topic = original.clone();
            if death.count == 1 {
                death.address.topic = original.clone();
            }
        }
        Cow::Owned(deaths)
    }
}

/// The headers `x-first-death-*` and `x-last-death-*` of a message with these deaths, which are ordered from the newest.
pub fn first_and_last_death(deaths: &[Death]) -> Vec<(&'static str, &[u8])> {
    // The first death is forgotten if a message has very many.
    let first = deaths.iter().find(|death| death.is_first).or(deaths.last());
    let Some((first, last)) = first.zip(deaths.first()) else { return Vec::new() };

    vec![
        ("x-first-death-exchange", exchange_name(first.first_address.topic.as_str()).as_bytes()),
        ("x-first-death-queue", first.queue.as_str().as_bytes()),
        ("x-first-death-reason", reason_name(first.reason)),
        ("x-last-death-exchange", exchange_name(last.address.topic.as_str()).as_bytes()),
        ("x-last-death-queue", last.queue.as_str().as_bytes()),
        ("x-last-death-reason", reason_name(last.reason)),
    ]
}

/// Appends all death headers. `routing_key` and `properties` are those with which the message was published.
fn push_death_headers(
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
    entry.push("exchange", Value::String(exchange_name(death.first_address.topic.as_str()).as_bytes()));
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
