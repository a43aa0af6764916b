//! Property tests over random logs: the state machine is deterministic, snapshots and backups preserve its state, no
//! message is lost, and delivery is ordered.
//!
//! An *image* is the full set of rows of a state machine.

pub(crate) mod backup;
mod malformed;
mod runner;
mod scenario;

use crate::actions::{
    Action, LeaseChoice, Options, Publication, Run, Sender, plain_queue_config, valid_verdict,
};
use crate::common::{self, Driver, VHOST, delivered, positions};
use bytes::Bytes;
use malformed::malformed_batch;
use proptest::prelude::*;
use quorate_machine::{Applied, Batch, Machine, MessageOptions, Op, Start, Verdict, VhostOp};
use quorate_topology::{QueueConfig, TopicConfig};
use quorate_types::{LogId, Millis};
use runner::{limits, new_machine, run_scenario};
use scenario::{FILTERS, ROUTING_KEYS, Scenario, scenarios};
use std::collections::BTreeMap;

/// Fewer cases than usual, because a case takes long and there are many properties.
fn case_count() -> u32 {
    if quorate_fuzz::is_full_run() { 10_000 } else { 32 }
}

fn replay(machine: &mut Machine, log: &[(LogId, Batch)]) -> Vec<Applied> {
    log.iter().map(|(id, batch)| machine.apply(*id, batch)).collect()
}

fn apply_changes(rows: &mut BTreeMap<Vec<u8>, Vec<u8>>, machine: &mut Machine) {
    for (key, value) in machine.take_changes() {
        match value {
            Some(value) => drop(rows.insert(key, value)),
            None => drop(rows.remove(&key)),
        }
    }
}

fn image(machine: &Machine) -> BTreeMap<Vec<u8>, Vec<u8>> {
    machine.image().into_iter().collect()
}

/// The queues that a backup contains.
fn unowned(driver: &Driver) -> Vec<quorate_machine::QueueView> {
    let mut queues = driver.state().queues();
    queues.retain(|queue| queue.config.lifetime.owner.is_none());
    queues
}

/// The header that every third message has.
fn header_at(offset: u64) -> Option<(&'static str, &'static str)> {
    offset.is_multiple_of(3).then_some(("k", "v"))
}

/// Applies a tick and, if a backfill needs it, the leader's scan of up to `count` messages.
fn advance_backfill(driver: &mut Driver, stored: &[&str], count: u64) {
    drop(driver.run_leader(Op::Tick));
    if let Some(scan) = driver.state().scans(None, 1).pop() {
        let op = common::route_by_message(&scan, count, |offset| {
            (stored[usize::try_from(offset).unwrap()], header_at(offset), MessageOptions::default())
        });
        drop(driver.run_leader(op));
    }
    driver.check();
}

