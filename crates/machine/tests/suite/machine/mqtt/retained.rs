//! The storage of retained messages.

use super::fixture::{Fixture, filter, path, retaining};
use crate::common::{self, reason};
use quorate_machine::{Answer, MqttOp, MqttStats, RetainedChange, VhostOp};
use quorate_topology::TopicConfig;
use quorate_types::Reason;
use quorate_types::mqtt::{Qos, RetainHandling, Subscription, SubscriptionOptions};

#[test]
fn a_replaced_message_stays_for_the_sessions_that_have_it_and_is_then_released() {
    let mut vhost = Fixture::new();
    let publisher = vhost.connect("publisher");
    vhost.publish(publisher, "t", 1, retaining(RetainedChange::Replace)).unwrap();

    let consumer = vhost.subscriber("a", "t");
    vhost.subscribe(consumer, "+", Qos::AtLeastOnce, RetainHandling::Always);
    vhost.publish(publisher, "t", 2, retaining(RetainedChange::Remove)).unwrap();
    vhost.compact();
    vhost.restart();

    assert_eq!(vhost.receive(consumer), [1, 1, 2]);
    vhost.driver.advance(1_000);
    vhost.compact();
    assert_eq!(vhost.driver.machine.live_blocks(), [0_u64; 0]);
}

#[test]
fn no_client_can_name_the_topic_of_the_retained_messages() {
    const NAME: &str = "amq.mqtt.retained";
    let mut vhost = Fixture::new();
    let publisher = vhost.connect("publisher");
    vhost.publish(publisher, "t", 1, retaining(RetainedChange::Replace)).unwrap();
    vhost.restart();

    assert!(vhost.driver.state().topic(&common::topic(NAME)).is_none());
    assert_eq!(
        reason(&vhost.run(common::create_topic(NAME, TopicConfig::default()))),
        Some(Reason::InvalidArgument)
    );
}

#[test]
fn closing_the_vhost_removes_retained_messages_and_wills() {
    let mut vhost = Fixture::new();
    let will = vhost.will("gone", 2, retaining(RetainedChange::Replace), 0);
    let (publisher, _) = vhost.open("publisher", |request| request.will = Some(will));
    vhost.publish(publisher, "t", 1, retaining(RetainedChange::Replace)).unwrap();
    vhost.delete("publisher").unwrap();

    vhost.run(VhostOp::Close { revision: 1 }).unwrap();
    vhost.driver.advance(0);
    vhost.restart();

    assert_eq!(vhost.driver.state().mqtt_stats(), MqttStats::default());
    assert_eq!(vhost.driver.machine.live_blocks(), [0_u64; 0]);
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn ten_thousand_messages_are_listed_selected_and_deleted() {
    let mut vhost = Fixture::new();
    let publisher = vhost.connect("publisher");
    for number in 0..10_000 {
        let name = format!("plant/{}/{}", number / 100, number % 100);
        vhost.publish(publisher, &name, number, retaining(RetainedChange::Replace)).unwrap();
    }
    vhost.restart();

    let consumer = vhost.subscriber("a", "+/+/7");
    assert_eq!(vhost.receive(consumer), Vec::from_iter((7..10_000).step_by(100)));
    assert_eq!(vhost.driver.state().mqtt_retained(Some(&path("plant/0/0"))).count(), 9_999);

    let deleted = vhost.run(MqttOp::DeleteRetained { filter: filter("plant/3/#") });
    assert_eq!(deleted, Ok(Answer::Purged { messages: 100 }));
    assert_eq!(vhost.retained().len(), 9_900);
    vhost.check();
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn repeated_subscriptions_cannot_pile_up_copies_without_limit() {
    let mut vhost = Fixture::new();
    let consumer = vhost.connect("a");
    for number in 0..2_500 {
        vhost.publish(consumer, &format!("t/{number}"), number, retaining(RetainedChange::Replace)).unwrap();
    }
    for identifier in (1..=101).map(Some) {
        let options = SubscriptionOptions { identifier, ..SubscriptionOptions::default() };
        let subscription =
            Subscription { filter: filter("#"), options, retain_handling: RetainHandling::Always };
        vhost.run(MqttOp::Subscribe { consumer, subscription }).unwrap();
    }

    let options = SubscriptionOptions::default();
    let subscription =
        Subscription { filter: filter("t/+"), options, retain_handling: RetainHandling::Always };
    assert_eq!(reason(&vhost.run(MqttOp::Subscribe { consumer, subscription })), Some(Reason::LimitReached));
    assert_eq!(vhost.session("a").unwrap().subscriptions, 1);

    vhost.subscribe(consumer, "t/+", Qos::AtLeastOnce, RetainHandling::Never);
}

#[test]
fn reconnects_add_no_copy_that_still_waits() {
    let mut vhost = Fixture::new();
    let publisher = vhost.connect("publisher");
    for number in 0..150 {
        vhost.publish(publisher, &format!("t/{number}"), number, retaining(RetainedChange::Replace)).unwrap();
    }

    let connections = [(); 5].map(|()| vhost.subscriber("a", "t/#"));
    assert_eq!(vhost.receive(connections[4]), Vec::from_iter(0..150));
}

#[test]
fn stuck_message_keeps_only_the_filters_of_its_time() {
    let mut vhost = Fixture::new();
    let publisher = vhost.connect("publisher");
    let device = vhost.connect("device");
    let names = Vec::from_iter((0..10).map(|number| format!("t/{number}")));
    for name in &names {
        vhost.subscribe(device, name, Qos::AtLeastOnce, RetainHandling::Always);
    }
    for name in &names {
        vhost.publish(publisher, name, 1, retaining(RetainedChange::Replace)).unwrap();
    }

    let rows = [(); 5].map(|()| {
        for name in &names {
            vhost.subscribe(device, name, Qos::AtLeastOnce, RetainHandling::Always);
        }
        for held in vhost.held(device).iter().skip(1) {
            vhost.ack(device, held);
        }
        Vec::from_iter(vhost.driver.machine.image()).len()
    });
    assert!(rows[4] < rows[2] + names.len(), "{rows:?}");
}
