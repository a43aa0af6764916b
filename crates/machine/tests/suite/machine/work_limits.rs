//! Tests of the limits that keep one client from delaying or starving others: the work per request and per
//! entry, counted in steps, and the sessions, producers and cached replies per owner.

use crate::common::{self, Driver, Step, VHOST, bind, bind_from, create_queue, opened_session, reason};
use quorate_machine::{
    Answer, CommitSettle, ConsumerMode, KeyHash, Limit, LimitUse, MessageOptions, Op, OpError, SessionOp,
    SessionOwner, Settlement, Start, Verdict, VhostOp,
};
use quorate_topology::{BacklogLimit, QueueConfig, QueueKind, WhenFull};
use quorate_types::{ConsumerId, Limits, Reason, SessionId};
use std::time::Duration;

/// Creates queues of topic `t`, each with `filters` distinct filters.
fn bind_many(driver: &mut Driver, session: SessionId, queues: usize, filters: usize) {
    for number in 0..queues {
        let name = format!("s{number}");
        driver.run_ok(session, create_queue(&name, QueueConfig::default()));
        let filters: Vec<String> = (0..filters).map(|filter| format!("*.{number}.x{filter}")).collect();
        let filters: Vec<&str> = filters.iter().map(String::as_str).collect();
        driver.run_ok(session, bind_from("t", &name, &filters, Start::Latest));
    }
}

fn steps_of_one_message(queues: usize, filters: usize) -> u64 {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    bind_many(&mut driver, session, queues, filters);
    let step = driver.publish_step(session, "t", &[("a.0.x0", 1)]);
    let steps = driver.machine.steps_of(&step.envelope.op);
    let (reply, _) = driver.run_step(&step);
    assert_eq!(common::appended(&reply).routed, 1);
    steps
}

#[test]
fn publish_cost_depends_on_matches_not_on_bindings() {
    let (one, many) = (steps_of_one_message(1, 1), steps_of_one_message(100, 100));
    assert!(many <= 2 * one, "{one} steps with one binding, {many} with 10,000");
}

/// Creates a topic `t` with ten queues that select every other message of [`alternating_runs`].
fn setup_with_step_limit(steps_max: u32) -> (Driver, SessionId) {
    let mut driver = Driver::with_limits(VHOST, Limits { steps_max, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    driver.create_topic(session, "t");
    (0..10).for_each(|number| driver.subscribe(session, &format!("s{number}"), "t", "a"));
    (driver, session)
}

fn alternating_runs(pairs: usize) -> Vec<(&'static str, u32)> {
    (0..pairs).flat_map(|_| [("a", 1), ("b", 1)]).collect()
}

#[test]
fn publish_over_the_step_limit_is_refused_and_stores_nothing() {
    let (mut driver, session) = setup_with_step_limit(2_000);
    let (reply, _) = driver.try_publish(session, "t", &alternating_runs(50));
    assert_eq!(reason(&reply), Some(Reason::LimitReached));
    assert_eq!(driver.topic_view("t").next_offset, 0);
    let (reply, _) = driver.try_publish(session, "t", &alternating_runs(10));
    let appended = common::appended(&reply);
    assert_eq!((appended.count, appended.routed), (20, 10));
    // All publishes of a multi-topic request or a commit share one budget.
    let parts: Vec<(&str, Vec<(&str, u32)>)> = (0..3).map(|_| ("t", alternating_runs(10))).collect();
    let step = driver.publish_each_step(session, &parts);
    let Ok(Answer::Published { outcomes, .. }) = driver.run_step(&step).0 else { panic!("refused") };
    assert_eq!(outcomes.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, false]);
    let step = driver.commit_step(session, Vec::new(), &parts);
    assert_eq!(reason(&driver.run_step(&step).0), Some(Reason::LimitReached));
    assert_eq!(driver.topic_view("t").next_offset, 40);
    driver.check();
}

#[test]
fn single_message_is_stored_whatever_its_routing_costs() {
    let (mut driver, session) = setup_with_step_limit(50);

    let (reply, _) = driver.try_publish(session, "t", &[("a", 1)]);
    assert_eq!(common::appended(&reply).routed, 10);

    let (reply, _) = driver.try_publish(session, "t", &[("a", 2)]);
    assert_eq!(reason(&reply), Some(Reason::LimitReached));
}

#[test]
fn publish_to_too_many_queues_is_refused_and_stores_nothing() {
    let (mut driver, session) = Driver::vhost_with(Limits { fan_out_max: 10, ..Limits::default() });
    driver.create_topic(session, "t");
    (0..10).for_each(|number| driver.subscribe(session, &format!("s{number}"), "t", "a"));
    driver.subscribe(session, "other", "t", "b");
    assert_eq!(common::appended(&driver.try_publish(session, "t", &[("a", 1)]).0).routed, 10);

    // Each of these messages would pass alone. The node sends them again, so nothing may overtake them.
    let step = driver.publish_each_step(session, &[("t", vec![("a", 1), ("b", 1)]), ("t", vec![("b", 1)])]);
    let Ok(Answer::Published { outcomes, .. }) = driver.run_step(&step).0 else { panic!("refused") };
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Err(OpError::Limit(Limit::PublishWork { .. })))));

    driver.run_ok(session, bind("t", "other", "a"));
    let too_many = OpError::from(Limit::FanOut { topic: "t".to_owned(), queues: 11, max: 10 });
    assert_eq!(common::flatten(driver.try_publish(session, "t", &[("a", 1)]).0), Err(too_many.clone()));
    // Smaller parts would only repeat the work.
    assert_eq!(common::flatten(driver.try_publish(session, "t", &[("a", 30)]).0), Err(too_many.clone()));
    let step = driver.commit_step(session, Vec::new(), &[("t", vec![("a", 1)])]);
    assert_eq!(driver.run_step(&step).0, Err(too_many));

    assert_eq!(driver.topic_view("t").next_offset, 1);
    assert_eq!(driver.machine.near_limits()[0].resource, "possible receivers of one message");
    driver.check();
}

