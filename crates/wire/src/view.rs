//! Validates an encoded message and borrows its fields without allocating. Nodes use this instead of decoding a user's
//! message.

use quorate_types::message::protobuf::{Field, Fields, Malformed};
use thiserror::Error;

/// Why bytes are not a valid message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MessageError {
    /// The bytes are truncated or are not protobuf.
    #[error("the message is not a well-formed quorate.v1.Message")]
    Malformed,
    /// A text field that is not UTF-8.
    #[error("the message's {field} is not UTF-8 text")]
    NotText {
        /// Name of the field.
        field: &'static str,
    },
}

impl From<Malformed> for MessageError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

/// A validated, encoded `quorate.v1.Message`. Every protobuf decoder will accept the bytes. The view does not allocate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageView<'a> {
    /// The routing key, not yet checked against the syntax of routing keys.
    pub routing_key: &'a str,
    /// The message key.
    pub key: &'a [u8],
    /// The message body.
    pub payload: &'a [u8],
    /// The ID that the publisher gave the message.
    pub message_id: &'a str,
    /// Number of headers.
    pub header_count: usize,
    /// Time to live in milliseconds. 0 means that only the queue's time to live applies.
    pub ttl_ms: u64,
    /// Scheduled delivery time in milliseconds since the Unix epoch. 0 means immediately.
    pub deliver_at_ms: u64,
    /// Delivery delay in milliseconds, counted from when the message is stored.
    pub delay_ms: u64,
    /// The priority, not yet checked against its range.
    pub priority: u64,
    /// The encoded AMQP properties, not yet validated. Empty if the message has none.
    pub amqp_properties: &'a [u8],
    /// The exchange to which the message was published, if a link has stored it under that address.
    pub original_exchange: Option<&'a [u8]>,
    /// The encoded MQTT properties, not yet validated. Empty unless an MQTT client has published the message.
    pub mqtt: &'a [u8],
    /// The original encoding of the parts that surround the payload, not yet validated. Empty unless a client of AMQP 1.0 has published
    /// the message. Only nodes know this field.
    pub amqp10: &'a [u8],
}

impl<'a> MessageView<'a> {
    /// Parses the bytes in one pass. As in every protobuf decoder, the last occurrence of a non-repeated field wins,
    /// and unknown fields are skipped.
    ///
    /// # Errors
    /// [`MessageError`] if any decoder could reject the bytes.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, MessageError> {
        let mut view = Self::default();
        for field in Fields::new(bytes) {
            let field = field?;
            match field.number {
                1 => view.routing_key = text(field, "routing_key")?,
                2 => view.key = delimited(field)?,
                3 => {
                    check_header(delimited(field)?)?;
                    view.header_count += 1;
                }
                4 => view.payload = delimited(field)?,
                5 => view.message_id = text(field, "message id")?,
                6 => view.ttl_ms = number(field)?,
                7 => view.deliver_at_ms = number(field)?,
                8 => view.delay_ms = number(field)?,
                9 => view.priority = number(field)?,
                10 => view.amqp_properties = delimited(field)?,
                11 => view.mqtt = delimited(field)?,
                12 => view.amqp10 = field.bytes.unwrap_or_default(),
                15 => view.original_exchange = field.bytes,
                _ => {}
            }
        }
        Ok(view)
    }
}

fn check_header(bytes: &[u8]) -> Result<(), MessageError> {
    for field in Fields::new(bytes) {
        let field = field?;
        match field.number {
            1 => text(field, "header name").map(|_| ())?,
            2 => delimited(field).map(|_| ())?,
            _ => {}
        }
    }
    Ok(())
}

fn delimited(field: Field<'_>) -> Result<&[u8], MessageError> {
    field.bytes.ok_or(MessageError::Malformed)
}

fn number(field: Field<'_>) -> Result<u64, MessageError> {
    field.value.ok_or(MessageError::Malformed)
}

