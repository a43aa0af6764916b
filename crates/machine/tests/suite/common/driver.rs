//! The test driver: applies operations to a state machine, in place of Raft and the node.
//!
//! The driver keeps the log, a manual clock and the sequence number of each session. Most methods build one log entry,
//! apply it and return the reply and the effects.

use super::{
    BODY, VHOST, attach, bind, bind_from, commit, create_queue, create_topic, flatten, node_record,
    opened_session, publish_each, publish_with_bodies, queue_name, topic,
};
use crate::frozen::Recorder;
use bytes::{Bytes, BytesMut};
use quorate_machine::{
    Answer, Applied, Batch, CommitSettle, ConsumerView, Effect, Envelope, Machine, MessageEvent,
    MessageOptions, Op, Origin, Publish, QueueView, Reply, SessionOp, SettleResult, Settlement, Start,
    SystemOp, TopicView, Verdict, VhostOp, VhostState,
};
use quorate_topology::TopicConfig;
use quorate_types::{BootId, ConsumerId, GroupId, Limits, LogId, Millis, NodeId, QueueId, SessionId};
use std::collections::{BTreeMap, BTreeSet};

/// An operation that is ready to be added to a log entry, with its payloads (its fragment of the entry
/// block).
#[derive(Clone, Debug)]
pub struct Step {
    pub envelope: Envelope,
    pub fragment: Bytes,
}

/// A state machine, the log entries that were applied to it, and the last sequence number of each session.
pub struct Driver {
    pub machine: Machine,
    pub log: Vec<(LogId, Batch)>,
    /// Timestamp of the next entry, in milliseconds.
    pub time: u64,
    pub term: u64,
    last_sequences: BTreeMap<SessionId, u64>,
    /// Log indexes of the entries that carried a block.
    pub written: BTreeSet<u64>,
    /// Log indexes of the entries whose block the state machine has released.
    pub dropped: BTreeSet<u64>,
    /// Every message that has left a queue permanently, with its outcome.
    pub events: Vec<MessageEvent>,
    /// The body of the first message of a publish, and the body of all its other messages.
    pub bodies: [&'static [u8]; 2],
    recorder: Option<Recorder>,
}

/// The entry that gives a new group the newest version.
pub fn raise_to_newest() -> Batch {
    let raise = Envelope { origin: Origin::Unnumbered, op: Op::RaiseVersion { to: Machine::VERSION } };

    Batch { timestamp: Millis::default(), ops: vec![raise], block: Bytes::new() }
}

/// A state machine at the newest version. The frozen logs test the rules of older versions.
pub fn newest_machine(group: GroupId, limits: Limits) -> Machine {
    let mut machine = Machine::with_limits(group, limits);
    machine.apply(LogId::default(), &raise_to_newest());
    machine
}

impl Driver {
    pub fn new(group: GroupId) -> Self {
        Self::with_limits(group, Limits::default())
    }

    pub fn with_limits(group: GroupId, limits: Limits) -> Self {
        Self {
            recorder: Recorder::start(group, &limits),
            machine: newest_machine(group, limits),
            log: Vec::new(),
            time: 1_000,
            term: 1,
            last_sequences: BTreeMap::new(),
            written: BTreeSet::new(),
            dropped: BTreeSet::new(),
            events: Vec::new(),
            bodies: [BODY; 2],
        }
    }

    /// Creates a virtual host and opens a session for node 1.
    pub fn vhost() -> (Self, SessionId) {
        Self::vhost_with(Limits::default())
    }

    /// Like [`Self::vhost`], with other limits.
    pub fn vhost_with(limits: Limits) -> (Self, SessionId) {
        let mut driver = Self::with_limits(VHOST, limits);
        let session = driver.open_node_session(1, 1);
        (driver, session)
    }

    /// Creates the system group of a newly formed cluster with this many nodes.
    pub fn formed_cluster(nodes: u64) -> Self {
        let mut driver = Self::new(GroupId::SYSTEM);
        driver
            .run_leader(SystemOp::FormCluster { nodes: (1..=nodes).map(|n| node_record(n, n)).collect() })
            .0
            .unwrap();
        driver
    }

    /// Applies one entry.
    pub fn apply(&mut self, steps: &[Step]) -> Applied {
        let mut block = BytesMut::new();
        steps.iter().for_each(|s| block.extend_from_slice(&s.fragment));
        let ops = steps.iter().map(|s| s.envelope.clone()).collect();
        self.apply_batch(Batch { timestamp: Millis::new(self.time), ops, block: block.freeze() })
    }

    pub fn apply_batch(&mut self, batch: Batch) -> Applied {
        let id = LogId { term: self.term, index: self.log.len() as u64 };
        let applied = self.machine.apply(id, &batch);
        assert_eq!(applied.replies.len(), batch.ops.len(), "one reply per operation");
        if !batch.block.is_empty() {
            self.written.insert(id.index);
        }
        for effect in &applied.effects {
            if let Effect::DropBlock { index } = effect {
                assert!(self.dropped.insert(*index), "block {index} was dropped twice");
            }
        }
        if let Some(recorder) = &mut self.recorder {
            recorder.add(id, &batch);
        }
        self.events.extend_from_slice(&applied.events);
        self.log.push((id, batch));
        applied
    }