#[test]
fn limits_are_reported_before_they_are_reached() {
    let (mut driver, session) =
        Driver::vhost_with(Limits { queues_max: 10, topics_max: 100, ..Limits::default() });
    driver.create_topic(session, "t");
    (0..6).for_each(|number| driver.subscribe(session, &format!("s{number}"), "t", "a"));
    assert_eq!(driver.machine.near_limits(), []);

    driver.subscribe(session, "seventh", "t", "a");
    let expected = LimitUse { resource: "queues and MQTT sessions", used: 7, max: 10 };
    assert_eq!(driver.machine.near_limits(), [expected]);

    driver.run_ok(session, common::delete_queue("seventh"));
    assert_eq!(driver.machine.near_limits(), []);

    let resources =
        Vec::from_iter(Driver::formed_cluster(70).machine.near_limits().iter().map(|near| near.resource));
    assert_eq!(resources, ["nodes"]);
}

#[test]
fn eviction_beyond_the_entry_budget_continues_in_ticks() {
    let mut driver = Driver::with_limits(VHOST, Limits { steps_max: 2_000, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    driver.create_topic(session, "t");
    let backlog =
        BacklogLimit { messages_max: Some(100), when_full: WhenFull::DropOldest, ..BacklogLimit::default() };
    let names: Vec<String> = (0..10).map(|number| format!("s{number}")).collect();
    for name in &names {
        let config = QueueConfig { backlog, ..QueueConfig::default() };
        driver.run_ok(session, create_queue(name, config));
        driver.run_ok(session, bind_from("t", name, &["#"], Start::Latest));
    }
    for _ in 0..100 {
        driver.publish(session, "t", &[("a", 1)]);
    }
    let dropped =
        |driver: &Driver| names.iter().map(|name| driver.queue(name).stats.counters.dropped).sum::<u64>();

    // This publish displaces 100 blocks from each queue.
    driver.publish(session, "t", &[("a", 100)]);
    assert_eq!(dropped(&driver), 200);
    assert_eq!(driver.reloaded().next_due(), driver.machine.next_due());

    driver.advance(0);
    assert_eq!(dropped(&driver), 1_000);
    driver.check();
}

#[test]
fn grants_beyond_the_entry_budget_continue_in_ticks() {
    for kind in [QueueKind::Shared, QueueKind::KeyOrdered] {
        // One entry may create 20 leases.
        let mut driver = Driver::with_limits(VHOST, Limits { credit_max: 2, ..Limits::default() });
        let session = driver.open_node_session(1, 1);
        driver.create_topic(session, "t");
        let config = QueueConfig { kind, ..QueueConfig::default() };
        driver.run_ok(session, create_queue("s", config));
        driver.run_ok(session, bind("t", "s", "a"));
        driver
            .run_ok(session, VhostOp::SetPaused { queue: common::queue_name("s"), paused: true, user: None });
        driver.publish(session, "t", &alternating_runs(70));
        for number in 1..=30 {
            driver.attach(session, number, "s", 2);
        }

        driver.run_ok(
            session,
            VhostOp::SetPaused { queue: common::queue_name("s"), paused: false, user: None },
        );
        for leased in [20, 40, 60] {
            assert_eq!(driver.queue("s").stats.counters.leased, leased, "{kind:?}");
            driver.check();
            assert_eq!(driver.machine.next_due(), Some(driver.machine.now()));
            assert_eq!(driver.reloaded().next_due(), driver.machine.next_due());
            driver.run_leader(Op::Tick).0.unwrap();
        }
        assert!(driver.machine.next_due() > Some(driver.machine.now()), "no credit is left");
        driver.check();
    }
}

#[test]
fn operations_beyond_the_entry_budget_succeed_on_retry() {
    let (mut driver, session) = setup_with_step_limit(2_000);
    let steps: Vec<Step> = (0..5).map(|_| driver.publish_step(session, "t", &alternating_runs(10))).collect();
    let mut remaining = &steps[..];
    let mut entries = 0;
    while !remaining.is_empty() {
        let replies = driver.apply(remaining).replies;
        let done = replies.iter().take_while(|reply| reply.is_ok()).count();
        assert!(done > 0, "the first operation of an entry must always be applied");
        if let Some(next) = replies.get(done) {
            assert_eq!(reason(next), Some(Reason::Overloaded));
        }
        assert!(replies[done..].iter().all(|reply| {
            reply.as_ref().is_err_and(|refusal| refusal.reason().kind() == quorate_types::Kind::Retryable)
        }));
        remaining = &remaining[done..];
        entries += 1;
    }
    assert_eq!(driver.topic_view("t").next_offset, 100);
    assert!(entries > 1, "one entry applied all operations");
    driver.check();
}

#[test]
fn entry_capacity_depends_on_matching_bindings() {
    let (mut driver, session) = setup_with_step_limit(1_000_000);
    let [matching, unmatched] =
        ["a", "b"].map(|routing_key| driver.publish_step(session, "t", &[(routing_key, 1)]));
    let within =
        |step: &Step, steps_max| driver.machine.operations_within(&[&step.envelope.op; 10], steps_max);
    let steps = driver.machine.steps_of(&matching.envelope.op);
    assert_eq!([0, 3 * steps - 1, 3 * steps, 100 * steps].map(|max| within(&matching, max)), [1, 2, 3, 10]);
    assert_eq!(within(&unmatched, 3 * steps), 10);
}

#[test]
fn the_estimate_of_a_request_stops_when_its_budget_is_used_up() {
    let (mut driver, session) = setup_with_step_limit(2_000);
    let parts: Vec<(&str, Vec<(&str, u32)>)> = (0..20).map(|_| ("t", alternating_runs(50))).collect();
    let step = driver.publish_each_step(session, &parts);
    assert_eq!(driver.machine.steps_of(&step.envelope.op), 2_000);
}

/// A consumer of queue `s` with 100 leases. The queue's dead-letter topic has 20 queues.
fn consumer_with_dead_letter_topic(steps_max: u32) -> (Driver, ConsumerId) {
    let mut driver = Driver::with_limits(VHOST, Limits { steps_max, ..Limits::default() });
    let session = driver.open_node_session(1, 1);
    driver.create_topic(session, "t");
    driver.create_topic(session, "failed");
    (0..20).for_each(|number| driver.subscribe(session, &format!("f{number}"), "failed", "#"));
    let config = QueueConfig { dead_letter_topic: Some(common::topic("failed")), ..Default::default() };
    driver.run_ok(session, create_queue("s", config));
    driver.run_ok(session, bind("t", "s", "a"));
    let consumer = ConsumerId { session, number: 1 };
    let (queue, identity) = (common::queue_name("s"), common::identity(1, 1));
    driver.run_ok(
        session,
        VhostOp::Attach {
            consumer,
            queue,
            credit: 100,
            priority: 0,
            identity,
            mode: ConsumerMode::Normal,
            held: Vec::new(),
        },
    );
    driver.publish(session, "t", &alternating_runs(100));
    (driver, consumer)
}

/// A settle and a commit that each end all leases of [`consumer_with_dead_letter_topic`].
fn end_all_leases(consumer: ConsumerId, verdict: Verdict) -> [Op; 2] {
    let settlements = vec![Settlement { first: 0, last: 99, attempt: 1, verdict, failure: None }];
    let token = common::identity(1, 1).unwrap().token;
    let settle =
        CommitSettle { queue: common::queue_name("s"), token, epoch: 0, settlements: settlements.clone() };
    [Op::Vhost(VhostOp::Settle { consumer, settlements }), common::commit(vec![settle], std::iter::empty()).0]
}

#[test]
fn a_commit_is_estimated_by_the_leases_that_it_reaches() {
    let (driver, consumer) = consumer_with_dead_letter_topic(1_000_000);
    let [settle, commit] = end_all_leases(consumer, Verdict::Ack).map(|op| driver.machine.steps_of(&op));
    assert!(settle > 1_000, "{settle}");
    assert_eq!(commit, settle);
}

/// Rejects all leases of [`consumer_with_dead_letter_topic`], and returns the operation that moves the dead letters.
fn reject_all(driver: &mut Driver, consumer: ConsumerId) -> Op {
    driver.settle(consumer, 0, 99, 1, Verdict::Reject);
    common::move_dead_letters(driver.state(), 100, |_, _| ("a".to_owned(), MessageOptions::default()))
        .unwrap()
}

#[test]
fn a_move_of_dead_letters_is_estimated_with_their_routing() {
    let (mut driver, consumer) = consumer_with_dead_letter_topic(1_000_000);
    let op = reject_all(&mut driver, consumer);

    let steps = driver.machine.steps_of(&op);
    assert!(steps > 100 * 20 * 10, "{steps}");
}

#[test]
fn dead_letters_beyond_the_budget_of_an_operation_are_moved_by_the_next() {
    let (mut driver, consumer) = consumer_with_dead_letter_topic(5_000);
    let op = reject_all(&mut driver, consumer);

    driver.run_leader(op).0.unwrap();
    let moved = driver.topic_view("failed").next_offset;
    assert!((1..25).contains(&moved), "{moved}");
    driver.check();

    driver.move_dead_letters();
    assert_eq!(driver.topic_view("failed").next_offset, 100);
    assert_eq!(driver.queue("s").stats.counters.dead_lettered, 100);
}

/// The least CPU time of three attempts to apply a step. This is for work that steps do not count.
fn apply_time(driver: &mut Driver, step: impl Fn(&mut Driver) -> Step) -> Duration {
    let measure = |_| {
        let step = step(driver);
        let before = common::cpu_time();
        driver.run_step(&step).0.unwrap();
        common::cpu_time() - before
    };
    (0..3).map(measure).min().unwrap()
}

#[test]
fn checking_that_a_commit_stores_its_messages_does_not_compare_each_binding() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "z.*");
    let filters: Vec<String> = (0..999).map(|number| format!("*.x{number}{{all:k=v}}")).collect();
    let filters: Vec<&str> = filters.iter().map(String::as_str).collect();
    driver.run_ok(session, bind_from("t", "s", &filters, Start::Latest));
    let routing_keys: Vec<String> = (0..5_000).map(|number| format!("z.{number}")).collect();
    let parts = [("t", routing_keys.iter().map(|routing_key| (routing_key.as_str(), 1)).collect())];
    let [unchecked, checked] = [false, true].map(|must_store| {
        apply_time(&mut driver, |driver| {
            let mut step = driver.commit_step(session, Vec::new(), &parts);
            let Op::Vhost(VhostOp::Commit(commit)) = &mut step.envelope.op else { panic!("not a commit") };
            commit.must_store = must_store;
            step
        })
    });
    assert!(checked < 5 * unchecked, "{checked:?} with the check, {unchecked:?} without");
}

