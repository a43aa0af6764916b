//! Tests of operations that are too large for one log entry.
//!
//! An entry does a bounded amount of work (`Limits::transitions_max`), and later ticks do the rest. All invariants must
//! also hold between those entries.

use crate::common::{
    self, Driver, VHOST, bind, bind_from, create_topic, positions, queue_name, route_by_routing_key, topic,
};
use quorate_machine::{Answer, Effect, MessageOptions, Op, SessionOp, Start, Verdict, VhostOp};
use quorate_topology::{BacklogLimit, QueueConfig, TopicConfig, WhenFull};
use quorate_types::{ConsumerId, Limits, SessionId};
use std::time::Duration;

/// More runs than one entry may process.
const MANY: u64 = 12_000;

const LEASE_MS: u64 = 10_000;

/// Creates a topic `t` and a queue `s` that selects routing key `a`.
fn setup() -> (Driver, SessionId) {
    let (mut driver, session) = Driver::vhost_with(common::without_send_window());
    driver.create_topic(session, "t");
    let config =
        QueueConfig { consumer_timeout: Some(Duration::from_millis(LEASE_MS)), ..common::without_backoff() };
    driver.run_ok(session, common::create_queue("s", config));
    driver.run_ok(session, bind("t", "s", "a"));
    (driver, session)
}

/// Applies ticks until no timer task is due, and checks the invariants after each. Returns the number of ticks and
/// their effects.
fn finish_timer_tasks(driver: &mut Driver) -> (usize, Vec<Effect>) {
    let mut effects = Vec::new();
    for ticks in 0..1_000 {
        if driver.machine.next_due().is_none_or(|at| at.get() > driver.time) {
            return (ticks, effects);
        }
        effects.extend(driver.run_leader(Op::Tick).1);
        driver.check();
    }
    panic!("timer tasks are still due after 1,000 ticks");
}

/// Publishes `MANY` messages for `s`. They alternate with unrouted messages, so each forms its own run.
fn publish_separate_runs(driver: &mut Driver, session: SessionId, topic: &str) {
    let runs: Vec<(&str, u32)> = (0..MANY / 4).flat_map(|_| [("a", 1), ("b", 1)]).collect();
    (0..4).for_each(|_| drop(driver.publish(session, topic, &runs)));
}

/// Attaches two consumers and leases `MANY` messages to them, each in its own lease.
fn many_leases(driver: &mut Driver, session: SessionId) -> [ConsumerId; 2] {
    let consumers = [1, 2].map(|number| driver.attach(session, number, "s", 10_000).0);
    publish_separate_runs(driver, session, "t");
    driver.check();
    consumers
}

#[test]
fn leases_that_expire_together_are_all_redelivered() {
    let (mut driver, session) = setup();
    many_leases(&mut driver, session);
    driver.time += LEASE_MS;
    finish_timer_tasks(&mut driver);
    let counters = driver.queue("s").stats.counters;
    assert_eq!((counters.redelivered, counters.leased, counters.ready), (MANY, MANY, 0));
}

#[test]
fn all_leases_of_an_expired_node_are_requeued() {
    let (mut driver, session) = setup();
    many_leases(&mut driver, session);
    let (reply, _) = driver.run_leader(SessionOp::ExpireNode { session });
    assert_eq!(reply, Ok(Answer::Done));
    driver.check();
    finish_timer_tasks(&mut driver);
    let session = driver.open_node_session(1, 2);
    let counters = driver.queue("s").stats.counters;
    assert_eq!((counters.ready, counters.leased, counters.redelivered), (MANY, 0, MANY));
    let mut all = Vec::new();
    for number in [3, 4] {
        let (consumer, effects) = driver.attach(session, number, "s", 10_000);
        all.extend(positions(&effects, consumer));
    }
    assert_eq!(all, (0..MANY).map(|p| (p, 2)).collect::<Vec<_>>());
    driver.check();
}

#[test]
fn deleting_a_queue_with_many_leases_drops_its_blocks() {
    let (mut driver, session) = setup();
    many_leases(&mut driver, session);
    driver.run_ok(session, common::delete_queue("s"));
    driver.check();
    finish_timer_tasks(&mut driver);
    assert_eq!(driver.machine.live_blocks(), Vec::<u64>::new());
    driver.subscribe(session, "s", "t", "#");
    assert_eq!(driver.queue("s").stats.counters.routed, 0);
}

