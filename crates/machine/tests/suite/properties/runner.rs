//! Runs a randomly generated scenario on the state machine, and checks the invariants after every entry.

use crate::actions::{Action, Translator};
use crate::common::{Driver, Step, VHOST, newest_machine};
use crate::properties::scenario::Scenario;
use quorate_machine::{
    Answer, Applied, CommitSettle, Effect, Machine, Op, QueueView, Settlement, Verdict, VhostOp,
};
use quorate_types::{ConsumerId, Limits, NodeId, QueueId};
use std::collections::{BTreeMap, BTreeSet};

/// Limits that are low enough to be reached: some retries miss the reply cache, and not all producers can exist at
/// once.
pub(crate) fn limits(transitions_max: u32) -> Limits {
    Limits {
        transitions_max,
        reply_cache_entries_max: 20,
        producers_max: 2,
        message_ids_max: 4,
        keys_max: 4,
        key_window_runs_max: 2,
        page_records_max: 4,
        ..Limits::default()
    }
}

/// The consumers of a scenario also reach the limits of their send window.
fn limits_of(scenario: &Scenario) -> Limits {
    Limits {
        unsent_messages_max: 6,
        unsent_bytes_max: 70,
        waiting_dead_letters_max: 3,
        ..limits(scenario.transitions_max)
    }
}

pub(crate) fn new_machine(scenario: &Scenario) -> Machine {
    newest_machine(VHOST, limits_of(scenario))
}

pub(crate) fn run_scenario(scenario: &Scenario) -> ScenarioRunner {
    let mut runner = ScenarioRunner {
        driver: Driver::with_limits(VHOST, limits_of(scenario)),
        translator: Translator::default(),
        acked: BTreeSet::new(),
        applied: Vec::new(),
    };

    for action in scenario.setup() {
        runner.apply_entry(&[action]);
    }
    for actions in &scenario.entries {
        runner.apply_entry(actions);
    }
    runner
}

/// Applies the entries of a scenario, and checks their results.
pub(crate) struct ScenarioRunner {
    pub(crate) driver: Driver,
    translator: Translator,
    /// (queue, position) pairs with a committed ack.
    acked: BTreeSet<(QueueId, u64)>,
    pub(crate) applied: Vec<Applied>,
}

impl ScenarioRunner {
    fn apply_entry(&mut self, actions: &[Action]) {
        let steps: Vec<Step> =
            actions.iter().filter_map(|action| self.translator.translate(&mut self.driver, action)).collect();
        let acked = self.acks(&steps);
        let before = self.consumer_queues();
        let backlogs = self.driver.state().queues();

        let applied = self.driver.apply(&steps);

        self.check_deliveries(&steps, &applied, acked, &before);
        self.driver.check();
        if actions.iter().all(|action| matches!(action, Action::Publish { .. } | Action::Commit { .. })) {
            self.check_limits(&backlogs);
        }

        for reply in &applied.replies {
            let Ok(Answer::ProducerOpened { session, .. }) = reply else { continue };
            // Later operations of the same entry have already used sequence numbers.
            let producer = self.driver.machine.producers().find(|producer| producer.session == *session);
            self.driver.set_last_sequence(*session, producer.map_or(0, |producer| producer.last_sequence));
        }

        for (step, reply) in steps.into_iter().zip(&applied.replies) {
            self.translator.record(step, reply);
        }
        self.applied.push(applied);
    }

    /// Checks that publishes did not push a backlog beyond its limit in messages or bytes. Entries that dead-letter
    /// messages are exempt. A queue that refuses publishes can exceed its limit by the messages that were requeued.
    fn check_limits(&self, before: &[QueueView]) {
        let after = self.driver.state().queues();
        let dead_lettered =
            |all: &[QueueView]| all.iter().map(|s| s.stats.counters.dead_lettered).sum::<u64>();
        if dead_lettered(&after) > dead_lettered(before) {
            return;
        }

        let waiting = |view: &QueueView| view.stats.counters.ready + view.stats.counters.delayed;
        for is in &after {
            let Some(was) = before.iter().find(|was| was.id == is.id) else { continue };
            let limit = is.config.backlog;
            let leases_ended = (is.stats.counters.delivered - was.stats.counters.delivered
                + was.stats.counters.leased)
                - is.stats.counters.leased;
            let requeued = if limit.rejects_publishes() { leases_ended } else { 0 };

            let messages_max = limit.messages_max.unwrap_or(u64::MAX).max(waiting(was));
            assert!(waiting(is).saturating_sub(requeued) <= messages_max, "{} overflows", is.stats.name);

            // The view does not tell the bytes of leased messages from the others.
            let bytes = |view: &QueueView| view.stats.backlog_bytes.unwrap_or_default();
            let bytes_max = limit.bytes_max.unwrap_or(u64::MAX).max(bytes(was));
            let has_leases = is.stats.counters.leased + leases_ended > 0;
            assert!(has_leases || bytes(is) <= bytes_max, "{} overflows", is.stats.name);
        }
    }

