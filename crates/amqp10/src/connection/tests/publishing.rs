use super::harness::{Harness, appended, encode, message, settle};
use crate::codec::{Attach, Close, Detach, End, Outcome, Transfer};
use quorate_amqp::{Block, Closing, Protocol, ReplyCode};
use quorate_machine::{Appended, Discarded};
use quorate_types::Reason;

const SHORTAGE: Option<Block> = Some(Block { reason: Reason::DiskLow, allows_settling_commits: true });

fn publisher() -> Harness {
    let mut harness = Harness::open();

    harness.attach_sender(0, Some("/exchanges/x/key"));
    harness
}

#[test]
fn each_message_gets_its_outcome_only_after_the_answer() {
    let mut harness = publisher();

    (0..5).for_each(|id| harness.publish(id, b"m"));
    assert_eq!(harness.requests(), ["publish 5"]);
    assert!(harness.output().is_empty());

    let one = |first| vec![Discarded { first, count: 1 }];
    harness.connection.answered(Ok(vec![Ok(Appended { discarded: one(2), refused: one(3), ..appended(5) })]));
    assert_eq!(
        harness.output(),
        ["Accepted 0..=1", "Released 2..=2", "Rejected amqp:resource-limit-exceeded 3..=3", "Accepted 4..=4"]
    );
}

#[test]
fn message_with_an_unknown_outcome_gets_none() {
    let mut harness = publisher();
    harness.publish(0, b"m");
    harness.requests();

    harness.connection.abort(ReplyCode::ConnectionForced.because("no quorum"));

    assert_eq!(harness.output(), ["close amqp:connection:forced"]);
}

#[test]
fn detach_is_answered_after_the_outcomes_of_its_link() {
    let mut harness = publisher();
    harness.publish(0, b"m");
    harness.send(Detach::default());
    assert_eq!(harness.requests(), ["publish 1"]);

    harness.connection.answered(Ok(vec![Ok(appended(1))]));

    assert_eq!(harness.output(), ["Accepted 0..=0", "detach"]);
}

#[test]
fn split_message_is_published_once_and_an_aborted_one_never() {
    let mut harness = publisher();
    let encoded = message(b"split");
    let start =
        |id| encode(Transfer { delivery_id: Some(id), more: true, ..Transfer::default() }, &encoded[..4]);

    harness.connection.receive(&start(0));
    harness.send(Transfer { aborted: Some(true), ..Transfer::default() });
    harness.connection.receive(&start(1));
    harness.connection.receive(&encode(Transfer::default(), &encoded[4..]));

    assert_eq!(harness.requests(), ["publish 1"]);
    harness.connection.answered(Ok(vec![Ok(appended(1))]));
    assert_eq!(harness.output(), ["Accepted 1..=1"]);
}

#[test]
fn publish_follows_an_earlier_ack_and_its_lower_credit() {
    let mut harness = publisher();
    harness.connection.context.operations.allow_acks_in_batches();
    let consumer = harness.attach_receiver(Attach { handle: 1, ..Attach::default() });
    harness.send(harness.flow(1, 0, 1));
    harness.connection.deliver(0, consumer, &super::deliveries(7, 1));
    harness.publish(0, b"m");
    harness.requests();

    harness.send(settle(0, 0, Outcome::Accepted));
    harness.publish(1, b"m");

    assert_eq!(harness.requests(), ["credit 0", "acks of 1 consumer(s) and publish 1"]);
}

#[test]
fn shortage_holds_messages_and_credit_but_no_settlement() {
    let mut harness = publisher();
    let consumer = harness.attach_receiver(Attach { handle: 1, ..Attach::default() });
    harness.send(harness.flow(1, 0, 1));
    harness.connection.deliver(0, consumer, &super::deliveries(7, 1));
    harness.requests();
    harness.output();

    harness.connection.set_blocked(SHORTAGE);
    (0..2_100).for_each(|id| harness.publish(id, b"m"));
    harness.send(settle(0, 0, Outcome::Accepted));
    assert!(harness.connection.wants_input());
    assert_eq!(harness.requests(), ["credit 0", "consumer 1: Ack 7..=7"]);
    assert!(harness.output().is_empty());

    harness.connection.set_blocked(None);
    assert_eq!(harness.requests(), ["publish 1000", "publish 1000", "publish 100"]);
    assert_eq!(harness.output(), ["flow 2100+4096"]);
}

#[test]
fn window_is_closed_while_a_shortage_holds_many_bytes() {
    let mut harness = publisher();

    harness.connection.set_blocked(SHORTAGE);
    (0..11).for_each(|id| harness.publish(id, &[0; 100_000]));
    assert_eq!(harness.output(), ["window closed"]);

    harness.connection.set_blocked(None);
    assert_eq!(harness.output(), ["window open"]);
}

#[test]
fn message_without_credit_closes_its_link() {
    let mut harness = publisher();
    harness.connection.set_blocked(SHORTAGE);

    (0..4_100).for_each(|id| harness.publish(id, b"m"));

    assert_eq!(harness.output(), ["detach amqp:link:transfer-limit-exceeded"]);
}

#[test]
fn orderly_end_waits_for_held_messages_that_get_no_outcome() {
    let detach = Detach { closed: true, ..Detach::default() };
    let settled = Transfer { delivery_id: Some(0), settled: true, ..Transfer::default() };

    for end in [encode(detach, &[]), encode(End::default(), &[]), encode(Close::default(), &[])] {
        let mut harness = publisher();
        harness.connection.set_blocked(SHORTAGE);

        harness.connection.receive(&encode(settled, &message(b"m")));
        harness.connection.receive(&end);
        assert!(harness.requests().is_empty() && harness.output().is_empty());

        harness.connection.set_blocked(None);
        assert_eq!(harness.requests(), ["publish 1"]);
    }
}

#[test]
fn detach_does_not_wait_for_held_messages_that_lack_their_outcome() {
    let mut harness = publisher();
    harness.connection.set_blocked(SHORTAGE);

    harness.publish(0, b"m");
    harness.send(Detach { closed: true, ..Detach::default() });

    assert_eq!(harness.output(), ["detach"]);
}

#[test]
fn incomplete_messages_may_fill_their_limit() {
    let mut harness = Harness::open();
    let piece = vec![0; 100_000];

    for handle in 0..7 {
        let transfer = Transfer { handle, delivery_id: Some(handle), more: true, ..Transfer::default() };
        harness.attach_sender(handle, None);
        (0..90).for_each(|_| harness.connection.receive(&encode(transfer, &piece)));

        assert!(harness.output().is_empty());
    }
}