#[test]
fn queue_can_be_deleted_while_leases_of_a_dead_node_are_requeued() {
    let (mut driver, session) = setup();
    many_leases(&mut driver, session);
    driver.create_topic(session, "u");
    driver.subscribe(session, "few", "u", "#");
    driver.attach(session, 3, "few", 10);
    driver.publish(session, "u", &[("a", 1)]);
    driver.run_leader(SessionOp::ExpireNode { session }).0.unwrap();
    assert_eq!(driver.queue("few").stats.counters.leased, 1, "requeueing must still be in progress");
    let other = driver.open_node_session(2, 1);
    driver.run_ok(other, common::delete_queue("few"));
    driver.check();
    assert_eq!(driver.reloaded().image(), driver.machine.image());
    finish_timer_tasks(&mut driver);
    assert_eq!(driver.queue("s").stats.counters.ready, MANY);
}

#[test]
fn ending_session_is_forgotten_when_its_last_queue_is_deleted() {
    let limits = Limits { transitions_max: 1, ..Limits::default() };
    let mut driver = Driver::with_limits(VHOST, limits);
    let (session, other) = (driver.open_node_session(1, 1), driver.open_node_session(2, 1));
    let config =
        QueueConfig { consumer_timeout: Some(Duration::from_millis(LEASE_MS)), ..QueueConfig::default() };
    driver.run_ok(session, common::create_queue("s", config));
    (1..10).for_each(|number| drop(driver.attach(session, number, "s", 10)));
    driver.run_leader(SessionOp::ExpireNode { session }).0.unwrap();
    assert!(driver.machine.next_due().is_some(), "one entry must not remove all consumers");
    driver.run_ok(other, common::delete_queue("s"));
    assert_eq!(driver.reloaded().next_due(), driver.machine.next_due());
}

