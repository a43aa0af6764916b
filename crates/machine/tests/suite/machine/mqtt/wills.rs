//! When wills are published, and in which order.

use super::fixture::{Fixture, client_id, limit, with_qos};
use crate::common::{Step, reason};
use quorate_machine::{Answer, Envelope, MqttConnect, MqttOp, MqttWill, Op, Origin};
use quorate_types::mqtt::Qos;
use quorate_types::{ConsumerId, Reason};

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
    let envelope = Envelope { origin: Origin::Unnumbered, op: Op::Shard(second.op) };
    shard.driver.run_step(&Step { envelope, fragment: second.fragment }).0.unwrap();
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
fn a_will_reaches_a_full_session() {
    let mut shard = Fixture::new();
    let watcher = shard.subscriber("watcher", "gone");
    shard.disconnect(watcher);
    shard.set_policy("watcher", limit(1, "reject-publish"));

    let device = connect_with_will(&mut shard, 2, 0);
    shard.send(device, "gone", 1);
    shard.disconnect(device);
    shard.publish_wills();

    let watcher = shard.connect("watcher");
    assert_eq!(shard.receive(watcher), [1, 2]);
    shard.check();
}

#[test]
fn one_user_leaves_room_for_the_wills_of_others() {
    let mut shard = Fixture::new();
    let small = shard.will("gone", 1, with_qos(Qos::AtLeastOnce, 0), 0);
    let large = MqttWill { message: vec![0; 16 << 20].into(), ..small.clone() };
    let connections: Vec<ConsumerId> = (0..8)
        .map(|n| shard.open(&format!("d{n}"), |request| request.will = Some(large.clone())).0)
        .collect();

    let request = MqttConnect { will: Some(small.clone()), ..shard.request("a") };
    assert_eq!(reason(&shard.run(MqttOp::Connect(request.clone()))), Some(Reason::LimitReached));
    shard.open("b", |request| {
        request.user = Some("bob".to_owned());
        request.will = Some(small);
    });

    shard
        .run(MqttOp::Configure { consumer: connections[0], discards_will: true, expiry_secs: None })
        .unwrap();
    shard.run(MqttOp::Connect(request)).unwrap();
}
