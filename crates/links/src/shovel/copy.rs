//! Publishes the copy of a message at the destination.

use super::peer::{CHANNEL, Peer};
use super::problem::Problem;
use crate::context::LinkContext;
use crate::definition::shovel::{DestinationKind, Shovel, SourceKind};
use crate::definition::uri::AmqpUri;
use bytes::BytesMut;
use quorate_amqp::client::Message;
use quorate_amqp::codec::method::{BasicPublish, LinkAddress, LinkNative, LinkSkeleton};
use quorate_amqp::codec::{ArrayBuilder, LongString, Properties, Table, TableBuilder, Value};
use serde_json::{Map, Value as Json};

/// RabbitMQ's headers for the shovels that a message has passed, and for the time of the last one.
const FORWARD_HEADER: &str = "x-shovelled";
const TIMESTAMP_HEADER: &str = "x-shovelled-timestamp";
/// RabbitMQ's header for the upstreams of federated exchanges that a message has passed.
const RECEIVED_FROM_HEADER: &str = "x-received-from";
/// Names further routing keys.
const CC_HEADER: &str = "CC";

/// Makes the copies of one shovel.
pub(super) struct Copier<'a> {
    shovel: &'a Shovel,
    context: &'a LinkContext,
    /// The shovel's entry in [`FORWARD_HEADER`].
    forward_entry: Option<TableBuilder>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(shovel: &'a Shovel, context: &'a LinkContext) -> Self {
        let forward_entry = shovel.destination.adds_forward_headers.then(|| forward_entry(shovel, context));
        Self { shovel, context, forward_entry }
    }

    /// Buffers the copy. It is mandatory, so the server returns it if it reaches no queue.
    pub(super) fn publish(&self, peer: &mut Peer, message: &Message) -> Result<(), Problem> {
        let destination = &self.shovel.destination;
        if destination.received_from.is_some() && has_made_a_hop(message) {
            self.context.monitor.update(|status| status.discarded += 1);
            return Ok(());
        }

        let (exchange, routing_key) = match &destination.kind {
            DestinationKind::Queue(queue) => (&b""[..], queue.as_bytes()),
            DestinationKind::Exchange { name, key } => (
                name.as_ref().map_or(&message.exchange[..], String::as_bytes),
                key.as_ref().map_or(&message.routing_key[..], String::as_bytes),
            ),
        };

        let removes_cc =
            !peer.is_quorate() && has_unwanted_cc(&message.properties, destination.queue().is_some());
        let is_changed = removes_cc
            || destination.clears_user_id
            || destination.adds_forward_headers
            || destination.adds_timestamp_header
            || destination.received_from.is_some()
            || !destination.properties.is_empty();
        let changed = is_changed
            .then(|| {
                self.changed_properties(&message.properties, removes_cc, peer.client.properties_bytes_max())
            })
            .transpose()?;

        if message.is_native && peer.is_quorate() {
            peer.send(LinkNative {});
        }
        // New properties would contradict the original encoding.
        if !message.skeleton.is_empty() && peer.is_quorate() && destination.properties.is_empty() {
            peer.send(LinkSkeleton { skeleton: LongString(&message.skeleton) });
        }
        if destination.keeps_address {
            peer.send(LinkAddress { exchange: &message.exchange, routing_key: &message.routing_key });
        }
        let accepted_key = peer.is_quorate().then(|| accepted_key(routing_key)).flatten();
        let routing_key = accepted_key.as_deref().unwrap_or(routing_key);
        let method = BasicPublish { exchange, routing_key, mandatory: true, ..Default::default() };
        peer.client.publish(
            CHANNEL,
            method,
            changed.as_deref().unwrap_or(&message.properties),
            &message.body,
        );
        Ok(())
    }

    fn changed_properties(
        &self,
        encoded: &[u8],
        removes_cc: bool,
        bytes_max: usize,
    ) -> Result<BytesMut, Problem> {
        let destination = &self.shovel.destination;
        let original = Properties::decode(encoded).map_err(|_| Problem::MalformedProperties)?;
        let headers = self.changed_headers(original.headers.unwrap_or_default(), removes_cc);

        let has_headers = original.headers.is_some() || headers.table() != Table::default();
        let mut properties = Properties {
            headers: has_headers.then(|| headers.table()),
            user_id: original.user_id.filter(|_| !destination.clears_user_id),
            ..original
        };
        replace_properties(&mut properties, &destination.properties);

        let mut changed = BytesMut::new();
        properties.encode(&mut changed);

        // The destination would refuse the message forever, and all later ones would wait.
        if changed.len() > bytes_max {
            tracing::warn!(link = %self.context.key, "removed the last headers of a message, because they did not fit into a frame");
            let fewer = original.headers.unwrap_or_default().shortened_by(changed.len() - bytes_max);
            let fewer = self.changed_headers(fewer, removes_cc);

            changed.clear();
            Properties { headers: Some(fewer.table()), ..properties }.encode(&mut changed);
        }
        Ok(changed)
    }

    fn changed_headers(&self, original: Table<'_>, removes_cc: bool) -> TableBuilder {
        let adds_timestamp = self.shovel.destination.adds_timestamp_header;
        let is_removed = |name: &[u8]| {
            (removes_cc && name == CC_HEADER.as_bytes())
                || (self.shovel.destination.received_from.is_some()
                    && name == RECEIVED_FROM_HEADER.as_bytes())
                || (adds_timestamp && name == TIMESTAMP_HEADER.as_bytes())
                || (self.forward_entry.is_some() && name == FORWARD_HEADER.as_bytes())
        };

        let mut headers = TableBuilder::default();
        headers.copy_from(original, |name| !is_removed(name));

        if let Some(entry) = &self.forward_entry {
            let mut entries = ArrayBuilder::default();
            entries.push(Value::Table(entry.table()));
            if let Some(Value::Array(earlier)) = original.get(FORWARD_HEADER) {
                for value in earlier.values() {
                    entries.push(value);
                }
            }
            headers.push(FORWARD_HEADER, Value::Array(entries.array()));
        }
        if let Some(upstream) = &self.shovel.destination.received_from {
            let mut entries = ArrayBuilder::default();
            entries.push(Value::Table(TableBuilder::from_json(upstream).table()));
            headers.push(RECEIVED_FROM_HEADER, Value::Array(entries.array()));
        }
        if adds_timestamp {
            headers.push(
                TIMESTAMP_HEADER,
                Value::Integer((self.context.term.now().get() / 1_000).cast_signed()),
            );
        }
        headers
    }
}

