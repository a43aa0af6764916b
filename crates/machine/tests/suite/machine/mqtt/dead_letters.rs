//! Dead letters that leave a session or enter one, and their redrive.

use super::fixture::{Fixture, client_id, limit, retaining, with_qos};
use crate::common::{self, reason};
use quorate_machine::{Answer, DeadLetterRange, MessageOptions, RetainedChange};
use quorate_topology::Settings;
use quorate_types::Reason;
use quorate_types::mqtt::{Qos, RetainHandling};
use std::time::Duration;

/// Creates the queue `parked`, and returns a policy that sends dead letters there.
fn parking(vhost: &mut Fixture) -> Settings {
    vhost.driver.create_topic(vhost.node, "dead");
    vhost.driver.subscribe(vhost.node, "parked", "dead", "#");

    Settings::new().dead_letter_exchange("dead")
}

/// The absent session `a` may have sent message 1. Message 2 has expired into `parked`, and message 3 waits.
fn with_expired_message() -> Fixture {
    let mut vhost = Fixture::new();
    let publisher = vhost.connect("publisher");
    let consumer = vhost.subscriber("a", "t");
    let policy = parking(&mut vhost);
    vhost.set_policy("a", policy);

    let brief = MessageOptions { ttl_ms: 1_000, ..with_qos(Qos::AtLeastOnce, 0) };
    vhost.publish(publisher, "t", 1, brief).unwrap();
    vhost.disconnect(consumer);
    vhost.publish(publisher, "t", 2, brief).unwrap();
    vhost.send(publisher, "t", 3);

    vhost.driver.advance(2_000);
    vhost.restart();
    vhost.driver.move_dead_letters();
    vhost
}

fn redrive(vhost: &mut Fixture) -> Result<u64, Reason> {
    match vhost.run(common::redrive_to_origin(common::queue_name("parked"), vec![DeadLetterRange::ALL])) {
        Ok(Answer::DeadLetters { messages, .. }) => Ok(messages),
        refused => Err(reason(&refused).unwrap()),
    }
}

/// Resumes the session, and returns the numbers of the messages that its filters ask for.
fn deliverable(vhost: &mut Fixture) -> Vec<u64> {
    vhost.restart();
    let consumer = vhost.connect("a");

    vhost.held(consumer).iter().filter(|held| held.matched.is_some()).map(|held| held.number).collect()
}

#[test]
fn a_redriven_message_follows_the_others_of_its_session() {
    let mut vhost = with_expired_message();

    assert_eq!(redrive(&mut vhost), Ok(1));
    assert_eq!(deliverable(&mut vhost), [1, 3, 2]);
}

#[test]
fn a_redrive_does_not_overfill_a_session() {
    let mut vhost = with_expired_message();
    vhost.set_policy("a", limit(1, "drop-head"));

    assert_eq!(redrive(&mut vhost), Err(Reason::BacklogFull));
    assert_eq!(deliverable(&mut vhost), [1, 3]);
}

#[test]
fn a_redriven_message_is_not_sent_after_its_filter_was_removed() {
    let mut vhost = with_expired_message();
    let consumer = vhost.connect("a");
    vhost.unsubscribe(consumer, "t").unwrap();

    assert_eq!(redrive(&mut vhost), Ok(1));
    assert_eq!(deliverable(&mut vhost), [1, 3]);
}

#[test]
fn the_copy_of_a_replaced_retained_message_can_be_redriven() {
    let mut vhost = Fixture::new();
    let publisher = vhost.connect("publisher");
    for (name, number) in [("t/1", 1), ("t/2", 2)] {
        vhost.publish(publisher, name, number, retaining(RetainedChange::Replace)).unwrap();
    }

    let (consumer, _) = vhost.open("a", |request| request.credit = 1);
    let policy = parking(&mut vhost);
    vhost.set_policy("a", policy.message_ttl(Duration::from_secs(1)));
    vhost.subscribe(consumer, "t/+", Qos::AtLeastOnce, RetainHandling::Always);
    vhost.driver.advance(2_000);
    vhost.driver.move_dead_letters();

    vhost.publish(publisher, "t/2", 3, retaining(RetainedChange::Replace)).unwrap();
    vhost.compact();

    assert_eq!(redrive(&mut vhost), Ok(1));
    assert_eq!(deliverable(&mut vhost), [1, 3, 2]);
}

/// Lets messages expire in a queue whose dead letters must arrive under the name `t`. Returns how many still wait there.
pub(super) fn expire_in_a_queue(vhost: &mut Fixture, numbers: &[u64]) -> u64 {
    let publisher = vhost.connect("publisher");
    let source = vhost.subscriber("source", "in");
    vhost.disconnect(source);
    let settings = Settings::new()
        .overflow("reject-publish")
        .dead_letter_strategy("at-least-once")
        .message_ttl(Duration::from_secs(1));
    vhost.set_policy(
        "source",
        settings.with("dead-letter-exchange", Some("amq.topic")).with("dead-letter-routing-key", Some("t")),
    );

    numbers.iter().for_each(|number| vhost.send(publisher, "in", *number));
    vhost.driver.advance(2_000);
    vhost.driver.move_dead_letters();
    vhost.driver.queue(client_id("source").queue_name().as_str()).stats.counters.dead
}

#[test]
fn a_full_session_misses_a_dead_letter_only_if_another_stores_it() {
    for has_other in [false, true] {
        let mut vhost = Fixture::new();
        let full = vhost.subscriber("full", "t");
        vhost.disconnect(full);
        vhost.set_policy("full", limit(1, "reject-publish"));
        let other = vhost.subscriber("other", if has_other { "t" } else { "u" });

        let waiting = expire_in_a_queue(&mut vhost, &[1, 2, 3]);
        assert_eq!((waiting, vhost.receive(other).len()), if has_other { (0, 3) } else { (2, 0) });
    }
}
