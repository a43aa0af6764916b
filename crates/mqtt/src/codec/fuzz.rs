//! The fuzz target of the codec.

use super::{
    Ack, AckKind, ConnAck, Connect, Disconnect, Packet, PacketError, Password, Properties, Property, Publish,
    Qos, ReasonCode, RetainHandling, SubAck, Subscribe, Subscription, Unsubscribe, Version, Will,
};
use bytes::BytesMut;
use quorate_fuzz::{Codec, Source, Target, run};
use quorate_types::Parts;

pub(crate) fn encode(packet: &Packet, version: Version) -> Vec<u8> {
    let mut output = Parts::default();
    packet.encode(version, &mut output);
    output.concat().into()
}

pub(crate) fn decode(bytes: &[u8], version: Version) -> Result<Packet, PacketError> {
    Packet::decode(&mut BytesMut::from(bytes), version)?.ok_or(PacketError::malformed("incomplete"))
}

pub(crate) fn qos(source: &mut Source<'_>) -> Qos {
    Qos::from_number(source.byte() % 3).unwrap()
}

fn string(source: &mut Source<'_>) -> String {
    source.text().replace('\0', "")
}

/// A random subset of the properties. MQTT 3.1.1 has none.
fn some_of(source: &mut Source<'_>, version: Version, properties: &[Property<'_>]) -> Properties {
    properties.iter().copied().filter(|_| version == Version::V5 && source.boolean()).collect()
}

pub(crate) fn message_properties(source: &mut Source<'_>, version: Version) -> Properties {
    let text = string(source);
    let data = source.bytes(300);
    let properties = [
        Property::User((&text, "1")),
        Property::MessageExpiry(source.byte().into()),
        Property::ContentType(&text),
        Property::ResponseTopic("reply/v1.0"),
        Property::CorrelationData(&data),
        Property::User(("", &text)),
    ];

    some_of(source, version, &properties)
}

pub(crate) fn connect(source: &mut Source<'_>, version: Version) -> Connect {
    let will = source.boolean().then(|| Will {
        topic: string(source),
        payload: source.bytes(20).into(),
        qos: qos(source),
        retain: source.boolean(),
        properties: message_properties(source, version),
    });
    let user = source.boolean().then(|| string(source));
    let properties = [
        Property::SessionExpiry(300),
        Property::ReceiveMaximum(2),
        Property::RequestProblemInformation(false),
    ];

    Connect {
        variant: Default::default(),
        version,
        client_id: string(source),
        clean_start: source.boolean(),
        keep_alive_s: source.byte().into(),
        password: user.is_some().then(|| Password(source.bytes(20))),
        user,
        will,
        properties: some_of(source, version, &properties),
    }
}

pub(crate) fn packet(source: &mut Source<'_>, version: Version) -> Packet {
    let packet_id = u16::from(source.byte()) + 1;
    let is_v5 = version == Version::V5;
    let reason = some_of(source, version, &[Property::ReasonString("why"), Property::User(("a", "b"))]);

    match source.below(10) {
        0 => Packet::Connect(Box::new(connect(source, version))),
        1 => Packet::ConnAck(ConnAck {
            session_present: false,
            code: ReasonCode::NOT_AUTHORIZED,
            properties: reason,
        }),
        2 | 3 => {
            let qos = qos(source);
            Packet::Publish(Publish {
                retain: source.boolean(),
                dup: qos != Qos::AtMostOnce && source.boolean(),
                packet_id: if qos == Qos::AtMostOnce { 0 } else { packet_id },
                properties: message_properties(source, version),
                ..Publish::new(string(source), source.bytes(200), qos)
            })
        }
        4 => {
            let kinds = [AckKind::PubAck, AckKind::PubRec, AckKind::PubRel, AckKind::PubComp];
            Packet::Ack(Ack {
                properties: reason,
                ..Ack::new(kinds[usize::from(source.byte() % 4)], packet_id)
            })
        }
        5 => {
            let subscription = Subscription {
                filter: string(source),
                qos: qos(source),
                no_local: is_v5 && source.boolean(),
                retain_as_published: is_v5 && source.boolean(),
                retain_handling: if is_v5 { RetainHandling::IfNew } else { RetainHandling::Always },
            };
            let properties = some_of(source, version, &[Property::SubscriptionId(268_435_455)]);
            Packet::Subscribe(Subscribe { packet_id, subscriptions: vec![subscription; 2], properties })
        }
        6 => Packet::SubAck(SubAck {
            packet_id,
            codes: vec![ReasonCode(1), ReasonCode(0x80)],
            properties: reason,
        }),
        7 => Packet::Unsubscribe(Unsubscribe {
            packet_id,
            filters: vec![string(source)],
            ..Default::default()
        }),
        8 => Packet::UnsubAck(SubAck { packet_id, codes: Vec::new(), properties: reason }),
        _ => Packet::Disconnect(Disconnect { code: ReasonCode(4 * u8::from(is_v5)), properties: reason }),
    }
}

const V3: Codec<Packet, PacketError> =
    Codec { encode: |packet| encode(packet, Version::V3), decode: |bytes| decode(bytes, Version::V3) };
const V5: Codec<Packet, PacketError> =
    Codec { encode: |packet| encode(packet, Version::V5), decode: |bytes| decode(bytes, Version::V5) };

#[test]
fn fuzz_packet() {
    run!(|source, stats| {
        let (version, codec) = if source.boolean() { (Version::V3, &V3) } else { (Version::V5, &V5) };
        let packet = packet(source, version);

        Target::new(codec).with_memory_limit(1 << 10, 32).check(source, stats, &packet);
    });
}