#[test]
fn overdue_tasks_run_in_the_same_order_after_a_snapshot() {
    let mut driver = Driver::with_limits(VHOST, Limits { transitions_max: 1, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    for (name, age) in [("later", 2_000), ("sooner", 1_000)] {
        let config =
            TopicConfig { retention_age: Some(Duration::from_millis(age)), ..TopicConfig::default() };
        driver.run_ok(session, create_topic(name, config));
        (0..10).for_each(|_| drop(driver.publish(session, name, &[("a", 1)])));
    }
    driver.time += 10_000;
    driver.open_node_session(2, 1);
    let mut loaded = driver.reloaded();
    driver.run_leader(Op::Tick).0.unwrap();
    let (id, tick) = driver.log.last().unwrap();
    loaded.apply(*id, tick);
    assert_eq!(loaded.image(), driver.machine.image());
}

#[test]
fn messages_are_not_delivered_while_being_purged() {
    let (mut driver, session) = setup();
    driver.create_topic(session, "u");
    driver.run_ok(session, bind("u", "s", "a"));
    publish_separate_runs(&mut driver, session, "u");
    driver.run_ok(session, VhostOp::Purge { queue: queue_name("s"), before: None });
    assert_ne!(driver.queue("s").stats.counters.ready, 0, "the purge must still be in progress");
    driver.publish(session, "u", &[("a", 1)]);
    let (first, effects) = driver.attach(session, 1, "s", 10);
    let mut got = positions(&effects, first);
    got.extend(positions(&finish_timer_tasks(&mut driver).1, first));
    assert_eq!(got, [(MANY, 1)], "only the message published after the purge is delivered");
    driver.check();
}

#[test]
fn large_purge_spares_messages_that_are_requeued_later() {
    let (mut driver, session) = setup();
    (0..3).for_each(|_| drop(driver.publish(session, "t", &[("a", 10_000)])));
    let (consumer, _) = driver.attach(session, 1, "s", 5);
    let (reply, _) = driver.run(session, VhostOp::Purge { queue: queue_name("s"), before: None });
    assert!(matches!(reply, Ok(Answer::Purged { .. })));
    finish_timer_tasks(&mut driver);
    let counters = driver.queue("s").stats.counters;
    assert_eq!((counters.ready, counters.leased, counters.purged), (0, 5, 29_995));
    let (result, effects) = driver.settle(consumer, 0, 4, 1, Verdict::Nack);
    assert_eq!(result.settled, 5);
    assert_eq!(positions(&effects, consumer), (0..5).map(|p| (p, 2)).collect::<Vec<_>>());
    driver.check();
}

#[test]
fn large_purge_before_a_position_counts_each_message_once_and_keeps_later_messages() {
    let (mut driver, session) = setup();
    publish_separate_runs(&mut driver, session, "t");
    let purge = |driver: &mut Driver, position| {
        let reply = driver.run(session, VhostOp::Purge { queue: queue_name("s"), before: Some(position) }).0;
        driver.check();
        reply
    };
    assert_eq!(purge(&mut driver, MANY - 100), Ok(Answer::Purged { messages: MANY - 100 }));
    assert!(driver.queue("s").stats.counters.ready > 100, "the purge must still be in progress");
    assert_eq!(purge(&mut driver, 5), Ok(Answer::Purged { messages: 0 }));
    assert_eq!(purge(&mut driver, MANY - 10), Ok(Answer::Purged { messages: 90 }));
    finish_timer_tasks(&mut driver);
    let view = driver.queue("s");
    assert_eq!((view.stats.counters.ready, view.oldest_unsettled), (10, Some(MANY - 10)));

    publish_separate_runs(&mut driver, session, "t");
    assert_eq!(purge(&mut driver, u64::MAX), Ok(Answer::Purged { messages: MANY + 10 }));
    driver.publish(session, "t", &[("a", 1)]);
    finish_timer_tasks(&mut driver);
    assert_eq!(driver.queue("s").stats.counters.ready, 1, "a message published during the purge stays");
}

#[test]
fn purge_before_a_position_does_not_shorten_a_seek() {
    let (mut driver, session) = setup();
    publish_separate_runs(&mut driver, session, "t");
    driver.run_ok(session, VhostOp::Seek { queue: queue_name("s"), to: Start::Latest });
    assert!(driver.queue("s").stats.counters.ready > 1, "the seek must still be in progress");
    let (reply, _) = driver.run(session, VhostOp::Purge { queue: queue_name("s"), before: Some(MANY - 1) });
    assert_eq!(reply, Ok(Answer::Purged { messages: 0 }));
    finish_timer_tasks(&mut driver);
    assert_eq!(driver.queue("s").stats.counters.purged, MANY);
}

#[test]
fn one_settle_of_many_leases_settles_each_once() {
    let (mut driver, session) = setup();
    let [first, second] = many_leases(&mut driver, session);
    let mut settled = 0;
    for consumer in [first, second, first] {
        settled += driver.settle(consumer, 0, u64::MAX, 1, Verdict::Ack).0.settled;
    }
    assert_eq!(settled, MANY);
    assert_eq!(driver.machine.live_blocks(), Vec::<u64>::new());
    driver.check();
}

#[test]
fn large_backfill_proceeds_in_steps_and_keeps_order() {
    let (mut driver, session) = Driver::vhost_with(common::without_send_window());
    let config = TopicConfig { retention_bytes: Some(u64::MAX), ..TopicConfig::default() };
    driver.run_ok(session, create_topic("t", config));
    (0..MANY).for_each(|_| drop(driver.publish(session, "t", &[("a", 1)])));
    let config = QueueConfig::default();
    driver.run_ok(session, common::create_queue("s", config));
    let (consumer, _) = driver.attach(session, 1, "s", 10_000);
    let mut effects = driver.run_ok(session, bind_from("t", "s", &["#"], Start::Offset(0)));
    assert!(driver.queue("s").stats.counters.routed < MANY, "one entry must not finish the backfill");
    // A message that is published during the backfill is routed after the older messages.
    effects.extend(driver.publish(session, "t", &[("a", 1)]));
    assert!(driver.queue("s").stats.counters.routed < MANY);
    let (ticks, more) = finish_timer_tasks(&mut driver);
    assert!(ticks > 0);
    effects.extend(more);
    assert_eq!(driver.queue("s").stats.counters.routed, MANY + 1);
    let got: Vec<u64> = positions(&effects, consumer).into_iter().map(|(position, _)| position).collect();
    assert_eq!(got, (0..10_000).collect::<Vec<_>>());

    // An entry applies only as much of a scan result as its budget allows. The leader then scans again from there.
    driver.run_ok(session, common::create_queue("z", QueueConfig::default()));
    driver.run_ok(session, bind_from("t", "z", &["a"], Start::Offset(0)));
    let mut steps = 0;
    while let Some(scan) = driver.state().scans(None, 1).pop() {
        let (reply, _) = driver.run_leader(route_by_routing_key(&scan, u64::MAX, |_| "a"));
        assert_eq!(reply, Ok(Answer::Done));
        driver.check();
        steps += 1;
    }
    assert_eq!((steps, driver.queue("z").stats.counters.routed), (2, MANY + 1));
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn large_seek_pauses_delivery_and_then_delivers_in_order() {
    let (mut driver, session) = Driver::vhost_with(common::without_send_window());
    let config = TopicConfig { retention_bytes: Some(u64::MAX), ..TopicConfig::default() };
    driver.run_ok(session, create_topic("t", config));
    driver.run_ok(session, create_topic("letters", TopicConfig::default()));
    let config = QueueConfig {
        max_attempts: Some(1),
        dead_letter_topic: Some(topic("letters")),
        ..QueueConfig::default()
    };
    driver.run_ok(session, common::create_queue("s", config));
    driver.run_ok(session, bind("t", "s", "#"));
    let consumers = [1, 2].map(|number| driver.attach(session, number, "s", 10_000).0);
    (0..MANY).for_each(|_| drop(driver.publish(session, "t", &[("a", 1)])));
    let [first, second] = consumers;
    driver.settle(first, 0, 99, 1, Verdict::Ack);
    let acked = driver.queue("s").stats.counters.acked;

    let (reply, _) = driver.run(session, VhostOp::Seek { queue: queue_name("s"), to: Start::Offset(10) });
    assert_eq!(reply, Ok(Answer::Purged { messages: MANY - acked }));
    driver.check();
    assert_ne!(driver.queue("s").stats.counters.leased, 0, "one entry must not remove all leases");
    // The remaining leases are already revoked: settling them or detaching their consumer has no effect on the
    // messages.
    let held = driver.state().leases_of(second)[0];
    assert_eq!(driver.state().still_leased(second, &held), []);
    for verdict in [Verdict::Ack, Verdict::Reject, Verdict::Extend, Verdict::Nack] {
        let (result, _) = driver.settle(second, 0, MANY, 1, verdict);
        assert_eq!(result.settled, 0);
    }
    driver.run_ok(session, VhostOp::Detach { consumer: first, written: u64::MAX, is_lost: false });
    driver.check();
    assert_eq!(driver.reloaded().image(), driver.machine.image());
    let (_, effects) = finish_timer_tasks(&mut driver);
    let counters = driver.queue("s").stats.counters;
    assert_eq!((counters.dead_lettered, counters.acked, counters.purged), (0, acked, MANY - acked));
    assert_eq!((counters.routed, counters.leased), (2 * MANY - 10, 10_000));
    let got = common::delivered(&effects, second);
    let offsets: Vec<u64> = got.iter().flat_map(|run| run.offset..run.offset + run.count).collect();
    assert_eq!(offsets, (10..10_010).collect::<Vec<_>>());
}

#[test]
fn seek_and_purge_during_a_seek_leave_consistent_counters() {
    let (mut driver, session) = setup();
    many_leases(&mut driver, session);
    let seek = |to| Op::Vhost(VhostOp::Seek { queue: queue_name("s"), to });
    drop(driver.run(session, seek(Start::Offset(0))));
    drop(driver.run(session, seek(Start::Offset(1))));
    driver.check();
    drop(driver.run(session, VhostOp::Purge { queue: queue_name("s"), before: None }));
    driver.check();
    while driver.state().has_scan() || driver.machine.next_due().is_some_and(|at| at.get() <= driver.time) {
        finish_timer_tasks(&mut driver);
        if let Some(scan) = driver.state().scans(None, 1).pop() {
            drop(driver.run_leader(route_by_routing_key(&scan, 5_000, |offset| {
                if offset % 2 == 0 { "a" } else { "b" }
            })));
            driver.check();
        }
    }
    let counters = driver.queue("s").stats.counters;
    assert_eq!(counters.purged + counters.leased + counters.ready, counters.routed);
    assert_eq!(counters.leased, MANY - 1, "all messages from the second seek's offset on are leased");
}

/// Applies a large purge of `s` and, in the same entry, makes queue `one` overflow twice: by a publish, and by a
/// dead letter of queue `two`.
///
/// Returns the number of messages that `one` has dead-lettered, and the number that it has dropped.
fn overflow_during_purge() -> (u64, u64) {
    let (mut driver, session) = setup();
    publish_separate_runs(&mut driver, session, "t");
    ["a", "b", "c", "d"].iter().for_each(|name| driver.create_topic(session, name));
    driver.subscribe(session, "failed", "d", "#");
    for (name, from, dead) in [("one", &["a", "b"][..], "d"), ("two", &["c"], "b")] {
        let backlog = BacklogLimit {
            messages_max: Some(1),
            when_full: WhenFull::DropOldest,
            ..BacklogLimit::default()
        };
        let dead_letter_topic = Some(topic(dead));
        let config = QueueConfig { backlog, dead_letter_topic, ..QueueConfig::default() };
        driver.run_ok(session, common::create_queue(name, config));
        from.iter().for_each(|from| drop(driver.run_ok(session, bind(from, name, "#"))));
    }
    ["a", "c"].iter().for_each(|to| drop(driver.publish(session, to, &[("a", 1)])));
    let steps = [
        driver.step(session, VhostOp::Purge { queue: queue_name("s"), before: None }),
        driver.publish_step(session, "a", &[("a", 1)]),
        driver.publish_step(session, "c", &[("a", 1)]),
    ];
    driver.apply(&steps);
    driver.check();
    assert_ne!(driver.queue("s").stats.counters.ready, 0, "the purge must still be in progress");

    driver.move_dead_letters();
    let counters = driver.queue("one").stats.counters;
    (counters.dead_lettered, counters.dropped)
}

#[test]
fn purge_in_the_same_entry_does_not_prevent_dead_lettering() {
    assert_eq!(overflow_during_purge(), (2, 0));
}

/// Creates a queue that dead-letters its oldest messages to `dead` when it is full, and fills it with `MANY`
/// messages from topic `from`.
fn create_full_queue(driver: &mut Driver, session: SessionId, name: &str, from: &str, dead: &str) {
    let backlog =
        BacklogLimit { messages_max: Some(MANY), when_full: WhenFull::DropOldest, ..BacklogLimit::default() };
    let config = QueueConfig { backlog, dead_letter_topic: Some(topic(dead)), ..QueueConfig::default() };
    driver.run_ok(session, common::create_queue(name, config));
    driver.run_ok(session, bind(from, name, "#"));
    // Different TTLs keep the messages from forming one run.
    (0..MANY).for_each(|n| {
        let options = MessageOptions { ttl_ms: 1_000_000 + n, ..MessageOptions::default() };
        let step = driver.publish_with_step(session, from, &[("a", 1, options)]);
        drop(driver.run_step(&step));
    });
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn dead_letter_cycle_of_full_queues_ends_and_drops_one_message() {
    let (mut driver, session) = Driver::vhost_with(common::without_send_window());
    ["a", "b"].iter().for_each(|name| driver.create_topic(session, name));
    create_full_queue(&mut driver, session, "one", "a", "b");
    create_full_queue(&mut driver, session, "two", "b", "a");

    driver.publish(session, "a", &[("b", 1)]);
    driver.move_dead_letters();
    driver.check();

    let [one, two] = ["one", "two"].map(|name| driver.queue(name).stats.counters);
    assert_eq!((one.ready, two.ready), (MANY, MANY));
    assert!(one.dead_lettered >= MANY && two.dead_lettered >= MANY, "{one:?} {two:?}");
    assert_eq!((one.dead + two.dead, one.dropped + two.dropped), (0, 1));
}

#[test]
fn backfill_with_a_backlog_limit_drops_the_oldest_in_steps() {
    let (mut driver, session) = Driver::vhost_with(common::without_send_window());
    let config = TopicConfig { retention_bytes: Some(u64::MAX), ..TopicConfig::default() };
    driver.run_ok(session, create_topic("t", config));
    (0..MANY).for_each(|_| drop(driver.publish(session, "t", &[("a", 3)])));
    let backlog =
        BacklogLimit { messages_max: Some(5), when_full: WhenFull::DropOldest, ..BacklogLimit::default() };
    let config = QueueConfig { backlog, ..QueueConfig::default() };
    driver.run_ok(session, common::create_queue("s", config));
    driver.run_ok(session, bind_from("t", "s", &["#"], Start::Offset(0)));
    let mut before = driver.queue("s").stats.counters.routed;
    while !driver.queue("s").backfills.is_empty() {
        drop(driver.run_leader(Op::Tick));
        let counters = driver.queue("s").stats.counters;
        // Each routed message can evict another, so the entry's budget also limits how many messages it routes.
        let routed = counters.routed - before;
        assert!(routed <= u64::from(Limits::default().transitions_max) + 3, "an entry routed {routed}");
        assert_eq!((counters.ready, counters.dropped), (5, counters.routed - 5));
        before = counters.routed;
    }
    assert_eq!(before, 3 * MANY);
    driver.check();
}
