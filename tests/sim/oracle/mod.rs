//! The oracle: checks the invariants that must hold under any faults. Each invariant has its own file.
//!
//! [`Oracle`] checks each event as it happens. Events are the clients' observations and the *facts* that nodes report
//! through the simulation hooks. Invariants that hold only once the cluster is idle are checked at the end of a run, in
//! [`end_of_run`].

mod acked;
mod backlog;
pub(crate) mod balancing;
pub(crate) mod conservation;
mod content;
mod dead_letters;
mod duplicates;
pub(crate) mod end_of_run;
mod expiry;
pub(crate) mod fates;
mod forwarding;
mod history;
mod leases;
pub(crate) mod links;
mod lost;
pub(crate) mod mqtt;
mod order;
pub(crate) mod progress;
mod queues;
mod raft;
mod replicas;
mod replies;
pub(crate) mod restore;
pub(crate) mod routing;
pub(crate) mod traces;

pub(crate) use dead_letters::failure_text;
pub(crate) use history::{
    History, MessageUid, ObservedDelivery, Outcome, SentMessage, Verdict, payload, uid_of,
};
pub(crate) use queues::{ChannelHistory, Encoding, Queue, QueueDelivery, Source};

use crate::determinism;
use crate::trace;
use quorate_machine::Machine;
use quorate_types::NodeId;
use quorate_types::simulation::{self, Fact};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// Name of the invariant, usually that of the file that checks it.
    pub invariant: String,
    /// A description of the violation.
    pub detail: String,
}

impl Violation {
    pub(crate) fn new(invariant: &str, detail: impl Into<String>) -> Self {
        Self { invariant: invariant.to_owned(), detail: detail.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.detail)
    }
}

/// Records the events of a run, checks them, and keeps the first violation.
#[derive(Default)]
pub(crate) struct Oracle {
    pub(crate) history: History,
    raft: raft::RaftChecker,
    pub(crate) expiry: expiry::ExpiryChecker,
    pub(crate) replies: replies::ReplyChecker,
    pub(crate) queues: queues::QueueChecker,
    pub(crate) links: links::LinkChecker,
    pub(crate) mqtt: mqtt::MqttChecker,
    /// The present step of the mixture's operator, until it has finished.
    pub(crate) mixture_step: Option<String>,
    /// The furthest that two clocks were ahead at the same time.
    pub(crate) clock_lead: Duration,
    violation: Option<Violation>,
}

impl Oracle {
    /// Records a violation, unless an earlier one is already recorded.
    pub(crate) fn report(&mut self, violation: Violation) {
        if self.violation.is_none() {
            trace::line(format_args!("VIOLATION {violation}"));
            self.violation = Some(violation);
        }
    }

