//! A virtual host with the tasks of its leader. The oracle checks every log entry.

use super::oracle::{Change, Ledger, Requests};
use super::snapshot::{self, Snapshot};
use crate::common::{self, Driver, Step, VHOST};
use bytes::Bytes;
use quorate_machine::{Answer, Cause, SEQUENCES_SKIPPED};
use quorate_machine::{
    DeadLetterRun, Envelope, Match, MeasuredRun, Op, Origin, PendingRun, Reply, Scan, VhostOp,
};
use quorate_types::message::Headers;
use quorate_types::{Limits, QueueId, SessionId};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

/// The leader of so small a virtual host has finished long before this many entries.
const LEADER_ENTRIES_MAX: usize = 20_000;

pub(super) struct Host {
    pub(super) driver: Driver,
    pub(super) session: SessionId,
    pub(super) ledger: Ledger,
    pub(super) snapshot: Snapshot,
    pub(super) probes: BTreeSet<String>,
    /// Number of moves that the leader has proposed.
    pub(super) moves: usize,
    last_moved: Option<QueueId>,
    random: SmallRng,
    seed: u64,
}

impl Host {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let limits = Limits {
            transitions_max: if random.random_bool(0.3) { 7 } else { 10_000 },
            fan_out_max: if seed % 11 == 7 { 2 } else { 100_000 },
            steps_max: if random.random_bool(0.3) { 400 } else { 4_000_000 },
            unsent_messages_max: if seed % 5 == 3 { 2 } else { 32_000 },
            waiting_dead_letters_max: if seed % 3 == 1 { 2 } else { 100_000 },
            page_records_max: 8,
            ..Limits::default()
        };

