//! The owner and the lifetime of a session, and the operations that are allowed on its queue.

use super::fixture::{Fixture, client_id, filter, retaining, with_qos};
use crate::common::{self, reason};
use quorate_machine::{
    DeviceUsage, Effect, MqttConnect, MqttOp, RetainedChange, SeekTo, Settlement, ShardOp, Start, Verdict,
};
use quorate_topology::QueueConfig;
use quorate_types::mqtt::{Qos, RetainHandling, TOPIC};
use quorate_types::{ConsumerId, Reason};

#[test]
fn a_new_connection_ends_the_former_one_and_receives_its_messages_again() {
    let mut shard = Fixture::new();
    let former = shard.subscriber("a", "t");
    shard.send(former, "t", 1);
    let position = shard.held(former)[0].position;

    let request = shard.request("a");
    let new = request.consumer;
    let effects = shard.driver.run_ok(shard.node, MqttOp::Connect(request));

    assert!(
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::CloseConsumer { consumer, .. } if *consumer == former))
    );
    assert_eq!(common::positions(&effects, new), [(position, 2)]);
    assert_eq!(reason(&shard.unsubscribe(former, "t")), Some(Reason::ConsumerNotFound));
    shard.check();
}

#[test]
fn a_flush_is_awaited_until_the_former_connection_confirms_it_or_ends() {
    let mut shard = Fixture::new();
    let former = shard.connect("a");
    let to_flush = |user| shard.driver.state().connection_to_flush(&client_id("a"), Some(user));
    assert_eq!(["ada", "eve"].map(to_flush), [Some(former), None]);

    let effects = shard.driver.run_ok(shard.node, MqttOp::RequestFlush { former });
    assert!(matches!(effects[..], [Effect::RequestFlush { consumer, .. }] if consumer == former));
    shard.restart();
    assert!(shard.driver.state().awaits_flush(former));

    shard.run(MqttOp::ConfirmFlush { consumer: former }).unwrap();
    shard.restart();
    assert!(!shard.driver.state().awaits_flush(former));

    shard.run(MqttOp::RequestFlush { former }).unwrap();
    shard.disconnect(former);
    assert!(!shard.driver.state().awaits_flush(former));

    let new = shard.connect("a");
    shard.run(MqttOp::RequestFlush { former }).unwrap();
    assert!(!shard.driver.state().awaits_flush(new));
}

#[test]
fn another_user_can_neither_resume_nor_replace_a_session() {
    let mut shard = Fixture::new();
    let owner = shard.subscriber("a", "t");
    shard.restart();

    for clean_start in [false, true] {
        let mut request = shard.request("a");
        (request.user, request.clean_start) = (Some("eve".into()), clean_start);

        assert_eq!(reason(&shard.run(MqttOp::Connect(request))), Some(Reason::PermissionDenied));
    }

    shard.send(owner, "t", 1);
    assert_eq!(shard.receive(owner), [1]);
}

#[test]
fn session_passes_to_another_user_only_from_the_named_owner() {
    let mut shard = Fixture::new();
    let owner = shard.subscriber("a", "t");
    shard.send(owner, "t", 1);

    for (replaced, expected) in [("eve", Some(Reason::PermissionDenied)), ("ada", None)] {
        let request =
            MqttConnect { user: Some("bob".into()), replaces: Some(replaced.into()), ..shard.request("a") };
        assert_eq!(reason(&shard.run(MqttOp::Connect(request))), expected);
    }
    assert_eq!(
        shard.session("a").map(|session| (session.user, session.unacked)),
        Some((Some("bob".into()), 1))
    );
}