fn text<'a>(field: Field<'a>, name: &'static str) -> Result<&'a str, MessageError> {
    std::str::from_utf8(delimited(field)?).map_err(|_| MessageError::NotText { field: name })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{raw_messages, v1};
    use bytes::Bytes;
    use prost::Message as _;

    fn message() -> v1::Message {
        v1::Message {
            routing_key: "orders.7.packed".into(),
            key: Bytes::from_static(b"7"),
            headers: vec![v1::Header { name: "trace".into(), value: Bytes::from_static(&[0, 255]) }],
            payload: Bytes::from_static(&[1; 300]),
            message_id: "ü".into(),
            ttl_ms: 1 << 40,
            deliver_at_ms: 1 << 50,
            delay_ms: 300,
            priority: 9,
            amqp_properties: Bytes::from_static(&[0, 0]),
            mqtt: Bytes::from_static(&[8, 1]),
        }
    }

    #[test]
    fn view_matches_decoded_message() {
        let encoded = message().encode_to_vec();
        let view = MessageView::parse(&encoded).unwrap();
        assert_eq!((view.routing_key, view.key, view.message_id), ("orders.7.packed", &b"7"[..], "ü"));
        assert_eq!((view.payload, view.header_count), (&[1; 300][..], 1));
        assert_eq!(
            (view.ttl_ms, view.deliver_at_ms, view.delay_ms, view.priority),
            (1 << 40, 1 << 50, 300, 9)
        );
        assert_eq!(MessageView::parse(&[]).unwrap(), MessageView::default());
    }

    #[test]
    fn view_rejects_all_bytes_that_prost_rejects() {
        let encoded = message().encode_to_vec();
        for at in 0..encoded.len() {
            for flip in [0x01, 0x08, 0x80] {
                let mut broken = encoded.clone();
                broken[at] ^= flip;
                let decodes = v1::Message::decode(&broken[..]).is_ok();
                assert!(decodes || MessageView::parse(&broken).is_err(), "byte {at} ^ {flip}");
            }
            let cut = &encoded[..at];
            assert!(v1::Message::decode(cut).is_ok() || MessageView::parse(cut).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn utf8_error_names_the_field() {
        let bytes = [0x0a, 1, 0xff];
        assert_eq!(MessageView::parse(&bytes), Err(MessageError::NotText { field: "routing_key" }));
        let header = [0x1a, 3, 0x0a, 1, 0xff];
        assert_eq!(MessageView::parse(&header), Err(MessageError::NotText { field: "header name" }));
    }

    /// The request as the generated code of other languages defines it, with nested messages.
    #[derive(Clone, PartialEq, prost::Message)]
    struct BuiltRequest {
        #[prost(string, tag = "1")]
        vhost: String,
        #[prost(uint64, tag = "2")]
        session: u64,
        #[prost(uint64, tag = "3")]
        sequence: u64,
        #[prost(string, tag = "4")]
        topic: String,
        #[prost(message, repeated, tag = "5")]
        messages: Vec<v1::Message>,
        #[prost(message, repeated, tag = "6")]
        more: Vec<BuiltMore>,
        #[prost(bool, tag = "10")]
        mandatory: bool,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    struct BuiltMore {
        #[prost(string, tag = "1")]
        topic: String,
        #[prost(message, repeated, tag = "2")]
        messages: Vec<v1::Message>,
        #[prost(bool, tag = "5")]
        mandatory: bool,
    }

    #[test]
    fn raw_request_encodes_like_generated_request() {
        let (vhost, topic) = ("n".to_owned(), "t".to_owned());
        let built = BuiltRequest {
            vhost: vhost.clone(),
            session: 3,
            sequence: 4,
            topic: topic.clone(),
            messages: vec![message(), v1::Message::default()],
            more: vec![BuiltMore { topic: "u".to_owned(), messages: vec![message()], mandatory: true }],
            mandatory: true,
        };
        let encoded = |messages: &[v1::Message]| {
            messages.iter().map(|m| Bytes::from(m.encode_to_vec())).collect::<Vec<_>>()
        };
        let messages = encoded(&built.more[0].messages);
        let more = raw_messages::TopicMessages { topic: "u".into(), messages, mandatory: true };
        let carried = raw_messages::PublishRequest {
            vhost,
            session: 3,
            sequence: 4,
            topic,
            messages: encoded(&built.messages),
            extra_topics: vec![more],
            commit: None,
            mandatory: true,
        };
        assert_eq!(carried.encode_to_vec(), built.encode_to_vec());
        assert_eq!(raw_messages::PublishRequest::decode(&built.encode_to_vec()[..]), Ok(carried));
    }
}
