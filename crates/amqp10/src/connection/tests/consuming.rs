use super::harness::{Harness, deliveries, encode, settle, stored, stored_with_skeleton};
use crate::codec::{Attach, Detach, Flow, Outcome, settle_mode};
use quorate_amqp::{Deliveries, Protocol, Reply, SKELETON_FORMAT};
use quorate_types::ConsumerId;
use std::time::Duration;

/// A consumer on link 0 with this credit.
fn consumer(attach: Attach<'_>, credit: u32) -> (Harness, ConsumerId) {
    let mut harness = Harness::open();
    let consumer = harness.attach_receiver(attach);

    harness.send(harness.flow(0, 0, credit));
    assert_eq!(harness.requests(), [format!("credit {credit}")]);
    (harness, consumer)
}

/// A consumer that has used up its credit for the positions 10 to 13.
fn full_consumer() -> (Harness, ConsumerId) {
    let (mut harness, consumer) = consumer(Attach::default(), 4);

    assert!(harness.connection.deliver(0, consumer, &deliveries(10, 4)));
    harness.output();
    (harness, consumer)
}

#[test]
fn outcomes_become_verdicts() {
    let (mut harness, _) = full_consumer();
    let failed = Outcome::Modified { delivery_failed: true, undeliverable_here: false };

    for (id, outcome) in (0..).zip([Outcome::Accepted, Outcome::Rejected(None), failed, Outcome::Released]) {
        harness.send(settle(id, id, outcome));
    }

    assert_eq!(
        harness.requests(),
        ["credit 0", "consumer 0: Ack 10..=10, Reject 11..=11, Nack 12..=12, Return 13..=13"]
    );
}

#[test]
fn higher_credit_follows_the_settlements() {
    let (mut harness, _) = full_consumer();

    harness.connection.receive(
        &[encode(harness.flow(0, 4, 9), &[]), encode(settle(0, 1, Outcome::Released), &[])].concat(),
    );

    assert_eq!(harness.requests(), ["consumer 0: Return 10..=11", "credit 11"]);
}

#[test]
fn messages_in_flight_use_up_new_credit() {
    let (mut harness, consumer) = full_consumer();

    harness.send(harness.flow(0, 1, 5));
    assert_eq!(harness.connection.link_credit(0, consumer), Some(2));

    harness.send(harness.flow(0, 1, 2));
    assert_eq!(harness.connection.link_credit(0, consumer), Some(0));
}

#[test]
fn range_may_span_links_and_wrap_around() {
    let (mut harness, _) = full_consumer();
    let other = harness.attach_receiver(Attach { handle: 1, ..Attach::default() });
    harness.send(harness.flow(1, 0, 2));
    harness.connection.deliver(0, other, &deliveries(20, 2));
    harness.requests();

    harness.send(settle(u32::MAX - 1, 0, Outcome::Accepted));
    assert_eq!(harness.requests(), ["credit 3", "consumer 0: Ack 10..=10"]);

    harness.send(settle(3, u32::MAX, Outcome::Accepted));
    assert_eq!(
        harness.requests(),
        ["credit 2", "consumer 0: Ack 13..=13", "credit 0", "consumer 1: Ack 20..=21"]
    );
}

#[test]
fn settled_deliveries_lower_the_credit_before_their_ack() {
    let (mut harness, consumer) =
        consumer(Attach { snd_settle_mode: Some(settle_mode::SETTLED), ..Attach::default() }, 5);

    harness.connection.deliver(0, consumer, &deliveries(10, 2));

    assert_eq!(harness.requests(), ["credit 3", "consumer 0: AutoAck 10..=11"]);
}