    pub(crate) fn check(&mut self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.report(violation);
        }
    }

    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    pub(crate) fn take_violation(&mut self) -> Option<Violation> {
        self.violation.take()
    }

    /// Checks a fact that a node reported.
    pub(crate) fn check_fact(&mut self, fact: &Fact) {
        let result = match fact {
            Fact::Leased { group, consumer, position, count, attempt, granted_before } => {
                let first = leases::Lease { position: *position, attempt: *attempt };
                // Consumer IDs are unique only within a group.
                let consumer = format!("{group}:{consumer}");
                leases::record_grants(&mut self.history, &consumer, first, *count, *granted_before)
            }
            Fact::Stored { offset, message } => {
                lost::record_offset(&mut self.history, message, *offset);
                Ok(())
            }
            Fact::Evicted { queue, topic, offset, count, .. } => {
                backlog::record_eviction(&mut self.history, (*queue, *topic), *offset, *count);
                Ok(())
            }
            Fact::HeartbeatReceived { .. } | Fact::NodeExpiring { .. } => {
                self.expiry.check(fact, determinism::elapsed())
            }
            Fact::GivingUp { .. } => balancing::check(fact),
            fact => self.raft.check(fact),
        };
        self.check(result);
    }

    /// Traces and checks the facts that nodes have reported since the last call.
    pub(crate) fn check_new_facts(&mut self) {
        for fact in simulation::take_facts() {
            trace::fact(&fact);
            self.check_fact(&fact);
        }
    }

    /// Tells the checks that the cluster was recovered from a single node.
    pub(crate) fn record_recovery(&mut self) {
        self.check_new_facts();
        self.raft.record_recovery();
    }

    /// Tells the checks that a node has lost its disk.
    pub(crate) fn record_wipe(&mut self, node: NodeId) {
        self.check_new_facts();
        self.raft.record_wipe(node);
    }

    /// Tells the checks that a node's copies do not count for a majority.
    pub(crate) fn record_standby(&mut self, node: NodeId) {
        self.raft.standby = Some(node);
    }

    /// Checks that a state that a recovery would keep is one that the group's log once produced.
    pub(crate) fn check_recoverable(&mut self, machine: &Machine) {
        self.check_new_facts();
        if let Some(id) = machine.applied() {
            self.check(self.raft.check_produced(machine.group(), id, machine.hash()));
        }
    }

    /// Forgets what the clients have observed, because a promoted standby continues from an earlier moment.
    pub(crate) fn record_promotion(&mut self) {
        self.record_recovery();

        let earlier = std::mem::take(self);
        *self = Self {
            raft: earlier.raft,
            expiry: earlier.expiry,
            violation: earlier.violation,
            ..Self::default()
        };
    }

    /// Checks the current state of a replica.
    pub(crate) fn check_replica(&mut self, node: &str, group: &quorate_consensus::Group) {
        self.check(raft::check_index_order(node, &group.status()));
        self.check(conservation::check_replica_quickly(node, group));
        self.check(backlog::check_limits(&self.history, node, group));
    }

    /// Records a message that is about to be published and returns its ID.
    pub(crate) fn record_publish(&mut self, sent: SentMessage) -> MessageUid {
        self.history.add_message(sent)
    }

    /// Records and checks the outcome of a publish.
    pub(crate) fn record_outcome(&mut self, uid: MessageUid, outcome: Outcome) {
        self.history.set_outcome(uid, outcome);
        let result = content::check_outcome(&mut self.history, uid);
        self.check(result);
    }

    /// Records that a new consumer is about to attach.
    pub(crate) fn record_consumer(&mut self, queue: u64) {
        if let Some(queue) = self.history.queues.get_mut(&queue) {
            queue.consumers += 1;
        }
    }

    /// Records and checks a delivery to a consumer.
    pub(crate) fn record_delivery(&mut self, arrival: &ObservedDelivery) {
        // The fact for this delivery's lease may still be queued.
        self.check_new_facts();
        let history = &mut self.history;
        let result = order::check_sole_consumer(history, arrival)
            .and_then(|()| order::check_key_order(history, arrival))
            .and_then(|()| content::check_delivery(history, arrival))
            .and_then(|()| leases::check_delivery(history, arrival))
            .and_then(|()| acked::check_delivery(history, arrival));
        self.check(result);
    }

    /// Records and checks a delivery to an AMQP client.
    pub(crate) fn record_queue_delivery(
        &mut self,
        queue: Queue,
        channel: &mut ChannelHistory,
        delivery: &QueueDelivery<'_>,
    ) {
        trace::detail(format_args!(
            "{} delivers {:?} with tag {:?}, redelivered: {}",
            queue.name,
            uid_of(delivery.body),
            delivery.tag,
            delivery.redelivered
        ));

        let result = self.queues.check_delivery(&self.history, queue, channel, delivery);
        self.check(result);
    }

    /// The confirmed messages that an AMQP queue still has to deliver for the first time.
    pub(crate) fn undelivered_messages(&self, queue: Queue) -> Vec<MessageUid> {
        self.queues.undelivered(&self.history, queue)
    }

    /// Checks a drain that has ended with unused credit. `awaited` are the [`Self::undelivered_messages`] at its start.
    pub(crate) fn record_drain(&mut self, queue: Queue, awaited: &[MessageUid]) {
        self.check(self.queues.check_drain(queue, awaited));
    }

    /// Records and checks a confirmed settlement.
    pub(crate) fn record_settlement(&mut self, queue: u64, position: u64, attempt: u32, verdict: Verdict) {
        let result = acked::check_settlement(&mut self.history, queue, position, attempt, verdict);
        self.check(result);
    }

    /// Records and checks a message that was read from a topic.
    pub(crate) fn record_read(&mut self, topic: u64, offset: u64, payload: &[u8]) {
        let result = content::check_read(&mut self.history, topic, offset, payload);
        self.check(result);
    }
}
