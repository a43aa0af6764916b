//! Packet identifiers, and the messages that a session must keep or refuse.

use super::fixture::{Fixture, client_id, limit, with_qos};
use crate::common::{self, Step, reason};
use quorate_machine::{
    Answer, Cause, HandshakeStep, MessageOptions, Op, SESSION_PACKET_IDS, Verdict, VhostOp,
};
use quorate_topology::Settings;
use quorate_types::mqtt::{Qos, RetainHandling, TOPIC};
use quorate_types::{ConsumerId, Reason};
use std::time::Duration;

/// An absent session `a` that may have sent message 1, and has not sent 2 and 3. Returns a connection of another client.
fn with_one_sent_message(vhost: &mut Fixture, options: MessageOptions) -> ConsumerId {
    let publisher = vhost.connect("publisher");
    let consumer = vhost.subscriber("a", "t");
    vhost.publish(publisher, "t", 1, options).unwrap();
    vhost.disconnect(consumer);

    for number in [2, 3] {
        vhost.publish(publisher, "t", number, options).unwrap();
    }
    vhost.restart();
    publisher
}

fn resume_and_receive(vhost: &mut Fixture, client: &str) -> Vec<u64> {
    vhost.check();
    let consumer = vhost.connect(client);
    vhost.receive(consumer)
}

#[test]
fn a_message_that_may_have_been_sent_is_not_purged() {
    let mut vhost = Fixture::new();
    with_one_sent_message(&mut vhost, with_qos(Qos::AtLeastOnce, 0));

    assert_eq!(vhost.purge("a"), Ok(Answer::Purged { messages: 2 }));
    assert_eq!(resume_and_receive(&mut vhost, "a"), [1]);
}

#[test]
fn a_message_that_may_have_been_sent_does_not_expire() {
    let mut vhost = Fixture::new();
    with_one_sent_message(&mut vhost, MessageOptions { ttl_ms: 1_000, ..with_qos(Qos::AtLeastOnce, 0) });

    vhost.driver.advance(2_000);
    assert_eq!(resume_and_receive(&mut vhost, "a"), [1]);
}

#[test]
fn a_message_that_may_have_been_sent_outlasts_every_policy() {
    let strict = limit(1, "drop-head").delivery_limit(0).message_ttl(Duration::from_secs(1));
    let mut vhost = Fixture::new();
    let publisher = with_one_sent_message(&mut vhost, with_qos(Qos::AtLeastOnce, 0));

    vhost.set_policy("a", strict);
    vhost.send(publisher, "t", 4);
    assert_eq!(vhost.session("a").unwrap().waiting, 2);

    vhost.driver.advance(2_000);
    let consumer = vhost.connect("a");
    vhost.disconnect(consumer);
    assert_eq!(resume_and_receive(&mut vhost, "a"), [1]);
}

#[test]
fn a_grant_that_was_not_written_protects_no_message() {
    let mut vhost = Fixture::new();
    let consumer = vhost.subscriber("a", "t");
    vhost.send(consumer, "t", 1);
    vhost.run(VhostOp::Detach { consumer, written: 0, is_lost: false }).unwrap();

    assert_eq!(vhost.purge("a"), Ok(Answer::Purged { messages: 1 }));
    assert_eq!(resume_and_receive(&mut vhost, "a"), [0_u64; 0]);
}

#[test]
fn a_full_session_misses_the_messages_that_others_receive() {
    let mut vhost = Fixture::new();
    let full = vhost.subscriber("full", "t");
    vhost.disconnect(full);
    vhost.set_policy("full", limit(1, "reject-publish"));
    let other = vhost.subscriber("other", "t");

    for (number, qos) in [(1, Qos::AtLeastOnce), (2, Qos::ExactlyOnce), (3, Qos::AtLeastOnce)] {
        assert_eq!(common::appended(&vhost.publish(other, "t", number, with_qos(qos, 7))).refused, []);
    }

    assert_eq!(vhost.receive(other), [1, 2, 3]);
    assert_eq!(vhost.session("full").unwrap().missed, 2);
    assert!(vhost.driver.state().full_mqtt_sessions().eq([&client_id("full").queue_name()]));
    assert_eq!(resume_and_receive(&mut vhost, "full"), [1]);
    assert_eq!(vhost.driver.state().full_mqtt_sessions().count(), 0);
}

