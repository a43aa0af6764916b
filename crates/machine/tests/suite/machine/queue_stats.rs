//! Tests the rule for queues that are behind, and the other statistics of a queue.

use std::time::Duration;

use crate::common::{Driver, bind, create_queue, delete_queue, discard_queued, queue_name, redrive, topic};
use quorate_machine::{
    ConsumerMode, DeadLetterRange, MessageOptions, Poison, QueuePurpose, QueueStats, Verdict, VhostOp,
};
use quorate_topology::{QueueConfig, QueueKind, QueueType};
use quorate_types::{BEHIND_AFTER, ConsumerId, Millis, SessionId};

const HOUR_MS: u64 = 3_600_000;

/// A virtual host with the topic `t` and its queue `s`.
fn setup() -> (Driver, SessionId) {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "#");
    (driver, session)
}

fn schedule(driver: &mut Driver, session: SessionId, delay_ms: u64) {
    let options = MessageOptions { delay_ms, ..MessageOptions::default() };
    let step = driver.publish_with_step(session, "t", &[("a", 1, options)]);
    driver.run_step(&step).0.unwrap();
}

fn stats(driver: &Driver, name: &str) -> QueueStats {
    driver.state().queue_stats(name).unwrap()
}

/// Age of the oldest ready or leased message, in whole seconds.
fn age_secs(driver: &Driver, name: &str) -> Option<u64> {
    stats(driver, name).oldest_due.map(|due| (driver.time - due.get()) / 1_000)
}

#[test]
fn scheduled_message_ages_from_its_due_time() {
    let (mut driver, session) = setup();
    schedule(&mut driver, session, HOUR_MS);
    driver.advance(5_000);
    schedule(&mut driver, session, HOUR_MS);
    assert_eq!(age_secs(&driver, "s"), None);
    driver.advance(HOUR_MS);
    assert_eq!(age_secs(&driver, "s"), Some(5));
    assert!(driver.queue("s").stats.health.is_parked(driver.machine.now()));

    let (consumer, _) = driver.attach(session, 1, "s", 10);
    assert!(!stats(&driver, "s").is_behind(Millis::new(driver.time)));
    assert!(stats(&driver, "s").is_behind(Millis::new(driver.time + 56_000)));
    assert_eq!(driver.state().leases_of(consumer).len(), 1, "messages with the same delay form one run");
    assert_eq!(age_secs(&driver, "s"), Some(5));
    driver.settle(consumer, 0, 0, 1, Verdict::Ack);
    assert_eq!(age_secs(&driver, "s"), Some(0));
    driver.check();
}

#[test]
fn scheduled_message_does_not_hide_an_older_message_behind_it() {
    let (mut driver, session) = setup();
    schedule(&mut driver, session, HOUR_MS);
    driver.publish(session, "t", &[("a", 1)]);
    driver.advance(HOUR_MS);
    assert_eq!(age_secs(&driver, "s"), Some(3_600));
}

#[test]
fn redriven_dead_letter_ages_from_the_redrive() {
    let (mut driver, session) = setup();
    driver.publish(session, "t", &[("a", 1)]);
    let (consumer, _) = driver.attach(session, 1, "s", 1);
    driver.settle(consumer, 0, 0, 1, Verdict::Reject);
    driver.advance(HOUR_MS);
    assert_eq!((age_secs(&driver, "s"), stats(&driver, "s").health.dead_letters()), (None, 1));
    let numbers = vec![DeadLetterRange { first: 0, last: 0 }];
    driver.run_ok(session, redrive(queue_name("s"), numbers));
    assert_eq!(age_secs(&driver, "s"), Some(0));
    driver.check();
}

#[test]
fn messages_with_different_delays_form_one_run_that_ages_from_its_first_message() {
    let (mut driver, session) = setup();
    for hours in [1, 3, 2, 4] {
        schedule(&mut driver, session, hours * HOUR_MS);
    }
    for age in [0, 3_600, 7_200, 10_800] {
        driver.advance(HOUR_MS);
        assert_eq!(age_secs(&driver, "s"), Some(age), "later messages must not hide a stuck queue");
    }
    let reloaded = driver.reloaded();
    assert_eq!(reloaded.vhost().unwrap().queue_stats("s"), Some(stats(&driver, "s")));

    let (consumer, _) = driver.attach(session, 1, "s", 10);
    assert_eq!(driver.state().leases_of(consumer).len(), 1);
    driver.settle(consumer, 0, 2, 1, Verdict::Ack);
    assert_eq!(age_secs(&driver, "s"), Some(0), "the last message has only just become due");
    driver.check();
}

