//! Tests of Quorate's core guarantees, as far as the state machine provides them. A test named `rule_N_…` checks rule N
//! of `ARCHITECTURE.md`.

use crate::common::{
    self, Driver, Step, bind, delivered, newest_machine, opened_session, positions, queue_name, reason, topic,
};
use quorate_machine::{
    Answer, Appended, Batch, BlockSlice, Effect, Envelope, KeyHash, LeaseRun, Op, Origin, Reply, SessionOp,
    SessionOwner, SettleResult, Settlement, Verdict, VhostOp,
};
use quorate_topology::{QueueConfig, TopicConfig};
use quorate_types::{BootId, ConsumerId, Limits, LogId, Millis, NodeId, Reason, SessionId};
use std::time::Duration;

/// Creates a topic `t` and a queue `s` that selects all its messages.
fn setup() -> (Driver, SessionId) {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "#");
    (driver, session)
}

#[test]
fn rule_1_message_reaches_every_matching_queue_once() {
    let (mut driver, session) = setup();
    driver.subscribe(session, "packed", "t", "orders.*.packed");
    driver.run_ok(session, bind("t", "packed", "orders.#"));
    driver.subscribe(session, "other", "t", "invoices.#");
    let (reply, _) =
        driver.try_publish(session, "t", &[("orders.7.packed", 2), ("stock", 1), ("orders.8.packed", 1)]);
    let log_id = driver.machine.applied().unwrap();
    let appended = Appended { first_offset: 0, count: 4, routed: 2, ..Appended::default() };
    assert_eq!(reply, Ok(Answer::Published { outcomes: vec![Ok(appended)], log_id }));
    assert_eq!(driver.queue("s").stats.counters.routed, 4);
    assert_eq!(driver.queue("packed").stats.counters.routed, 3, "two matching bindings are one delivery");
    assert_eq!(driver.queue("other").stats.counters.routed, 0);
    driver.check();
}

#[test]
fn rule_2_acked_message_is_never_redelivered() {
    let (mut driver, session) = setup();
    let (consumer, _) = driver.attach(session, 1, "s", 10);
    driver.publish(session, "t", &[("a", 4)]);
    let (result, _) = driver.settle(consumer, 1, 2, 1, Verdict::Ack);
    assert_eq!(result, SettleResult { settled: 2, stale: 0 });
    let (result, _) = driver.settle(consumer, 0, 3, 1, Verdict::Nack);
    assert_eq!(result, SettleResult { settled: 2, stale: 2 }, "a nack after the ack does not undo it");
    driver.run_ok(session, VhostOp::Detach { consumer, written: 8, is_lost: false });
    let (second, effects) = driver.attach(session, 2, "s", 10);
    assert_eq!(positions(&effects, second), [(0, 3), (3, 3)]);
    driver.settle(second, 0, 3, 3, Verdict::Ack);
    let late = driver.advance(3_600_000);
    assert!(late.iter().all(|e| !matches!(e, Effect::Deliver(_))));
    assert_eq!(driver.queue("s").stats.counters.acked, 4);
    driver.check();
}

#[test]
fn rule_3_a_message_is_leased_to_one_consumer_at_a_time() {
    let (mut driver, session) = setup();
    let (first, _) = driver.attach(session, 1, "s", 10);
    let (second, _) = driver.attach(session, 2, "s", 10);
    let effects = driver.publish(session, "t", &[("a", 10)]);
    let mut all = positions(&effects, first);
    all.extend(positions(&effects, second));
    all.sort_unstable();
    assert_eq!(all, (0..10).map(|p| (p, 1)).collect::<Vec<_>>());
    assert_eq!(delivered(&effects, first).len() + delivered(&effects, second).len(), 2);
    driver.check();
}