#[test]
fn keys_add_no_work_in_queues_that_ignore_keys() {
    let (mut driver, session) = Driver::vhost();
    driver.create_topic(session, "t");
    (0..500).for_each(|number| driver.subscribe(session, &format!("s{number}"), "t", "#"));
    let keyed =
        |number: u32| MessageOptions { key: KeyHash::of(&number.to_le_bytes()), ..Default::default() };
    let [one_key, many_keys] = [1, 2_000].map(|keys| {
        let runs: Vec<_> = (0..keys).map(|number| ("a", 2_000 / keys, keyed(number))).collect();
        apply_time(&mut driver, |driver| driver.publish_with_step(session, "t", &runs))
    });
    assert!(many_keys < 5 * one_key, "{many_keys:?} with 2,000 keys, {one_key:?} with one");
}

/// Attaches a consumer that holds 10,000 separate leases.
fn consumer_with_many_leases(driver: &mut Driver, session: SessionId) -> ConsumerId {
    driver.create_topic(session, "t");
    driver.subscribe(session, "s", "t", "a");
    let (consumer, _) = driver.attach(session, 1, "s", 10_000);
    (0..2).for_each(|_| drop(driver.publish(session, "t", &alternating_runs(5_000))));
    assert_eq!(driver.state().leases_of(consumer).len(), 10_000);
    consumer
}

