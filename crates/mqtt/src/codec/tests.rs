//! Compares the codec with the bytes and the errors that the specifications define.

use super::fuzz::{decode, encode};
use super::{ConnAck, Packet, Properties, Property, Publish, Qos, ReasonCode, SubAck, Version};
use bytes::BytesMut;

#[test]
fn publish_has_properties_only_in_mqtt_5() {
    let properties = Properties::default().with(Property::SubscriptionId(200));
    let publish =
        Publish { packet_id: 10, retain: true, properties, ..Publish::new("a/b", "m", Qos::AtLeastOnce) };
    let expected: [(Version, &[u8]); 2] = [
        (Version::V3, b"\x33\x08\x00\x03a/b\x00\x0Am"),
        (Version::V5, b"\x33\x0C\x00\x03a/b\x00\x0A\x03\x0B\xC8\x01m"),
    ];

    for (version, bytes) in expected {
        assert_eq!(encode(&Packet::Publish(publish.clone()), version), bytes);
        assert_eq!(publish.packet_bytes(version), bytes.len());
    }
}

#[test]
fn reason_codes_become_the_return_codes_of_mqtt_3() {
    let connack = |code| encode(&Packet::ConnAck(ConnAck { code, ..ConnAck::default() }), Version::V3);
    assert_eq!(connack(ReasonCode::BAD_USER_NAME_OR_PASSWORD), b"\x20\x02\x00\x04");
    assert_eq!(connack(ReasonCode::QUOTA_EXCEEDED), b"\x20\x02\x00\x03");

    let codes = vec![ReasonCode::GRANTED_QOS_2, ReasonCode::NOT_AUTHORIZED];
    let answer = SubAck { packet_id: 1, codes, ..SubAck::default() };
    assert_eq!(encode(&Packet::SubAck(answer.clone()), Version::V3), b"\x90\x04\x00\x01\x02\x80");
    assert_eq!(encode(&Packet::UnsubAck(answer), Version::V3), b"\xB0\x02\x00\x01");
}

#[test]
fn incomplete_packet_stays_in_the_input() {
    let bytes = encode(&Packet::Publish(Publish::new("a", vec![0; 200], Qos::AtMostOnce)), Version::V5);

    for length in 0..bytes.len() {
        let mut input = BytesMut::from(&bytes[..length]);
        assert_eq!(Packet::decode(&mut input, Version::V5), Ok(None));
        assert_eq!(input.len(), length);
    }
}

#[test]
fn invalid_packets_get_the_specified_reason_code() {
    let cases: [(&str, &[u8], u8); 17] = [
        ("reserved type", b"\x00\x00", 0x81),
        ("PUBREL without its flag", b"\x60\x02\x00\x01", 0x81),
        ("length of five bytes", b"\x30\x80\x80\x80\x80\x01", 0x81),
        ("surplus length byte", b"\xC0\x80\x00", 0x81),
        ("PINGREQ with a body", b"\xC0\x01\x00", 0x81),
        ("QoS 3", b"\x36\x06\x00\x01a\x00\x01\x00", 0x81),
        ("DUP with QoS 0", b"\x38\x04\x00\x01a\x00", 0x81),
        ("U+0000", b"\x30\x04\x00\x01\x00\x00", 0x81),
        ("will delay in PUBLISH", b"\x30\x09\x00\x01a\x05\x18\x00\x00\x00\x01", 0x81),
        ("identifier 0", b"\x40\x02\x00\x00", 0x82),
        ("repeated property", b"\x30\x08\x00\x01a\x04\x01\x00\x01\x00", 0x82),
        ("wildcard in the response topic", b"\x30\x08\x00\x01a\x04\x08\x00\x01#", 0x82),
        ("SUBSCRIBE without a filter", b"\x82\x03\x00\x01\x00", 0x82),
        ("retain handling 3", b"\x82\x07\x00\x01\x00\x00\x01a\x30", 0x82),
        ("AUTH", b"\xF0\x00", 0x82),
        ("topic alias 0", b"\x30\x07\x00\x01a\x03\x23\x00\x00", 0x94),
        ("MQTT 3.0", b"\x10\x0E\x00\x06MQIsdp\x02\x02\x00\x00\x00\x00", 0x84),
    ];

    for (name, bytes, code) in cases {
        let error = Packet::decode(&mut BytesMut::from(bytes), Version::V5).expect_err(name);
        assert_eq!(error.code, ReasonCode(code), "{name}: {error}");
    }
}

#[test]
fn mqtt_3_allows_surplus_length_bytes() {
    assert_eq!(decode(b"\xC0\x80\x00", Version::V3), Ok(Packet::PingReq));
}