#[test]
fn rule_3_a_settle_with_a_stale_lease_is_refused() {
    let (mut driver, session) = setup();
    let (first, _) = driver.attach(session, 1, "s", 1);
    let (second, _) = driver.attach(session, 2, "s", 1);
    driver.publish(session, "t", &[("a", 2)]);
    let stale = SettleResult { settled: 0, stale: 1 };
    assert_eq!(driver.settle(second, 0, 0, 1, Verdict::Ack).0, stale, "another consumer's lease");
    assert_eq!(driver.settle(first, 0, 0, 2, Verdict::Ack).0, stale, "an attempt that was not made");
    driver.settle(first, 0, 0, 1, Verdict::Nack);
    assert_eq!(driver.state().leases_of(first)[0].attempt, 2);
    assert_eq!(driver.settle(first, 0, 0, 1, Verdict::Ack).0, stale, "an earlier attempt");
    assert_eq!(driver.queue("s").stats.counters.acked, 0);
    let everything = driver.settle(first, 0, u64::MAX, 2, Verdict::Ack).0;
    assert_eq!((everything.settled, everything.stale), (1, u64::MAX - 1));
    driver.check();
}

#[test]
fn rule_3_a_settle_under_another_session_is_refused() {
    let (mut driver, session) = setup();
    let other = driver.open_node_session(2, 1);
    let (consumer, _) = driver.attach(session, 1, "s", 1);
    driver.publish(session, "t", &[("a", 1)]);
    let settlements =
        vec![Settlement { first: 0, last: 0, attempt: 1, verdict: Verdict::Ack, failure: None }];
    for op in [
        Op::Vhost(VhostOp::Settle { consumer, settlements: settlements.clone() }),
        Op::Vhost(VhostOp::Detach { consumer, written: 0, is_lost: false }),
        Op::Vhost(VhostOp::SetCredit { consumer, credit: 5 }),
    ] {
        assert_eq!(reason(&driver.run(other, op).0), Some(Reason::ConsumerNotFound));
    }
    let unnumbered = driver.run_leader(VhostOp::Settle { consumer, settlements }).0;
    assert!(unnumbered.is_err());
    assert_eq!(driver.queue("s").stats.counters.leased, 1);
    driver.check();
}

#[test]
fn rule_3_expired_lease_is_redelivered_and_its_settle_is_stale() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    let config = QueueConfig { consumer_timeout: Some(Duration::from_secs(5)), ..common::without_backoff() };
    driver.run_ok(session, common::create_queue("s", config));
    driver.run_ok(session, bind("t", "s", "#"));
    let (slow, _) = driver.attach(session, 1, "s", 1);
    driver.publish(session, "t", &[("a", 1)]);
    let (other, _) = driver.attach(session, 2, "s", 1);
    assert_eq!(driver.machine.next_due(), Some(Millis::new(driver.time + 5_000)));
    assert!(driver.advance(4_999).is_empty());
    let effects = driver.advance(1);
    assert_eq!(positions(&effects, other), [(0, 2)]);
    assert_eq!(driver.settle(slow, 0, 0, 1, Verdict::Ack).0, SettleResult { settled: 0, stale: 1 });
    driver.check();
}

#[test]
fn rule_3_granted_run_is_held_only_while_leased_in_that_attempt() {
    let (mut driver, session) = setup();
    let (consumer, _) = driver.attach(session, 1, "s", 10);
    let effects = driver.publish(session, "t", &[("a", 10)]);
    let [run] = delivered(&effects, consumer)[..] else { panic!("{effects:?}") };
    let held = |driver: &Driver, run| {
        let held = driver.state().still_leased(consumer, &run).into_iter();
        held.map(|r| (r.position, r.offset, r.count, r.granted_before)).collect::<Vec<_>>()
    };
    assert_eq!(held(&driver, run), [(0, 0, 10, 0)]);
    driver.settle(consumer, 2, 3, 1, Verdict::Ack);
    assert_eq!(held(&driver, run), [(0, 0, 2, 0), (4, 4, 6, 4)]);
    let part = LeaseRun { position: 1, offset: 1, count: 4, granted_before: 1, ..run };
    assert_eq!(held(&driver, part), [(1, 1, 1, 1), (4, 4, 1, 4)]);
    let again = driver.settle(consumer, 0, 9, 1, Verdict::Nack).1;
    assert_eq!(held(&driver, run), [], "the messages are now leased in a new attempt");
    let [run, _] = delivered(&again, consumer)[..] else { panic!("{again:?}") };
    assert_eq!((run.count, run.attempt), (2, 2));
    assert_eq!(held(&driver, run), [(0, 0, 2, 10)]);
    driver.run_ok(session, VhostOp::Detach { consumer, written: 0, is_lost: false });
    assert_eq!(held(&driver, run), []);
    driver.check();
}

