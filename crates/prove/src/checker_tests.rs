//! Tests that the checker detects each kind of violation, and accepts all allowed behaviour.

use super::*;

fn sent(checker: &mut Checker, publisher: u32, count: u64) -> Vec<MessageId> {
    (0..count).map(|_| checker.record_send(publisher).unwrap()).collect()
}

fn seen(id: MessageId, offset: u64, attempt: u32, attachment: u32) -> ObservedDelivery {
    ObservedDelivery { id, offset, attempt, attachment }
}

/// Returns a checker with one exclusive queue and three messages of one publisher, confirmed at offsets 0 to 2.
fn three_confirmed() -> (Checker, Vec<MessageId>) {
    let mut checker = Checker::new(1, &[true]);
    let keys = sent(&mut checker, 0, 3);
    for (offset, &key) in (0..).zip(&keys) {
        checker.record_outcome(key, Outcome::Confirmed { offset: Some(offset) });
    }
    (checker, keys)
}

fn deliver_all(checker: &mut Checker, keys: &[MessageId]) {
    for (offset, &key) in (0..).zip(keys) {
        checker.record_delivery(0, seen(key, offset, 1, 1));
        checker.record_ack(0, key, 1);
        checker.record_stored(key, offset);
    }
}

#[test]
fn faultless_run_has_no_violation() {
    let (mut checker, keys) = three_confirmed();
    assert_eq!(checker.outstanding(), 3);
    deliver_all(&mut checker, &keys);
    assert_eq!(checker.outstanding(), 0);
    let (counts, violations) = checker.finish(false);
    assert_eq!(violations, Violations::default());
    assert_eq!((counts.sent, counts.confirmed, counts.delivered, counts.acked), (3, 3, 3, 3));
}

#[test]
fn missing_confirmed_message_is_lost() {
    let (mut checker, keys) = three_confirmed();
    deliver_all(&mut checker, &keys[..2]);
    let (_, violations) = checker.finish(false);
    assert_eq!((violations.lost_undelivered, violations.lost_stored), (1, 1));
    assert_eq!(violations.lost(), 2);
}

#[test]
fn message_that_one_node_does_not_return_is_lost() {
    let (mut checker, keys) = three_confirmed();
    checker.expect_final_reads(2);
    deliver_all(&mut checker, &keys);
    checker.record_stored(keys[0], 0);
    checker.record_stored(keys[2], 2);
    assert_eq!(checker.finish(false).1, Violations { lost_stored: 1, ..Violations::default() });
}

#[test]
fn delivery_before_the_confirm_counts() {
    let mut checker = Checker::new(1, &[true]);
    let key = checker.record_send(0).unwrap();
    checker.record_delivery(0, seen(key, 0, 1, 1));
    checker.record_outcome(key, Outcome::Confirmed { offset: Some(0) });
    assert_eq!(checker.outstanding(), 0);
}

#[test]
fn message_at_two_offsets_is_stored_twice() {
    let (mut checker, keys) = three_confirmed();
    deliver_all(&mut checker, &keys);
    checker.record_stored(keys[1], 3);
    checker.record_stored(keys[1], 4);
    assert_eq!(checker.finish(false).1, Violations { stored_twice: 1, ..Violations::default() });
}

#[test]
fn two_messages_at_one_offset_clash() {
    let (mut checker, keys) = three_confirmed();
    checker.record_stored(keys[2], 1);
    assert_eq!(checker.violations.offset_clash, 1);
}

#[test]
fn huge_offset_is_a_violation_and_is_not_allocated() {
    let (mut checker, keys) = three_confirmed();
    checker.record_delivery(0, seen(keys[0], u64::MAX - 1, 1, 1));
    assert_eq!(checker.violations.offset_clash, 1);
}

#[test]
fn redelivery_of_an_unacked_message_is_allowed_and_counted() {
    let (mut checker, keys) = three_confirmed();
    checker.record_delivery(0, seen(keys[0], 0, 1, 1));
    checker.record_delivery(0, seen(keys[0], 0, 2, 2));
    checker.record_ack(0, keys[0], 2);
    assert_eq!(checker.counts().redelivered, 1);
    assert_eq!(checker.violations, Violations::default());
}

#[test]
fn older_attempt_that_arrives_after_the_ack_is_allowed() {
    let (mut checker, keys) = three_confirmed();
    checker.record_delivery(0, seen(keys[0], 0, 2, 2));
    checker.record_ack(0, keys[0], 2);
    checker.record_delivery(0, seen(keys[0], 0, 1, 1));
    assert_eq!(checker.violations, Violations::default());
}

#[test]
fn newer_attempt_after_a_committed_ack_is_a_violation() {
    let (mut checker, keys) = three_confirmed();
    deliver_all(&mut checker, &keys);
    checker.record_delivery(0, seen(keys[0], 0, 2, 2));
    checker.record_delivery(0, seen(keys[0], 0, 3, 2));
    assert_eq!(checker.violations.delivered_after_ack, 1, "counted once per message");
}

#[test]
fn ack_committed_after_a_newer_attempt_is_a_violation() {
    let (mut checker, keys) = three_confirmed();
    checker.record_delivery(0, seen(keys[0], 0, 1, 1));
    checker.record_delivery(0, seen(keys[0], 0, 2, 2));
    checker.record_ack(0, keys[0], 1);
    assert_eq!(checker.violations.delivered_after_ack, 1);
}

