//! Tests the limits on the messages that are leased to a consumer, but not yet sent to it.

use crate::common::{self, Driver};
use quorate_machine::{PublishView, Publishes, PublishesBuilder, Verdict, VhostOp, WindowSize};
use quorate_topology::{BacklogLimit, QueueConfig, QueueKind, WhenFull};
use quorate_types::{ConsumerId, Limits, Reason, SessionId};
use std::time::Duration;

/// The stored size of a message with [`common::BODY`].
const MESSAGE_BYTES: u32 = 14;

/// The size that the node of a test has last asked for.
const LARGEST: WindowSize = WindowSize { messages: u32::MAX, takes_bursts: true };

/// A first window of eight messages, by their number and by their bytes.
fn small_windows() -> [Limits; 2] {
    [
        Limits { unsent_messages_max: 8 * 32, ..Limits::default() },
        Limits { unsent_bytes_max: 8 * MESSAGE_BYTES, ..Limits::default() },
    ]
}

fn vhost_with(limits: Limits, config: QueueConfig) -> (Driver, SessionId) {
    let (mut driver, session) = Driver::vhost_with(limits);

    driver.create_topic(session, "t");
    driver.run_ok(session, common::create_queue("s", config));
    driver.run_ok(session, common::bind("t", "s", "#"));
    (driver, session)
}

fn held(driver: &Driver, consumer: ConsumerId) -> u64 {
    driver.check();
    driver.state().outstanding_of(consumer)
}

#[test]
fn send_window_limits_unsent_messages() {
    for limits in small_windows() {
        for kind in [QueueKind::Shared, QueueKind::KeyOrdered] {
            let (mut driver, session) =
                vhost_with(limits.clone(), QueueConfig { kind, ..Default::default() });
            let (hung, _) = driver.attach(session, 1, "s", 1_000);
            driver.publish(session, "t", &[("a", 100)]);
            assert_eq!(held(&driver, hung), 8);

            let (other, _) = driver.attach(session, 2, "s", 1_000);
            assert!(driver.state().needs_sent_report(other, 0, 4, LARGEST));
            driver.run_ok(session, VhostOp::ReportSent { consumer: other, sent: 4 });
            assert_eq!((held(&driver, hung), held(&driver, other)), (8, 12));

            driver.settle(other, 8, 15, 1, Verdict::Ack);
            assert_eq!(held(&driver, other), 8);
            assert!(!driver.state().needs_sent_report(other, 4, 8, LARGEST));
        }
    }
}

#[test]
fn message_that_exceeds_the_window_is_leased_alone() {
    let (mut driver, session) =
        vhost_with(Limits { unsent_bytes_max: 1, ..Limits::default() }, QueueConfig::default());
    driver.publish(session, "t", &[("a", 3)]);
    let (consumer, _) = driver.attach(session, 1, "s", 1_000);

    for sent in 1..=3 {
        assert_eq!(held(&driver, consumer), sent);
        assert!(driver.state().needs_sent_report(consumer, sent - 1, sent, LARGEST));
        driver.run_ok(session, VhostOp::ReportSent { consumer, sent });
    }
}

#[test]
fn full_queue_does_not_count_on_credit_beyond_the_largest_window() {
    let backlog =
        BacklogLimit { messages_max: Some(2), when_full: WhenFull::RejectPublish, ..Default::default() };

    for (limits, largest) in small_windows().into_iter().zip([8 * 32, 8]) {
        let (mut driver, session) = vhost_with(limits, QueueConfig { backlog, ..Default::default() });
        driver.attach(session, 1, "s", 1_000);

        let (refused, _) = driver.try_publish(session, "t", &[("a", largest + 3)]);
        assert_eq!(refused.unwrap_err().reason(), Reason::BacklogFull);
        driver.publish(session, "t", &[("a", largest - 1)]);
    }
}

#[test]
fn batch_that_needs_a_burst_is_accepted_only_for_a_consumer_that_takes_one() {
    let [limits, _] = small_windows();
    let (mut driver, session) = vhost_with(limits, short_queue(WhenFull::RejectPublish));
    let (consumer, _) = driver.attach(session, 1, "s", 1_000);

    driver.publish(session, "t", &[("a", 100)]);
    assert_eq!((held(&driver, consumer), driver.queue("s").stats.counters.ready), (98, 2));

    driver.settle(consumer, 0, 97, 1, Verdict::Ack);
    for size in [WindowSize { messages: 8, takes_bursts: false }, WindowSize::CLOSED] {
        driver.run_ok(session, VhostOp::ResizeWindow { consumer, sent: 100, size });

        let (refused, _) = driver.try_publish(session, "t", &[("a", 11)]);
        assert_eq!(refused.unwrap_err().reason(), Reason::BacklogFull);
    }
}