    /// Gives an operation the session's next sequence number.
    pub fn step(&mut self, session: SessionId, op: impl Into<Op>) -> Step {
        let sequence = self.last_sequences.entry(session).or_default();
        *sequence += 1;
        Step {
            envelope: Envelope { origin: Origin::Session { session, sequence: *sequence }, op: op.into() },
            fragment: Bytes::new(),
        }
    }

    /// Builds the session's next publish from (routing key, count) runs.
    pub fn publish_step(&mut self, session: SessionId, topic: &str, runs: &[(&str, u32)]) -> Step {
        let (publish, fragment) = self.new_publish(topic, runs);
        let step = self.step(session, publish);
        Step { fragment, ..step }
    }

    /// Like [`Self::publish_step`], with message options for each run.
    pub fn publish_with_step(
        &mut self,
        session: SessionId,
        topic: &str,
        runs: &[(&str, u32, MessageOptions)],
    ) -> Step {
        let (publish, fragment) = publish_with_bodies(topic, runs, self.bodies);
        let step = self.step(session, publish);
        Step { fragment, ..step }
    }

    fn new_publish(&self, topic: &str, runs: &[(&str, u32)]) -> (Publish, Bytes) {
        let plain = |(routing_key, count): &(_, _)| (*routing_key, *count, MessageOptions::default());
        publish_with_bodies(topic, &runs.iter().map(plain).collect::<Vec<_>>(), self.bodies)
    }

    /// Builds the session's next request that publishes to several topics.
    pub fn publish_each_step(&mut self, session: SessionId, parts: &[(&str, Vec<(&str, u32)>)]) -> Step {
        let (op, fragment) = publish_each(parts.iter().map(|(topic, runs)| self.new_publish(topic, runs)));
        let step = self.step(session, op);
        Step { fragment, ..step }
    }

    /// Builds the session's next commit from its settlements and its (topic, runs) publishes.
    pub fn commit_step(
        &mut self,
        session: SessionId,
        settles: Vec<CommitSettle>,
        parts: &[(&str, Vec<(&str, u32)>)],
    ) -> Step {
        let (op, fragment) = commit(settles, parts.iter().map(|(topic, runs)| self.new_publish(topic, runs)));
        let step = self.step(session, op);
        Step { fragment, ..step }
    }

    /// Makes the session continue with sequence number `last + 1`.
    pub fn set_last_sequence(&mut self, session: SessionId, last: u64) {
        self.last_sequences.insert(session, last);
    }

    /// The sequence number of the session's last operation.
    pub fn last_sequence(&self, session: SessionId) -> u64 {
        self.last_sequences.get(&session).copied().unwrap_or_default()
    }

    /// Applies an entry that contains only the session's next operation.
    pub fn run(&mut self, session: SessionId, op: impl Into<Op>) -> (Reply, Vec<Effect>) {
        let step = self.step(session, op);
        self.run_step(&step)
    }

    /// Applies an entry that contains only this step. See [`flatten`] for the reply to a publish.
    pub fn run_step(&mut self, step: &Step) -> (Reply, Vec<Effect>) {
        let mut applied = self.apply(std::slice::from_ref(step));
        (flatten(applied.replies.remove(0)), applied.effects)
    }

    /// Applies an entry that contains only one operation of the leader, which needs no session.
    pub fn run_leader(&mut self, op: impl Into<Op>) -> (Reply, Vec<Effect>) {
        self.run_step(&Step {
            envelope: Envelope { origin: Origin::Unnumbered, op: op.into() },
            fragment: Bytes::new(),
        })
    }

    /// Like [`Self::run`], but panics if the operation is refused.
    pub fn run_ok(&mut self, session: SessionId, op: impl Into<Op>) -> Vec<Effect> {
        let (reply, effects) = self.run(session, op);
        reply.unwrap_or_else(|refusal| panic!("refused: {refusal}"));
        effects
    }

    pub fn open_node_session(&mut self, node: u64, boot: u64) -> SessionId {
        opened_session(
            &self
                .run_leader(SessionOp::OpenNodeSession { node: NodeId::new(node), boot: BootId::new(boot) })
                .0,
        )
    }

    /// Moves all pending dead letters as the leader does, as if they had the routing key `x`.
    pub fn move_dead_letters(&mut self) {
        while let Some(op) =
            super::move_dead_letters(self.state(), 10_000, |_, _| ("x".to_owned(), MessageOptions::default()))
        {
            self.run_leader(op).0.unwrap();
        }
    }

    /// Advances the clock, then applies ticks until no timer task is due.
    pub fn advance(&mut self, ms: u64) -> Vec<Effect> {
        self.wait(ms);
        let mut effects = self.run_leader(Op::Tick).1;
        for _ in 0..100_000 {
            if self.machine.next_due().is_none_or(|at| at.get() > self.time) {
                return effects;
            }
            effects.extend(self.run_leader(Op::Tick).1);
        }
        panic!("timer tasks are still due after 100,000 ticks");
    }