fn dead_letters_to(name: &str) -> QueueConfig {
    QueueConfig { dead_letter_topic: Some(topic(name)), ..QueueConfig::default() }
}

/// Publishes one message to a new topic `jobs`. Its queue `work` rejects the message into the topic `t`.
fn reject_into_t(driver: &mut Driver, session: SessionId) {
    if driver.state().topic_config("jobs").is_none() {
        driver.create_topic(session, "jobs");
    }
    driver.run_ok(session, create_queue("work", dead_letters_to("t")));
    driver.run_ok(session, bind("jobs", "work", "#"));
    driver.publish(session, "jobs", &[("a", 1)]);
    let (consumer, _) = driver.attach(session, 1, "work", 1);
    driver.settle(consumer, 0, 0, 1, Verdict::Reject);
    driver.move_dead_letters();
}

/// Whether the queue is behind in an hour unless it is parked now, and its numbers of waiting messages and dead letters.
fn backlog(driver: &Driver, name: &str) -> (bool, u64, u64) {
    driver.check();
    let stats = stats(driver, name);
    let behind_from = stats.behind_key(driver.machine.now()).after(BEHIND_AFTER);

    (behind_from < Millis::new(driver.time + HOUR_MS), stats.waiting(), stats.health.dead_letters())
}

/// Creates the topic `later`, and its queue `delay`, whose messages expire into the topic `target` after two hours.
fn create_delay(driver: &mut Driver, session: SessionId, target: &str) {
    let ttl = Some(Duration::from_millis(2 * HOUR_MS));
    let config = QueueConfig { ttl, ..dead_letters_to(target) };

    driver.create_topic(session, "later");
    driver.run_ok(session, create_queue("delay", config));
    driver.run_ok(session, bind("later", "delay", "#"));
}

fn end_delay(driver: &mut Driver) {
    driver.advance(3 * HOUR_MS);
    driver.move_dead_letters();
}

#[test]
fn rejected_message_is_a_dead_letter_whatever_the_bindings_are() {
    let (mut driver, session) = setup();
    reject_into_t(&mut driver, session);
    driver.run_ok(session, delete_queue("work"));
    driver.run_ok(session, bind("jobs", "s", "#"));

    assert_eq!(backlog(&driver, "s"), (false, 0, 1));
    assert_eq!(driver.queue("s").stats.health.purpose, QueuePurpose::DeadLetters);
    assert_eq!(driver.state().dead_letter_topic_names().count(), 0);
}

#[test]
fn dead_letter_does_not_hide_the_ordinary_messages_behind_it() {
    let (mut driver, session) = setup();
    reject_into_t(&mut driver, session);
    driver.publish(session, "t", &[("a", 50)]);

    assert_eq!(backlog(&driver, "s"), (true, 50, 1));
}

#[test]
fn consumer_of_dead_letters_can_be_behind() {
    let (mut driver, session) = setup();
    reject_into_t(&mut driver, session);
    driver.attach(session, 2, "s", 1);

    assert_eq!(backlog(&driver, "s"), (true, 0, 0));
}

#[test]
fn delayed_message_has_not_failed_and_is_not_discarded() {
    let (mut driver, session) = setup();
    create_delay(&mut driver, session, "t");
    driver.publish(session, "t", &[("a", 1)]);
    driver.publish(session, "later", &[("a", 1)]);

    let release = driver.queue("delay").stats.health.next_release.unwrap();
    assert_eq!(backlog(&driver, "delay"), (false, 1, 0));
    assert!(release.get().abs_diff(driver.time + 2 * HOUR_MS) < 1_000);

    end_delay(&mut driver);
    driver.run_ok(session, discard_queued(queue_name("s"), vec![DeadLetterRange::ALL]));
    assert_eq!(backlog(&driver, "s"), (false, 2, 0), "the queue is parked");
    assert_eq!(driver.queue("delay").stats.health.failed, 0);
}