#[test]
fn drain_waits_for_earlier_requeues_and_ends_the_credit() {
    let (mut harness, consumer) = full_consumer();
    harness.send(settle(0, 0, Outcome::Released));
    harness.send(Flow { drain: true, ..harness.flow(0, 4, 6) });
    assert_eq!(harness.requests(), ["credit 3", "consumer 0: Return 10..=10"]);

    harness.connection.answered(Ok(Vec::new()));
    assert_eq!(harness.requests(), ["drain 1", "credit 9"]);

    assert_eq!(harness.connection.withdraw_credit(0, consumer, 1), Some(3));
    assert_eq!(harness.connection.link_credit(0, consumer), Some(6));
    assert!(harness.output().is_empty());

    harness.connection.drained(0, consumer, 1, 0);
    assert_eq!(harness.output(), ["flow 10+0"]);
}

#[test]
fn earlier_drain_does_not_end_a_later_one() {
    let (mut harness, consumer) = consumer(Attach::default(), 1);
    harness.send(Flow { drain: true, ..harness.flow(0, 0, 1) });
    harness.send(Flow { drain: true, ..harness.flow(0, 0, 2) });

    harness.connection.drained(0, consumer, 1, 0);
    assert!(harness.output().is_empty());

    harness.connection.drained(0, consumer, 2, 0);
    assert_eq!(harness.output(), ["flow 2+0"]);
}

#[test]
fn closed_window_delays_the_rest_of_a_message_and_the_end_of_a_drain() {
    let (mut harness, consumer) = consumer(Attach::default(), 2);
    harness.send(Flow { incoming_window: 1, drain: true, ..harness.flow(0, 0, 2) });

    harness.connection.deliver(0, consumer, &Deliveries { messages: vec![stored(600)], ..deliveries(0, 0) });
    harness.connection.drained(0, consumer, 1, 0);
    assert_eq!(harness.output(), ["transfer 0 more"]);
    assert_eq!(harness.connection.room(0, consumer), Some(0));

    harness.send(Flow { handle: None, ..harness.flow(0, 0, 0) });
    assert_eq!(harness.output(), ["transfer 0", "flow 2+0"]);
}

#[test]
fn message_above_the_size_limit_of_the_link_keeps_its_attempt() {
    let (mut harness, consumer) = consumer(Attach { max_message_size: Some(300), ..Attach::default() }, 3);

    harness.connection.deliver(
        0,
        consumer,
        &Deliveries { messages: vec![stored(1), stored(300), stored(1)], ..deliveries(0, 0) },
    );

    assert_eq!(harness.output(), ["transfer 0", "detach amqp:link:message-size-exceeded"]);
    assert_eq!(harness.requests(), ["consumer 0: Release 1..=2", "detach"]);
}

#[test]
fn message_with_a_newer_skeleton_ends_the_link_and_stays_in_its_queue() {
    let (mut harness, consumer) = consumer(Attach::default(), 3);
    let messages = vec![stored(1), stored_with_skeleton(&[SKELETON_FORMAT + 1], 1), stored(1)];

    harness.connection.deliver(0, consumer, &Deliveries { messages, ..deliveries(0, 0) });

    assert_eq!(harness.output(), ["transfer 0", "detach amqp:not-implemented"]);
    assert_eq!(harness.requests(), ["consumer 0: Release 1..=2", "detach"]);
}

#[test]
fn detach_is_answered_when_the_messages_are_requeued() {
    let (mut harness, consumer) = full_consumer();

    harness.send(Detach::default());
    assert_eq!(harness.requests(), ["detach"]);
    assert!(!harness.connection.deliver(0, consumer, &deliveries(14, 1)));
    assert!(harness.output().is_empty());

    harness.connection.replied(0, Ok(Reply::Done));
    harness.send(settle(0, 3, Outcome::Accepted));
    assert_eq!(harness.output(), ["detach"]);
    assert!(harness.requests().is_empty());
}

#[test]
fn link_is_closed_after_the_consumer_timeout() {
    let (mut harness, _) = full_consumer();

    for (seconds, expected) in [(5, &[][..]), (8, &["detach amqp:precondition-failed"])] {
        harness.connection.tick(Duration::from_secs(seconds));
        harness.connection.check_ack_timeouts(&|_| Some(Duration::from_secs(8)));
        assert_eq!(harness.output(), expected);
    }
}
