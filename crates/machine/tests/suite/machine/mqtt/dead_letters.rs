//! Policies that give a session dead letters, and their redrive.

use super::fixture::{Fixture, client_id, limit, retaining, with_qos};
use crate::common::{self, reason};
use quorate_machine::{Answer, DeadLetterRange, MessageOptions, RetainedChange};
use quorate_topology::{QueueConfig, Settings};
use quorate_types::mqtt::{Qos, RetainHandling};
use quorate_types::{QueueName, Reason, TopicName};
use std::time::Duration;

const ALL: DeadLetterRange = DeadLetterRange { first: 0, last: u64::MAX };

/// The absent session `a` may have sent message 1. Message 2 has expired, and message 3 waits.
fn with_expired_message(vhost: &mut Fixture, policy: Settings) {
    let publisher = vhost.connect("publisher");
    let consumer = vhost.subscriber("a", "t");
    vhost.set_policy("a", policy);

    let brief = MessageOptions { ttl_ms: 1_000, ..with_qos(Qos::AtLeastOnce, 0) };
    vhost.publish(publisher, "t", 1, brief).unwrap();
    vhost.disconnect(consumer);
    vhost.publish(publisher, "t", 2, brief).unwrap();
    vhost.send(publisher, "t", 3);

    vhost.driver.advance(2_000);
    vhost.restart();
}

fn keeping_dead_letters() -> Settings {
    Settings::new().keep_dead_letters(true)
}

fn redrive(vhost: &mut Fixture) -> u64 {
    match vhost.run(common::redrive(client_id("a").queue_name(), vec![ALL])) {
        Ok(Answer::DeadLetters { messages, .. }) => messages,
        other => panic!("not redriven: {other:?}"),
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
    let mut vhost = Fixture::new();
    with_expired_message(&mut vhost, keeping_dead_letters());

    assert_eq!(redrive(&mut vhost), 1);
    assert_eq!(deliverable(&mut vhost), [1, 3, 2]);
}

#[test]
fn a_redrive_does_not_overfill_a_session() {
    let mut vhost = Fixture::new();
    with_expired_message(&mut vhost, keeping_dead_letters());
    vhost.set_policy("a", limit(1, "drop-head").keep_dead_letters(true));

    let refused = vhost.run(common::redrive(client_id("a").queue_name(), vec![ALL]));

    assert_eq!(reason(&refused), Some(Reason::BacklogFull));
    assert_eq!(deliverable(&mut vhost), [1, 3]);
}

#[test]
fn a_redriven_message_is_not_sent_after_its_filter_was_removed() {
    let mut vhost = Fixture::new();
    with_expired_message(&mut vhost, keeping_dead_letters());
    let consumer = vhost.connect("a");
    vhost.unsubscribe(consumer, "t").unwrap();

    assert_eq!(redrive(&mut vhost), 1);
    assert_eq!(deliverable(&mut vhost), [1, 3]);
}

#[test]
fn a_dead_letter_returns_from_another_queue_to_its_session() {
    let mut vhost = Fixture::new();
    vhost.driver.create_topic(vhost.node, "dead");
    vhost.run(common::create_queue("parked", QueueConfig::default())).unwrap();
    vhost.run(common::bind("dead", "parked", "#")).unwrap();

    let dead_letter_topic = Some(TopicName::parse("dead").unwrap());
    with_expired_message(
        &mut vhost,
        Settings::new().with("dead-letter-exchange", dead_letter_topic.as_ref().map(TopicName::as_str)),
    );
    vhost.driver.move_dead_letters();
    assert_eq!(vhost.driver.queue("parked").stats.counters.ready, 1);

    vhost.run(common::redrive_to_origin(QueueName::parse("parked").unwrap(), vec![ALL])).unwrap();
    assert_eq!(deliverable(&mut vhost), [1, 3, 2]);
}

#[test]
fn the_copy_of_a_replaced_retained_message_can_be_redriven() {
    let mut vhost = Fixture::new();
    let publisher = vhost.connect("publisher");
    for (name, number) in [("t/1", 1), ("t/2", 2)] {
        vhost.publish(publisher, name, number, retaining(RetainedChange::Replace)).unwrap();
    }

    let (consumer, _) = vhost.open("a", |request| request.credit = 1);
    vhost.set_policy("a", keeping_dead_letters().message_ttl(Duration::from_secs(1)));
    vhost.subscribe(consumer, "t/+", Qos::AtLeastOnce, RetainHandling::Always);
    vhost.driver.advance(2_000);

    vhost.publish(publisher, "t/2", 3, retaining(RetainedChange::Replace)).unwrap();
    vhost.compact();

    assert_eq!(redrive(&mut vhost), 1);
    assert_eq!(deliverable(&mut vhost), [1, 3, 2]);
}

/// Lets messages expire in a queue whose dead letters must arrive under the name `t`. Returns how many still wait there.
fn expire_in_a_queue(vhost: &mut Fixture, numbers: &[u64]) -> u64 {
    let publisher = vhost.connect("publisher");
    let source = vhost.subscriber("source", "in");
    vhost.disconnect(source);
    let settings = keeping_dead_letters().message_ttl(Duration::from_secs(1));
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

#[test]
fn the_session_of_a_restricted_user_takes_no_last_copy_of_a_dead_letter() {
    let mut vhost = Fixture::new();
    let (device, _) = vhost.open("a", |request| request.is_restricted = true);
    vhost.subscribe(device, "t", Qos::AtLeastOnce, RetainHandling::Never);

    assert_eq!(expire_in_a_queue(&mut vhost, &[1]), 1);
}

#[test]
fn dead_letters_of_a_session_make_room_instead_of_refusing_new_messages() {
    let mut vhost = Fixture::new();
    with_expired_message(&mut vhost, keeping_dead_letters());

    let config = vhost.driver.state().config_of_queue(client_id("a").queue_name().as_str()).unwrap();
    assert!(!config.dead_letters.keeps_all);
}