#[test]
fn work_queue_with_the_settings_of_a_delay_queue_is_behind_and_its_messages_fail() {
    let (mut driver, session) = setup();
    create_delay(&mut driver, session, "t");
    driver.attach(session, 1, "delay", 1);
    driver.publish(session, "later", &[("a", 3)]);
    assert_eq!(backlog(&driver, "delay"), (true, 2, 0));

    end_delay(&mut driver);
    assert_eq!(driver.queue("delay").stats.health.purpose, QueuePurpose::Work);
    assert!(driver.queue("delay").stats.health.failed >= 2);
    assert_eq!(backlog(&driver, "s"), (false, 0, driver.queue("s").stats.counters.routed));
}

#[test]
fn queue_that_delays_the_retries_of_a_loop_holds_no_dead_letters() {
    let (mut driver, session) = setup();
    driver.create_topic(session, "jobs");
    create_delay(&mut driver, session, "jobs");
    driver.run_ok(session, bind("t", "delay", "#"));
    reject_into_t(&mut driver, session);

    assert_eq!(backlog(&driver, "delay"), (false, 1, 0));
}

fn purpose(driver: &Driver, name: &str) -> QueuePurpose {
    driver.queue(name).stats.health.purpose
}

/// Attaches a consumer of the queue `delay` in any mode.
fn attach_as(driver: &mut Driver, session: SessionId, mode: ConsumerMode) -> ConsumerId {
    let consumer = ConsumerId { session, number: 9 };
    let queue = queue_name("delay");

    driver.run_ok(
        session,
        VhostOp::Attach { consumer, queue, credit: 10, priority: 0, identity: None, mode, held: Vec::new() },
    );
    consumer
}

#[test]
fn queue_without_any_worker_is_behind_and_its_messages_fail() {
    let (mut driver, session) = setup();
    create_delay(&mut driver, session, "t");
    driver.publish(session, "later", &[("a", 3)]);
    assert_eq!(backlog(&driver, "delay"), (true, 3, 0));

    end_delay(&mut driver);
    assert_eq!(driver.queue("delay").stats.health.failed, 3);
    assert_eq!(backlog(&driver, "s"), (false, 0, 3));

    driver.attach(session, 1, "s", 1);
    assert_eq!(purpose(&driver, "delay"), QueuePurpose::Delay);
}

#[test]
fn queue_delays_only_if_all_of_its_messages_expire() {
    let (mut driver, session) = setup();
    driver.attach(session, 1, "s", 1);
    driver.create_topic(session, "later");
    driver.run_ok(session, create_queue("delay", dead_letters_to("t")));
    driver.run_ok(session, bind("later", "delay", "#"));

    let options = MessageOptions { ttl_ms: HOUR_MS, ..MessageOptions::default() };
    let step = driver.publish_with_step(session, "later", &[("a", 1, options)]);
    driver.run_step(&step).0.unwrap();
    assert_eq!(purpose(&driver, "delay"), QueuePurpose::Delay);

    driver.publish(session, "later", &[("a", 50)]);
    assert_eq!(backlog(&driver, "delay"), (true, 51, 0));
}

#[test]
fn application_that_pulls_makes_a_work_queue_but_a_move_does_not() {
    let cases = [
        (ConsumerMode::Passive, Verdict::Reject, QueuePurpose::Work),
        (ConsumerMode::Passive, Verdict::Ack, QueuePurpose::Work),
        (ConsumerMode::Passive, Verdict::Nack, QueuePurpose::Delay),
        (ConsumerMode::Mover, Verdict::Ack, QueuePurpose::Delay),
    ];

    for (mode, verdict, expected) in cases {
        let (mut driver, session) = setup();
        driver.attach(session, 1, "s", 1);
        create_delay(&mut driver, session, "t");
        driver.publish(session, "later", &[("a", 1)]);

        let consumer = attach_as(&mut driver, session, mode);
        if mode == ConsumerMode::Passive {
            driver.run_ok(session, VhostOp::Pull { consumer });
        }
        driver.settle(consumer, 0, 0, 1, verdict);
        driver.run_ok(session, VhostOp::Detach { consumer, written: 1, is_lost: false });

        assert_eq!(purpose(&driver, "delay"), expected, "{mode:?} {verdict:?}");
    }
}

