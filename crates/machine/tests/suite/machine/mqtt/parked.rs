//! Messages that wait in their session for a corrected permission.

use super::fixture::{Fixture, limit};
use quorate_machine::{MqttOp, PermissionsChecksum, SESSION_PACKET_IDS, Verdict};
use quorate_topology::Settings;
use quorate_types::mqtt::{Qos, RetainHandling};
use quorate_types::{ConsumerId, Limits};
use std::time::Duration;

const MISTAKE: PermissionsChecksum = PermissionsChecksum(1);
const CORRECTED: PermissionsChecksum = PermissionsChecksum(2);

fn send_and_park(vhost: &mut Fixture, consumer: ConsumerId, numbers: std::ops::Range<u64>) {
    for number in numbers {
        vhost.send(consumer, "t", number);
        vhost.held(consumer).iter().for_each(|held| vhost.settle(consumer, held, Verdict::Park(MISTAKE)));
    }
}

fn unpark(vhost: &mut Fixture, consumer: ConsumerId) {
    while let Some(op) = vhost.driver.state().mqtt_unpark(consumer, CORRECTED) {
        vhost.run(op).unwrap();
    }
    vhost.check();
}

fn sessions_with_parked_messages(vhost: &Fixture) -> usize {
    vhost.driver.state().mqtt_sessions_with_parked_messages().count()
}

#[test]
fn parked_messages_hold_back_no_others_and_return_in_order_as_first_attempts() {
    let mut vhost = Fixture::with_limits(Limits { transitions_max: 3, ..Limits::default() });
    let consumer = vhost.subscriber("a", "t");
    send_and_park(&mut vhost, consumer, 0..8);

    vhost.send(consumer, "t", 8);
    assert_eq!(vhost.receive(consumer), [8]);
    vhost.run_for(Duration::from_secs(600));
    assert_eq!((vhost.receive(consumer), sessions_with_parked_messages(&vhost)), (vec![], 1));

    vhost.restore();
    let consumer = vhost.connect("a");
    unpark(&mut vhost, consumer);

    assert!(vhost.held(consumer).iter().all(|held| held.attempt == 1));
    assert_eq!(vhost.receive(consumer), Vec::from_iter(0..8));
    assert_eq!(sessions_with_parked_messages(&vhost), 0);
}

#[test]
fn parked_messages_stay_within_the_limits_of_their_session() {
    let cases = [
        (limit(2, "drop-head"), vec![3, 4]),
        (limit(2, "reject-publish"), vec![3, 4]),
        (Settings::new().message_ttl(Duration::from_secs(5)), vec![]),
    ];

    for (policy, left) in cases {
        let mut vhost = Fixture::new();
        let consumer = vhost.subscriber("a", "t");
        vhost.set_policy("a", policy);
        send_and_park(&mut vhost, consumer, 0..5);

        vhost.run_for(Duration::from_secs(10));
        unpark(&mut vhost, consumer);
        assert_eq!(vhost.receive(consumer), left);
    }
}

#[test]
fn full_session_gives_up_parked_messages_before_it_misses_others() {
    let mut vhost = Fixture::new();
    let consumer = vhost.subscriber("a", "t");
    let publisher = vhost.connect("b");
    send_and_park(&mut vhost, consumer, 0..3);

    // The limit itself removes nothing, as its preview says.
    vhost.set_policy("a", limit(1, "reject-publish"));
    vhost.set_policy("a", limit(3, "reject-publish"));

    vhost.send(publisher, "t", 3);
    assert_eq!(vhost.receive(consumer), [3]);
    assert_eq!(vhost.session("a").map(|session| (session.waiting, session.missed)), Some((2, 1)));

    vhost.disconnect(consumer);
    (4..9).for_each(|number| vhost.send(publisher, "t", number));
    assert_eq!(vhost.session("a").map(|session| (session.waiting, session.missed)), Some((3, 5)));

    let consumer = vhost.connect("a");
    assert_eq!(vhost.receive(consumer), [4, 5, 6]);
}

#[test]
fn parked_messages_are_offered_again_only_with_other_permissions() {
    let is_offered = |vhost: &Fixture, consumer| {
        [MISTAKE, CORRECTED]
            .map(|permissions| vhost.driver.state().mqtt_unpark(consumer, permissions).is_some())
    };

    let mut vhost = Fixture::new();
    let consumer = vhost.subscriber("a", "t");
    send_and_park(&mut vhost, consumer, 0..2);
    vhost.restore();
    vhost.restart();

    let consumer = vhost.connect("a");
    assert_eq!(is_offered(&vhost, consumer), [false, true]);

    // Each of the two may now allow a message that the other has forbidden.
    vhost.send(consumer, "t", 2);
    vhost.held(consumer).iter().for_each(|held| vhost.settle(consumer, held, Verdict::Park(CORRECTED)));
    assert_eq!(is_offered(&vhost, consumer), [true, true]);

    unpark(&mut vhost, consumer);
    vhost.held(consumer).iter().for_each(|held| vhost.settle(consumer, held, Verdict::Park(MISTAKE)));
    assert_eq!(is_offered(&vhost, consumer), [false, true]);

    vhost.delete("a").unwrap();
    vhost.check();
}

#[test]
fn parked_message_with_qos_2_moves_to_the_end_if_a_later_one_has_its_identifier() {
    let mut vhost = Fixture::new();
    let consumer = vhost.connect("a");
    vhost.subscribe(consumer, "t", Qos::ExactlyOnce, RetainHandling::default());
    send_and_park(&mut vhost, consumer, 0..1);
    let to_end = |vhost: &Fixture| vhost.driver.state().mqtt_unpark(consumer, CORRECTED);
    assert_eq!(to_end(&vhost), Some(MqttOp::Unpark { consumer, to_end: false }));

    let session = consumer.session;
    for _ in 0..4 {
        vhost.driver.publish(
            session,
            quorate_types::mqtt::TOPIC,
            &[("t", u32::from(SESSION_PACKET_IDS) / 4)],
        );
    }
    assert_eq!(to_end(&vhost), Some(MqttOp::Unpark { consumer, to_end: true }));
}