#[test]
fn rule_4_leader_change_redelivers_nothing() {
    let (mut driver, session) = setup();
    let (consumer, _) = driver.attach(session, 1, "s", 5);
    driver.publish(session, "t", &[("a", 5)]);
    let held = driver.state().leases_of(consumer);
    driver.term += 1;
    let (reply, effects) = driver.run_leader(Op::Tick);
    assert_eq!((reply, effects), (Ok(Answer::Done), vec![]));
    assert_eq!(driver.state().leases_of(consumer), held);
    assert_eq!(driver.reloaded().vhost().unwrap().leases_of(consumer), held, "leases survive a restart");
    driver.check();
}

#[test]
fn rule_5_requeued_message_is_delivered_before_later_ones() {
    let (mut driver, session) = setup();
    let (consumer, _) = driver.attach(session, 1, "s", 3);
    driver.publish(session, "t", &[("a", 9)]);
    let (_, effects) = driver.settle(consumer, 1, 1, 1, Verdict::Nack);
    assert_eq!(positions(&effects, consumer), [(1, 2)], "the requeued message is delivered first");
    driver.run_ok(session, VhostOp::Detach { consumer, written: 4, is_lost: false });
    let (next, effects) = driver.attach(session, 2, "s", 9);
    let order: Vec<u64> = positions(&effects, next).iter().map(|(p, _)| *p).collect();
    assert_eq!(order, (0..9).collect::<Vec<_>>());
    driver.check();
}

#[test]
fn rule_6_the_same_log_gives_the_same_bytes() {
    let (mut driver, session) = setup();
    let (consumer, _) = driver.attach(session, 1, "s", 5);
    driver.publish(session, "t", &[("a", 9)]);
    driver.settle(consumer, 0, 1, 1, Verdict::Ack);
    driver.settle(consumer, 2, 2, 1, Verdict::Reject);
    let mut other = newest_machine(driver.machine.group(), Limits::default());
    for (id, batch) in &driver.log {
        other.apply(*id, batch);
    }
    assert_eq!(other.image(), driver.machine.image());
    assert_eq!(other.hash(), driver.machine.hash());
}

#[test]
fn rule_6_hash_distinguishes_entries_with_equal_replies() {
    let logs = ["a", "b"].map(|routing_key| {
        let (mut driver, session) = setup();
        driver.publish(session, "t", &[(routing_key, 1)]);
        driver.machine.hash()
    });
    assert_ne!(logs[0], logs[1]);
}

#[test]
fn rule_7_an_entry_carries_settles_and_publishes_together() {
    let (mut driver, session) = setup();
    let (consumer, _) = driver.attach(session, 1, "s", 1);
    driver.publish(session, "t", &[("a", 1)]);
    let settlements =
        vec![Settlement { first: 0, last: 0, attempt: 1, verdict: Verdict::Ack, failure: None }];
    let settle = driver.step(session, VhostOp::Settle { consumer, settlements });
    let publish = driver.publish_step(session, "t", &[("b", 1)]);
    let applied = driver.apply(&[settle, publish]);
    assert!(applied.replies.iter().all(|reply| common::flatten(reply.clone()).is_ok()));
    assert_eq!(positions(&applied.effects, consumer), [(1, 1)]);
    assert_eq!(driver.queue("s").stats.counters.acked, 1);
    driver.check();
}

