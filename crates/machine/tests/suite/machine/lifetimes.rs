//! Tests of lifetimes and passive consumers that the scenarios cannot express: limits of work, backups and queries.

use crate::common::{self, Driver, bind, create_queue, delete_queue, queue_name, reason};
use crate::properties::backup::backup_and_restore;
use quorate_machine::{Answer, ConsumerMode, DeleteConditions, Op, SessionOp, Verdict, VhostOp};
use quorate_topology::{Lifetime, Owner, QueueConfig};
use quorate_types::{ConsumerId, Limits, Reason, SessionId};
use std::time::Duration;

const WHEN_UNUSED: Lifetime = Lifetime { owner: None, delete_when_unused: true, expires_after: None };

const EXPIRING: Lifetime =
    Lifetime { owner: None, delete_when_unused: false, expires_after: Some(Duration::from_secs(60)) };

fn owned_by(session: SessionId) -> Lifetime {
    Lifetime { owner: Some(Owner { session, connection: 1 }), ..Lifetime::default() }
}

/// Creates a virtual host with these limits, a node session, and a topic `t`.
fn vhost_with(limits: Limits) -> (Driver, SessionId) {
    let (mut driver, session) = Driver::vhost_with(limits);
    driver.create_topic(session, "t");
    (driver, session)
}

/// Creates a queue that receives the messages of topic `t` whose routing key is its name.
fn subscribe(driver: &mut Driver, session: SessionId, name: &str, lifetime: Lifetime) {
    driver.run_ok(session, create_queue(name, QueueConfig { lifetime, ..Default::default() }));
    driver.run_ok(session, bind("t", name, name));
}

/// Publishes `count` messages for queue `s`, so that each is a run of its own.
fn publish_separate_runs(driver: &mut Driver, session: SessionId, count: usize) {
    let runs: Vec<(&str, u32)> = (0..count).flat_map(|_| [("s", 1), ("other", 1)]).collect();
    for chunk in runs.chunks(10_000) {
        driver.publish(session, "t", chunk);
    }
}

fn names(driver: &Driver) -> Vec<String> {
    driver.state().queues().iter().map(|view| view.stats.name.to_string()).collect()
}

#[test]
fn deletions_beyond_the_work_of_one_entry_continue_in_ticks() {
    let (mut driver, session) = vhost_with(Limits { steps_max: 1_000, ..Limits::default() });
    for number in 0..20 {
        subscribe(&mut driver, session, &format!("owned{number}"), owned_by(session));
        subscribe(&mut driver, session, &format!("used{number}"), owned_by(session));
        driver.attach(session, number, &format!("used{number}"), 1);
    }

    driver.run_leader(SessionOp::ExpireNode { session }).0.unwrap();
    assert!((20..40).contains(&names(&driver).len()), "{:?}", names(&driver));
    driver.check();

    // A restarted replica knows which queues are abandoned, and a backup leaves them out.
    assert_eq!(names(&backup_and_restore(&driver, 10, 10).0), [""; 0]);
    driver.machine = driver.reloaded();
    assert_eq!(driver.machine.next_due(), Some(driver.machine.now()));

    driver.advance(0);
    assert_eq!(names(&driver), [""; 0]);
    driver.check();
}

#[test]
fn every_detach_that_an_entry_accepts_deletes_its_queue_in_that_entry() {
    let (mut driver, session) = vhost_with(Limits { steps_max: 1_000, ..Limits::default() });
    for number in 0..30 {
        subscribe(&mut driver, session, &format!("s{number}"), WHEN_UNUSED);
        driver.attach(session, number, &format!("s{number}"), 1);
    }

    let detach =
        |number| VhostOp::Detach { consumer: ConsumerId { session, number }, written: 0, is_lost: false };
    let steps: Vec<_> = (0..30).map(|number| driver.step(session, detach(number))).collect();
    let accepted = driver.apply(&steps).replies.iter().filter(|reply| reply.is_ok()).count();

    assert!((1..30).contains(&accepted), "{accepted}");
    assert_eq!(names(&driver).len(), 30 - accepted);
}

