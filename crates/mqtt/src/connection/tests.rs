//! Tests of the orders and races that the conformance cases cannot force on a real node.

use super::{Connection, Settings};
use crate::client::ConnectOptions;
use crate::codec::fuzz::encode;
use crate::codec::{
    Ack, AckKind, Connect, Disconnect, Packet, Property, Publish, Qos, ReasonCode, Version, Will,
};
use crate::{Login, Request};
use bytes::BytesMut;
use quorate_fuzz::peak_bytes;
use quorate_types::{Entropy, Reason, Refusal, mqtt};
use std::sync::Arc;
use std::time::Duration;

struct NoEntropy;

impl Entropy for NoEntropy {
    fn next_u64(&self) -> u64 {
        7
    }
}

pub(super) struct Harness {
    pub(super) connection: Connection,
    pub(super) version: Version,
}

impl Harness {
    pub(super) fn new(version: Version) -> Self {
        let settings = Settings {
            session_expiry_secs_max: 600,
            unanswered_bytes_max: 1 << 20,
            entropy: Arc::new(NoEntropy),
        };
        Self { connection: Connection::new(Arc::new(settings)), version }
    }

    fn connecting(options: ConnectOptions<'_>) -> Self {
        let mut harness = Self::new(options.version);
        harness.send([Packet::Connect(Box::new(Connect::from(options)))]);
        harness
    }

    fn connecting_with_packet_limit(bytes_max: u32) -> Self {
        let mut connect = Connect::from(ConnectOptions { client_id: "small", ..Default::default() });
        connect.properties = connect.properties.with(Property::MaximumPacketSize(bytes_max));

        let mut harness = Self::new(Version::V5);
        harness.send([Packet::Connect(Box::new(connect))]);
        harness
    }

    pub(super) fn open(version: Version) -> Self {
        let mut harness =
            Self::connecting(ConnectOptions { version, keep_alive_s: 10, ..Default::default() });
        harness.accept();
        harness.output();
        harness
    }

    /// Answers the requests of the handshake, and returns them.
    fn accept(&mut self) -> (Login, mqtt::Connect) {
        let Some(Request::Login(login)) = self.requests().pop() else { panic!("no login") };
        self.connection.logged_in();
        let Some(Request::Connect(connect)) = self.requests().pop() else { panic!("no connect") };
        self.connection.connected(false);

        (*login, *connect)
    }

    /// Passes the packets in as one read.
    fn send(&mut self, packets: impl IntoIterator<Item = Packet>) {
        let bytes: Vec<u8> = packets.into_iter().flat_map(|packet| encode(&packet, self.version)).collect();
        self.connection.receive(&bytes);
    }

    pub(super) fn requests(&mut self) -> Vec<Request> {
        std::iter::from_fn(|| self.connection.next_request(3)).collect()
    }

    /// Describes each request in a few words.
    fn request_lines(&mut self) -> Vec<String> {
        let describe = |request| match request {
            Request::Publish(batch) => {
                format!("publish {:?}", Vec::from_iter(batch.iter().map(|one| one.packet_id)))
            }
            Request::Acknowledge(acks) => format!("{acks:?}"),
            Request::Disconnect(how) => format!("disconnect, discards will: {}", how.discards_will),
            other => format!("{other:?}"),
        };
        self.requests().into_iter().map(describe).collect()
    }

    /// Panics if the server has sent an invalid packet.
    pub(super) fn output(&mut self) -> Vec<Packet> {
        let mut bytes = BytesMut::from(self.connection.take_output().concat());
        let packets = std::iter::from_fn(|| Packet::decode(&mut bytes, self.version).unwrap()).collect();

        assert!(bytes.is_empty());
        packets
    }

    fn output_lines(&mut self) -> Vec<String> {
        let describe = |packet: Packet| match &packet {
            Packet::Ack(ack) => format!("{} {} {:#04x}", packet.name(), ack.packet_id, ack.code.0),
            Packet::ConnAck(connack) => format!("CONNACK {:#04x}", connack.code.0),
            Packet::Disconnect(disconnect) => format!("DISCONNECT {:#04x}", disconnect.code.0),
            _ => packet.name().to_owned(),
        };
        self.output().into_iter().map(describe).collect()
    }
}

fn publish(qos: Qos, packet_id: u16) -> Packet {
    Packet::Publish(Publish { packet_id, ..Publish::new("a", "m", qos) })
}

fn ack(kind: AckKind, packet_id: u16) -> Packet {
    Packet::Ack(Ack::new(kind, packet_id))
}

fn full() -> Result<(), Refusal> {
    Err(Refusal::new(Reason::BacklogFull, "a queue is full"))
}

#[test]
fn messages_of_one_read_are_batched_and_acked_only_after_their_answer() {
    let mut client = Harness::open(Version::V5);
    client.send((1..=4).flat_map(|id| [publish(Qos::AtLeastOnce, id), ack(AckKind::PubAck, id)]));

    let acks = "[Accepted(1), Accepted(2), Accepted(3), Accepted(4)]";
    assert_eq!(client.request_lines(), [acks, "publish [1, 2, 3]", "publish [4]"]);
    assert!(client.output().is_empty());

    client.connection.published(vec![Ok(()), full(), Ok(())]);
    assert_eq!(client.output_lines(), ["PUBACK 1 0x00", "PUBACK 2 0x97", "PUBACK 3 0x00"]);
}