#[test]
fn a_session_that_is_far_behind_skips_only_messages_with_qos_0() {
    for (count, bytes) in [(10_000, 1), (1, 16_000_000)] {
        let mut vhost = Fixture::new();
        let slow = vhost.subscriber("slow", "t");
        let body = vec![0; bytes];

        for _ in 0..6 {
            let (publish, fragment) = common::publish_with_bodies(
                TOPIC,
                &[("t", count, MessageOptions::default())],
                [&body[..]; 2],
            );
            let step = Step { fragment, ..vhost.driver.step(vhost.node, publish) };
            vhost.driver.run_step(&step).0.unwrap();
        }
        vhost.subscribe(slow, "t", Qos::AtLeastOnce, RetainHandling::Always);
        vhost.publish(slow, "t", 1, with_qos(Qos::AtMostOnce, 0)).unwrap();
        assert_eq!(vhost.driver.state().largest_backlog().unwrap().messages, 6 * u64::from(count));

        while !vhost.driver.state().leases_of(slow).is_empty() {
            vhost.driver.settle_part(slow, 0, 0, Verdict::Ack);
        }
        vhost.publish(slow, "t", 2, with_qos(Qos::AtMostOnce, 0)).unwrap();
        assert_eq!((vhost.receive(slow), vhost.session("slow").unwrap().missed), (vec![2], 1));
    }
}

#[test]
fn a_denied_message_ends_as_unauthorized_and_is_no_dead_letter() {
    let mut vhost = Fixture::new();
    let consumer = vhost.subscriber("a", "t");
    vhost.set_policy("a", Settings::new().dead_letter_exchange(TOPIC));
    (0..3).for_each(|number| vhost.send(consumer, "t", number));

    let held = vhost.held(consumer);
    vhost.settle(consumer, &held[0], Verdict::Deny);
    vhost.handshake(consumer, HandshakeStep::Denied(held[1].position));
    vhost.restart();

    let losses = vhost.session("a").unwrap().losses;
    assert_eq!(
        Vec::from_iter(losses.iter().map(|loss| (loss.cause, loss.count))),
        [(Cause::Unauthorized, 2)]
    );
    assert_eq!(vhost.driver.state().mqtt_incomplete(&client_id("a")), [held[1].position]);
    assert_eq!(vhost.receive(consumer), [2]);
}

#[test]
fn no_message_overtakes_a_refused_one_if_the_client_cannot_be_told() {
    let mut vhost = Fixture::new();
    vhost.run(common::create_queue("full", Default::default())).unwrap();
    vhost.run(common::configure_queue("full", limit(1, "reject-publish"))).unwrap();
    vhost.run(common::bind(TOPIC, "full", "t")).unwrap();

    let other = vhost.subscriber("other", "u");
    let publisher = vhost.connect("publisher");
    let steps = [("t", 1), ("t", 2), ("u", 3)]
        .map(|message| vhost.publish_step(publisher, message, with_qos(Qos::AtLeastOnce, 0), true));
    let replies = vhost.driver.apply(&steps).replies;

    assert_eq!(reason(&replies[2]), Some(Reason::ConsumerNotFound));
    assert!(vhost.held(other).is_empty());
    vhost.check();
}

