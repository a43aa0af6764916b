//! Tests of consumer takeover: a consumer that attaches with the identity of an attached consumer replaces it.

use crate::common::{self, Driver, identity, queue_name};
use quorate_machine::{
    Answer, ConsumerMode, Effect, LeaseRange, LeaseRun, Op, Reply, SessionOp, Verdict, VhostOp,
};
use quorate_topology::{QueueConfig, QueueKind};
use quorate_types::{ConsumerId, Limits, NodeId, Reason, SessionId};

const CREDIT: u32 = 10_000;

fn attach(session: SessionId, number: u64, identity_number: u8, epoch: u64) -> Op {
    let consumer = ConsumerId { session, number };
    Op::Vhost(VhostOp::Attach {
        consumer,
        queue: queue_name("s"),
        credit: CREDIT,
        priority: 0,
        identity: identity(identity_number, epoch),
        mode: ConsumerMode::Normal,
        held: Vec::new(),
    })
}

/// Opens sessions for two nodes, and creates a topic and a queue that selects all its messages.
fn two_nodes(limits: Limits) -> (Driver, [SessionId; 2]) {
    let mut driver = Driver::with_limits(common::VHOST, limits);
    let sessions = [driver.open_node_session(1, 1), driver.open_node_session(2, 1)];
    driver.create_topic(sessions[0], "t");
    driver.subscribe(sessions[0], "s", "t", "#");
    (driver, sessions)
}

fn reason(reply: &Reply) -> Option<Reason> {
    reply.as_ref().err().map(|refusal| refusal.reason())
}

/// The (position, count, attempt) of each run delivered to a consumer.
fn delivered(effects: &[Effect], consumer: ConsumerId) -> Vec<(u64, u64, u32)> {
    let runs = |effect: &Effect| match effect {
        Effect::Deliver(d) if d.consumer == consumer => d.runs.clone(),
        _ => Vec::new(),
    };
    effects.iter().flat_map(runs).map(|r: LeaseRun| (r.position, r.count, r.attempt)).collect()
}

/// Attaches a consumer, publishes `messages` messages and acks every second one, which leaves one lease per message.
fn consumer_with_many_leases(driver: &mut Driver, session: SessionId, messages: u32) -> ConsumerId {
    driver.run_ok(session, attach(session, 1, 1, 1));
    driver.publish(session, "t", &[("a", messages)]);
    let consumer = ConsumerId { session, number: 1 };
    for position in (1..u64::from(messages)).step_by(2) {
        driver.settle(consumer, position, position, 1, Verdict::Ack);
    }
    consumer
}

#[test]
fn rule_5_takeover_requeues_all_leases_before_new_grants() {
    let limits = Limits { transitions_max: 3, ..Limits::default() };
    let (mut driver, [one, two]) = two_nodes(limits);
    let former = consumer_with_many_leases(&mut driver, one, 40);
    driver.publish(one, "t", &[("a", 2)]);
    let effects = driver.run_ok(two, attach(two, 1, 1, 2));
    let consumer = ConsumerId { session: two, number: 1 };
    let expected: Vec<_> = (0..40).step_by(2).map(|p| (p, 1, 2)).chain([(40, 2, 2)]).collect();
    assert_eq!(delivered(&effects, consumer), expected);
    let closed = |e: &Effect| {
        matches!(e, Effect::CloseConsumer { node, consumer, refusal }
        if *node == NodeId::new(1) && *consumer == former && refusal.reason() == Reason::ConsumerNotFound)
    };
    assert!(effects.iter().any(closed), "{effects:?}");
    driver.check();
}

#[test]
fn rule_5_takeover_requeues_remaining_leases_of_an_expired_node() {
    let limits = Limits { transitions_max: 3, ..Limits::default() };
    let (mut driver, [one, two]) = two_nodes(limits);
    consumer_with_many_leases(&mut driver, one, 40);
    assert_eq!(driver.run_leader(SessionOp::ExpireNode { session: one }).0, Ok(Answer::Done));
    assert!(driver.queue("s").stats.counters.leased > 0, "one entry must not requeue all leases");
    let effects = driver.run_ok(two, attach(two, 1, 1, 2));
    let consumer = ConsumerId { session: two, number: 1 };
    let positions: Vec<u64> = delivered(&effects, consumer).iter().map(|(position, ..)| *position).collect();
    assert_eq!(positions, (0..40).step_by(2).collect::<Vec<_>>());
    assert!(effects.iter().all(|e| !matches!(e, Effect::CloseConsumer { .. })), "consumer closed twice");
    driver.check();
    assert_eq!(driver.reloaded().next_due(), driver.machine.next_due(), "the session left a timer task");
}