#[test]
fn refused_name_is_answered_in_its_turn() {
    let mut client = Harness::open(Version::V5);
    let long = Publish { packet_id: 2, ..Publish::new("x".repeat(256), "m", Qos::AtLeastOnce) };
    client.send([publish(Qos::AtLeastOnce, 1), Packet::Publish(long), publish(Qos::ExactlyOnce, 3)]);

    assert_eq!(client.request_lines(), ["publish [1, 3]"]);
    client.connection.published(vec![Ok(()), Ok(())]);
    assert_eq!(client.output_lines(), ["PUBACK 1 0x00", "PUBACK 2 0x90", "PUBREC 3 0x00"]);
}

#[test]
fn refusal_closes_an_mqtt_3_connection_after_the_earlier_acks() {
    let mut client = Harness::open(Version::V3);
    client.send((1..=3).map(|id| publish(Qos::AtLeastOnce, id)));
    client.requests();

    client.connection.published(vec![Ok(()), full(), full()]);

    assert_eq!(client.output_lines(), ["PUBACK 1 0x00"]);
    assert!(client.connection.is_closed());
}

#[test]
fn shortage_holds_a_repeated_message_with_its_release_but_not_the_acks() {
    let mut client = Harness::open(Version::V3);
    client.connection.set_blocked(true);
    client.send([
        publish(Qos::ExactlyOnce, 1),
        ack(AckKind::PubRel, 1),
        ack(AckKind::PubAck, 9),
        Packet::PingReq,
    ]);

    assert_eq!(client.request_lines(), ["[Accepted(9)]"]);
    assert_eq!(client.output_lines(), ["PINGRESP"]);

    client.connection.set_blocked(false);
    assert_eq!(client.request_lines(), ["publish [1]", "[Released(1)]"]);
}

#[test]
fn held_messages_stop_the_reading() {
    let mut client = Harness::open(Version::V5);
    client.connection.set_blocked(true);
    client.send([Packet::Publish(Publish::new("a", vec![0; 1 << 20], Qos::AtMostOnce))]);

    assert!(!client.connection.wants_input() && client.connection.is_open());
}

#[test]
fn message_before_a_malformed_packet_is_stored_and_acked() {
    let mut client = Harness::open(Version::V5);
    client
        .connection
        .receive(&[&encode(&publish(Qos::AtLeastOnce, 1), Version::V5)[..], b"\x00\x00"].concat());
    assert_eq!(client.request_lines(), ["publish [1]"]);

    client.connection.published(vec![Ok(())]);
    assert_eq!(client.request_lines(), ["disconnect, discards will: false"]);
    assert!(!client.connection.is_closed());

    client.connection.disconnected();
    assert_eq!(client.output_lines(), ["PUBACK 1 0x00", "DISCONNECT 0x81"]);
    assert!(client.connection.is_closed());
}

#[test]
fn disconnect_follows_the_earlier_messages_without_waiting_for_their_answers() {
    let mut client = Harness::open(Version::V3);
    client.send([
        publish(Qos::AtLeastOnce, 1),
        Packet::Disconnect(Disconnect::default()),
        publish(Qos::AtLeastOnce, 2),
    ]);
    client.connection.end_input();

    assert_eq!(client.request_lines(), ["publish [1]", "disconnect, discards will: true"]);
}

#[test]
fn silent_client_is_closed_after_one_and_a_half_intervals() {
    let mut client = Harness::open(Version::V5);

    client.connection.check_silence(Duration::ZERO);
    client.connection.check_silence(Duration::from_millis(14_999));
    assert!(client.connection.is_open());

    client.connection.check_silence(Duration::from_secs(15));
    client.requests();
    client.connection.disconnected();
    assert_eq!(client.output_lines(), ["DISCONNECT 0x8d"]);
}

#[test]
fn connack_names_the_generated_id_and_the_lowered_expiry() {
    let options = ConnectOptions { session_expiry_s: 601, user: Some("shop:eu:app"), ..Default::default() };
    let mut client = Harness::connecting(options);

    let (login, connect) = client.accept();
    assert_eq!((&*login.name, connect.expiry_secs), ("shop:eu:app", 600));

    let Some(Packet::ConnAck(connack)) = client.output().pop() else { panic!("no CONNACK") };
    for expected in [Property::SessionExpiry(600), Property::AssignedClientId(login.client_id.as_str())] {
        assert!(connack.properties.iter().any(|property| property == expected), "{expected:?}");
    }
}

#[test]
fn busy_node_does_not_report_a_wrong_password() {
    for (reason, expected) in
        [(Reason::Unauthenticated, "CONNACK 0x86"), (Reason::Overloaded, "CONNACK 0x88")]
    {
        let mut client = Harness::connecting(ConnectOptions { version: Version::V3, ..Default::default() });
        client.connection.abort(Refusal::new(reason, ""));

        assert_eq!(client.output_lines(), [expected]);
    }
}

