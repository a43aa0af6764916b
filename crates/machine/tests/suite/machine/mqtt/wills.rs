//! When wills are published, and in which order.

use super::fixture::{Fixture, client_id, retaining, with_qos};
use crate::common::Step;
use quorate_machine::{Answer, Envelope, MqttOp, Op, Origin, RetainedChange};
use quorate_types::ConsumerId;
use quorate_types::mqtt::Qos;

fn connect_with_will(shard: &mut Fixture, number: u64, delay_secs: u64) -> ConsumerId {
    let will = shard.will("gone", number, with_qos(Qos::AtLeastOnce, 0), delay_secs);

    shard.open("device", |request| request.will = Some(will)).0
}

#[test]
fn the_wills_of_a_client_are_published_in_the_order_of_its_connections() {
    let mut shard = Fixture::new();
    let watcher = shard.subscriber("watcher", "gone");
    connect_with_will(&mut shard, 1, 0);
    connect_with_will(&mut shard, 2, 0);

    let request = shard.request("device");
    let connected = shard.run(MqttOp::Connect(request));
    assert!(matches!(connected, Ok(Answer::Connected { has_due_will: true, .. })));

    let second = shard.driver.state().due_wills(shard.driver.machine.now()).nth(1).unwrap();
    let (op, fragment) = second.publication();
    let envelope = Envelope { origin: Origin::Unnumbered, op: Op::Shard(op) };
    shard.driver.run_step(&Step { envelope, fragment }).0.unwrap();
    shard.restart();

    assert_eq!(shard.publish_wills(), [1, 2]);
    assert_eq!(shard.receive(watcher), [1, 2]);
    assert!(!shard.driver.state().has_due_will(&client_id("device"), shard.driver.machine.now()));
}

#[test]
fn a_new_boot_of_its_node_ends_a_connection_and_starts_the_delay() {
    let mut shard = Fixture::new();
    connect_with_will(&mut shard, 1, 5);

    shard.node = shard.driver.open_node_session(1, 2);
    shard.driver.advance(0);
    assert_eq!(shard.driver.machine.next_due().map(|at| at.get()), Some(shard.driver.time + 5_000));

    shard.driver.advance(4_999);
    assert_eq!(shard.publish_wills(), [0_u64; 0]);
    shard.driver.advance(1);
    assert_eq!(shard.publish_wills(), [1]);
    shard.check();
}

#[test]
fn only_a_late_will_leaves_the_retained_message_of_a_newer_connection() {
    for has_node_failed in [false, true] {
        let mut shard = Fixture::new();
        let will = shard.will("state", 1, retaining(RetainedChange::Replace), 0);
        let (former, _) = shard.open("first", |request| request.will = Some(will));
        let newer = shard.connect("second");
        shard.publish(newer, "state", 2, retaining(RetainedChange::Replace)).unwrap();
        shard.driver.advance(1_000);

        if has_node_failed {
            shard.driver.open_node_session(1, 2);
        } else {
            shard.disconnect(former);
        }
        shard.restart();
        shard.publish_wills();
        assert_eq!(shard.retained()["state"], if has_node_failed { 2 } else { 1 });
    }
}

#[test]
fn the_leader_can_discard_a_will() {
    let mut shard = Fixture::new();
    let watcher = shard.subscriber("watcher", "gone");
    connect_with_will(&mut shard, 1, 0);
    connect_with_will(&mut shard, 2, 0);

    let first = shard.driver.state().due_wills(shard.driver.machine.now()).next().unwrap();
    shard.driver.run_leader(first.removal()).0.unwrap();
    assert_eq!(shard.driver.state().mqtt_stats().wills, 1);

    assert!(shard.held(watcher).is_empty());
}

#[test]
fn a_client_that_returns_during_a_shortage_keeps_a_bounded_number_of_wills() {
    for (connections, kept) in [(3, 3..=3), (100, 15..=17)] {
        let mut shard = Fixture::new();
        for number in 0..connections {
            connect_with_will(&mut shard, number, 0);
        }

        shard.open("device", |request| request.limits_due_wills = true);
        assert!(kept.contains(&shard.driver.state().mqtt_stats().wills));
    }
}
