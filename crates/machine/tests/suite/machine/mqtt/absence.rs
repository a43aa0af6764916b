//! Sessions and shared subscriptions whose clients do not return.

use super::dead_letters::expire_in_a_queue;
use super::fixture::{FAR_BEHIND, Fixture, client_id, limit, with_qos};
use crate::common::{self, Step};
use quorate_machine::MessageOptions;
use quorate_types::mqtt::{Qos, RetainHandling, TOPIC};
use std::time::Duration;

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

/// The client `a` has subscribed and left.
fn with_absent_client(filter: &str, absence_max: Option<Duration>) -> Fixture {
    let mut vhost = Fixture::new();
    let (consumer, _) = vhost.open("a", |request| request.absence_max = absence_max);

    vhost.subscribe(consumer, filter, Qos::AtLeastOnce, RetainHandling::Never);
    vhost.disconnect(consumer);
    vhost
}

fn with_forgotten_session() -> Fixture {
    let mut vhost = with_absent_client("t", Some(DAY));

    vhost.flood("t");
    vhost.run_for(DAY);
    vhost.restart();
    vhost
}

/// Publishes one message, and returns whether the session `a` has missed it.
fn misses(vhost: &mut Fixture) -> bool {
    let missed = vhost.session("a").unwrap().missed;
    let publisher = vhost.connect("publisher");

    let reply = vhost.publish(publisher, "t", 1, with_qos(Qos::AtLeastOnce, 0));
    assert_eq!(common::appended(&reply).refused, []);
    vhost.check();

    vhost.session("a").unwrap().missed > missed
}

#[test]
fn a_session_is_reported_when_it_is_far_behind_and_misses_messages_after_a_day() {
    let mut vhost = with_absent_client("t", Some(DAY));
    let queue = client_id("a").queue_name();
    assert_eq!(vhost.driver.state().absent_mqtt_subscribers().count(), 0);

    vhost.flood("t");
    vhost.run_for(DAY - Duration::from_secs(1));
    assert!(vhost.driver.state().absent_mqtt_subscribers().eq([&queue]));
    assert!(!misses(&mut vhost));

    vhost.run_for(Duration::from_secs(1));
    assert!(misses(&mut vhost));
    assert!(vhost.driver.state().full_mqtt_sessions().eq([&queue]));
    assert_eq!(vhost.session("a").unwrap().waiting, u64::from(FAR_BEHIND) + 1);

    vhost.connect("a");
    assert!(!misses(&mut vhost));
    assert_eq!(vhost.driver.state().absent_mqtt_subscribers().count(), 0);
}

#[test]
fn a_forgotten_session_takes_large_messages_until_it_is_far_behind() {
    let mut vhost = with_absent_client("t", Some(DAY));
    vhost.run_for(DAY);

    let body = vec![0; 12 << 20];
    for _ in 0..8 {
        let (publish, fragment) =
            common::publish_with_bodies(TOPIC, &[("t", 1, MessageOptions::default())], [&body[..]; 2]);
        let step = Step { fragment, ..vhost.driver.step(vhost.node, publish) };
        vhost.driver.run_step(&step).0.unwrap();
    }

    let session = vhost.session("a").unwrap();
    assert_eq!([session.waiting, session.missed], [6, 2]);
}

#[test]
fn a_session_without_a_limit_on_its_absence_misses_nothing() {
    let mut vhost = with_absent_client("t", None);
    vhost.flood("t");
    vhost.run_for(30 * DAY);

    assert!(!misses(&mut vhost));
}

#[test]
fn a_shared_subscription_is_reported_and_misses_nothing() {
    let mut vhost = with_absent_client("$share/workers/t", Some(DAY));
    vhost.run_for(DAY);
    vhost.flood("t");
    vhost.flood("t");

    let reported = Vec::from_iter(vhost.driver.state().absent_mqtt_subscribers());
    assert_eq!(reported.len(), 1);
    assert_eq!(vhost.driver.queue(reported[0].as_str()).stats.counters.ready, 2 * u64::from(FAR_BEHIND));
}

#[test]
fn an_outage_does_not_count_as_absence() {
    let mut vhost = with_absent_client("t", Some(DAY));
    vhost.flood("t");

    // The time until the first tick counts, which is a tenth of the day.
    vhost.driver.time += 7 * 24 * 3_600_000;
    vhost.run_for(21 * HOUR);
    assert!(!misses(&mut vhost));

    vhost.run_for(HOUR);
    assert!(misses(&mut vhost));
}

#[test]
fn a_restore_starts_the_absence_again() {
    let mut vhost = with_forgotten_session();

    vhost.restore();
    vhost.run_for(23 * HOUR);
    assert!(!misses(&mut vhost));

    vhost.run_for(HOUR);
    assert!(misses(&mut vhost));
}

#[test]
fn a_length_limit_replaces_the_rule() {
    let mut vhost = with_forgotten_session();
    vhost.set_policy("a", limit(u64::from(FAR_BEHIND) + 1, "reject-publish"));

    assert_eq!([misses(&mut vhost), misses(&mut vhost)], [false, true]);
}

#[test]
fn a_dead_letter_without_another_route_waits_for_the_client_of_a_forgotten_session() {
    let mut vhost = with_forgotten_session();
    assert_eq!(expire_in_a_queue(&mut vhost, &[1]), 1);

    vhost.connect("a");
    vhost.driver.move_dead_letters();

    let session = vhost.session("a").unwrap();
    assert_eq!([session.waiting + session.unacked, session.missed], [u64::from(FAR_BEHIND) + 1, 0]);
}
