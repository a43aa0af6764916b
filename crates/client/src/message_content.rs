//! Reads the AMQP properties and deaths of a [`Message`], and searches its content.

use crate::message::Message;
use bytes::BytesMut;
use quorate_types::Millis;
use quorate_types::message::{
    DEATH_HEADER, ID_HEADER, Properties, Table, TableBuilder, Value, is_death_header,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// The headers that Quorate adds start with this.
const ADDED_HEADER_PREFIX: &str = "quorate-";

/// One entry of the header `x-death`: the times that one queue has dead-lettered a message for one reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Death {
    /// The queue that dead-lettered the message.
    pub queue: String,
    /// `rejected`, `expired`, `maxlen` or `delivery_limit`.
    pub reason: String,
    /// How often this has happened.
    pub count: u64,
    /// When it happened, to the second.
    pub time: Millis,
    /// The exchange through which the message reached the queue. Empty for the default exchange.
    pub exchange: String,
    /// The routing keys with which the message reached the queue.
    pub routing_keys: Vec<String>,
}

impl Message {
    /// The decoded [`Self::amqp_properties`]. `None` if the message has none.
    #[must_use]
    pub fn properties(&self) -> Option<Properties<'_>> {
        Properties::decode(&self.amqp_properties).ok()
    }

    /// The entries of the AMQP header `x-death`, newest first. A publisher can set this header too.
    #[must_use]
    pub fn deaths(&self) -> Vec<Death> {
        let Some(Value::Array(entries)) = self.amqp_headers().get(DEATH_HEADER) else { return Vec::new() };

        let deaths = entries.values().filter_map(|entry| match entry {
            Value::Table(table) => Some(Death::of(table)),
            _ => None,
        });
        deaths.collect()
    }

    /// Whether the text is part of the payload, routing key, key or message ID, or of the value of a header or property.
    #[must_use]
    pub fn contains_text(&self, text: &str) -> bool {
        // Binary formats contain text too. `str::contains` takes linear time, whatever the text.
        let is_in = |bytes: &[u8]| bytes.utf8_chunks().any(|chunk| chunk.valid().contains(text));
        let fields =
            [&self.payload[..], &self.key[..], self.routing_key.as_bytes(), self.message_id.as_bytes()];
        let mut properties = self.properties().unwrap_or_default().values();

        fields.into_iter().any(is_in)
            || self.headers.iter().any(|(_, value)| is_in(value))
            || properties.any(|(_, value)| is_in(&value.to_text().unwrap_or_default()))
    }

    /// Whether the message has a header or a property that matches `NAME` or `NAME=VALUE`.
    #[must_use]
    pub fn has_header(&self, condition: &str) -> bool {
        let matches = |name: &str, value: &[u8]| match condition.strip_prefix(name) {
            None => false,
            Some("") => true,
            Some(rest) => rest.strip_prefix('=').is_some_and(|wanted| value == wanted.as_bytes()),
        };
        let mut properties = self.properties().unwrap_or_default().values();

        self.headers.iter().any(|(name, value)| matches(name, value))
            || properties.any(|(name, value)| matches(name, &value.to_text().unwrap_or_default()))
    }

    /// A new message with the same content and properties, but without the history of this one. It has no delay, and no
    /// [`Self::message_id`] or `x-deduplication-header`, because a topic or queue could then drop it as a duplicate.
    #[must_use]
    pub fn fresh_copy(&self) -> Self {
        let mut copy = self.clone().without_decoded_headers();
        copy.headers.retain(|(name, _)| !name.starts_with(ADDED_HEADER_PREFIX) && name != ID_HEADER);

        if let Some(properties @ Properties { headers: Some(table), .. }) = self.properties() {
            let mut headers = TableBuilder::default();
            headers.copy_from(table, |name| !is_death_header(name) && name != ID_HEADER.as_bytes());

            let mut encoded = BytesMut::new();
            Properties { headers: Some(headers.table()), ..properties }.encode(&mut encoded);
            copy.amqp_properties = encoded.freeze();
        }

        copy.message_id("").delay(Duration::ZERO).deliver_at(Millis::default())
    }

    /// Removes the headers that a node has decoded from the AMQP properties. If they were published again, they would take
    /// space, and would hide the deaths that follow.
    pub(crate) fn without_decoded_headers(mut self) -> Self {
        let mut headers = std::mem::take(&mut self.headers);

        let entries = self.amqp_headers().entries();
        let decoded: BTreeMap<_, _> =
            entries.map(|entry| (entry.name, entry.value.to_text().unwrap_or_default())).collect();
        headers.retain(|(name, value)| decoded.get(name.as_bytes()).is_none_or(|text| text[..] != value[..]));
        drop(decoded);

        Self { headers, ..self }
    }

    pub(crate) fn amqp_headers(&self) -> Table<'_> {
        self.properties().and_then(|properties| properties.headers).unwrap_or_default()
    }
}

impl Death {
    fn of(entry: Table<'_>) -> Self {
        let text = |name| entry.get(name).map(text_of).unwrap_or_default();
        let number = |name| entry.get(name).and_then(|value| value.to_json().as_u64()).unwrap_or_default();

        Self {
            queue: text("queue"),
            reason: text("reason"),
            count: number("count"),
            time: Millis::new(number("time").saturating_mul(1_000)),
            exchange: text("exchange"),
            routing_keys: match entry.get("routing-keys") {
                Some(Value::Array(keys)) => keys.values().map(text_of).collect(),
                _ => Vec::new(),
            },
        }
    }
}

fn text_of(value: Value<'_>) -> String {
    String::from_utf8_lossy(&value.to_text().unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::syntax::Metadata;

    /// A dead letter as a node returns it.
    fn dead_letter() -> Message {
        let death =
            r#"x-death:=[{"queue":"jobs","reason":"rejected","count":2,"time":7,"routing-keys":["a"]}]"#;
        let metadata = Metadata {
            headers: vec![death.to_owned(), "tries:=3".to_owned()],
            properties: vec!["correlation_id=order-42".to_owned(), "priority=5".to_owned()],
        };

        metadata
            .apply(Message::new(""))
            .unwrap()
            .header("tries", "3")
            .header("quorate-dead-letter-queue", "jobs")
    }

    #[test]
    fn search_covers_the_properties() {
        let message = dead_letter();

        assert!(message.contains_text("der-42") && !message.contains_text("order-43"));
        assert!(
            ["correlation_id", "correlation_id=order-42", "priority=5"]
                .iter()
                .all(|one| message.has_header(one))
        );
        assert!(!["message_id", "correlation_id=order"].iter().any(|one| message.has_header(one)));
    }

    #[test]
    fn fresh_copy_has_the_properties_but_no_deaths() {
        let death = Death {
            queue: "jobs".to_owned(),
            reason: "rejected".to_owned(),
            count: 2,
            time: Millis::new(7_000),
            exchange: String::new(),
            routing_keys: vec!["a".to_owned()],
        };
        assert_eq!(dead_letter().deaths(), [death]);

        let copy = dead_letter().fresh_copy();

        assert!(copy.deaths().is_empty() && copy.headers.is_empty());
        assert_eq!(copy.amqp_headers().get("tries"), Some(Value::Integer(3)));
        assert!(copy.has_header("correlation_id=order-42"));
    }
}