#[test]
fn queue_expires_only_after_all_its_expired_messages_are_dead_lettered() {
    let (mut driver, session) = vhost_with(Limits { transitions_max: 3, ..Limits::default() });
    driver.create_topic(session, "due");
    driver.subscribe(session, "worker", "due", "#");

    let config = QueueConfig {
        dead_letter_topic: Some(common::topic("due")),
        lifetime: EXPIRING,
        ..Default::default()
    };
    driver.run_ok(session, create_queue("timer", config));
    driver.run_ok(session, bind("t", "timer", "#"));
    for ttl_ms in 1_000..1_020 {
        let options = quorate_machine::MessageOptions { ttl_ms, ..Default::default() };
        let step = driver.publish_with_step(session, "t", &[("a", 1, options)]);
        driver.run_step(&step).0.unwrap();
    }

    driver.advance(3_600_000);
    driver.move_dead_letters();

    assert_eq!(names(&driver), ["worker"]);
    assert_eq!(driver.queue("worker").stats.counters.ready, 20);
}

#[test]
fn restore_drops_owned_queues_and_gives_the_others_their_full_lifetime() {
    let (mut driver, session) = vhost_with(Limits::default());
    subscribe(&mut driver, session, "owned", owned_by(session));
    subscribe(&mut driver, session, "used", WHEN_UNUSED);
    subscribe(&mut driver, session, "expiring", EXPIRING);
    driver.attach(session, 1, "owned", 1);
    driver.attach(session, 2, "used", 1);
    for routing_key in ["owned", "used", "expiring"] {
        driver.publish(session, "t", &[(routing_key, 2)]);
    }
    driver.advance(59_000);

    // The restored virtual host has a node session with the same ID as the owner's.
    let (mut restored, _) = backup_and_restore(&driver, 2, 10);
    assert_eq!(restored.machine.node_sessions()[0].session, session);
    assert_eq!(names(&restored), ["expiring", "used"]);
    assert_eq!(restored.topic_view("t").messages, 4);

    restored.time = restored.machine.now().get();
    // The rest of the backup takes longer than the expiry.
    (0..300).for_each(|_| _ = restored.advance(250));
    restored.run_leader(VhostOp::BeginTimeline { at: restored.machine.now() }).0.unwrap();
    restored.advance(59_999);
    assert_eq!(names(&restored), ["expiring", "used"]);
    restored.advance(1);
    assert_eq!(names(&restored), ["used"]);

    let (consumer, _) = restored.attach(session, 1, "used", 1);
    restored.run_ok(session, VhostOp::Detach { consumer, written: 0, is_lost: false });
    assert_eq!(names(&restored), [""; 0]);
    restored.check();
}

#[test]
fn counts_leave_out_passive_consumers_and_messages_that_a_purge_covers() {
    let (mut driver, session) = vhost_with(Limits { transitions_max: 3, ..Limits::default() });
    subscribe(&mut driver, session, "s", Lifetime::default());
    publish_separate_runs(&mut driver, session, 20);
    driver.attach(session, 1, "s", 1);
    let (consumer, _) = driver.attach(session, 2, "s", 1);
    driver.run_ok(session, VhostOp::MakePassive { consumer });

    assert_eq!(driver.state().ready_count("s"), Some(18));
    assert_eq!(driver.state().consumer_count("s"), Some(1));
    assert_eq!(driver.state().stats(1).consumers, 1);
    assert_eq!(driver.queue("s").stats.credit, 1);

    driver.run_ok(session, VhostOp::Purge { queue: queue_name("s"), before: None });
    assert!(driver.queue("s").stats.counters.ready > 0, "the purge must be unfinished");
    assert_eq!(driver.state().ready_count("s"), Some(0));

    let conditions = DeleteConditions { if_empty: true, ..Default::default() };
    let (reply, _) = driver.run(session, VhostOp::DeleteQueue { queue: queue_name("s"), conditions });
    assert_eq!(reply, Ok(Answer::Purged { messages: 0 }));
    assert_eq!(driver.state().config_of_queue("s"), None);
}