    fn consumer_queues(&self) -> BTreeMap<ConsumerId, QueueId> {
        self.driver.consumers().into_iter().map(|view| (view.consumer, view.queue)).collect()
    }

    /// For each step, the positions that it would ack, given the leases before the entry.
    fn acks(&self, steps: &[Step]) -> Vec<Vec<(QueueId, u64)>> {
        let owners = self.consumer_queues();
        let of = |step: &Step| {
            let asked: Vec<(ConsumerId, &[Settlement])> = match &step.envelope.op {
                Op::Vhost(VhostOp::Settle { consumer, settlements }) => vec![(*consumer, settlements)],
                Op::Vhost(VhostOp::Commit(commit)) => {
                    let holder = |s: &CommitSettle| {
                        let of = self.driver.state().queue(&s.queue)?.id;
                        let token =
                            |consumer| self.translator.identity(consumer).map(|identity| identity.token);
                        let same =
                            |&(c, id): &(&ConsumerId, &QueueId)| *id == of && token(*c) == Some(s.token);
                        owners.iter().find(same).map(|(c, _)| *c)
                    };
                    commit.settles.iter().filter_map(|s| Some((holder(s)?, &s.settlements[..]))).collect()
                }
                _ => return Vec::new(),
            };
            asked
                .into_iter()
                .flat_map(|(consumer, settlements)| self.acked_positions(&owners, consumer, settlements))
                .collect()
        };
        steps.iter().map(of).collect()
    }

    /// The positions held by a consumer that the settlements would ack.
    fn acked_positions(
        &self,
        owners: &BTreeMap<ConsumerId, QueueId>,
        consumer: ConsumerId,
        settlements: &[Settlement],
    ) -> Vec<(QueueId, u64)> {
        let Some(queue) = owners.get(&consumer) else { return Vec::new() };
        let leases = self.driver.state().leases_of(consumer);
        let acks = settlements.iter().filter(|s| s.verdict == Verdict::Ack);
        let hit = |s: &Settlement| {
            let (first, last, attempt) = (s.first, s.last, s.attempt);
            leases
                .iter()
                .filter(move |l| l.attempt == attempt)
                .flat_map(|l| l.position..l.position + l.count)
                .filter(move |p| (first..=last).contains(p))
                .map(|p| (*queue, p))
                .collect::<Vec<_>>()
        };
        acks.flat_map(hit).collect()
    }

    fn check_deliveries(
        &mut self,
        steps: &[Step],
        applied: &Applied,
        acked: Vec<Vec<(QueueId, u64)>>,
        before: &BTreeMap<ConsumerId, QueueId>,
    ) {
        // Record acks only from entries with one operation, where no other operation can end the lease first. Skip
        // retries, whose replies are old.
        if let ([step], [acked], [Ok(answer)]) = (steps, &acked[..], &applied.replies[..])
            && self.translator.sent().iter().all(|sent| sent.envelope != step.envelope)
            && confirms_acks(&step.envelope.op, answer, acked.len() as u64)
        {
            self.acked.extend(acked);
        }
        // If a consumer number was reused in this entry, its deliveries belong to the new consumer.
        let mut owners = before.clone();
        owners.extend(self.consumer_queues());
        for effect in &applied.effects {
            let Effect::Deliver(deliver) = effect else { continue };
            let Some(queue) = owners.get(&deliver.consumer) else { continue };
            for run in &deliver.runs {
                for position in run.position..run.position + run.count {
                    assert!(!self.acked.contains(&(*queue, position)), "an acked message was redelivered");
                }
            }
        }
        self.check_leases();
    }

    /// Checks that no message is leased twice, that each consumer's count of outstanding messages is right, and that
    /// every leased message has a block.
    fn check_leases(&self) {
        let state = self.driver.state();
        let mut seen: BTreeSet<(QueueId, u64)> = BTreeSet::new();
        for node in (1..4).map(NodeId::new) {
            for view in state.consumers_on_node(node) {
                let leases = state.leases_of(view.consumer);
                assert_eq!(leases.iter().map(|l| l.count).sum::<u64>(), view.outstanding);
                for lease in leases {
                    for position in lease.position..lease.position + lease.count {
                        assert!(seen.insert((view.queue, position)), "leased twice");
                    }
                    let retained: u64 = state
                        .locate(lease.topic, lease.offset, lease.count)
                        .iter()
                        .map(|s| u64::from(s.count))
                        .sum();
                    assert_eq!(retained, lease.count, "a leased message has no block");
                }
            }
        }
    }
}

/// Whether the answer shows that the operation acked all `expected` messages.
fn confirms_acks(op: &Op, answer: &Answer, expected: u64) -> bool {
    match (op, answer) {
        (Op::Vhost(VhostOp::Settle { settlements, .. }), Answer::Settled { results }) => {
            let acks = settlements.iter().zip(results).filter(|(asked, _)| asked.verdict == Verdict::Ack);
            acks.map(|(_, result)| result.settled).sum::<u64>() == expected
        }
        (_, Answer::Committed { .. }) => true,
        _ => false,
    }
}