#[test]
fn usage_of_a_user_has_all_that_it_leaves_behind_and_a_return_adds_nothing() {
    let mut shard = Fixture::new();
    let device = shard.subscriber("a", "+/+/+/+/+");
    shard.subscribe(device, "$share/g/t", Qos::AtLeastOnce, RetainHandling::Never);
    shard.publish(device, "t", 1, retaining(RetainedChange::Replace)).unwrap();
    shard.restart();

    let usage = shard.driver.state().device_usage()["ada"];
    assert_eq!([usage.queues, usage.retained, usage.complex_words], [2, 1, 5]);
    let request = MqttOp::Connect(shard.request("a"));
    assert_eq!(shard.driver.state().device_demand(&request), DeviceUsage::default());

    shard.delete("a").unwrap();
    shard.run(MqttOp::DeleteRetained { filter: filter("#") }).unwrap();
    assert!(shard.driver.state().device_usage().is_empty());
}

#[test]
fn a_session_expires_only_while_its_client_is_absent() {
    let mut shard = Fixture::new();
    let (connection, _) = shard.open("a", |request| request.expiry_secs = 1);
    shard.driver.advance(3_000);

    shard
        .run(MqttOp::Configure { consumer: connection, discards_will: false, expiry_secs: Some(5) })
        .unwrap();
    shard.disconnect(connection);
    shard.driver.advance(4_000);
    assert!(shard.session("a").is_some());

    shard.driver.advance(2_000);
    assert_eq!(shard.session("a"), None);
    shard.check();
}

#[test]
fn only_mqtt_can_create_bind_consume_and_rewind_a_session() {
    let mut shard = Fixture::new();
    let consumer = shard.subscriber("a", "t");
    shard.send(consumer, "t", 1);

    let queue = client_id("a").queue_name();
    let first = shard.held(consumer)[0].position;
    let nack = Settlement { first, last: first, attempt: 1, verdict: Verdict::Nack, failure: None };
    let other = shard.new_consumer();

    for op in [
        common::create_queue(client_id("b").queue_name().as_str(), QueueConfig::default()),
        common::bind(TOPIC, queue.as_str(), "#"),
        common::attach(other, queue.as_str(), 1),
        ShardOp::Seek { queue: queue.clone(), to: SeekTo::Start(Start::Latest) }.into(),
        ShardOp::Settle { consumer, settlements: vec![nack] }.into(),
    ] {
        assert_eq!(reason(&shard.run(op.clone())), Some(Reason::InvalidArgument), "{op:?}");
    }
}

#[test]
fn a_filter_keeps_the_binding_that_it_shares_with_a_removed_one() {
    let mut shard = Fixture::new();
    let consumer = shard.subscriber("a", "t/+");
    shard.subscribe(consumer, "t/*", Qos::AtLeastOnce, RetainHandling::Never);

    shard.unsubscribe(consumer, "t/*").unwrap();
    shard.send(consumer, "t/x", 1);

    assert_eq!(shard.receive(consumer), [1]);
}

#[test]
fn a_shared_subscription_lasts_until_its_last_session_leaves() {
    const SHARED: &str = "$share/g/t/+";
    let mut shard = Fixture::new();
    let queue = filter(SHARED).share_queue().unwrap();
    let [first, second] = ["a", "b"].map(|client| shard.subscriber(client, SHARED));

    shard.send(first, "t/x", 1);
    shard.disconnect(first);
    shard.restart();
    shard.unsubscribe(second, SHARED).unwrap();
    shard.restore();
    assert_eq!(shard.driver.queue(queue.as_str()).counters.ready, 1);
    assert_eq!(shard.session("a").unwrap().waiting, 0);

    shard.run(common::delete_queue(queue.as_str())).unwrap();
    let resumed = shard.connect("a");
    shard.send(resumed, "t/x", 2);
    assert_eq!(shard.driver.queue(queue.as_str()).counters.ready, 1);

    shard.delete("a").unwrap();
    assert!(shard.driver.state().queue(&queue).is_none());
    shard.check();
}

