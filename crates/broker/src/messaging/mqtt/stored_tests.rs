//! Tests of the stored form of MQTT messages.

use super::*;
use quorate_fuzz::run;

fn message(properties: Properties) -> Message {
    let topic = TopicPath::parse(&"spBv1.0/a".repeat(20)).unwrap();

    Message { topic, payload: Bytes::from_static(b"21.5"), qos: Qos::ExactlyOnce, retain: true, properties }
}

fn properties() -> Properties {
    Properties {
        content_type: Some("text/plain".to_owned()),
        response_topic: Some("reply/v1.0".to_owned()),
        correlation_data: Some(Bytes::from_static(b"\xFF\0")),
        user_properties: vec![("b".to_owned(), "1".to_owned()), ("a".to_owned(), String::new())],
        ..Properties::default()
    }
}

fn store(message: &Message) -> StoredMessage {
    encode(message, 7, &ClientId::parse("sensor").unwrap()).unwrap()
}

fn read(bytes: Vec<u8>) -> Option<DecodedMessage> {
    decode(&bytes.into(), None, Millis::new(1_000))
}

#[test]
fn message_keeps_its_properties_and_its_publisher() {
    let mut published =
        message(Properties { payload_format: Some(0), expiry_secs: Some(60), ..properties() });
    published.properties.user_properties.push(("b".to_owned(), "2".to_owned()));
    let stored = store(&published);
    assert_eq!(&stored.bytes[stored.routing_key], published.topic.routing_key().as_str().as_bytes());

    let decoded = read(stored.bytes).unwrap();

    published.properties.expiry_secs = None;
    assert_eq!(decoded.message, published);
    assert_eq!(decoded.publisher, "sensor");
    assert_eq!(decoded.expires_at, Some(Millis::new(61_000)));
}

#[test]
fn message_that_an_amqp_client_passes_on_keeps_its_properties() {
    let stored = v1::Message::decode(&store(&message(properties())).bytes[..]).unwrap();

    let decoded = read(v1::Message { mqtt: Bytes::new(), ..stored }.encode_to_vec()).unwrap();

    assert_eq!(decoded.message, Message { qos: Qos::AtLeastOnce, retain: false, ..message(properties()) });
}

#[test]
fn largest_properties_fit_into_an_amqp_frame() {
    let user_properties = (0..10_000).map(|number| (number.to_string(), "value".to_owned())).collect();
    let correlation_data = Some(vec![0; 65_535].into());
    let stored = store(&message(Properties { user_properties, correlation_data, ..properties() }));

    let view = MessageView::parse(&stored.bytes).unwrap();

    assert_eq!(crate::amqp_properties::validate(view.amqp_properties), Ok(()));
}

/// A delivery has only strings that are valid in a packet, even if the stored message has others.
#[test]
fn fuzz_stored_mqtt_message() {
    run!(|source, stats| {
        let user_properties = vec![(source.text(), source.text())];
        let mut bytes = store(&message(Properties { user_properties, ..properties() })).bytes;
        assert!(read(bytes.clone()).is_some());
        stats.count_valid();

        source.damage(&mut bytes);
        let decoded = read(bytes);
        stats.count_damaged(decoded.is_some());

        let properties = decoded.map(|decoded| decoded.message.properties).unwrap_or_default();
        let pairs = properties.user_properties.into_iter().flat_map(|(name, value)| [name, value]);
        assert!(
            pairs
                .chain(properties.content_type)
                .chain(properties.response_topic)
                .all(|text| !text.contains('\0'))
        );
    });
}

#[test]
fn message_with_an_expiry_of_0_can_be_sent_within_a_second() {
    let published = message(Properties { expiry_secs: Some(0), ..properties() });
    let stored = encode(&published, 0, &ClientId::parse("hall").unwrap()).unwrap();

    let decoded = decode(&stored.bytes.into(), None, Millis::new(5_000)).unwrap();
    assert_eq!(decoded.expires_at, Some(Millis::new(6_000)));
}