#[test]
fn settle_that_covers_too_many_leases_is_refused() {
    let (mut driver, session) = Driver::vhost_with(common::without_send_window());
    let consumer = consumer_with_many_leases(&mut driver, session);
    let all = Settlement { first: 0, last: u64::MAX, attempt: 1, verdict: Verdict::Extend, failure: None };
    let (reply, _) = driver.run(session, VhostOp::Settle { consumer, settlements: vec![all.clone(); 9] });
    assert_eq!(reason(&reply), Some(Reason::LimitReached));
    let (reply, _) = driver.run(session, VhostOp::Settle { consumer, settlements: vec![all] });
    let Ok(Answer::Settled { results }) = reply else { panic!("{reply:?}") };
    assert_eq!(results[0].settled, 10_000);
}

#[test]
fn second_extension_at_the_same_time_changes_no_lease() {
    let (mut driver, session) = Driver::vhost_with(common::without_send_window());
    let consumer = consumer_with_many_leases(&mut driver, session);
    let extend = |driver: &mut Driver| {
        driver.machine.take_changes();
        let (result, _) = driver.settle(consumer, 5, 8, 1, Verdict::Extend);
        assert_eq!((result.settled, result.stale), (4, 0));
        driver.machine.changed_row_count()
    };
    driver.time += 10;
    let (first, second) = (extend(&mut driver), extend(&mut driver));
    assert!(second < first, "{first} rows changed, then {second}");
    let deadlines = driver.state().leases_of(consumer);
    assert_eq!(deadlines.len(), 10_000);
    driver.check();
}

