//! Tests the operation that acks and then publishes.

use crate::common::{self, Driver, Step};
use quorate_machine::{Publishes, Reply, SettleAndPublish, Settlement, Verdict, VhostOp};
use quorate_topology::{BacklogLimit, QueueConfig, WhenFull};
use quorate_types::{ConsumerId, Reason, SessionId};

const ACK_OF_FIVE: Settlement =
    Settlement { first: 0, last: 4, attempt: 1, verdict: Verdict::Ack, failure: None };

/// A worker that holds five messages of a queue that is full with five more.
fn busy_worker(when_full: WhenFull) -> (Driver, ConsumerId) {
    let (mut driver, session) = Driver::vhost();
    let backlog = BacklogLimit { messages_max: Some(5), when_full, ..Default::default() };
    driver.create_topic(session, "t");
    driver.run_ok(session, common::create_queue("s", QueueConfig { backlog, ..Default::default() }));
    driver.run_ok(session, common::bind("t", "s", "#"));

    let (consumer, _) = driver.attach(session, 1, "s", 5);
    driver.publish(session, "t", &[("a", 5)]);
    driver.publish(session, "t", &[("a", 5)]);
    (driver, consumer)
}

fn settle_and_publish_five(
    driver: &mut Driver,
    session: SessionId,
    settles: impl IntoIterator<Item = (ConsumerId, Settlement)>,
) -> Reply {
    let (publish, fragment) = common::publish("t", &[("a", 5)]);
    let settles = settles.into_iter().map(|(consumer, settlement)| (consumer, vec![settlement])).collect();
    let both = SettleAndPublish { settles, publishes: Publishes::new([&publish]) };

    let step = Step { fragment, ..driver.step(session, VhostOp::SettleAndPublish(Box::new(both))) };
    let (reply, _) = driver.run_step(&step);
    driver.check();
    common::flatten(reply)
}

#[test]
fn acks_make_room_for_the_publishes() {
    for when_full in [WhenFull::DropOldest, WhenFull::RejectPublish] {
        let (mut driver, consumer) = busy_worker(when_full);

        settle_and_publish_five(&mut driver, consumer.session, [(consumer, ACK_OF_FIVE)]).unwrap();

        let counters = driver.queue("s").stats.counters;
        assert_eq!((counters.acked, counters.leased, counters.ready, counters.dropped), (5, 5, 5, 0));
    }
}

#[test]
fn acks_of_an_unknown_or_a_foreign_consumer_are_stale() {
    let (mut driver, consumer) = busy_worker(WhenFull::DropOldest);
    let other = driver.open_node_session(2, 1);
    let unknown = ConsumerId { session: other, number: 7 };

    settle_and_publish_five(&mut driver, other, [(consumer, ACK_OF_FIVE), (unknown, ACK_OF_FIVE)]).unwrap();

    let counters = driver.queue("s").stats.counters;
    assert_eq!((counters.acked, counters.routed), (0, 15));
}

#[test]
fn invalid_settlement_refuses_the_whole_operation() {
    let (mut driver, consumer) = busy_worker(WhenFull::DropOldest);
    let reversed = Settlement { first: 9, ..ACK_OF_FIVE };

    let reply = settle_and_publish_five(&mut driver, consumer.session, [(consumer, reversed)]);

    assert_eq!(common::reason(&reply), Some(Reason::InvalidArgument));
    assert_eq!(driver.queue("s").stats.counters.routed, 10);
}