#[test]
fn large_connect_is_refused_by_its_first_bytes() {
    let mut client = Harness::new(Version::V5);
    client.connection.receive(b"\x10\xFF\xFF\x7F\x00\x04MQTT\x05");

    assert_eq!(client.output_lines(), ["CONNACK 0x95"]);
    assert!(client.connection.is_closed() && client.connection.buffered_bytes() < 100);
}

#[test]
fn largest_connect_takes_little_memory_before_the_login() {
    let properties = std::iter::repeat_n(Property::User(("", "")), 2_000).collect();
    let will = Some(Will { topic: "a".to_owned(), properties, ..Will::default() });
    let password = "x".repeat(16 << 10);
    let options = ConnectOptions { password: Some(&password), will, ..Default::default() };
    let bytes = encode(&Packet::Connect(Box::new(options.into())), Version::V5);
    let mut client = Harness::new(Version::V5);

    let ((), peak) = peak_bytes(|| bytes.chunks(4 << 10).for_each(|chunk| client.connection.receive(chunk)));

    assert!(peak <= 64 << 10, "{peak} bytes");
    assert_eq!(client.accept().1.will.unwrap().message.properties.user_properties.len(), 2_000);
}

#[test]
fn another_node_gets_the_early_input_without_the_password() {
    let options = ConnectOptions { user: Some("shop:app"), password: Some("secret"), ..Default::default() };
    let mut first = Harness::new(Version::V5);
    first.send([Packet::Connect(Box::new(options.into())), publish(Qos::AtLeastOnce, 1)]);

    let mut second = Harness::new(Version::V5);
    second.connection.receive(&first.connection.hand_over());
    let (login, _) = second.accept();
    assert_eq!((&*login.name, &login.password), ("shop:app", &None));
    assert_eq!(second.request_lines(), ["publish [1]"]);
}

#[test]
fn small_client_gets_no_packet_above_its_maximum() {
    let mut client = Harness::connecting_with_packet_limit(20);
    client.send([publish(Qos::AtLeastOnce, 1)]);
    client.accept();
    client.requests();
    client.connection.published(vec![full()]);

    assert!(client.output().iter().all(|packet| encode(packet, Version::V5).len() <= 20));
    let allows = |bytes| client.connection.packet_limit().allows(&delivery(bytes));
    assert!(allows(14) && !allows(15));
}

#[test]
fn client_without_room_for_connack_is_refused_before_its_login() {
    let mut fitting = Harness::connecting_with_packet_limit(13);
    fitting.accept();
    assert_eq!(fitting.output_lines(), ["CONNACK 0x00"]);

    // The refusal has 5 bytes.
    for (bytes_max, expected) in [(12, &["CONNACK 0x83"][..]), (4, &[][..])] {
        let mut client = Harness::connecting_with_packet_limit(bytes_max);

        assert!(client.requests().is_empty() && client.connection.is_closed());
        assert_eq!(client.output_lines(), expected);
    }
}

pub(super) fn delivery(payload_bytes: usize) -> mqtt::Delivery {
    let message = mqtt::Message {
        topic: mqtt::TopicPath::parse("a").unwrap(),
        payload: vec![0; payload_bytes].into(),
        qos: Qos::AtMostOnce,
        retain: false,
        properties: mqtt::Properties::default(),
    };
    mqtt::Delivery { message, packet_id: 0, is_duplicate: false, subscription_ids: Vec::new() }
}

#[test]
fn second_connect_with_an_unknown_version_is_a_protocol_error() {
    let mut client = Harness::open(Version::V5);
    client.connection.receive(b"\x10\x0d\x00\x04MQTT\x09\x02\x00\x00\x00\x00\x00");
    assert_eq!(client.request_lines(), ["disconnect, discards will: false"]);

    client.connection.disconnected();
    assert_eq!(client.output_lines(), ["DISCONNECT 0x82"]);
}

#[test]
fn takeover_has_its_own_code() {
    let mut client = Harness::open(Version::V5);
    client.connection.abort(Refusal::new(Reason::ConsumerNotFound, "another connection has the session"));

    let Some(Packet::Disconnect(disconnect)) = client.output().pop() else { panic!("no DISCONNECT") };
    assert_eq!(disconnect.code, ReasonCode::SESSION_TAKEN_OVER);
}

#[test]
fn client_that_leaves_before_connack_is_dropped_only_if_it_has_abandoned_a_lasting_session() {
    for (session_expiry_s, says_goodbye, is_served) in
        [(0, false, true), (60, true, true), (60, false, false)]
    {
        let mut harness = Harness::connecting(ConnectOptions { session_expiry_s, ..Default::default() });
        harness.send([Packet::Publish(Publish::new("a", "on", Qos::AtMostOnce))]);
        harness.send(says_goodbye.then(|| Packet::Disconnect(Disconnect::default())));
        harness.connection.end_input();

        assert_eq!(harness.connection.is_closed(), !is_served);
        if is_served {
            harness.accept();
            assert!(harness.request_lines()[0].starts_with("publish"));
            assert!(!harness.connection.is_open());
        }
    }
}