#[test]
fn delay_queue_without_a_destination_is_a_dead_end() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "paid");
    driver.attach(session, 1, "s", 1);

    for (routing_key, expected) in
        [("paid", QueuePurpose::Delay), ("payed", QueuePurpose::DeadEnd), ("again", QueuePurpose::DeadEnd)]
    {
        let config = QueueConfig {
            ttl: Some(Duration::from_secs(1)),
            dead_letter_routing_key: Some(routing_key.parse().unwrap()),
            ..dead_letters_to("t")
        };
        driver.run_ok(session, create_queue("delay", config));
        driver.run_ok(session, bind("t", "delay", "again"));

        assert_eq!(purpose(&driver, "delay"), expected, "{routing_key}");
        driver.run_ok(session, delete_queue("delay"));
    }
}

#[test]
fn reader_of_a_stream_is_behind_only_while_it_has_no_credit_and_acks_nothing() {
    let (mut driver, session) = setup();
    driver.run_ok(
        session,
        create_queue("reader", QueueConfig { queue_type: QueueType::StreamReader, ..QueueConfig::default() }),
    );
    driver.run_ok(session, bind("t", "reader", "#"));
    driver.publish(session, "t", &[("a", 3)]);
    driver.advance(HOUR_MS);

    let (consumer, _) = driver.attach(session, 1, "reader", 2);
    driver.advance(90_000);
    assert_eq!((age_secs(&driver, "reader"), driver.topic_view("t").unacked), (Some(90), 2));

    driver.settle(consumer, 0, 0, 1, Verdict::Ack);
    assert_eq!(age_secs(&driver, "reader"), Some(0));
    driver.settle(consumer, 1, 1, 1, Verdict::Ack);
    assert_eq!(age_secs(&driver, "reader"), None);
}

#[test]
fn activity_is_counted_and_survives_a_restart() {
    let (mut driver, session) = setup();
    driver.publish(session, "t", &[("a", 4)]);
    let (consumer, _) = driver.attach(session, 1, "s", 4);
    driver.advance(20_000);
    driver.settle(consumer, 0, 1, 1, Verdict::Ack);
    driver.settle(consumer, 2, 2, 1, Verdict::Reject);
    driver.settle(consumer, 3, 3, 1, Verdict::Nack);

    let activity = driver.reloaded().vhost().unwrap().queue(&queue_name("s")).unwrap().activity;
    let counts = activity.intervals.iter().map(|(_, counts)| {
        [counts.routed, counts.acked, counts.redelivered, counts.failed(QueuePurpose::Work)]
    });
    assert_eq!(Vec::from_iter(counts), [[4, 0, 0, 0], [0, 2, 1, 1]]);
}

#[test]
fn credit_of_standby_consumers_does_not_count() {
    let (mut driver, session) = setup();
    let config = QueueConfig { kind: QueueKind::Failover, ..QueueConfig::default() };
    driver.run_ok(session, create_queue("failover", config));
    for (number, name, credit) in [(1, "s", 3), (2, "s", 5), (3, "failover", 3), (4, "failover", 5)] {
        driver.attach(session, number, name, credit);
    }
    assert_eq!(["s", "failover"].map(|name| driver.queue(name).stats.credit), [8, 3]);
}

#[test]
fn message_is_poison_from_its_fifth_failure_until_it_leaves_the_queue() {
    let (mut driver, session) = setup();
    let poison = |driver: &Driver| stats(driver, "s").health.poison;
    driver.publish(session, "t", &[("a", 2)]);
    let (consumer, _) = driver.attach(session, 1, "s", 2);

    for attempt in 1..=5 {
        assert_eq!(poison(&driver), Poison::default());
        driver.settle(consumer, 0, 1, attempt, Verdict::Nack);
    }
    assert_eq!(poison(&driver), Poison { messages: 2, failures: 5 });
    assert_eq!(driver.reloaded().vhost().unwrap().queue_stats("s"), Some(stats(&driver, "s")));

    driver.settle(consumer, 0, 0, 6, Verdict::Ack);
    assert_eq!(poison(&driver), Poison { messages: 1, failures: 5 });
    driver.settle(consumer, 1, 1, 6, Verdict::Reject);
    assert_eq!(poison(&driver), Poison::default());
    driver.check();
}