        let mut driver = Driver::with_limits(VHOST, limits);
        Self {
            session: driver.open_node_session(1, 1),
            driver,
            ledger: Ledger::default(),
            snapshot: Snapshot::default(),
            probes: BTreeSet::new(),
            moves: 0,
            last_moved: None,
            random,
            seed,
        }
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.random.random_range(0..end)
    }

    pub(super) fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())].clone()
    }

    pub(super) fn pick_if_any<T: Clone>(&mut self, values: &[T]) -> Option<T> {
        (!values.is_empty()).then(|| self.pick(values))
    }

    /// Applies an operation that must remove no message by itself. Returns whether it was accepted.
    pub(super) fn run(&mut self, op: impl Into<Op>) -> bool {
        self.request(op, Requests::default())
    }

    pub(super) fn request(&mut self, op: impl Into<Op>, requests: Requests) -> bool {
        let is_accepted = self.apply_unchecked(op, Bytes::new()).is_ok();

        self.check(&if is_accepted { requests } else { Requests::default() });
        is_accepted
    }

    /// The caller must call [`Self::check`] next.
    pub(super) fn apply_unchecked(&mut self, op: impl Into<Op>, fragment: Bytes) -> Reply {
        let step = Step { fragment, ..self.driver.step(self.session, op) };

        let reply = self.driver.apply(std::slice::from_ref(&step)).replies.remove(0);

        // After a publish that was too much work, the session expects the rest of it under a later number.
        if let (Op::Vhost(VhostOp::Publish(publishes)), Ok(Answer::Published { outcomes, .. })) =
            (&step.envelope.op, &reply)
            && publishes.is_interrupted(outcomes)
        {
            self.driver
                .set_last_sequence(self.session, self.driver.last_sequence(self.session) + SEQUENCES_SKIPPED);
        }
        reply
    }

    /// Checks the changes since the last call.
    pub(super) fn check(&mut self, requests: &Requests) {
        let after = Snapshot::of(&self.driver);
        let now = self.driver.machine.now();
        Change { ledger: &self.ledger, requests, before: &self.snapshot, after: &after, now }.check();

        let removals = self.driver.state().stats(0).removals;
        self.probes.extend(
            Cause::ALL
                .into_iter()
                .filter(|cause| removals.of(*cause) > 0)
                .map(|cause| cause.code().to_owned()),
        );

        self.ledger.record(&self.snapshot, &after);
        self.snapshot = after;
    }

    /// Lets time pass, and does all work of the leader.
    pub(super) fn wait(&mut self, millis: u64) {
        self.driver.time += millis;

        let has_finished = (0..LEADER_ENTRIES_MAX)
            .any(|_| !(self.tick() | self.measure() | self.scan() | self.move_messages(10_000)));
        assert!(has_finished, "the leader never finishes its work");

        self.ledger.purges.clear();
        self.driver.check();
        self.check_waits();
    }

    pub(super) fn tick(&mut self) -> bool {
        let is_due = self.driver.machine.next_due().is_some_and(|at| at.get() <= self.driver.time);

        is_due && self.propose(Op::Tick, &Requests::default())
    }

    pub(super) fn measure(&mut self) -> bool {
        let Some(unmeasured) = self.driver.state().unmeasured(None, u64::MAX) else { return false };
        let runs = self.read(&unmeasured.runs).map(|(position, message)| MeasuredRun {
            position,
            count: 1,
            payload_bytes: message.payload_bytes,
        });

        self.propose(VhostOp::Measure { queue: unmeasured.queue, runs: runs.collect() }, &Requests::default())
    }

    pub(super) fn scan(&mut self) -> bool {
        let Some(Scan { topic, queue, version, from, to, selectors }) =
            self.driver.state().scans(None, 1).pop()
        else {
            return false;
        };

        let mut matches = Vec::new();
        for stored in snapshot::read(&self.driver, topic, from, to - from) {
            let message = &self.ledger.messages[stored.number];
            let routing_key = stored.new_routing_key().unwrap_or(message.routing_key);
            let options =
                if stored.deaths.is_empty() { message.options } else { message.options.of_dead_letter() };

            if selectors.iter().any(|selector| selector.matches(routing_key, &Headers::of(&message.headers)))
            {
                matches.push(Match { offset: stored.offset, count: 1, options });
            }
        }

        self.propose(VhostOp::Backfill { topic, queue, version, from, to, matches }, &Requests::default())
    }

    pub(super) fn move_messages(&mut self, max: u64) -> bool {
        let Some(pending) = self.driver.state().pending_dead_letters(self.last_moved, max) else {
            return false;
        };
        self.last_moved = Some(pending.queue);
        self.moves += 1;

        let mut runs: Vec<DeadLetterRun> = Vec::new();
        for (first, message) in self.read(&pending.runs) {
            let run = DeadLetterRun {
                first,
                count: 1,
                routing_key: message.routing_key.to_owned(),
                options: if pending.were_delayed {
                    message.options
                } else {
                    message.options.of_dead_letter()
                },
                content: pending.needs_content.then(|| message.headers.clone()),
                payload_bytes: pending.needs_sizes.then_some(message.payload_bytes),
            };

            match runs.last_mut() {
                Some(last)
                    if run
                        == (DeadLetterRun { first: last.first + last.count, count: 1, ..last.clone() }) =>
                {
                    last.count += 1
                }
                _ => runs.push(run),
            }
        }

        let requests = Requests { moved: Some(pending.queue), ..Requests::default() };
        self.propose(VhostOp::MoveDeadLetters { queue: pending.queue, runs }, &requests)
    }

    /// Copies messages out of sparse or small log entries. Returns whether there were any.
    pub(super) fn rewrite(&mut self) -> bool {
        let step = common::sparse_compaction_proposal(&self.driver)
            .or_else(|| common::compaction_proposal(&self.driver));
        let Some(step) = step else { return false };

        self.apply_for_leader(&step, &Requests::default());
        true
    }

    pub(super) fn apply_for_leader(&mut self, step: &Step, requests: &Requests) {
        self.driver.run_step(step).0.unwrap();
        self.check(requests);
    }

    pub(super) fn propose(&mut self, op: impl Into<Op>, requests: &Requests) -> bool {
        let envelope = Envelope { origin: Origin::Unnumbered, op: op.into() };

        self.apply_for_leader(&Step { envelope, fragment: Bytes::new() }, requests);
        true
    }

    fn read(&self, runs: &[PendingRun]) -> impl Iterator<Item = (u64, &super::message::Message)> {
        let stored = runs.iter().flat_map(|run| {
            (run.number..).zip(snapshot::read(&self.driver, run.topic, run.offset, run.count))
        });

        stored.map(|(number, stored)| (number, &self.ledger.messages[stored.number]))
    }
}

/// Describes a failed case.
impl Drop for Host {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }

        for queue in &self.snapshot.queues {
            let name = queue.view.stats.name.as_str();
            println!(
                "queue {} {name}: {:?}",
                queue.view.id,
                self.driver
                    .state()
                    .queue_declaration(name)
                    .map(|declared| (&declared.current, &declared.policies.definition))
            );
        }
        for (id, batch) in &self.driver.log {
            batch.ops.iter().for_each(|envelope| {
                println!("entry {} at {}: {:?}", id.index, batch.timestamp.get(), envelope.op)
            });
        }
        println!("SEED={} repeats this case in the test fresh_seeds", self.seed);
    }
}
