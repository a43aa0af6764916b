//! Tests that an operator's move costs no message.

use crate::common::{Driver, bind, create_queue, identity, positions, queue_name, reason};
use quorate_machine::{CommitSettle, ConsumerMode, MessageOptions, Settlement, Verdict, VhostOp};
use quorate_topology::{BacklogLimit, Lifetime, QueueConfig, WhenFull};
use quorate_types::{ConsumerId, Reason};

/// A mover that holds the three messages of the queue `from`. They have one attempt, and the queue ends with its last consumer. The queue `to` evicts its third message.
fn start_move(mode: ConsumerMode) -> (Driver, ConsumerId) {
    let (mut driver, session) = Driver::vhost();
    let lifetime = Lifetime { delete_when_unused: true, ..Default::default() };
    let one_attempt = QueueConfig { max_attempts: Some(1), lifetime, ..Default::default() };
    let backlog =
        BacklogLimit { messages_max: Some(2), when_full: WhenFull::DropOldest, ..Default::default() };

    driver.create_topic(session, "t");
    for (name, config) in [("from", one_attempt), ("to", QueueConfig { backlog, ..Default::default() })] {
        driver.run_ok(session, create_queue(name, config));
        driver.run_ok(session, bind("t", name, name));
    }
    driver.publish(session, "t", &[("from", 3)]);

    let consumer = ConsumerId { session, number: 1 };
    let attach = VhostOp::Attach {
        consumer,
        queue: queue_name("from"),
        credit: 10,
        priority: 0,
        identity: identity(1, 1),
        mode,
        held: Vec::new(),
    };
    driver.run_ok(session, attach);
    (driver, consumer)
}

#[test]
fn crashed_mover_uses_up_no_attempt_and_deletes_no_queue() {
    for mode in [ConsumerMode::Mover, ConsumerMode::Link] {
        let (mut driver, consumer) = start_move(mode);

        driver.run_ok(consumer.session, VhostOp::Detach { consumer, written: 3, is_lost: false });
        assert_eq!(driver.queue("from").stats.counters.ready, 3);
        driver.check();
    }
}

#[test]
fn mover_evicts_no_message_from_a_full_queue() {
    let (mut driver, consumer) = start_move(ConsumerMode::Mover);

    for (count, expected) in [(3, Some(Reason::BacklogFull)), (2, None)] {
        let ack = Settlement {
            first: 0,
            last: u64::from(count) - 1,
            attempt: 1,
            verdict: Verdict::Ack,
            failure: None,
        };
        let token = identity(1, 1).unwrap().token;
        let settle = CommitSettle { queue: queue_name("from"), token, epoch: 0, settlements: vec![ack] };

        let step = driver.commit_step(consumer.session, vec![settle], &[("t", vec![("to", count)])]);
        assert_eq!(reason(&driver.run_step(&step).0), expected);
    }
    assert_eq!(driver.queue("to").stats.counters.ready, 2);
}

#[test]
fn move_takes_the_oldest_messages_first_and_returns_the_others_untouched() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.run_ok(session, create_queue("from", QueueConfig { priority_max: 9, ..Default::default() }));
    driver.run_ok(session, bind("t", "from", "#"));
    let runs = [0, 9].map(|priority| ("a", 1, MessageOptions { priority, ..Default::default() }));
    let step = driver.publish_with_step(session, "t", &runs);
    driver.run_step(&step).0.unwrap();

    let consumer = ConsumerId { session, number: 1 };
    let attach = VhostOp::Attach {
        consumer,
        queue: queue_name("from"),
        credit: 2,
        priority: ConsumerMode::MOVE_PRIORITY,
        identity: None,
        mode: ConsumerMode::Link,
        held: Vec::new(),
    };
    assert_eq!(positions(&driver.run_ok(session, attach), consumer), [(0, 1), (1, 1)]);
    driver.run_ok(session, VhostOp::Detach { consumer, written: 2, is_lost: false });

    // The second number of each pair is the attempt.
    let (worker, effects) = driver.attach(session, 2, "from", 2);
    assert_eq!(positions(&effects, worker), [(1, 1), (0, 1)]);
    driver.check();
}
