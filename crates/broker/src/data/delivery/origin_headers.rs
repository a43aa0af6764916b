//! Adds headers that describe the origin of dead letters and forwarded messages, when they are delivered or read.

use bytes::Bytes;
use prost::Message as _;
use quorate_machine::{BlockSlice, Provenance, first_and_last_death};
use quorate_wire::{add_headers, replace_routing_key, v1};

/// Appends origin headers to messages that came from another topic, and gives dead letters their new routing key, if
/// any. Other messages are left unchanged.
pub(super) fn append(messages: &mut [Bytes], slice: &BlockSlice) {
    let Some(provenance) = &slice.provenance else { return };
    for (offset, message) in (provenance.offset..).zip(messages) {
        *message = add_headers(message, headers(provenance, offset, slice.timestamp.get()));

        if let Some(routing_key) = provenance.replaced_routing_key() {
            *message = replace_routing_key(message, routing_key.as_str());
        }
    }
}

/// The content by which bindings select a dead letter: the message without its payload, and with the headers of its deaths in both
/// protocols. `index` counts from the first message of `provenance`.
pub(crate) fn dead_letter_content(message: &Bytes, provenance: Option<&Provenance>, index: u64) -> Bytes {
    let mut added = Vec::new();
    if let Some(provenance) = provenance {
        added = headers(
            provenance,
            provenance.offset + index,
            provenance.death().map_or(0, |death| death.at.get()),
        );
        for (name, value) in first_and_last_death(&provenance.deaths) {
            added.push(v1::Header { name: name.to_owned(), value: Bytes::copy_from_slice(value) });
        }
    }

    let v1::Message { mut headers, message_id, amqp_properties, .. } =
        v1::Message::decode(message.clone()).unwrap_or_default();
    headers.retain(|own| added.iter().all(|header| header.name != own.name));
    headers.extend(added);

    v1::Message { headers, message_id, amqp_properties, ..v1::Message::default() }.encode_to_vec().into()
}

fn headers(provenance: &Provenance, offset: u64, timestamp_ms: u64) -> Vec<v1::Header> {
    let kind = if provenance.death().is_some() { "dead-letter" } else { "origin" };
    let header = |name: &str, value: String| v1::Header {
        name: format!("quorate-{kind}-{name}"),
        value: value.into(),
    };
    let (topic, offset) =
        (header("topic", provenance.topic.to_string()), header("offset", offset.to_string()));
    let Some(death) = provenance.death() else { return vec![topic, offset] };

    let mut headers = vec![
        topic,
        offset,
        header("queue", death.queue.to_string()),
        header("reason", death.reason.code().to_owned()),
        header("attempts", death.attempts.to_string()),
        header("stored-ms", provenance.stored.get().to_string()),
        header("at-ms", timestamp_ms.to_string()),
    ];
    headers.extend(death.failure.as_ref().map(|failure| header("failure", failure.to_string())));

    headers
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::{Death, DeathReason};
    use quorate_types::{Millis, QueueName, TopicName};

    #[test]
    fn origin_headers_are_appended_and_message_is_unchanged() {
        let own = v1::Header { name: "own".to_owned(), value: Bytes::from_static(b"1") };
        let stored = v1::Message {
            routing_key: "a.b".to_owned(),
            headers: vec![own.clone()],
            payload: Bytes::from_static(b"payload"),
            ..v1::Message::default()
        };
        let orders = TopicName::parse("orders").unwrap();
        let packing = QueueName::parse("packing").unwrap();
        let death =
            Death { attempts: 3, ..Death::new(packing, DeathReason::MaxAttempts, orders.clone(), orders) };
        let forwarded = Provenance {
            is_after_delay: false,
            topic: TopicName::parse("orders").unwrap(),
            offset: 7,
            stored: Millis::new(100),
            deaths: Vec::new(),
        };
        let dead_letter = Provenance { deaths: vec![death], ..forwarded.clone() };
        let slice = BlockSlice {
            index: 1,
            start: 0,
            bytes: 0,
            offset: 0,
            count: 2,
            timestamp: Millis::new(200),
            provenance: Some(Box::new(dead_letter)),
        };
        let encoded = Bytes::from(stored.encode_to_vec());
        let mut messages = [encoded.clone(), encoded.clone()];
        append(&mut messages, &slice);
        let read = v1::Message::decode(messages[1].clone()).unwrap();
        assert_eq!(read.headers[0], own);
        let added: Vec<(String, String)> = read.headers[1..]
            .iter()
            .map(|h| (h.name.clone(), String::from_utf8(h.value.to_vec()).unwrap()))
            .collect();
        let expected = [
            ("topic", "orders"),
            ("offset", "8"),
            ("queue", "packing"),
            ("reason", "max_attempts"),
            ("attempts", "3"),
            ("stored-ms", "100"),
            ("at-ms", "200"),
        ];
        let expected =
            expected.map(|(name, value)| (format!("quorate-dead-letter-{name}"), value.to_owned()));
        assert_eq!(added, expected);
        assert_eq!(v1::Message { headers: vec![own], ..read }, stored);

        let mut messages = [encoded.clone()];
        append(&mut messages, &BlockSlice { provenance: Some(Box::new(forwarded)), ..slice.clone() });
        let read = v1::Message::decode(messages[0].clone()).unwrap();
        let added: Vec<(&str, &[u8])> = read.headers[1..].iter().map(|h| (&*h.name, &*h.value)).collect();
        assert_eq!(added, [("quorate-origin-topic", &b"orders"[..]), ("quorate-origin-offset", b"7")]);

        let mut messages = [encoded.clone()];
        append(&mut messages, &BlockSlice { provenance: None, ..slice });
        assert_eq!(messages, [encoded]);
    }
}
