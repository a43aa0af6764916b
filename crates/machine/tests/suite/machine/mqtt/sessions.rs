//! The owner and the lifetime of a session, and the operations that are allowed on its queue.

use super::fixture::{Fixture, client_id, filter, retaining, with_qos};
use crate::common::{self, reason};
use quorate_machine::{
    DeviceUsage, Effect, MqttConnect, MqttOp, RetainedChange, Settlement, Start, Verdict, VhostOp,
};
use quorate_topology::QueueConfig;
use quorate_types::mqtt::{Qos, RetainHandling, TOPIC};
use quorate_types::{ConsumerId, Reason};

#[test]
fn a_new_connection_ends_the_former_one_and_receives_its_messages_again() {
    let mut vhost = Fixture::new();
    let former = vhost.subscriber("a", "t");
    vhost.send(former, "t", 1);
    let position = vhost.held(former)[0].position;

    let request = vhost.request("a");
    let new = request.consumer;
    let effects = vhost.driver.run_ok(vhost.node, MqttOp::Connect(request));

    assert!(
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::CloseConsumer { consumer, .. } if *consumer == former))
    );
    assert_eq!(common::positions(&effects, new), [(position, 2)]);
    assert_eq!(reason(&vhost.unsubscribe(former, "t")), Some(Reason::ConsumerNotFound));
    vhost.check();
}

#[test]
fn a_flush_is_awaited_until_the_former_connection_confirms_it_or_ends() {
    let mut vhost = Fixture::new();
    let former = vhost.connect("a");
    let to_flush = |user| vhost.driver.state().connection_to_flush(&client_id("a"), Some(user));
    assert_eq!(["ada", "eve"].map(to_flush), [Some(former), None]);

    let effects = vhost.driver.run_ok(vhost.node, MqttOp::RequestFlush { former });
    assert!(matches!(effects[..], [Effect::RequestFlush { consumer, .. }] if consumer == former));
    vhost.restart();
    assert!(vhost.driver.state().awaits_flush(former));

    vhost.run(MqttOp::ConfirmFlush { consumer: former }).unwrap();
    vhost.restart();
    assert!(!vhost.driver.state().awaits_flush(former));

    vhost.run(MqttOp::RequestFlush { former }).unwrap();
    vhost.disconnect(former);
    assert!(!vhost.driver.state().awaits_flush(former));

    let new = vhost.connect("a");
    vhost.run(MqttOp::RequestFlush { former }).unwrap();
    assert!(!vhost.driver.state().awaits_flush(new));
}

#[test]
fn another_user_can_neither_resume_nor_replace_a_session() {
    let mut vhost = Fixture::new();
    let owner = vhost.subscriber("a", "t");
    vhost.restart();

    for clean_start in [false, true] {
        let mut request = vhost.request("a");
        (request.user, request.clean_start) = (Some("eve".into()), clean_start);

        assert_eq!(reason(&vhost.run(MqttOp::Connect(request))), Some(Reason::PermissionDenied));
    }

    vhost.send(owner, "t", 1);
    assert_eq!(vhost.receive(owner), [1]);
}

#[test]
fn session_passes_to_another_user_only_from_the_named_owner() {
    let mut vhost = Fixture::new();
    let owner = vhost.subscriber("a", "t");
    vhost.send(owner, "t", 1);

    for (replaced, expected) in [("eve", Some(Reason::PermissionDenied)), ("ada", None)] {
        let request =
            MqttConnect { user: Some("bob".into()), replaces: Some(replaced.into()), ..vhost.request("a") };
        assert_eq!(reason(&vhost.run(MqttOp::Connect(request))), expected);
    }
    assert_eq!(
        vhost.session("a").map(|session| (session.user, session.unacked)),
        Some((Some("bob".into()), 1))
    );
}