/// Another broker refuses a `CC` that is no array, and its default exchange would copy the message to the queues with those names.
fn has_unwanted_cc(properties: &[u8], is_for_queue: bool) -> bool {
    // Searching the bytes is faster than decoding the headers of every message.
    if !properties.windows(CC_HEADER.len()).any(|bytes| bytes == CC_HEADER.as_bytes()) {
        return false;
    }

    let value = Properties::decode(properties).ok().and_then(|properties| properties.headers?.get(CC_HEADER));
    value.is_some_and(|value| is_for_queue || !matches!(value, Value::Array(_)))
}

/// Replaces a routing key that RabbitMQ allows and Quorate refuses, because its message would block all later ones.
fn accepted_key(key: &[u8]) -> Option<Vec<u8>> {
    let is_refused = !str::from_utf8(key).is_ok_and(|text| !text.contains(char::is_control));

    is_refused.then(|| {
        String::from_utf8_lossy(key)
            .replace(|one: char| one.is_control() || one == char::REPLACEMENT_CHARACTER, "?")
            .into_bytes()
    })
}

fn has_made_a_hop(message: &Message) -> bool {
    let headers = Properties::decode(&message.properties).ok().and_then(|properties| properties.headers);

    headers.is_some_and(|headers| matches!(headers.get(RECEIVED_FROM_HEADER), Some(Value::Array(hops)) if hops.values().next().is_some()))
}

fn replace_properties<'a>(properties: &mut Properties<'a>, replacements: &'a Map<String, Json>) {
    let number = |name: &str| replacements.get(name).and_then(Json::as_u64);
    let byte = |name: &str| number(name).and_then(|number| u8::try_from(number).ok());

    properties.delivery_mode = byte("delivery_mode").or(properties.delivery_mode);
    properties.priority = byte("priority").or(properties.priority);
    properties.timestamp = number("timestamp").or(properties.timestamp);

    for (name, text) in properties.texts_mut() {
        *text = replacements.get(name).and_then(Json::as_str).map(str::as_bytes).or(*text);
    }
}

fn forward_entry(shovel: &Shovel, context: &LinkContext) -> TableBuilder {
    let server = |uris: &[AmqpUri]| uris.first().map(AmqpUri::to_string).unwrap_or_default();
    let source_uri = server(&shovel.source.uris);
    let destination_uri = server(&shovel.destination.uris);

    let mut fields = vec![
        ("shovelled-by", "quorate"),
        ("shovel-type", "dynamic"),
        ("shovel-name", context.key.name.as_str()),
        ("shovel-vhost", context.term.vhost().as_str()),
        ("src-uri", source_uri.as_str()),
        ("dest-uri", destination_uri.as_str()),
    ];
    match &shovel.source.kind {
        SourceKind::Queue(name) => fields.push(("src-queue", name.as_str())),
        SourceKind::Exchange { name, key } => {
            fields.extend([("src-exchange", name.as_str()), ("src-exchange-key", key.as_str())]);
        }
    }
    match &shovel.destination.kind {
        DestinationKind::Queue(name) => fields.push(("dest-queue", name.as_str())),
        DestinationKind::Exchange { name, key } => {
            fields.extend(name.as_deref().map(|name| ("dest-exchange", name)));
            fields.extend(key.as_deref().map(|key| ("dest-exchange-key", key)));
        }
    }

    let mut entry = TableBuilder::default();
    for (name, text) in fields {
        entry.push(name, Value::String(text.as_bytes()));
    }
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exchange_of_another_broker_receives_cc_only_as_an_array() {
        let keys = ArrayBuilder::default();

        for (value, is_unwanted) in [(Value::Array(keys.array()), false), (Value::String(b"boss"), true)] {
            let mut headers = TableBuilder::default();
            headers.push(CC_HEADER, value);
            let mut encoded = BytesMut::new();
            Properties { headers: Some(headers.table()), ..Properties::default() }.encode(&mut encoded);

            assert_eq!(has_unwanted_cc(&encoded, false), is_unwanted);
            assert!(has_unwanted_cc(&encoded, true));
        }
    }
}