    /// Advances the clock without a tick. While a queue can expire, empty entries show that the time was no outage.
    pub fn wait(&mut self, ms: u64) {
        let end = self.time + ms;

        while self.machine.now().get() + 500 < end && self.has_expiring_queue() {
            self.time = self.time.max(self.machine.now().get() + 500);
            self.apply(&[]);
        }
        self.time = end;
    }

    fn has_expiring_queue(&self) -> bool {
        let Some(vhost) = self.machine.vhost() else { return false };
        let mut configs = vhost.queues_after(QueueId::new(0)).filter_map(|(id, _)| vhost.queue_config(id));
        configs.any(|config| config.lifetime.expires_after.is_some())
    }

    pub fn create_topic(&mut self, session: SessionId, name: &str) {
        self.run_ok(session, create_topic(name, TopicConfig::default()));
    }

    /// Creates a queue without backoff and binds it to a topic.
    pub fn subscribe(&mut self, session: SessionId, queue: &str, topic_name: &str, filter: &str) {
        self.run_ok(session, create_queue(queue, super::without_backoff()));
        self.run_ok(session, bind(topic_name, queue, filter));
    }

    pub fn try_publish(
        &mut self,
        session: SessionId,
        topic: &str,
        runs: &[(&str, u32)],
    ) -> (Reply, Vec<Effect>) {
        let step = self.publish_step(session, topic, runs);
        self.run_step(&step)
    }

    /// Publishes (routing key, count) runs, and panics if the publish is refused.
    pub fn publish(&mut self, session: SessionId, topic: &str, runs: &[(&str, u32)]) -> Vec<Effect> {
        let (reply, effects) = self.try_publish(session, topic, runs);
        assert!(matches!(reply, Ok(Answer::Published { .. })), "not published: {reply:?}");
        effects
    }

    pub fn attach(
        &mut self,
        session: SessionId,
        number: u64,
        queue: &str,
        credit: u32,
    ) -> (ConsumerId, Vec<Effect>) {
        let consumer = ConsumerId { session, number };
        (consumer, self.run_ok(session, attach(consumer, queue, credit)))
    }

    /// Settles one of the consumer's leases, except for its first `skip` messages. `lease` and `skip` wrap around. Does
    /// nothing if the consumer holds no lease.
    pub fn settle_part(&mut self, consumer: ConsumerId, lease: usize, skip: u64, verdict: Verdict) {
        let leases = self.state().leases_of(consumer);
        let Some(lease) = leases.get(lease % leases.len().max(1)) else { return };
        let (first, last) = (lease.position + skip % lease.count, lease.position + lease.count - 1);
        let settlements = vec![Settlement { first, last, attempt: lease.attempt, verdict, failure: None }];
        self.run_ok(consumer.session, VhostOp::Settle { consumer, settlements });
    }

    /// Creates a queue that starts with the topic's retained messages at offset `from`.
    pub fn subscribe_from(&mut self, session: SessionId, topic: &str, name: &str, from: u64) {
        self.run_ok(session, create_queue(name, super::without_backoff()));
        self.run_ok(session, bind_from(topic, name, &["#"], Start::Offset(from)));
    }

    /// Settles one range of positions in the consumer's own session.
    pub fn settle(
        &mut self,
        consumer: ConsumerId,
        first: u64,
        last: u64,
        attempt: u32,
        verdict: Verdict,
    ) -> (SettleResult, Vec<Effect>) {
        let settlements = vec![Settlement { first, last, attempt, verdict, failure: None }];
        let (reply, effects) = self.run(consumer.session, VhostOp::Settle { consumer, settlements });
        match reply {
            Ok(Answer::Settled { results }) if results.len() == 1 => (results[0], effects),
            other => panic!("not settled: {other:?}"),
        }
    }

    pub fn state(&self) -> &VhostState {
        self.machine.vhost().unwrap()
    }

    /// The consumers on nodes 1 to 3.
    pub fn consumers(&self) -> Vec<ConsumerView> {
        (1..=3).flat_map(|node| self.state().consumers_on_node(NodeId::new(node))).collect()
    }

    pub fn queue(&self, name: &str) -> QueueView {
        self.state().queue(&queue_name(name)).unwrap()
    }

    pub fn topic_view(&self, name: &str) -> TopicView {
        self.state().topic(&topic(name)).unwrap()
    }

    /// Checks the invariants that must hold after every entry.
    pub fn check(&self) {
        if self.machine.vhost().is_none() {
            return;
        }
        assert_eq!(self.machine.check(), []);
        let live: BTreeSet<u64> = self.machine.live_blocks().into_iter().collect();
        let not_dropped: BTreeSet<u64> = self.written.difference(&self.dropped).copied().collect();
        assert_eq!(live, not_dropped, "the live blocks must be those that were written and not dropped");
    }

    /// A new state machine that is loaded from this one's rows, as after a restart.
    pub fn reloaded(&self) -> Machine {
        Machine::load(self.machine.group(), self.machine.image()).unwrap()
    }
}