#[test]
fn rule_8_retry_gets_the_original_result_and_changes_nothing() {
    let (mut driver, session) = setup();
    let step = driver.publish_step(session, "t", &[("a", 3)]);
    let (first, _) = driver.run_step(&step);
    driver.publish(session, "t", &[("b", 1)]);
    let (again, effects) = driver.run_step(&step);
    assert_eq!(again, first);
    assert!(matches!(effects[..], [Effect::DropBlock { .. }]), "the block of a retry must be dropped");
    assert_eq!(driver.topic_view("t").next_offset, 4);
    driver.check();
}

#[test]
fn rule_8_retry_gets_the_original_refusal() {
    let (mut driver, session) = Driver::vhost();
    let step = driver.publish_step(session, "t", &[("a", 1)]);
    let (first, _) = driver.run_step(&step);
    assert_eq!(reason(&first), Some(Reason::TopicNotFound));
    driver.create_topic(session, "t");
    assert_eq!(driver.run_step(&step).0, first, "the retry is refused although the topic now exists");
    driver.check();
}

#[test]
fn rule_8_a_gap_is_retryable_and_changes_nothing() {
    let (mut driver, session) = setup();
    let lost = driver.publish_step(session, "t", &[("a", 1)]);
    let early = driver.publish_step(session, "t", &[("b", 1)]);
    let (reply, _) = driver.run_step(&early);
    assert_eq!(reason(&reply), Some(Reason::SequenceGap));
    assert_eq!(driver.topic_view("t").next_offset, 0);
    let applied = driver.apply(&[lost, early]);
    assert!(applied.replies.iter().all(|reply| common::flatten(reply.clone()).is_ok()));
    assert_eq!(driver.topic_view("t").next_offset, 2);
    driver.check();
}

#[test]
fn rule_8_an_unknown_or_expired_session_is_refused_and_never_recreated() {
    let (mut driver, session) = setup();
    let client = opened_session(
        &driver
            .run_leader(SessionOp::OpenSession {
                owner: SessionOwner::Address(KeyHash::NONE),
                timeout: Duration::from_secs(60),
            })
            .0,
    );
    driver.publish(client, "t", &[("a", 1)]);
    let step = driver.publish_step(client, "t", &[("a", 1)]);
    driver.advance(60_000);
    assert_eq!(reason(&driver.run_step(&step).0), Some(Reason::SessionNotFound));
    let (reply, _) = driver.try_publish(SessionId::new(999), "t", &[("a", 1)]);
    assert_eq!(reason(&reply), Some(Reason::SessionNotFound));
    let newer = opened_session(
        &driver
            .run_leader(SessionOp::OpenSession {
                owner: SessionOwner::Address(KeyHash::NONE),
                timeout: Duration::from_secs(60),
            })
            .0,
    );
    assert!(newer > client && newer > session, "ids are not used twice");
    driver.check();
}

#[test]
fn rule_8_reopened_producer_keeps_its_original_results() {
    let (mut driver, _) = setup();
    let (session, _) = opened_producer(&driver.run_leader(common::open_producer("p", 1, 0)).0);
    let steps: Vec<Step> = (0..3).map(|_| driver.publish_step(session, "t", &[("a", 2)])).collect();
    let first: Vec<_> = steps.iter().map(|step| driver.run_step(step).0).collect();
    for instance in 2..5 {
        let (session, last) = opened_producer(&driver.run_leader(common::open_producer("p", instance, 0)).0);
        assert_eq!(last, 3, "opening a producer uses no sequence number");
        let again: Vec<_> = steps.iter().map(|step| driver.run_step(&in_session(session, step)).0).collect();
        assert_eq!(again, first);
        driver.machine = driver.reloaded();
    }
    assert_eq!(driver.topic_view("t").next_offset, 6);
    driver.check();
}