#[test]
#[ignore = "run by `cargo xtask check properties`"]
fn ten_thousand_sessions_are_listed_in_pages_and_each_receives_only_its_messages() {
    let mut shard = Fixture::new();
    let subscribe = |n| shard.subscriber(&format!("d{n}"), &format!("+/{n}/#"));
    let connections: Vec<ConsumerId> = (0..10_000).map(subscribe).collect();

    shard.send(connections[0], "plant/77/valve", 1);
    assert_eq!(shard.receive(connections[77]), [1]);
    assert!(connections.iter().all(|connection| shard.held(*connection).is_empty()));

    let state = shard.driver.state();
    let last = state.mqtt_sessions(None).nth(3_999).unwrap().client_id;
    assert_eq!(state.mqtt_sessions(Some(&last)).count(), 6_000);
    assert_eq!(state.mqtt_stats().connected, 10_000);
}

#[test]
fn a_client_with_a_backlog_can_repeat_all_its_filters() {
    let mut shard = Fixture::new();
    let consumer = shard.connect("a");

    for number in [1, 2] {
        for level in 0..6_000 {
            shard.subscribe(consumer, &format!("t/{level}"), Qos::AtLeastOnce, RetainHandling::Always);
        }
        shard.send(consumer, "t/0", number);
    }

    assert_eq!(shard.held(consumer).iter().filter(|held| held.matched.is_some()).count(), 2);
}

#[test]
fn a_message_with_qos_0_enters_a_shared_subscription_only_while_a_member_is_connected() {
    const SHARED: &str = "$share/g/t";
    let mut shard = Fixture::new();
    let queue = filter(SHARED).share_queue().unwrap();
    let member = shard.subscriber("member", SHARED);
    shard.disconnect(member);

    let publisher = shard.connect("publisher");
    shard.publish(publisher, "t", 1, with_qos(Qos::AtMostOnce, 0)).unwrap();
    shard.send(publisher, "t", 2);

    let member = shard.new_consumer();
    shard.run(common::attach(member, queue.as_str(), 10)).unwrap();
    shard.publish(publisher, "t", 3, with_qos(Qos::AtMostOnce, 0)).unwrap();

    assert_eq!(shard.receive(member), [2, 3]);
    shard.check();
}

#[test]
fn shared_subscription_with_only_absent_qos_0_members_keeps_no_message() {
    const SHARED: &str = "$share/g/t";
    let mut shard = Fixture::new();
    let queue = filter(SHARED).share_queue().unwrap();
    let [first, second] = ["a", "b"].map(|client| shard.connect(client));

    // Only the attached consumers of its queue count as connected members.
    for member in [first, second] {
        shard.subscribe(member, SHARED, Qos::AtMostOnce, RetainHandling::Never);
    }
    shard.send(first, "t", 1);

    shard.subscribe(second, SHARED, Qos::AtLeastOnce, RetainHandling::Never);
    shard.restart();
    shard.send(first, "t", 2);

    shard.subscribe(second, SHARED, Qos::AtMostOnce, RetainHandling::Never);
    shard.send(first, "t", 3);

    shard.subscribe(second, SHARED, Qos::AtLeastOnce, RetainHandling::Never);
    shard.delete("b").unwrap();
    shard.send(first, "t", 4);

    let member = shard.new_consumer();
    shard.run(common::attach(member, queue.as_str(), 10)).unwrap();
    assert_eq!(shard.receive(member), [2]);
    shard.check();
}

#[test]
fn each_waiting_message_keeps_the_qos_of_its_own_version_of_a_filter() {
    let mut shard = Fixture::new();
    let consumer = shard.connect("a");
    let granted = Vec::from_iter([Qos::AtLeastOnce, Qos::ExactlyOnce].into_iter().cycle().take(50));

    for (number, qos) in (0..).zip(&granted) {
        shard.subscribe(consumer, "t", *qos, RetainHandling::Never);
        shard.send(consumer, "t", number);
    }
    shard.restart();

    assert!(shard.held(consumer).into_iter().map(|held| held.matched.unwrap().qos).eq(granted));
}