#[test]
fn usage_of_a_user_has_all_that_it_leaves_behind_and_a_return_adds_nothing() {
    let mut vhost = Fixture::new();
    let device = vhost.subscriber("a", "+/+/+/+/+");
    vhost.subscribe(device, "$share/g/t", Qos::AtLeastOnce, RetainHandling::Never);
    vhost.publish(device, "t", 1, retaining(RetainedChange::Replace)).unwrap();
    vhost.restart();

    let usage = vhost.driver.state().device_usage()["ada"];
    assert_eq!([usage.queues, usage.retained, usage.complex_words], [2, 1, 5]);
    let request = MqttOp::Connect(vhost.request("a"));
    assert_eq!(vhost.driver.state().device_demand(&request), DeviceUsage::default());

    vhost.delete("a").unwrap();
    vhost.run(MqttOp::DeleteRetained { filter: filter("#") }).unwrap();
    assert!(vhost.driver.state().device_usage().is_empty());
}

#[test]
fn a_session_expires_only_while_its_client_is_absent() {
    let mut vhost = Fixture::new();
    let (connection, _) = vhost.open("a", |request| request.expiry_secs = 1);
    vhost.driver.advance(3_000);

    vhost
        .run(MqttOp::Configure { consumer: connection, discards_will: false, expiry_secs: Some(5) })
        .unwrap();
    vhost.disconnect(connection);
    vhost.driver.advance(4_000);
    assert!(vhost.session("a").is_some());

    vhost.driver.advance(2_000);
    assert_eq!(vhost.session("a"), None);
    vhost.check();
}

#[test]
fn only_mqtt_can_create_bind_consume_and_rewind_a_session() {
    let mut vhost = Fixture::new();
    let consumer = vhost.subscriber("a", "t");
    vhost.send(consumer, "t", 1);

    let queue = client_id("a").queue_name();
    let first = vhost.held(consumer)[0].position;
    let nack = Settlement { first, last: first, attempt: 1, verdict: Verdict::Nack, failure: None };
    let other = vhost.new_consumer();

    for op in [
        common::create_queue(client_id("b").queue_name().as_str(), QueueConfig::default()),
        common::bind(TOPIC, queue.as_str(), "#"),
        common::attach(other, queue.as_str(), 1),
        VhostOp::Seek { queue: queue.clone(), to: Start::Latest }.into(),
        VhostOp::Settle { consumer, settlements: vec![nack] }.into(),
    ] {
        assert_eq!(reason(&vhost.run(op.clone())), Some(Reason::InvalidArgument), "{op:?}");
    }
}

#[test]
fn a_filter_keeps_the_binding_that_it_shares_with_a_removed_one() {
    let mut vhost = Fixture::new();
    let consumer = vhost.subscriber("a", "t/+");
    vhost.subscribe(consumer, "t/*", Qos::AtLeastOnce, RetainHandling::Never);

    vhost.unsubscribe(consumer, "t/*").unwrap();
    vhost.send(consumer, "t/x", 1);

    assert_eq!(vhost.receive(consumer), [1]);
}

