//! Packet identifiers, and the messages that a session must keep or refuse.

use super::fixture::{Fixture, client_id, limit, with_qos};
use crate::common::reason;
use quorate_machine::{Answer, HandshakeStep, MessageOptions, SESSION_PACKET_IDS, ShardOp, Verdict};
use quorate_types::mqtt::{Qos, RetainHandling, TOPIC};
use quorate_types::{ConsumerId, Reason};
use std::time::Duration;

/// An absent session `a` that may have sent message 1, and has not sent 2 and 3. Returns a connection of another client.
fn with_one_sent_message(shard: &mut Fixture, options: MessageOptions) -> ConsumerId {
    let publisher = shard.connect("publisher");
    let consumer = shard.subscriber("a", "t");
    shard.publish(publisher, "t", 1, options).unwrap();
    shard.disconnect(consumer);

    for number in [2, 3] {
        shard.publish(publisher, "t", number, options).unwrap();
    }
    shard.restart();
    publisher
}

fn resume_and_receive(shard: &mut Fixture, client: &str) -> Vec<u64> {
    shard.check();
    let consumer = shard.connect(client);
    shard.receive(consumer)
}

#[test]
fn a_message_that_may_have_been_sent_is_not_purged() {
    let mut shard = Fixture::new();
    with_one_sent_message(&mut shard, with_qos(Qos::AtLeastOnce, 0));

    assert_eq!(shard.purge("a"), Ok(Answer::Purged { messages: 2 }));
    assert_eq!(resume_and_receive(&mut shard, "a"), [1]);
}

#[test]
fn a_message_that_may_have_been_sent_does_not_expire() {
    let mut shard = Fixture::new();
    with_one_sent_message(&mut shard, MessageOptions { ttl_ms: 1_000, ..with_qos(Qos::AtLeastOnce, 0) });

    shard.driver.advance(2_000);
    assert_eq!(resume_and_receive(&mut shard, "a"), [1]);
}

#[test]
fn a_message_that_may_have_been_sent_outlasts_every_policy() {
    let strict = limit(2, "drop-head").delivery_limit(0).message_ttl(Duration::from_secs(1));
    let mut shard = Fixture::new();
    let publisher = with_one_sent_message(&mut shard, with_qos(Qos::AtLeastOnce, 0));

    shard.set_policy("a", strict);
    shard.send(publisher, "t", 4);
    assert_eq!(shard.session("a").unwrap().waiting, 2);

    shard.driver.advance(2_000);
    let consumer = shard.connect("a");
    shard.disconnect(consumer);
    assert_eq!(resume_and_receive(&mut shard, "a"), [1]);
}

#[test]
fn a_grant_that_was_not_written_protects_no_message() {
    let mut shard = Fixture::new();
    let consumer = shard.subscriber("a", "t");
    shard.send(consumer, "t", 1);
    shard.run(ShardOp::Detach { consumer, written: 0 }).unwrap();

    assert_eq!(shard.purge("a"), Ok(Answer::Purged { messages: 1 }));
    assert_eq!(resume_and_receive(&mut shard, "a"), [0_u64; 0]);
}

#[test]
fn a_full_session_causes_neither_loss_nor_duplicates_in_another() {
    let mut shard = Fixture::new();
    let full = shard.subscriber("full", "t");
    shard.disconnect(full);
    shard.set_policy("full", limit(1, "reject-publish"));

    let other = shard.subscriber("other", "t");
    shard.send(other, "t", 1);
    for _ in 0..3 {
        let refused = shard.publish(other, "t", 2, with_qos(Qos::ExactlyOnce, 7));
        assert_eq!(reason(&refused), Some(Reason::BacklogFull));
    }
    shard.publish(other, "t", 3, with_qos(Qos::AtMostOnce, 0)).unwrap();

    shard.purge("full").unwrap();
    shard.publish(other, "t", 2, with_qos(Qos::ExactlyOnce, 7)).unwrap();

    assert_eq!(shard.receive(other), [1, 3, 2]);
    assert_eq!(resume_and_receive(&mut shard, "full"), [2]);
}

#[test]
fn no_message_overtakes_a_refused_one_if_the_client_cannot_be_told() {
    let mut shard = Fixture::new();
    let full = shard.subscriber("full", "t");
    shard.disconnect(full);
    shard.set_policy("full", limit(1, "reject-publish"));

    let other = shard.subscriber("other", "u");
    let publisher = shard.connect("publisher");
    let steps = [("t", 1), ("t", 2), ("u", 3)]
        .map(|message| shard.publish_step(publisher, message, with_qos(Qos::AtLeastOnce, 0), true));
    let replies = shard.driver.apply(&steps).replies;

    assert_eq!(reason(&replies[2]), Some(Reason::ConsumerNotFound));
    assert!(shard.held(other).is_empty());
    shard.check();
}

#[test]
fn an_incomplete_delivery_keeps_its_packet_identifier_from_later_messages() {
    let mut shard = Fixture::new();
    let (consumer, _) = shard.open("a", |request| request.credit = 1_000);
    shard.subscribe(consumer, "t", Qos::ExactlyOnce, RetainHandling::Never);
    shard.send(consumer, "t", 1);

    let first = shard.held(consumer)[0].position;
    shard.handshake(consumer, HandshakeStep::Received(first));
    for _ in 0..SESSION_PACKET_IDS / 512 {
        shard.driver.publish(shard.node, TOPIC, &[("t", 512)]);
    }
    while !shard.driver.state().leases_of(consumer).is_empty() {
        shard.driver.settle_part(consumer, 0, 0, Verdict::Ack);
    }
    assert_eq!(shard.session("a").unwrap().waiting, 1);

    shard.restart();
    assert_eq!(shard.driver.state().mqtt_incomplete(&client_id("a")), [first]);
    shard.handshake(consumer, HandshakeStep::Completed(first));
    assert_eq!(shard.driver.state().leases_of(consumer)[0].position, first + u64::from(SESSION_PACKET_IDS));
}

#[test]
fn a_delayed_message_gets_a_position_behind_those_that_were_sent() {
    let mut shard = Fixture::new();
    let consumer = shard.subscriber("a", "t");
    let delayed = MessageOptions { delay_ms: 1_000, ..with_qos(Qos::AtLeastOnce, 0) };
    shard.publish(consumer, "t", 1, delayed).unwrap();
    shard.send(consumer, "t", 2);

    shard.driver.advance(1_000);
    shard.check();
    assert_eq!(shard.receive(consumer), [2, 1]);
}

#[test]
fn a_restored_session_takes_no_new_message_for_a_repetition() {
    let mut shard = Fixture::new();
    let consumer = shard.subscriber("a", "t");
    shard.publish(consumer, "t", 1, with_qos(Qos::ExactlyOnce, 7)).unwrap();

    // The client has released the identifier after the backup, and now uses it again.
    shard.restore();
    let consumer = shard.connect("a");
    shard.publish(consumer, "t", 2, with_qos(Qos::ExactlyOnce, 7)).unwrap();

    assert_eq!(shard.receive(consumer), [1, 2]);
}