#[test]
fn rule_8_producer_retry_beyond_the_reply_cache_is_refused_as_duplicate() {
    let limits = Limits { reply_cache_entries_max: 5, ..Limits::default() };
    let mut driver = Driver::with_limits(common::VHOST, limits);
    let node = driver.open_node_session(1, 1);
    driver.create_topic(node, "t");
    let (session, _) = opened_producer(&driver.run_leader(common::open_producer("p", 1, 0)).0);
    let steps: Vec<Step> = (0..200).map(|_| driver.publish_step(session, "t", &[("a", 1)])).collect();
    let first: Vec<_> = steps.iter().map(|step| driver.run_step(step).0).collect();
    let (session, last) = opened_producer(&driver.run_leader(common::open_producer("p", 2, 0)).0);
    assert_eq!(last, 200);
    driver.machine = driver.reloaded();
    for (step, first) in steps.iter().zip(&first) {
        let Origin::Session { sequence, .. } = step.envelope.origin else { panic!("no sequence number") };
        let (reply, _) = driver.run_step(&in_session(session, step));
        match sequence {
            ..=195 => assert_eq!(reason(&reply), Some(Reason::Duplicate)),
            _ => assert_eq!(&reply, first),
        }
    }
    assert_eq!(driver.topic_view("t").next_offset, 200);
}

#[test]
fn rule_8_fenced_producer_cannot_publish() {
    let (mut driver, _) = setup();
    let (former, _) = opened_producer(&driver.run_leader(common::open_producer("p", 1, 0)).0);
    driver.publish(former, "t", &[("a", 1)]);
    let in_flight = driver.publish_step(former, "t", &[("a", 1)]);
    let (newest, _) = opened_producer(&driver.run_leader(common::open_producer("p", 2, 0)).0);
    let (reply, _) = driver.run_step(&in_flight);
    assert_eq!(reason(&reply), Some(Reason::ProducerFenced));
    assert!(matches!(driver.run_step(&in_session(newest, &in_flight)).0, Ok(Answer::Published { .. })));
    assert_eq!(reason(&driver.run_step(&in_flight).0), Some(Reason::ProducerFenced));
    assert_eq!(driver.topic_view("t").next_offset, 2);
}

#[test]
fn rule_8_producer_does_not_expire_during_an_outage() {
    let (mut driver, _) = setup();
    let (session, _) = opened_producer(&driver.run_leader(common::open_producer("p", 1, 0)).0);

    driver.advance(3_600_000);

    let step = driver.publish_step(session, "t", &[("a", 1)]);
    assert!(driver.run_step(&step).0.is_ok());
}

#[test]
fn rule_8_expired_producer_is_refused_until_it_is_reopened() {
    let (mut driver, _) = setup();
    let (session, _) = opened_producer(&driver.run_leader(common::open_producer("p", 1, 0)).0);
    driver.publish(session, "t", &[("a", 1)]);
    driver.advance(59_999);
    let steps = [0, 0].map(|_| driver.publish_step(session, "t", &[("a", 1)]));
    assert!(driver.run_step(&steps[0]).0.is_ok(), "a producer expires after a minute of inactivity");
    driver.advance(60_000);
    for step in &steps {
        assert_eq!(reason(&driver.run_step(step).0), Some(Reason::ProducerExpired));
    }
    let (_, last) = opened_producer(&driver.run_leader(common::open_producer("p", 1, 0)).0);
    assert_eq!(last, 0);
    assert_eq!(driver.topic_view("t").next_offset, 2);
}

#[test]
fn producers_have_a_limit_of_their_own() {
    let limits = Limits { producers_max: 2, ..Limits::default() };
    let mut driver = Driver::with_limits(common::VHOST, limits);
    let node = driver.open_node_session(1, 1);
    for name in ["p", "q", "p"] {
        opened_producer(&driver.run_leader(common::open_producer(name, 0, 0)).0);
    }
    let reply = driver.run_leader(common::open_producer("r", 0, 0)).0;
    assert_eq!(reason(&reply), Some(Reason::LimitReached));
    driver.run_ok(node, SessionOp::DeleteProducer { producer: common::producer("q"), user: None });
    opened_producer(&driver.run_leader(common::open_producer("r", 0, 0)).0);
    driver.check();
}