#[test]
fn one_attempt_for_two_consumers_is_leased_twice() {
    let (mut checker, keys) = three_confirmed();
    checker.record_delivery(0, seen(keys[0], 0, 1, 1));
    checker.record_delivery(0, seen(keys[0], 0, 1, 2));
    assert_eq!(checker.violations.leased_twice, 1);
}

#[test]
fn first_deliveries_of_one_publisher_must_be_in_order() {
    let (mut checker, keys) = three_confirmed();
    for i in [0, 2, 1] {
        checker.record_delivery(0, seen(keys[i], i as u64, 1, 1));
        checker.record_stored(keys[i], i as u64);
    }
    assert_eq!(checker.finish(false).1, Violations { out_of_order: 1, ..Violations::default() });
}

#[test]
fn order_is_checked_only_for_exclusive_queues_and_confirmed_messages() {
    let mut checker = Checker::new(2, &[false, true]);
    let a = sent(&mut checker, 0, 2);
    let b = sent(&mut checker, 1, 2);
    checker.record_outcome(a[0], Outcome::Confirmed { offset: Some(0) });
    checker.record_outcome(a[1], Outcome::Confirmed { offset: Some(1) });
    checker.record_outcome(b[0], Outcome::Unknown);
    checker.record_outcome(b[1], Outcome::Confirmed { offset: Some(2) });
    for (key, offset) in [(a[1], 1), (a[0], 0), (b[1], 2)] {
        checker.record_delivery(0, seen(key, offset, 1, 1));
    }
    for (key, offset) in [(a[0], 0), (b[1], 2), (a[1], 1), (b[0], 3)] {
        checker.record_delivery(1, seen(key, offset, 1, 2));
        checker.record_stored(key, offset);
    }
    assert_eq!(checker.finish(false).1, Violations::default());
}

#[test]
fn refused_message_that_appears_is_a_phantom_and_an_unknown_one_is_not() {
    let mut checker = Checker::new(1, &[true]);
    let keys = sent(&mut checker, 0, 2);
    checker.record_outcome(keys[0], Outcome::Refused);
    checker.record_outcome(keys[1], Outcome::Unknown);
    checker.record_delivery(0, seen(keys[0], 0, 1, 1));
    checker.record_delivery(0, seen(keys[1], 1, 1, 1));
    let (counts, violations) = checker.finish(false);
    assert_eq!(violations, Violations { phantom: 1, ..Violations::default() });
    assert_eq!((counts.refused, counts.unknown), (1, 1));
}

#[test]
fn unsent_message_is_corrupt() {
    let (mut checker, _) = three_confirmed();
    checker.record_delivery(0, seen(MessageId { publisher: 9, sequence: 0 }, 0, 1, 1));
    checker.record_stored(MessageId { publisher: 0, sequence: 99 }, 0);
    checker.record_corruption();
    assert_eq!(checker.violations.corrupt, 3);
}

/// A checker with one message that consumer 2 has acked over AMQP while the consumers 1 to 3 existed.
fn acked_over_amqp() -> (Checker, MessageId) {
    let mut checker = Checker::new(1, &[false]);
    let id = checker.record_send(0).unwrap();
    checker.record_outcome(id, Outcome::Confirmed { offset: None });
    checker.record_stored(id, 0);

    checker.record_amqp_delivery(0, AmqpDelivery { id, is_redelivered: false, attachment: 2 });
    checker.record_amqp_ack(0, id, AmqpAck { attachment: 2, newest_attachment: 3 });
    (checker, id)
}

#[test]
fn amqp_delivery_after_an_ack_is_a_violation_unless_it_can_be_late() {
    for (attachment, expected) in [(1, 0), (2, 1), (3, 0), (4, 1)] {
        let (mut checker, id) = acked_over_amqp();
        checker.record_amqp_delivery(0, AmqpDelivery { id, is_redelivered: true, attachment });

        let violations = Violations { delivered_after_ack: expected, ..Violations::default() };
        assert_eq!(checker.finish(false).1, violations, "consumer {attachment}");
    }
}

#[test]
fn second_amqp_ack_and_second_first_delivery_are_violations() {
    let (mut checker, id) = acked_over_amqp();
    checker.record_amqp_delivery(0, AmqpDelivery { id, is_redelivered: false, attachment: 1 });
    checker.record_amqp_ack(0, id, AmqpAck { attachment: 1, newest_attachment: 3 });

    let violations = Violations { leased_twice: 1, delivered_after_ack: 1, ..Violations::default() };
    assert_eq!(checker.finish(false).1, violations);
}

#[test]
fn second_mqtt_delivery_is_a_duplicate_only_with_qos_2() {
    for is_exactly_once in [false, true] {
        let mut checker = Checker::new(1, &[true]);
        let id = checker.record_send(0).unwrap();

        checker.record_mqtt_delivery(0, id, is_exactly_once);
        checker.record_mqtt_delivery(0, id, is_exactly_once);
        assert_eq!(checker.finish(false).1.duplicates(), u64::from(is_exactly_once));
    }
}