fn short_queue(when_full: WhenFull) -> QueueConfig {
    let backlog = BacklogLimit { messages_max: Some(2), when_full, ..Default::default() };

    QueueConfig { backlog, ..Default::default() }
}

/// Publishes as AMQP does, so that a full queue refuses single messages.
fn publish_partly(driver: &mut Driver, session: SessionId, count: u32) {
    let (publish, fragment) = common::publish("t", &[("a", count)]);
    let mut builder = PublishesBuilder::default();
    for view in Publishes::new([&publish]).iter() {
        builder.push(&PublishView { allow_partial: true, ..view });
    }

    let step = common::Step { fragment, ..driver.step(session, VhostOp::Publish(builder.build())) };
    driver.run_step(&step).0.unwrap();
}

#[test]
fn burst_that_a_queue_would_lose_is_leased_beyond_the_window_up_to_a_bound() {
    let without_wait = QueueConfig { ttl: Some(Duration::from_millis(100)), ..Default::default() };

    for (limits, bound) in small_windows().into_iter().zip([8 * 32, 8 * 5]) {
        for config in
            [short_queue(WhenFull::DropOldest), short_queue(WhenFull::RejectPublish), without_wait.clone()]
        {
            let (mut driver, session) = vhost_with(limits.clone(), config);
            let (consumer, _) = driver.attach(session, 1, "s", 1_000);

            publish_partly(&mut driver, session, 30);
            assert!(held(&driver, consumer) >= 28);
            assert_eq!(driver.queue("s").stats.counters.dropped, 0);

            publish_partly(&mut driver, session, 500);
            assert_eq!(held(&driver, consumer), bound);
        }
    }
}

#[test]
fn smaller_window_keeps_its_leases_and_takes_no_burst() {
    let behind = WindowSize { messages: 8, takes_bursts: false };

    for (size, leased) in [(WindowSize::CLOSED, 3), (behind, 8)] {
        let [limits, _] = small_windows();
        let (mut driver, session) = vhost_with(limits, short_queue(WhenFull::DropOldest));
        let (consumer, _) = driver.attach(session, 1, "s", 1_000);
        driver.publish(session, "t", &[("a", 3)]);

        driver.run_ok(session, VhostOp::ResizeWindow { consumer, sent: 0, size });
        driver.publish(session, "t", &[("a", 100)]);
        assert_eq!(held(&driver, consumer), leased);

        driver.run_ok(session, VhostOp::ResizeWindow { consumer, sent: 0, size: LARGEST });
        assert_eq!(held(&driver, consumer), leased + 2);
    }
}

#[test]
fn bursts_of_all_consumers_share_one_bound_on_their_leases() {
    const QUEUES: u64 = 20;
    let [limits, _] = small_windows();
    let (mut driver, session) = Driver::vhost_with(limits);
    driver.create_topic(session, "t");

    let consumers = Vec::from_iter((0..QUEUES).map(|number| {
        let name = format!("s{number}");
        driver.run_ok(session, common::create_queue(&name, short_queue(WhenFull::DropOldest)));
        driver.run_ok(session, common::bind("t", &name, "a"));
        driver.attach(session, number + 1, &name, 1_000).0
    }));

    // No two messages of a queue are neighbours in the topic, so each is a lease.
    for _ in 0..30 {
        driver.publish(session, "t", &[("a", 1), ("b", 1)].repeat(10));
    }

    let leased: u64 = consumers.iter().map(|consumer| held(&driver, *consumer)).sum();
    assert_eq!(leased, QUEUES * 8 + 6 * 8 * 32);
}

#[test]
fn full_queue_leases_only_its_excess_beyond_the_window() {
    for limits in small_windows() {
        for when_full in [WhenFull::DropOldest, WhenFull::RejectPublish] {
            let backlog = BacklogLimit { messages_max: Some(20), when_full, ..Default::default() };
            let (mut driver, session) =
                vhost_with(limits.clone(), QueueConfig { backlog, ..Default::default() });
            publish_partly(&mut driver, session, 20);
            let (hung, _) = driver.attach(session, 1, "s", 1_000);

            publish_partly(&mut driver, session, 8 + 3);

            assert_eq!((held(&driver, hung), driver.queue("s").stats.counters.ready), (8 + 3, 20));
        }
    }
}