#[test]
fn one_owner_cannot_take_all_sessions_of_a_vhost() {
    let limits = Limits { sessions_max: 10, sessions_per_owner_max: 2, ..Limits::default() };
    let mut driver = Driver::with_limits(VHOST, limits);
    let mut open = |name: &str| {
        let owner = SessionOwner::User(KeyHash::of(name.as_bytes()));
        driver.run_leader(SessionOp::OpenSession { owner, timeout: Duration::from_secs(60) }).0
    };
    let [first, _] = [open("anna"), open("anna")].map(|reply| opened_session(&reply));
    assert_eq!(reason(&open("anna")), Some(Reason::LimitReached));
    opened_session(&open("bert"));
    driver.run_leader(SessionOp::CloseSession { session: first }).0.unwrap();
    let mut loaded = driver.reloaded();
    let op = Op::Session(SessionOp::OpenSession {
        owner: SessionOwner::User(KeyHash::of(b"anna")),
        timeout: Duration::from_secs(60),
    });
    opened_session(&driver.run_leader(op.clone()).0);
    assert_eq!(reason(&driver.run_leader(op).0), Some(Reason::LimitReached));
    for (id, batch) in &driver.log[driver.log.len() - 2..] {
        loaded.apply(*id, batch);
    }
    assert_eq!(loaded.hash(), driver.machine.hash(), "a snapshot must record the owners of sessions");
}

