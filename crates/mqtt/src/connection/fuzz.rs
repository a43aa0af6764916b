//! Fuzz targets for a whole connection, against a node that answers late and with errors.

use super::tests::{Harness, delivery};
use crate::Request;
use crate::codec::fuzz::{connect, encode, message_properties, packet, qos};
use crate::codec::{AckKind, Packet, Publish, ReasonCode, Version};
use quorate_fuzz::{Source, peak_bytes, run};
use quorate_types::{Reason, Refusal};
use std::collections::VecDeque;

/// The node's side. It checks that only stored messages get a successful acknowledgement, in their order.
struct Node {
    harness: Harness,
    started: VecDeque<Request>,
    /// The identifiers of stored messages whose acknowledgements were not sent yet.
    stored: VecDeque<u16>,
    has_disconnected: bool,
}

impl Node {
    fn observe(&mut self) {
        for request in self.harness.requests() {
            assert!(!self.has_disconnected, "{request:?} follows the disconnect");
            self.has_disconnected = matches!(request, Request::Disconnect(_));

            if self.has_disconnected {
                self.started.clear();
            }
            if !matches!(request, Request::Acknowledge(_)) {
                self.started.push_back(request);
            }
        }

        for packet in self.harness.output() {
            if let Packet::Ack(ack) = packet
                && matches!(ack.kind, AckKind::PubAck | AckKind::PubRec)
                && !ack.code.is_error()
            {
                assert_eq!(self.stored.pop_front(), Some(ack.packet_id));
            }
        }
    }

    fn answer(&mut self, source: &mut Source<'_>) {
        let connection = &mut self.harness.connection;
        let mut result = || if source.one_in(16) { Err(refusal(source)) } else { Ok(()) };

        match self.started.pop_front() {
            Some(Request::Publish(batch)) => {
                let results: Vec<_> = batch.iter().map(|_| result()).collect();
                let stored =
                    batch.iter().zip(&results).filter(|(one, result)| one.packet_id != 0 && result.is_ok());

                self.stored.extend(stored.map(|(one, _)| one.packet_id));
                connection.published(results);
            }
            Some(Request::Subscribe(all)) => {
                connection.subscribed(all.iter().map(|one| result().map(|()| one.options.qos)).collect());
            }
            Some(Request::Unsubscribe(all)) => {
                connection.unsubscribed(all.iter().map(|_| result().map(|()| true)).collect());
            }
            Some(Request::Disconnect(_)) => connection.disconnected(),
            Some(other) => panic!("unexpected {other:?}"),
            None => {}
        }
    }
}

fn refusal(source: &mut Source<'_>) -> Refusal {
    Refusal::new(*source.choose(Reason::ALL).unwrap(), source.text())
}

fn version(source: &mut Source<'_>) -> Version {
    if source.boolean() { Version::V3 } else { Version::V5 }
}

/// Most packets are valid messages, so that the connection lives long enough.
fn input(source: &mut Source<'_>, version: Version) -> Vec<u8> {
    let publish = Publish {
        packet_id: u16::from(source.byte() % 4) + 1,
        properties: message_properties(source, version),
        ..Publish::new(if source.one_in(16) { "\t" } else { "a/b" }, source.bytes(20), qos(source))
    };
    let packet = if source.one_in(4) { packet(source, version) } else { Packet::Publish(publish) };

    let mut bytes = encode(&packet, version);
    if source.one_in(16) {
        source.damage(&mut bytes);
    }
    bytes
}

#[test]
fn fuzz_packet_sequence() {
    run!(|source, stats| {
        let version = version(source);
        let harness = Harness::open(version);
        let mut node =
            Node { harness, started: VecDeque::new(), stored: VecDeque::new(), has_disconnected: false };
        stats.count_valid();

        for _ in 0..source.below(60) {
            let connection = &mut node.harness.connection;
            match source.below(32) {
                0 => connection.abort(refusal(source)),
                1 => connection.drain(ReasonCode::SERVER_SHUTTING_DOWN, "drained"),
                2..=4 => connection.set_blocked(source.boolean()),
                5 => connection.deliver(&[delivery(5)]),
                6..=12 => node.answer(source),
                _ => connection.receive(&input(source, version)),
            }
            node.observe();
        }
        stats.count_damaged(node.harness.connection.is_open());

        node.harness.connection.end_input();
        node.observe();
        while !node.started.is_empty() {
            node.answer(source);
            node.observe();
        }
        assert!(node.harness.connection.is_closed());
    });
}

#[test]
fn fuzz_connect() {
    run!(|source, stats| {
        let version = version(source);
        let packet = connect(source, version);

        let mut bytes = encode(&Packet::Connect(Box::new(packet)), version);
        stats.count_valid();
        source.damage(&mut bytes);

        let mut harness = Harness::new(version);
        let split = source.below(bytes.len() + 1);
        let ((), peak) = peak_bytes(|| {
            harness.connection.receive(&bytes[..split]);
            harness.connection.receive(&bytes[split..]);
        });
        assert!(peak <= (4 << 10) + 16 * bytes.len(), "{peak} bytes before the login");

        let requests = harness.requests();
        assert!(matches!(requests[..], [] | [Request::Login(_)]), "{requests:?}");
        stats.count_damaged(!requests.is_empty());
    });
}