#[test]
fn takeover_keeps_the_leases_that_the_consumer_still_holds() {
    let (mut driver, [one, two]) = two_nodes(Limits::default());
    driver.run_ok(one, attach(one, 1, 1, 1));
    driver.publish(one, "t", &[("a", 6)]);

    let mut op = attach(two, 1, 1, 2);
    if let Op::Vhost(VhostOp::Attach { held, .. }) = &mut op {
        held.push(LeaseRange { first: 1, last: 2, attempt: 1 });
        held.push(LeaseRange { first: 4, last: 4, attempt: 2 });
    }
    let effects = driver.run_ok(two, op);

    let consumer = ConsumerId { session: two, number: 1 };
    assert_eq!(delivered(&effects, consumer), [(0, 1, 2), (3, 3, 2)]);
    driver.check();
    driver.settle(consumer, 1, 2, 1, Verdict::Ack);
    assert_eq!(driver.queue("s").stats.counters.acked, 2);
}

#[test]
fn passive_consumer_that_returns_as_active_does_not_hold_messages_next_to_the_active_one() {
    let (mut driver, session) = Driver::vhost();
    let config = QueueConfig { kind: QueueKind::Failover, ..common::without_backoff() };
    driver.create_topic(session, "t");
    driver.run_ok(session, common::create_queue("s", config));
    driver.run_ok(session, common::bind("t", "s", "#"));

    driver.run_ok(session, attach(session, 1, 1, 1));
    driver.publish(session, "t", &[("a", 1)]);
    driver.run_ok(session, VhostOp::MakePassive { consumer: ConsumerId { session, number: 1 } });
    driver.run_ok(session, attach(session, 2, 2, 1));
    driver.publish(session, "t", &[("a", 1)]);

    let mut op = attach(session, 3, 1, 2);
    if let Op::Vhost(VhostOp::Attach { held, .. }) = &mut op {
        held.push(LeaseRange { first: 0, last: 0, attempt: 1 });
    }

    assert_eq!(driver.run(session, op).0, Ok(Answer::Done));
    driver.check();
}

#[test]
fn only_the_leader_expires_a_node() {
    let (mut driver, [one, two]) = two_nodes(Limits::default());
    let (reply, _) = driver.run(two, SessionOp::ExpireNode { session: one });
    assert_eq!(common::reason(&reply), Some(Reason::InvalidArgument));
    assert_eq!(driver.machine.node_sessions().len(), 2);
}

#[test]
fn takeover_works_at_the_consumer_limit_and_refused_attach_changes_nothing() {
    let (mut driver, [one, two]) = two_nodes(Limits { consumers_max: 2, ..Limits::default() });
    driver.run_ok(one, attach(one, 1, 1, 1));
    driver.run_ok(one, attach(one, 2, 2, 1));
    assert_eq!(reason(&driver.run(two, attach(two, 3, 3, 1)).0), Some(Reason::LimitReached));
    assert_eq!(driver.run(two, attach(two, 1, 1, 2)).0, Ok(Answer::Done));
    // A new consumer at the limit, an outdated epoch, and a consumer number that is in use.
    let refused = [
        (attach(two, 4, 0, 0), Reason::LimitReached),
        (attach(two, 4, 1, 1), Reason::InvalidArgument),
        (attach(two, 1, 2, 2), Reason::InvalidArgument),
    ];
    for (op, expected) in refused {
        let before = driver.state().clone();
        let (reply, effects) = driver.run(two, op);
        assert_eq!((reason(&reply), &effects[..]), (Some(expected), &[][..]));
        assert_eq!(driver.state(), &before);
    }
    driver.check();
}

#[test]
fn rule_3_replaced_consumer_cannot_settle_in_the_takeover_entry() {
    let (mut driver, [one, two]) = two_nodes(Limits::default());
    let former = consumer_with_many_leases(&mut driver, one, 4);
    let settle = |consumer, attempt| {
        let settlement =
            quorate_machine::Settlement { first: 0, last: 2, attempt, verdict: Verdict::Ack, failure: None };
        Op::Vhost(VhostOp::Settle { consumer, settlements: vec![settlement] })
    };
    let steps = [driver.step(two, attach(two, 1, 1, 2)), driver.step(one, settle(former, 1))];
    let applied = driver.apply(&steps);
    assert_eq!(reason(&applied.replies[1]), Some(Reason::ConsumerNotFound));
    // The new consumer cannot settle with the attempt of the replaced consumer.
    let consumer = ConsumerId { session: two, number: 1 };
    let (reply, _) = driver.run(two, settle(consumer, 1));
    assert!(matches!(&reply, Ok(Answer::Settled { results }) if results[0].settled == 0), "{reply:?}");
    assert_eq!(driver.queue("s").stats.counters.acked, 2);
    driver.check();
}