#[test]
fn an_incomplete_delivery_stops_no_later_message() {
    let mut vhost = Fixture::new();
    let (consumer, _) = vhost.open("a", |request| request.credit = 1_000);
    vhost.subscribe(consumer, "t", Qos::ExactlyOnce, RetainHandling::Never);
    vhost.send(consumer, "t", 1);

    let first = vhost.held(consumer)[0].position;
    vhost.handshake(consumer, HandshakeStep::Received(first));
    for _ in 0..SESSION_PACKET_IDS / 512 {
        vhost.driver.publish(vhost.node, TOPIC, &[("t", 512)]);
    }
    while !vhost.driver.state().leases_of(consumer).is_empty() {
        vhost.driver.settle_part(consumer, 0, 0, Verdict::Ack);
    }
    assert_eq!(vhost.session("a").unwrap().waiting, 0);

    vhost.restart();
    assert_eq!(vhost.driver.state().mqtt_incomplete(&client_id("a")), [first]);
}

#[test]
fn a_delayed_message_gets_a_position_behind_those_that_were_sent() {
    let mut vhost = Fixture::new();
    let consumer = vhost.subscriber("a", "t");
    let delayed = MessageOptions { delay_ms: 1_000, ..with_qos(Qos::AtLeastOnce, 0) };
    vhost.publish(consumer, "t", 1, delayed).unwrap();
    vhost.send(consumer, "t", 2);

    vhost.driver.advance(1_000);
    vhost.check();
    assert_eq!(vhost.receive(consumer), [2, 1]);
}

#[test]
fn a_restored_session_takes_no_new_message_for_a_repetition() {
    let mut vhost = Fixture::new();
    let consumer = vhost.subscriber("a", "t");
    vhost.publish(consumer, "t", 1, with_qos(Qos::ExactlyOnce, 7)).unwrap();

    // The client has released the identifier after the backup, and now uses it again.
    vhost.restore();
    vhost.run(VhostOp::BeginTimeline { at: Default::default() }).unwrap();
    let consumer = vhost.connect("a");
    vhost.publish(consumer, "t", 2, with_qos(Qos::ExactlyOnce, 7)).unwrap();

    vhost.handshake(consumer, HandshakeStep::Cleared(256));
    let unknown = vhost.driver.state().mqtt_unknown_ids(&client_id("a"));
    assert_eq!([unknown.block_of(1), unknown.block_of(300)], [None, Some(257..=512)]);
    assert_eq!(vhost.receive(consumer), [1, 2]);
}

#[test]
fn a_backlog_counts_once_in_the_budget_however_many_sessions_share_it() {
    let mut vhost = Fixture::new();
    for client in ["a", "b", "c"] {
        let consumer = vhost.subscriber(client, "t");
        vhost.disconnect(consumer);
    }

    for bytes in [1, 1 << 20, 1 << 20] {
        let body = vec![0; bytes];
        let (publish, fragment) =
            common::publish_with_bodies(TOPIC, &[("t", 1, MessageOptions::default())], [&body[..]; 2]);
        let step = Step { fragment, ..vhost.driver.step(vhost.node, publish) };
        vhost.driver.run_step(&step).0.unwrap();
    }

    let state = vhost.driver.state();
    assert_eq!(
        [
            state.largest_backlog().unwrap().bytes >> 20,
            state.device_usage().into_values().next().unwrap().disk_bytes >> 20
        ],
        [2, 2]
    );
}

#[test]
fn a_session_that_could_miss_a_message_is_no_destination_for_a_move() {
    for (qos, expected) in [(Qos::AtLeastOnce, None), (Qos::AtMostOnce, Some(Reason::Unroutable))] {
        let mut vhost = Fixture::new();
        let consumer = vhost.connect("a");
        vhost.subscribe(consumer, "t", qos, RetainHandling::Never);

        let (mut op, fragment) =
            common::commit(Vec::new(), [common::publish(TOPIC, &[("t", 1)])].into_iter());
        if let Op::Vhost(VhostOp::Commit(commit)) = &mut op {
            commit.must_store = true;
        }
        let step = Step { fragment, ..vhost.driver.step(consumer.session, op) };
        assert_eq!(reason(&vhost.driver.run_step(&step).0), expected);
    }
}