/// The session and the last sequence number in the reply to `OpenProducer`.
fn opened_producer(reply: &Reply) -> (SessionId, u64) {
    match reply {
        Ok(Answer::ProducerOpened { session, last_sequence, .. }) => (*session, *last_sequence),
        other => panic!("no producer: {other:?}"),
    }
}

/// Copies a step to another session, with the same sequence number.
fn in_session(session: SessionId, step: &Step) -> Step {
    let Origin::Session { sequence, .. } = step.envelope.origin else { panic!("no sequence number") };
    let origin = Origin::Session { session, sequence };
    Step { envelope: Envelope { origin, ..step.envelope.clone() }, ..step.clone() }
}

#[test]
fn rule_8_node_restart_closes_the_old_session_and_requeues_its_leases() {
    let (mut driver, session) = setup();
    let (consumer, _) = driver.attach(session, 1, "s", 5);
    driver.publish(session, "t", &[("a", 5)]);
    let stale = Op::Session(SessionOp::OpenNodeSession { node: NodeId::new(1), boot: BootId::new(0) });
    assert_eq!(reason(&driver.run_leader(stale).0), Some(Reason::StaleBoot));
    let session = driver.open_node_session(1, 2);
    assert_eq!(driver.queue("s").stats.counters.ready, 5);
    let (late, _) = driver.run(consumer.session, VhostOp::Detach { consumer, written: 0, is_lost: false });
    assert_eq!(reason(&late), Some(Reason::SessionNotFound));
    let (next, effects) = driver.attach(session, 1, "s", 5);
    assert_eq!(positions(&effects, next).first(), Some(&(0, 2)));
    driver.check();
}

#[test]
fn rule_9_every_routed_message_is_in_exactly_one_state() {
    let (mut driver, session) = setup();
    let (consumer, _) = driver.attach(session, 1, "s", 6);
    driver.publish(session, "t", &[("a", 10)]);
    driver.settle(consumer, 0, 1, 1, Verdict::Ack);
    driver.settle(consumer, 2, 2, 1, Verdict::Reject);
    driver.run_ok(session, VhostOp::SetCredit { consumer, credit: 1 });
    let (reply, _) = driver.run(session, VhostOp::Purge { queue: queue_name("s"), before: None });
    assert_eq!(reply, Ok(Answer::Purged { messages: 1 }));
    let counters = driver.queue("s").stats.counters;
    assert_eq!(
        (counters.routed, counters.ready, counters.leased, counters.dead, counters.acked, counters.purged),
        (10, 0, 6, 1, 2, 1)
    );
    driver.check();
}

#[test]
fn rule_11_an_unsettled_message_pins_only_its_own_block() {
    let (mut driver, session) = setup();
    let (consumer, _) = driver.attach(session, 1, "s", 10);
    let first = driver.log.len() as u64;
    (0..3).for_each(|_| drop(driver.publish(session, "t", &[("a", 2)])));
    assert_eq!(driver.machine.live_blocks(), [first, first + 1, first + 2]);
    let (_, effects) = driver.settle(consumer, 2, 3, 1, Verdict::Ack);
    assert_eq!(effects, [Effect::DropBlock { index: first + 1 }]);
    driver.settle(consumer, 0, 0, 1, Verdict::Ack);
    assert_eq!(driver.machine.live_blocks(), [first, first + 2]);
    let id = driver.topic_view("t").id;
    let retained: Vec<(u64, u32)> =
        driver.state().locate(id, 0, 6).iter().map(|s: &BlockSlice| (s.offset, s.count)).collect();
    assert_eq!(retained, [(0, 2), (4, 2)], "the dropped block leaves a gap");
    assert_eq!(driver.topic_view("t").first_offset, 0);
    driver.settle(consumer, 1, 1, 1, Verdict::Ack);
    assert_eq!(driver.topic_view("t").first_offset, 4);
    driver.check();
}

