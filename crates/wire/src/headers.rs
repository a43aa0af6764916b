//! Adds headers to an encoded message without decoding the message.
//!
//! In protobuf, fields appended to an encoded message become part of it, and repeated fields accumulate. Headers can
//! therefore be added by appending their encoding.

use crate::{MessageView, v1};
use bytes::Bytes;
use prost::Message as _;

/// Returns a copy of the encoded message with `headers` appended to its existing headers.
pub fn add_headers(message: &[u8], headers: Vec<v1::Header>) -> Bytes {
    let added = v1::Message { headers, ..v1::Message::default() }.encode_to_vec();
    [message, &added].concat().into()
}

/// Removes [`MessageView::amqp10`] from an encoded message. A client that changed the message and published it again would leave that
/// field outdated.
pub fn remove_amqp10(message: &mut Bytes) {
    if MessageView::parse(message).is_ok_and(|view| !view.amqp10.is_empty())
        && let Ok(decoded) = v1::Message::decode(message.clone())
        && let Some(known) = encode_with_origin(&decoded, message)
    {
        *message = known;
    }
}

/// Returns a copy of the encoded message in which the headers with this name have another value. `None` if it is malformed.
pub fn replace_header(message: &Bytes, name: &str, value: &Bytes) -> Option<Bytes> {
    let mut decoded = v1::Message::decode(message.clone()).ok()?;
    for header in decoded.headers.iter_mut().filter(|header| header.name == name) {
        header.value = value.clone();
    }

    encode_with_origin(&decoded, message)
}

/// Encodes a decoded message with the original exchange of `message`. The decoder drops the fields that only nodes know.
fn encode_with_origin(decoded: &v1::Message, message: &[u8]) -> Option<Bytes> {
    let mut replaced = decoded.encode_to_vec();
    if let Some(exchange) = MessageView::parse(message).ok()?.original_exchange {
        prost::encoding::bytes::encode(15, &exchange.to_vec(), &mut replaced);
    }
    Some(replaced.into())
}

/// Returns a copy of the encoded message with another routing key, which may be empty.
pub fn replace_routing_key(message: &[u8], routing_key: &str) -> Bytes {
    // The last occurrence of a field wins.
    let mut replaced = message.to_vec();
    prost::encoding::string::encode(1, &routing_key.to_owned(), &mut replaced);

    replaced.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers;
    use proptest::prelude::*;
    use quorate_types::message::amqp_properties;

    proptest! {
        #[test]
        fn headers_match_prost_decoder(
            pairs in proptest::collection::vec((".{0,4}", proptest::collection::vec(any::<u8>(), 0..4)), 0..5), noise: Vec<u8>,
        ) {
            let wanted: Vec<v1::Header> =
                pairs.into_iter().map(|(name, value)| v1::Header { name, value: value.into() }).collect();
            let message = v1::Message { payload: noise.clone().into(), headers: wanted.clone(), ..Default::default() };
            let encoded = message.encode_to_vec();
            let found = headers(&encoded).map(|(name, value)| {
                v1::Header { name: name.to_owned(), value: Bytes::copy_from_slice(value) }
            });
            prop_assert_eq!(found.collect::<Vec<_>>(), wanted);
            headers(&noise).for_each(drop);
        }
    }

    #[test]
    fn last_amqp_properties_of_a_message_win() {
        let with = |properties: &'static [u8]| {
            v1::Message { amqp_properties: Bytes::from_static(properties), ..v1::Message::default() }
                .encode_to_vec()
        };

        assert_eq!(amqp_properties(&with(b"")), None);
        let twice = [with(b"\x08\0\x01"), with(b"\x08\0\x02")].concat();
        assert_eq!(amqp_properties(&twice).unwrap().priority, Some(2));
    }

    #[test]
    fn add_headers_appends_and_leaves_other_fields_unchanged() {
        let header = |name: &str| v1::Header { name: name.to_owned(), value: Bytes::from_static(b"value") };
        let with = |names: &[&str]| v1::Message {
            routing_key: "a.b".to_owned(),
            headers: names.iter().map(|name| header(name)).collect(),
            payload: Bytes::from_static(b"payload"),
            message_id: "7".to_owned(),
            ..v1::Message::default()
        };
        for own in [&[][..], &["x"], &["x", "y"]] {
            let added = add_headers(&with(own).encode_to_vec(), vec![header("p"), header("q")]);
            assert_eq!(v1::Message::decode(added), Ok(with(&[own, &["p", "q"]].concat())));
        }
    }
}