/// Regression test: the operation after the commit reused its sequence number and got its reply.
#[test]
fn producer_reopened_within_an_entry_continues_after_all_its_operations() {
    let sender = Sender::Producer(0);
    let open_producer = Action::OpenProducer { producer: "p2", instance: 2, timeout_ms: 0 };
    let run = Run { routing_key: "a.b", count: 1, options: Options::default() };
    let message = Publication { topic: "t0", runs: vec![run], mandatory: false };
    let ack = LeaseChoice {
        consumer: 0,
        lease: 0,
        skip: 0,
        beyond: 0,
        correct_attempt: true,
        verdict: Verdict::Ack,
        failure: "",
    };

    let entries = vec![
        vec![Action::StartNode { node_id: 1 }, open_producer.clone()],
        vec![Action::attach("s0", 0, 1)],
        vec![
            Action::Publish { sender, publications: vec![message.clone()] },
            open_producer,
            Action::Commit { sender, leases: vec![], publications: vec![message], must_store: false },
        ],
        vec![Action::Commit { sender, leases: vec![ack], publications: vec![], must_store: false }],
        vec![Action::SettleHeld { lease: LeaseChoice { verdict: Verdict::Nack, ..ack } }],
    ];
    let scenario = Scenario { entries, transitions_max: 10_000, queue: plain_queue_config() };

    let counters = run_scenario(&scenario).driver.queue("s0").stats.counters;
    assert_eq!(counters.routed, 2);
    assert_eq!(counters.acked, 1, "the second commit must be applied");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: case_count(), failure_persistence: None, ..ProptestConfig::default() })]

    /// [`run_scenario`] also checks after each entry that no message is lost, leased twice or delivered
    /// after its ack, and that the right blocks are retained.
    #[test]
    fn the_same_log_gives_the_same_bytes(scenario in scenarios()) {
        let runner = run_scenario(&scenario);
        let mut other = new_machine(&scenario);
        prop_assert_eq!(&replay(&mut other, &runner.driver.log), &runner.applied);
        prop_assert_eq!(other.hash(), runner.driver.machine.hash());
        prop_assert_eq!(other.image(), runner.driver.machine.image());
    }

    #[test]
    fn snapshot_plus_log_suffix_equals_full_replay(scenario in scenarios(), cut in 0usize..64) {
        let runner = run_scenario(&scenario);
        let cut = cut % runner.driver.log.len();
        let mut prefix = new_machine(&scenario);
        replay(&mut prefix, &runner.driver.log[..cut]);
        let mut loaded = Machine::load_own(VHOST, prefix.image()).unwrap();
        prop_assert_eq!(loaded.image(), prefix.image());
        prop_assert_eq!(loaded.next_due(), prefix.next_due());
        prop_assert_eq!(loaded.live_blocks(), prefix.live_blocks());
        let suffix = replay(&mut loaded, &runner.driver.log[cut..]);
        prop_assert_eq!(&suffix[..], &runner.applied[cut..]);
        prop_assert_eq!(loaded.hash(), runner.driver.machine.hash());
        prop_assert_eq!(loaded.image(), runner.driver.machine.image());
    }

    /// A backup only turns leased messages into ready ones, and leaves out owned queues. A backup of the restored
    /// virtual host has the same hash.
    #[test]
    fn restored_vhost_has_the_same_content(
        scenario in scenarios(), rows_max in 1usize..40, transitions_max in 1u32..8,
    ) {
        let runner = run_scenario(&scenario);
        let (mut restored, hash) = backup::backup_and_restore(&runner.driver, rows_max, transitions_max);
        prop_assert_eq!(restored.machine.clone().into_backup().map(|mut copy| copy.finish()), hash);
        let unsettled = |driver: &Driver| -> Vec<_> {
            let of = |s: &quorate_machine::QueueView| {
                let counters = s.stats.counters;
                (s.stats.name.clone(), counters.routed, counters.acked, counters.ready + counters.leased, counters.delayed)
            };
            unowned(driver).iter().map(of).collect()
        };
        prop_assert_eq!(unsettled(&restored), unsettled(&runner.driver));
        let pauses = |driver: &Driver| -> Vec<_> {
            unowned(driver).into_iter().map(|s| s.stats.pause).collect()
        };
        prop_assert_eq!(pauses(&restored), pauses(&runner.driver));
        let names = |machine: &Machine| machine.producers().map(|p| (p.name, p.last_sequence)).collect::<Vec<_>>();
        prop_assert_eq!(names(&restored.machine), names(&runner.driver.machine));
        restored.advance(3_600_000);
        restored.check();
    }

    #[test]
    fn the_changes_of_checkpoints_add_up_to_the_image(scenario in scenarios(), every in 1usize..9) {
        let runner = run_scenario(&scenario);
        let mut machine = new_machine(&scenario);
        let mut rows = BTreeMap::new();
        for (i, (id, batch)) in runner.driver.log.iter().enumerate() {
            machine.apply(*id, batch);
            if i % every == 0 {
                apply_changes(&mut rows, &mut machine);
                prop_assert_eq!(&rows, &image(&machine));
                prop_assert!(machine.take_changes().is_empty());
            }
        }
    }

    #[test]
    fn ticks_finish_all_due_tasks(scenario in scenarios()) {
        let mut runner = run_scenario(&scenario);
        runner.driver.advance(3_600_000);
        runner.driver.check();
        prop_assert!(runner.driver.machine.next_due().is_none_or(|at| at.get() > runner.driver.time));
    }

    /// First deliveries arrive in order of position, whichever messages are requeued in between.
    #[test]
    fn one_consumer_gets_its_messages_in_order(
        steps in prop::collection::vec((1u32..8, 0usize..9, 0u64..9, valid_verdict()), 1..40), credit in 1u32..12,
    ) {
        let (mut driver, session) = Driver::vhost();
        driver.create_topic(session, "t");
        driver.subscribe(session, "s", "t", "#");
        let (consumer, _) = driver.attach(session, 1, "s", credit);
        let (mut next, mut released) = (0, std::collections::BTreeSet::new());
        for (count, lease, skip, verdict) in steps {
            let mut effects = driver.publish(session, "t", &[("a", count)]);
            let leases = driver.state().leases_of(consumer);
            if let Some(lease) = leases.get(lease % leases.len().max(1)) {
                let first = lease.position + skip % lease.count;
                let last = lease.position + lease.count - 1;
                released.extend((first..=last).filter(|_| verdict == Verdict::Release));
                effects.extend(driver.settle(consumer, first, last, lease.attempt, verdict).1);
            }
            let fresh = positions(&effects, consumer).into_iter().filter(|(_, attempt)| *attempt == 1);
            for (position, _) in fresh {
                if position < next && released.remove(&position) {
                    continue;
                }
                prop_assert_eq!(position, next);
                next += 1;
            }
            driver.check();
        }
    }

    /// A queue that starts in the past receives each selected message once and in order, even with concurrent
    /// publishes and a small budget per entry.
    #[test]
    fn backfill_delivers_each_message_once_and_in_order(
        before in prop::collection::vec(0usize..ROUTING_KEYS.len(), 0..60), start in 0u64..60, filter in 0usize..FILTERS.len(),
        concurrent in prop::collection::vec((prop::option::of(0usize..ROUTING_KEYS.len()), 1u64..7), 0..60),
        transitions_max in 1u32..8, retained: bool,
    ) {
        let mut driver = Driver::with_limits(VHOST, limits(transitions_max));
        let session = driver.open_node_session(1, 1);
        let retention_bytes = retained.then_some(u64::MAX);
        driver.run_ok(session, common::create_topic("t", TopicConfig { retention_bytes, ..TopicConfig::default() }));
        // Without retention, a second queue keeps the earlier messages alive. It is unbound before the later
        // ones.
        driver.subscribe(session, "holds", "t", "#");
        let mut stored: Vec<&str> = Vec::new();
        for routing_key in &before {
            stored.push(ROUTING_KEYS[*routing_key]);
            driver.publish(session, "t", &[(ROUTING_KEYS[*routing_key], 1)]);
        }
        let start = start.min(before.len() as u64);
        let config = QueueConfig::default();
        driver.run_ok(session, common::create_queue("s", config));
        driver.run_ok(session, common::bind_from("t", "s", &[FILTERS[filter]], Start::Offset(start)));
        let selector = common::selector("#");
        driver.run_ok(session, VhostOp::Unbind { topic: common::topic("t"), queue: common::queue_name("holds"), selector });
        for (routing_key, count) in concurrent {
            match routing_key {
                Some(routing_key) => {
                    driver.bodies = [header_at(stored.len() as u64).map_or(common::BODY, |_| common::BODY_WITH_HEADER); 2];
                    stored.push(ROUTING_KEYS[routing_key]);
                    driver.publish(session, "t", &[(ROUTING_KEYS[routing_key], 1)]);
                }
                None => advance_backfill(&mut driver, &stored, count),
            }
            driver.check();
        }
        for _ in 0..stored.len() * 2 {
            advance_backfill(&mut driver, &stored, 5);
        }
        prop_assert!(driver.queue("s").backfills.is_empty());
        let (consumer, effects) = driver.attach(session, 1, "s", 1_000);
        let got: Vec<u64> = delivered(&effects, consumer).iter().flat_map(|r| r.offset..r.offset + r.count).collect();
        let selector = common::selector(FILTERS[filter]);
        let wanted = |offset: &u64| selector.matches(stored[usize::try_from(*offset).unwrap()], &common::headers(header_at(*offset)));
        let wanted: Vec<u64> = (start..stored.len() as u64).filter(wanted).collect();
        prop_assert_eq!(got, wanted);
    }

    #[test]
    fn malformed_batches_do_not_panic(scenario in scenarios(), batches in prop::collection::vec(malformed_batch(), 1..30)) {
        let mut runner = run_scenario(&scenario);
        for batch in batches {
            runner.driver.apply_batch(batch);
            prop_assert_eq!(runner.driver.machine.check(), []);
        }
        prop_assert_eq!(runner.driver.reloaded().image(), runner.driver.machine.image());
        let mut system = Machine::new(quorate_types::GroupId::SYSTEM);
        replay(&mut system, &runner.driver.log);
    }

    #[test]
    fn truncated_or_corrupt_rows_do_not_panic(
        scenario in scenarios(), row in 0usize..1_000, cut in 0usize..100, flip: u8,
    ) {
        let runner = run_scenario(&scenario);
        let mut rows = runner.driver.machine.image();
        let row = row % rows.len();
        let value = &mut rows[row].1;
        let at = cut % value.len().max(1);
        if flip == 0 { value.truncate(at) } else if let Some(byte) = value.get_mut(at) { *byte ^= flip }
        if let Ok(mut machine) = Machine::load(VHOST, rows) {
            machine.apply(LogId { term: 1, index: 1_000_000 }, &Batch { timestamp: Millis::new(0), ops: vec![], block: Bytes::new() });
        }
    }
}