#[test]
fn rule_11_an_entry_is_kept_while_any_topic_needs_it() {
    let (mut driver, session) = setup();
    driver.create_topic(session, "unheard");
    let unrouted = driver.publish_step(session, "unheard", &[("a", 1)]);
    let routed = driver.publish_step(session, "t", &[("a", 1)]);
    let again = driver.publish_step(session, "unheard", &[("a", 1)]);
    let applied = driver.apply(&[unrouted, routed, again]);
    assert_eq!(applied.effects, [], "one publish of the entry is routed, so its block is retained");
    assert_eq!(driver.topic_view("unheard").unrouted, 2);
    let (consumer, _) = driver.attach(session, 1, "s", 1);
    let (_, effects) = driver.settle(consumer, 0, 0, 1, Verdict::Ack);
    assert!(matches!(effects[..], [Effect::DropBlock { .. }]));
    driver.check();
}

#[test]
fn rule_11_a_message_that_settles_in_its_own_entry_does_not_drop_its_neighbours() {
    let (mut driver, session) = Driver::vhost();
    driver.run_ok(
        session,
        common::create_topic("t", TopicConfig { retention_bytes: Some(1), ..TopicConfig::default() }),
    );
    driver.create_topic(session, "u");
    driver.subscribe(session, "s", "u", "#");
    let first = driver.publish_step(session, "t", &[("a", 1)]);
    let second = driver.publish_step(session, "u", &[("a", 1)]);
    let applied = driver.apply(&[first, second]);
    assert_eq!(applied.effects, []);
    assert_eq!(driver.machine.live_blocks().len(), 1);
    driver.check();
}

#[test]
fn publish_with_a_wrong_fragment_length_is_refused() {
    let (mut driver, session) = setup();
    let step = driver.publish_step(session, "t", &[("a", 1)]);
    let batch = Batch {
        timestamp: Millis::new(driver.time),
        ops: vec![step.envelope],
        block: bytes::Bytes::from_static(b"short"),
    };
    let applied = driver.apply_batch(batch);
    assert_eq!(reason(&applied.replies[0]), Some(Reason::InvalidArgument));
    assert_eq!(driver.topic_view("t").next_offset, 0);
    driver.check();
}

#[test]
fn an_unsent_grant_is_not_an_attempt() {
    let (mut driver, session) = setup();
    let (consumer, _) = driver.attach(session, 1, "s", 10);
    driver.publish(session, "t", &[("a", 10)]);
    driver.run_ok(session, VhostOp::Detach { consumer, written: 4, is_lost: false });
    let (next, effects) = driver.attach(session, 2, "s", 10);
    let attempts: Vec<u32> = positions(&effects, next).iter().map(|(_, attempt)| *attempt).collect();
    assert_eq!(attempts, [2, 2, 2, 2, 1, 1, 1, 1, 1, 1]);
    driver.check();
}

#[test]
fn deleted_topic_disappears_at_once_and_its_messages_stay() {
    let (mut driver, session) = setup();
    let (consumer, _) = driver.attach(session, 1, "s", 3);
    driver.publish(session, "t", &[("a", 5)]);
    driver.run_ok(session, VhostOp::DeleteTopic { topic: topic("t"), if_unused: false });
    assert_eq!(driver.state().topic(&topic("t")), None);

    driver.create_topic(session, "t");
    let old = driver.state().leases_of(consumer)[0].topic;
    assert_ne!(driver.topic_view("t").id, old);
    assert_eq!(driver.state().topic_name(old), Some(&topic("t")));

    assert_eq!(driver.settle(consumer, 0, 2, 1, Verdict::Ack).0, SettleResult { settled: 3, stale: 0 });
    assert_eq!(driver.settle(consumer, 3, 4, 1, Verdict::Ack).0, SettleResult { settled: 2, stale: 0 });
    assert_eq!(driver.state().topic_name(old), None, "the old topic is removed with its last message");
    assert_eq!(driver.machine.live_blocks(), Vec::<u64>::new());
    driver.check();
}

