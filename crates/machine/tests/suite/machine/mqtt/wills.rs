//! When wills are published, and in which order.

use super::fixture::{Fixture, client_id, retaining, with_qos};
use crate::common::Step;
use quorate_machine::{Answer, Envelope, MqttOp, Op, Origin, RetainedChange};
use quorate_types::mqtt::Qos;
use quorate_types::{ConsumerId, Limits};

fn connect_with_will(vhost: &mut Fixture, number: u64, delay_secs: u64) -> ConsumerId {
    let will = vhost.will("gone", number, with_qos(Qos::AtLeastOnce, 0), delay_secs);

    vhost.open("device", |request| request.will = Some(will)).0
}

#[test]
fn the_wills_of_a_client_are_published_in_the_order_of_its_connections() {
    let mut vhost = Fixture::new();
    let watcher = vhost.subscriber("watcher", "gone");
    connect_with_will(&mut vhost, 1, 0);
    connect_with_will(&mut vhost, 2, 0);

    let request = vhost.request("device");
    let connected = vhost.run(MqttOp::Connect(request));
    assert!(matches!(connected, Ok(Answer::Connected { has_due_will: true, .. })));

    let second = vhost.driver.state().due_wills(vhost.driver.machine.now()).nth(1).unwrap();
    let (op, fragment) = second.publication();
    let envelope = Envelope { origin: Origin::Unnumbered, op: Op::Vhost(op) };
    vhost.driver.run_step(&Step { envelope, fragment }).0.unwrap();
    vhost.restart();

    assert_eq!(vhost.publish_wills(), [1, 2]);
    assert_eq!(vhost.receive(watcher), [1, 2]);
    assert!(!vhost.driver.state().has_due_will(&client_id("device"), vhost.driver.machine.now()));
}

#[test]
fn will_reaches_more_sessions_than_one_operation_allows() {
    let mut vhost = Fixture::with_limits(Limits { steps_max: 400, fan_out_max: 10, ..Limits::default() });
    let watchers =
        Vec::from_iter((0..100).map(|number| vhost.subscriber(&format!("watcher-{number}"), "gone")));

    // A second connection ends the first.
    connect_with_will(&mut vhost, 1, 0);
    vhost.connect("device");

    assert_eq!(vhost.publish_wills(), [1]);
    assert!(watchers.into_iter().all(|watcher| vhost.receive(watcher) == [1]));
}

#[test]
fn a_new_boot_of_its_node_ends_a_connection_and_starts_the_delay() {
    let mut vhost = Fixture::new();
    connect_with_will(&mut vhost, 1, 5);

    vhost.node = vhost.driver.open_node_session(1, 2);
    vhost.driver.advance(0);
    assert_eq!(vhost.driver.machine.next_due().map(|at| at.get()), Some(vhost.driver.time + 5_000));

    vhost.driver.advance(4_999);
    assert_eq!(vhost.publish_wills(), [0_u64; 0]);
    vhost.driver.advance(1);
    assert_eq!(vhost.publish_wills(), [1]);
    vhost.check();
}

#[test]
fn only_a_late_will_leaves_the_retained_message_of_a_newer_connection() {
    for has_node_failed in [false, true] {
        let mut vhost = Fixture::new();
        let will = vhost.will("state", 1, retaining(RetainedChange::Replace), 0);
        let (former, _) = vhost.open("first", |request| request.will = Some(will));
        let newer = vhost.connect("second");
        vhost.publish(newer, "state", 2, retaining(RetainedChange::Replace)).unwrap();
        vhost.driver.advance(1_000);

        if has_node_failed {
            vhost.driver.open_node_session(1, 2);
        } else {
            vhost.disconnect(former);
        }
        vhost.restart();
        vhost.publish_wills();
        assert_eq!(vhost.retained()["state"], if has_node_failed { 2 } else { 1 });
    }
}

#[test]
fn the_leader_can_discard_a_will() {
    let mut vhost = Fixture::new();
    let watcher = vhost.subscriber("watcher", "gone");
    connect_with_will(&mut vhost, 1, 0);
    connect_with_will(&mut vhost, 2, 0);

    let first = vhost.driver.state().due_wills(vhost.driver.machine.now()).next().unwrap();
    vhost.driver.run_leader(first.removal()).0.unwrap();
    assert_eq!(vhost.driver.state().mqtt_stats().wills, 1);

    assert!(vhost.held(watcher).is_empty());
}

#[test]
fn a_client_that_returns_during_a_shortage_keeps_a_bounded_number_of_wills() {
    for (connections, kept) in [(3, 3..=3), (100, 15..=17)] {
        let mut vhost = Fixture::new();
        for number in 0..connections {
            connect_with_will(&mut vhost, number, 0);
        }

        vhost.open("device", |request| request.limits_due_wills = true);
        assert!(kept.contains(&vhost.driver.state().mqtt_stats().wills));
    }
}