#[test]
fn passive_consumer_holds_more_than_any_credit_but_no_more_than_a_detach_can_requeue() {
    let (mut driver, session) = vhost_with(Limits { credit_max: 2, steps_max: 100, ..Limits::default() });
    subscribe(&mut driver, session, "s", Lifetime::default());
    driver.publish(session, "t", &[("s", 20)]);

    let consumer = ConsumerId { session, number: 1 };
    let mode = ConsumerMode::Passive;
    let attach = VhostOp::Attach {
        consumer,
        queue: queue_name("s"),
        credit: 0,
        priority: 0,
        identity: None,
        mode,
        held: Vec::new(),
    };
    driver.run_ok(session, attach);

    for _ in 0..10 {
        driver.run_ok(session, VhostOp::Pull { consumer });
    }
    assert_eq!(driver.state().outstanding_of(consumer), 10);
    assert_eq!(reason(&driver.run(session, VhostOp::Pull { consumer }).0), Some(Reason::LimitReached));

    driver.run_ok(session, VhostOp::Detach { consumer, written: 10, is_lost: false });
    assert_eq!(driver.queue("s").stats.counters.ready, 20);
}

#[test]
fn attach_is_charged_for_the_leases_that_it_can_create() {
    let (mut driver, session) = vhost_with(Limits::default());
    subscribe(&mut driver, session, "s", Lifetime::default());
    let steps = |driver: &Driver, credit| {
        driver.machine.steps_of(&common::attach(ConsumerId { session, number: 1 }, "s", credit))
    };
    let credit_max = Limits::default().credit_max;
    assert_eq!(steps(&driver, credit_max), 1);

    publish_separate_runs(&mut driver, session, 50);
    assert_eq!(steps(&driver, credit_max), 501);
    assert_eq!(steps(&driver, 5), 51);
}

#[test]
fn cost_of_a_delete_does_not_depend_on_other_topics_and_queues() {
    let (mut driver, session) = vhost_with(Limits::default());
    subscribe(&mut driver, session, "s", Lifetime::default());
    let delete: Op = delete_queue("s");
    let alone = driver.machine.steps_of(&delete);

    for number in 0..50 {
        driver.create_topic(session, &format!("t{number}"));
        subscribe(&mut driver, session, &format!("s{number}"), Lifetime::default());
    }
    assert_eq!(driver.machine.steps_of(&delete), alone);
}

#[test]
#[ignore = "run by `cargo xtask check machine-sample`"]
fn largest_prefetch_of_separate_leases_is_granted_and_requeued() {
    const PREFETCH: u16 = u16::MAX;
    let limits = Limits { credit_max: PREFETCH.into(), ..common::without_send_window() };
    let steps_max = u64::from(limits.steps_max);
    let (mut driver, session) = vhost_with(limits);
    subscribe(&mut driver, session, "s", Lifetime::default());
    publish_separate_runs(&mut driver, session, PREFETCH.into());

    let (consumer, _) = driver.attach(session, 1, "s", PREFETCH.into());
    assert_eq!(driver.state().leases_of(consumer).len(), usize::from(PREFETCH));

    // One entry has room for the detach, and for granting all messages to the next consumer.
    let other = driver.open_node_session(2, 1);
    let (next, _) = driver.attach(other, 1, "s", PREFETCH.into());
    let detach: Op = VhostOp::Detach { consumer, written: u64::MAX, is_lost: false }.into();
    assert!(driver.machine.steps_of(&detach) < steps_max);
    driver.run_ok(session, detach);
    assert_eq!(driver.state().outstanding_of(next), u64::from(PREFETCH));

    // The leases of an ended session are requeued over several entries.
    driver.run_leader(SessionOp::ExpireNode { session: other }).0.unwrap();
    assert!(driver.queue("s").stats.counters.leased > 0);
    driver.advance(0);
    assert_eq!(driver.queue("s").stats.counters.ready, u64::from(PREFETCH));
}