/// Opens a session for a user and sends `count` requests. Returns whether a retry of the first gets its original
/// result.
fn caches_replies(driver: &mut Driver, user: &str, count: usize) -> bool {
    let open = Op::Session(SessionOp::OpenSession {
        owner: SessionOwner::User(KeyHash::of(user.as_bytes())),
        timeout: Duration::from_secs(60),
    });
    let session = opened_session(&driver.run_leader(open).0);
    session_caches_replies(driver, session, count)
}

fn session_caches_replies(driver: &mut Driver, session: SessionId, count: usize) -> bool {
    // The error holds the name, so each reply takes about 75 bytes.
    let purge = Op::Vhost(VhostOp::Purge { queue: common::queue_name(&"missing".repeat(10)), before: None });
    let steps: Vec<Step> = (0..count).map(|_| driver.step(session, purge.clone())).collect();
    let first = driver.apply(&steps).replies.remove(0);
    driver.run_step(&steps[0]).0 == first
}

#[test]
fn one_user_cannot_use_up_the_reply_cache() {
    let mut driver =
        Driver::with_limits(VHOST, Limits { reply_cache_bytes_max: 50_000, ..Limits::default() });
    let cached = (0..200).filter(|_| caches_replies(&mut driver, "anna", 5)).count();
    assert!((1..200).contains(&cached), "{cached}");
    assert!(caches_replies(&mut driver, "bert", 100));
    assert_eq!(driver.reloaded().image(), driver.machine.image());
}

#[test]
fn node_sessions_cache_replies_when_the_budget_is_used_up() {
    let mut driver = Driver::with_limits(VHOST, Limits { reply_cache_bytes_max: 1_000, ..Limits::default() });
    assert!(!caches_replies(&mut driver, "anna", 100));
    let node = driver.open_node_session(1, 1);
    assert!(session_caches_replies(&mut driver, node, 100));
}

#[test]
fn one_owner_cannot_take_all_producers_of_a_vhost() {
    let mut driver = Driver::with_limits(VHOST, Limits { producers_per_owner_max: 1, ..Limits::default() });
    let open = |driver: &mut Driver, user: &str, name: &str| {
        let (producer, owner) = (common::producer(name), SessionOwner::User(KeyHash::of(user.as_bytes())));
        reason(
            &driver
                .run_leader(SessionOp::OpenProducer {
                    producer,
                    instance: None,
                    timeout: Duration::ZERO,
                    owner,
                })
                .0,
        )
    };
    assert_eq!(open(&mut driver, "anna", "p"), None);
    assert_eq!(open(&mut driver, "anna", "p"), None, "opening it again needs no quota");
    driver.machine = driver.reloaded();
    assert_eq!(open(&mut driver, "anna", "q"), Some(Reason::LimitReached));
    assert_eq!(open(&mut driver, "bert", "q"), None);
    driver.run_leader(SessionOp::DeleteProducer { producer: common::producer("p"), user: None }).0.unwrap();
    assert_eq!(open(&mut driver, "anna", "r"), None);
}

#[test]
fn producer_belongs_to_the_first_user_that_opens_it() {
    let mut driver = Driver::with_limits(VHOST, Limits::default());
    let user = |name: &str| SessionOwner::User(KeyHash::of(name.as_bytes()));
    let address = |address: &str| SessionOwner::Address(KeyHash::of(address.as_bytes()));

    for (owner, expected) in [
        (address("10.0.0.1"), None),
        (address("10.0.0.2"), None),
        (user("anna"), None),
        (user("bert"), Some(Reason::PermissionDenied)),
        (address("10.0.0.1"), None),
        (user("bert"), Some(Reason::PermissionDenied)),
        (user("anna"), None),
    ] {
        let producer = common::producer("p");
        let open = SessionOp::OpenProducer { producer, instance: None, timeout: Duration::ZERO, owner };

        assert_eq!(reason(&driver.run_leader(open).0), expected, "{owner:?}");
        driver.machine = driver.reloaded();
    }
}