#[test]
fn time_never_runs_backwards() {
    let (mut driver, _) = Driver::vhost();
    driver.time = 5_000;
    driver.run_leader(Op::Tick).0.unwrap();
    driver.time = 10;
    driver.run_leader(Op::Tick).0.unwrap();
    assert_eq!(driver.machine.now(), Millis::new(5_000));
}

#[test]
fn raft_internal_entries_only_advance_the_applied_log_id() {
    let (mut driver, _) = setup();
    let before = driver.machine.image().len();
    let id = LogId { term: 9, index: 99 };
    driver.machine.skip(id);
    assert_eq!(driver.machine.applied(), Some(id));
    assert_eq!(driver.machine.image().len(), before);
}

#[test]
fn a_large_queue_is_one_run_and_work_on_it_is_bounded() {
    let (mut driver, session) = setup();
    let rows = driver.machine.image().len();
    for _ in 0..200 {
        driver.publish(session, "t", &[("a", 10_000)]);
    }
    let blocks = driver.state().locate(driver.topic_view("t").id, 0, u64::MAX).len();
    assert!(driver.machine.image().len() < rows + blocks + 10, "two million ready messages are one row");
    let (consumer, effects) = driver.attach(session, 1, "s", 10_000);
    assert_eq!(delivered(&effects, consumer).len(), 1);
    driver.check();
}

#[test]
fn consumer_must_be_attached_by_its_own_session() {
    let (mut driver, session) = setup();
    let consumer = ConsumerId { session: SessionId::new(session.get() + 7), number: 1 };
    let (reply, _) = driver.run(session, common::attach(consumer, "s", 1));
    assert!(reply.is_err());
    let unnumbered = Envelope {
        origin: Origin::Unnumbered,
        op: common::attach(ConsumerId { session, number: 1 }, "s", 1),
    };
    let step = Step { envelope: unnumbered, fragment: bytes::Bytes::new() };
    assert!(driver.run_step(&step).0.is_err());
    driver.check();
}

#[test]
fn rule_3_reused_consumer_number_does_not_inherit_leases() {
    let limits = Limits { transitions_max: 1, ..Limits::default() };
    let mut driver = Driver::with_limits(common::VHOST, limits);
    let session = driver.open_node_session(1, 1);
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "x");
    driver.subscribe(session, "other", "t", "y");
    driver.attach(session, 1, "s", 10);
    (0..5).for_each(|_| drop(driver.publish(session, "t", &[("x", 1), ("y", 1)])));
    driver.run_ok(session, common::delete_queue("s"));
    let (consumer, effects) = driver.attach(session, 1, "other", 3);
    assert_eq!(positions(&effects, consumer), [(0, 1), (1, 1), (2, 1)]);
    driver.check();
    driver.advance(0);
    assert_eq!(driver.state().leases_of(consumer).len(), 3);
    driver.check();
}

#[test]
fn vhost_closes_only_after_pending_deletions_finish() {
    let mut driver = Driver::with_limits(common::VHOST, Limits { transitions_max: 3, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "#");
    (0..20).for_each(|_| drop(driver.publish(session, "t", &[("a", 1)])));
    driver.run_ok(session, VhostOp::DeleteTopic { topic: topic("t"), if_unused: false });
    driver.run_ok(session, common::delete_queue("s"));
    let close = Op::Vhost(VhostOp::Close { revision: 1 });
    assert_eq!(reason(&driver.run(session, close.clone()).0), Some(Reason::NotReady));
    assert!(!driver.state().is_closed());
    driver.advance(1);
    driver.run_ok(session, close);
    assert!(driver.state().is_closed() && driver.reloaded().vhost().unwrap().is_closed());
}