#[test]
fn a_shared_subscription_lasts_until_its_last_session_leaves() {
    const SHARED: &str = "$share/g/t/+";
    let mut vhost = Fixture::new();
    let queue = filter(SHARED).share_queue().unwrap();
    let [first, second] = ["a", "b"].map(|client| vhost.subscriber(client, SHARED));

    vhost.send(first, "t/x", 1);
    vhost.disconnect(first);
    vhost.restart();
    vhost.unsubscribe(second, SHARED).unwrap();
    vhost.restore();
    assert_eq!(vhost.driver.queue(queue.as_str()).stats.counters.ready, 1);
    assert_eq!(vhost.session("a").unwrap().waiting, 0);

    vhost.run(common::delete_queue(queue.as_str())).unwrap();
    let resumed = vhost.connect("a");
    vhost.send(resumed, "t/x", 2);
    assert_eq!(vhost.driver.queue(queue.as_str()).stats.counters.ready, 1);

    vhost.delete("a").unwrap();
    assert!(vhost.driver.state().queue(&queue).is_none());
    vhost.check();
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn ten_thousand_sessions_are_listed_in_pages_and_each_receives_only_its_messages() {
    let mut vhost = Fixture::new();
    let subscribe = |n| vhost.subscriber(&format!("d{n}"), &format!("+/{n}/#"));
    let connections: Vec<ConsumerId> = (0..10_000).map(subscribe).collect();

    vhost.send(connections[0], "plant/77/valve", 1);
    assert_eq!(vhost.receive(connections[77]), [1]);
    assert!(connections.iter().all(|connection| vhost.held(*connection).is_empty()));

    let state = vhost.driver.state();
    let last = state.mqtt_sessions(None).nth(3_999).unwrap().client_id;
    assert_eq!(state.mqtt_sessions(Some(&last)).count(), 6_000);
    assert_eq!(state.mqtt_stats().connected, 10_000);
}

#[test]
fn a_client_with_a_backlog_can_repeat_all_its_filters() {
    let mut vhost = Fixture::new();
    let consumer = vhost.connect("a");

    for number in [1, 2] {
        for level in 0..6_000 {
            vhost.subscribe(consumer, &format!("t/{level}"), Qos::AtLeastOnce, RetainHandling::Always);
        }
        vhost.send(consumer, "t/0", number);
    }

    assert_eq!(vhost.held(consumer).iter().filter(|held| held.matched.is_some()).count(), 2);
}

#[test]
fn a_message_with_qos_0_enters_a_shared_subscription_only_while_a_member_is_connected() {
    const SHARED: &str = "$share/g/t";
    let mut vhost = Fixture::new();
    let queue = filter(SHARED).share_queue().unwrap();
    let member = vhost.subscriber("member", SHARED);
    vhost.disconnect(member);

    let publisher = vhost.connect("publisher");
    vhost.publish(publisher, "t", 1, with_qos(Qos::AtMostOnce, 0)).unwrap();
    vhost.send(publisher, "t", 2);

    let member = vhost.new_consumer();
    vhost.run(common::attach(member, queue.as_str(), 10)).unwrap();
    vhost.publish(publisher, "t", 3, with_qos(Qos::AtMostOnce, 0)).unwrap();

    assert_eq!(vhost.receive(member), [2, 3]);
    vhost.check();
}

#[test]
fn shared_subscription_with_only_absent_qos_0_members_keeps_no_message() {
    const SHARED: &str = "$share/g/t";
    let mut vhost = Fixture::new();
    let queue = filter(SHARED).share_queue().unwrap();
    let [first, second] = ["a", "b"].map(|client| vhost.connect(client));

    // Only the attached consumers of its queue count as connected members.
    for member in [first, second] {
        vhost.subscribe(member, SHARED, Qos::AtMostOnce, RetainHandling::Never);
    }
    vhost.send(first, "t", 1);

    vhost.subscribe(second, SHARED, Qos::AtLeastOnce, RetainHandling::Never);
    vhost.restart();
    vhost.send(first, "t", 2);

    vhost.subscribe(second, SHARED, Qos::AtMostOnce, RetainHandling::Never);
    vhost.send(first, "t", 3);

    vhost.subscribe(second, SHARED, Qos::AtLeastOnce, RetainHandling::Never);
    vhost.delete("b").unwrap();
    vhost.send(first, "t", 4);

    let member = vhost.new_consumer();
    vhost.run(common::attach(member, queue.as_str(), 10)).unwrap();
    assert_eq!(vhost.receive(member), [2]);
    vhost.check();
}

#[test]
fn each_waiting_message_keeps_the_qos_of_its_own_version_of_a_filter() {
    let mut vhost = Fixture::new();
    let consumer = vhost.connect("a");
    let granted = Vec::from_iter([Qos::AtLeastOnce, Qos::ExactlyOnce].into_iter().cycle().take(50));

    for (number, qos) in (0..).zip(&granted) {
        vhost.subscribe(consumer, "t", *qos, RetainHandling::Never);
        vhost.send(consumer, "t", number);
    }
    vhost.restart();

    assert!(vhost.held(consumer).into_iter().map(|held| held.matched.unwrap().qos).eq(granted));
}
