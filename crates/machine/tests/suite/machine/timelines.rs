//! The numbers that clients remember when a virtual host goes back in time. The packet identifiers are tested with MQTT.

use crate::common::{Driver, queue_name, topic};
use quorate_machine::{ConsumerIdentity, ConsumerMode, LeaseRange, VhostOp};
use quorate_types::{ConsumerId, Millis};

fn begin_timeline(driver: &mut Driver, at_ms: u64) {
    driver.run_leader(VhostOp::BeginTimeline { at: Millis::new(at_ms) }).0.unwrap();
    driver.machine = driver.reloaded();
    driver.check();
}

#[test]
fn no_offset_is_used_again_even_by_a_topic_that_was_lost() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "kept");
    driver.publish(session, "kept", &[("k", 2)]);

    begin_timeline(&mut driver, 1 << 40);
    driver.create_topic(session, "lost");

    for (name, published) in [("kept", 3), ("lost", 1)] {
        driver.publish(session, name, &[("k", 1)]);
        let view = driver.state().topic(&topic(name)).unwrap();
        assert_eq!((view.next_offset, view.published), ((1_000 << 40) + 1, published));
    }
}

#[test]
fn returning_consumer_keeps_no_lease() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.subscribe(session, "q", "t", "#");
    let attach = |number, held| VhostOp::Attach {
        consumer: ConsumerId { session, number },
        queue: queue_name("q"),
        credit: 5,
        priority: 0,
        identity: Some(ConsumerIdentity { token: [1; 16], epoch: number }),
        mode: ConsumerMode::Normal,
        held,
    };
    driver.run_ok(session, attach(1, Vec::new()));

    // In the lost history, the consumer has received another message at this position.
    begin_timeline(&mut driver, 0);
    driver.publish(session, "t", &[("k", 1)]);
    assert_eq!(driver.queue("q").stats.counters.ready, 1);

    let (_, effects) = driver.run(session, attach(2, vec![LeaseRange { first: 0, last: 0, attempt: 1 }]));
    assert!(effects.iter().any(|effect| matches!(effect, quorate_machine::Effect::Deliver { .. })));
}
