//! Tests the limits on the messages that are leased to a consumer, but not yet sent to it.

use crate::common::{self, Driver};
use quorate_machine::{Verdict, VhostOp};
use quorate_topology::{BacklogLimit, QueueConfig, QueueKind, WhenFull};
use quorate_types::{ConsumerId, Limits, Reason, SessionId};

/// The stored size of a message with [`common::BODY`].
const MESSAGE_BYTES: u32 = 14;

/// A window of eight messages, by their number and by their bytes.
fn small_windows() -> [Limits; 2] {
    [
        Limits { unsent_messages_max: 8, ..Limits::default() },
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
            assert!(driver.state().needs_sent_report(other, 0, 4));
            driver.run_ok(session, VhostOp::ReportSent { consumer: other, sent: 4 });
            assert_eq!((held(&driver, hung), held(&driver, other)), (8, 12));

            driver.settle(other, 8, 15, 1, Verdict::Ack);
            assert_eq!(held(&driver, other), 8);
            assert!(!driver.state().needs_sent_report(other, 4, 8));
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
        assert!(driver.state().needs_sent_report(consumer, sent - 1, sent));
        driver.run_ok(session, VhostOp::ReportSent { consumer, sent });
    }
}

#[test]
fn full_queue_does_not_count_on_credit_beyond_the_window() {
    let backlog =
        BacklogLimit { messages_max: Some(2), when_full: WhenFull::RejectPublish, ..Default::default() };

    for limits in small_windows() {
        let (mut driver, session) = vhost_with(limits, QueueConfig { backlog, ..Default::default() });
        driver.attach(session, 1, "s", 1_000);

        let (refused, _) = driver.try_publish(session, "t", &[("a", 11)]);
        assert_eq!(refused.unwrap_err().reason(), Reason::BacklogFull);
        driver.publish(session, "t", &[("a", 7)]);
    }
}