#[test]
fn leases_beyond_the_work_of_one_operation_are_requeued_by_ticks() {
    let (mut driver, session) =
        vhost_with(Limits { credit_max: 2, steps_max: 1_000, transitions_max: 20, ..Limits::default() });
    subscribe(&mut driver, session, "s", Lifetime::default());
    let (consumer, _) = driver.attach(session, 1, "s", 2);
    driver.run_ok(session, VhostOp::SetCredit { consumer, credit: 200 });
    for _ in 0..200 {
        driver.publish(session, "t", &[("s", 1)]);
    }

    driver.run_ok(session, VhostOp::Detach { consumer, written: 190, is_lost: false });
    assert!(driver.queue("s").stats.counters.leased > 0);
    driver.machine = driver.reloaded();
    driver.advance(0);

    let counters = driver.queue("s").stats.counters;
    assert_eq!((counters.ready, counters.redelivered), (200, 190));
    assert!(driver.consumers().is_empty());
}

#[test]
fn outage_does_not_count_towards_an_expiry() {
    let (mut driver, session) = vhost_with(Limits::default());
    subscribe(&mut driver, session, "s", EXPIRING);
    driver.advance(50_000);

    driver.machine = driver.reloaded();
    driver.time += 3_600_000;
    driver.run_leader(Op::Tick).0.unwrap();

    // The outage has taken a tenth of the remaining 10 s.
    driver.advance(8_999);
    assert_eq!(names(&driver), ["s"]);
    driver.advance(1);
    assert!(names(&driver).is_empty());
}

#[test]
fn queue_expires_although_every_tick_is_late() {
    let (mut driver, session) = vhost_with(Limits::default());
    subscribe(&mut driver, session, "s", EXPIRING);

    for _ in 0..100 {
        driver.time += 1_000;
        driver.run_leader(Op::Tick).0.unwrap();
    }
    assert!(names(&driver).is_empty());
}

#[test]
fn restore_does_not_replace_a_vhost_that_works_with_expiring_queues() {
    let (mut driver, session) = vhost_with(Limits::default());
    subscribe(&mut driver, session, "s", EXPIRING);
    driver.attach(session, 1, "s", 1);
    driver.publish(session, "t", &[("s", 1)]);
    driver.settle(ConsumerId { session, number: 1 }, 0, 0, 1, Verdict::Ack);

    let close = VhostOp::CloseForRestore { revision: 1, dry_run: false };
    assert_eq!(driver.run(session, close).0.unwrap_err().reason(), Reason::VhostNotEmpty);
}

#[test]
fn durable_queue_waits_five_minutes_for_a_consumer_that_the_broker_has_lost() {
    for is_drained in [false, true] {
        let (mut driver, session) = vhost_with(Limits::default());
        subscribe(&mut driver, session, "s", WHEN_UNUSED);
        driver.attach(session, 1, "s", 1);

        if is_drained {
            driver.run_ok(
                session,
                VhostOp::Detach { consumer: ConsumerId { session, number: 1 }, written: 0, is_lost: true },
            );
        } else {
            driver.run_leader(SessionOp::ExpireNode { session }).0.unwrap();
        }
        driver.machine = driver.reloaded();
        assert_eq!(names(&backup_and_restore(&driver, 10, 10).0), ["s"]);

        let seconds = (1..400).find(|_| {
            (0..2).for_each(|_| _ = driver.advance(500));
            names(&driver).is_empty()
        });
        assert_eq!(seconds, Some(300));
    }
}

#[test]
fn burst_reaches_all_waiting_consumers_before_it_expires() {
    let (mut driver, session) = vhost_with(Limits { credit_max: 2, ..Limits::default() });
    for number in 1..=30 {
        let name = format!("q{number}");
        driver.run_ok(
            session,
            create_queue(&name, QueueConfig { ttl: Some(Duration::from_millis(1)), ..Default::default() }),
        );
        driver.run_ok(session, bind("t", &name, "#"));
        driver.attach(session, number, &name, 1);
    }

    driver.publish(session, "t", &[("s", 1)]);
    driver.advance(5);
    assert_eq!(driver.queue("q30").stats.counters.leased, 1);
}
