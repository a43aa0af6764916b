//! A machine with its log, its clock and its conversations.

use super::{
    BODY, SHARD, attach, bind, bind_from, commit, create_subscription, create_topic, opened, publish_each,
    publish_of, record, sub, topic,
};
use bytes::{Bytes, BytesMut};
use quorate_machine::{
    Answer, Applied, Batch, CommitSettle, Effect, Ended, Envelope, Machine, MessageOptions, Op, Origin,
    Publish, Reply, SettleResult, Settlement, Shard, Start, SubscriptionView, TopicConfig, TopicView,
    Verdict,
};
use quorate_types::{BootId, ConsumerId, GroupId, Limits, LogId, Millis, NodeId, SessionId};
use std::collections::{BTreeMap, BTreeSet};

/// One operation on its way into an entry, with its fragment of the block.
#[derive(Clone, Debug)]
pub struct Step {
    pub envelope: Envelope,
    pub fragment: Bytes,
}

/// A machine, everything that was applied to it, and the next number of each conversation.
pub struct Driver {
    pub machine: Machine,
    pub log: Vec<(LogId, Batch)>,
    /// Milliseconds; stamps of coming entries.
    pub time: u64,
    pub term: u64,
    numbers: BTreeMap<SessionId, u64>,
    /// Entries that carried a block, and those that were dropped.
    pub written: BTreeSet<u64>,
    pub dropped: BTreeSet<u64>,
    /// What ever left subscriptions for good.
    pub ended: Vec<Ended>,
    /// The body of a publish's first message, and of the others.
    pub bodies: [&'static [u8]; 2],
}

impl Driver {
    pub fn new(group: GroupId) -> Self {
        Self::with_limits(group, Limits::default())
    }

    pub fn with_limits(group: GroupId, limits: Limits) -> Self {
        Self {
            machine: Machine::with_limits(group, limits),
            log: Vec::new(),
            time: 1_000,
            term: 1,
            numbers: BTreeMap::new(),
            written: BTreeSet::new(),
            dropped: BTreeSet::new(),
            ended: Vec::new(),
            bodies: [BODY; 2],
        }
    }

    /// A shard with a session of node 1 that asks for things.
    pub fn shard() -> (Self, SessionId) {
        let mut driver = Self::new(SHARD);
        let session = driver.hello(1, 1);
        (driver, session)
    }

    /// Group 0 of a cluster that so many nodes form.
    pub fn formed(nodes: u64) -> Self {
        let mut driver = Self::new(GroupId::SYSTEM);
        driver.lead(Op::FormCluster { nodes: (1..=nodes).map(|n| record(n, n)).collect() }).0.unwrap();
        driver
    }

    /// Applies one entry.
    pub fn apply(&mut self, steps: &[Step]) -> Applied {
        let mut block = BytesMut::new();
        steps.iter().for_each(|s| block.extend_from_slice(&s.fragment));
        let ops = steps.iter().map(|s| s.envelope.clone()).collect();
        self.apply_batch(Batch { stamp: Millis::new(self.time), ops, block: block.freeze() })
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
        self.ended.extend_from_slice(&applied.ended);
        self.log.push((id, batch));
        applied
    }

    /// The next operation of a session.
    pub fn step(&mut self, session: SessionId, op: Op) -> Step {
        let sequence = self.numbers.entry(session).or_default();
        *sequence += 1;
        Step {
            envelope: Envelope { origin: Origin::Session { session, sequence: *sequence }, op },
            fragment: Bytes::new(),
        }
    }

    /// The next publish of a session: (subject, count) runs.
    pub fn publish_step(&mut self, session: SessionId, topic: &str, runs: &[(&str, u32)]) -> Step {
        let (publish, fragment) = self.new_publish(topic, runs);
        let step = self.step(session, Op::Publish(publish));
        Step { fragment, ..step }
    }

    /// The same with options.
    pub fn publish_with_step(
        &mut self,
        session: SessionId,
        topic: &str,
        runs: &[(&str, u32, MessageOptions)],
    ) -> Step {
        let (publish, fragment) = publish_of(topic, runs, self.bodies);
        let step = self.step(session, Op::Publish(publish));
        Step { fragment, ..step }
    }

    fn new_publish(&self, topic: &str, runs: &[(&str, u32)]) -> (Publish, Bytes) {
        let plain = |(subject, count): &(_, _)| (*subject, *count, MessageOptions::default());
        publish_of(topic, &runs.iter().map(plain).collect::<Vec<_>>(), self.bodies)
    }

    /// The next publish of a session to several topics in turn.
    pub fn publish_each_step(&mut self, session: SessionId, parts: &[(&str, Vec<(&str, u32)>)]) -> Step {
        let (op, fragment) = publish_each(parts.iter().map(|(topic, runs)| self.new_publish(topic, runs)));
        let step = self.step(session, op);
        Step { fragment, ..step }
    }

    /// The next commit of a session: what it settles, and what it publishes to several topics.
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

    /// Goes on with the numbers of a session after this one.
    pub fn set_last_number(&mut self, session: SessionId, last: u64) {
        self.numbers.insert(session, last);
    }

    /// The number of a session's last operation.
    pub fn last_number(&self, session: SessionId) -> u64 {
        self.numbers.get(&session).copied().unwrap_or_default()
    }

    /// One entry with one operation of a session.
    pub fn run(&mut self, session: SessionId, op: Op) -> (Reply, Vec<Effect>) {
        let step = self.step(session, op);
        self.run_step(&step)
    }

    pub fn run_step(&mut self, step: &Step) -> (Reply, Vec<Effect>) {
        let mut applied = self.apply(std::slice::from_ref(step));
        (applied.replies.remove(0), applied.effects)
    }

    /// One entry with one operation of the leader.
    pub fn lead(&mut self, op: Op) -> (Reply, Vec<Effect>) {
        self.run_step(&Step { envelope: Envelope { origin: Origin::Leader, op }, fragment: Bytes::new() })
    }

    /// An operation that must be done.
    pub fn done(&mut self, session: SessionId, op: Op) -> Vec<Effect> {
        let (reply, effects) = self.run(session, op);
        reply.unwrap_or_else(|refusal| panic!("refused: {refusal}"));
        effects
    }

    pub fn hello(&mut self, node: u64, boot: u64) -> SessionId {
        opened(&self.lead(Op::Hello { node: NodeId::new(node), boot: BootId::new(boot) }).0)
    }

    /// Lets time pass and acts on what is due, until nothing more is due.
    pub fn pass(&mut self, ms: u64) -> Vec<Effect> {
        self.time += ms;
        let mut effects = self.lead(Op::Tick).1;
        for _ in 0..100_000 {
            if self.machine.next_due().is_none_or(|at| at.get() > self.time) {
                return effects;
            }
            effects.extend(self.lead(Op::Tick).1);
        }
        panic!("ticks do not finish what is due");
    }

    pub fn topic(&mut self, session: SessionId, name: &str) {
        self.done(session, create_topic(name, TopicConfig::default()));
    }

    /// A subscription with one binding.
    pub fn bound(&mut self, session: SessionId, subscription: &str, topic_name: &str, filter: &str) {
        self.done(session, create_subscription(subscription, super::without_backoff()));
        self.done(session, bind(topic_name, subscription, filter));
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

    /// A publish that must be done.
    pub fn publish(&mut self, session: SessionId, topic: &str, runs: &[(&str, u32)]) -> Vec<Effect> {
        let (reply, effects) = self.try_publish(session, topic, runs);
        assert!(matches!(reply, Ok(Answer::Published { .. })), "not published: {reply:?}");
        effects
    }

    pub fn attach(
        &mut self,
        session: SessionId,
        number: u64,
        subscription: &str,
        credit: u32,
    ) -> (ConsumerId, Vec<Effect>) {
        let consumer = ConsumerId { session, number };
        (consumer, self.done(session, attach(consumer, subscription, credit)))
    }

    /// Settles one of the leases that a consumer holds, from a message in the middle of it on; nothing if it holds none.
    pub fn settle_part(&mut self, consumer: ConsumerId, lease: usize, skip: u64, verdict: Verdict) {
        let leases = self.state().leases_of(consumer);
        let Some(lease) = leases.get(lease % leases.len().max(1)) else { return };
        let (first, last) = (lease.position + skip % lease.count, lease.position + lease.count - 1);
        let settlements = vec![Settlement { first, last, attempt: lease.attempt, verdict }];
        self.done(consumer.session, Op::Settle { consumer, settlements });
    }

    /// A new subscription that begins with what a topic keeps from that offset on.
    pub fn subscribe_late(&mut self, session: SessionId, topic: &str, name: &str, from: u64) {
        self.done(session, create_subscription(name, super::without_backoff()));
        self.done(session, bind_from(topic, name, &["#"], Start::Offset(from)));
    }

    /// Settles one range under the consumer's own session.
    pub fn settle(
        &mut self,
        consumer: ConsumerId,
        first: u64,
        last: u64,
        attempt: u32,
        verdict: Verdict,
    ) -> (SettleResult, Vec<Effect>) {
        let settlements = vec![Settlement { first, last, attempt, verdict }];
        let (reply, effects) = self.run(consumer.session, Op::Settle { consumer, settlements });
        match reply {
            Ok(Answer::Settled { results }) if results.len() == 1 => (results[0], effects),
            other => panic!("not settled: {other:?}"),
        }
    }

    pub fn state(&self) -> &Shard {
        self.machine.shard().unwrap()
    }

    pub fn subscription(&self, name: &str) -> SubscriptionView {
        self.state().subscription(&sub(name)).unwrap()
    }

    pub fn topic_view(&self, name: &str) -> TopicView {
        self.state().topic(&topic(name)).unwrap()
    }

    /// Everything that must hold after any entry, whatever it was.
    pub fn check(&self) {
        if self.machine.shard().is_none() {
            return;
        }
        assert_eq!(self.machine.check(), []);
        let live: BTreeSet<u64> = self.machine.live_blocks().into_iter().collect();
        let kept: BTreeSet<u64> = self.written.difference(&self.dropped).copied().collect();
        assert_eq!(live, kept, "blocks that are needed are exactly those that were written and not dropped");
    }

    /// The same machine, out of its rows.
    pub fn reloaded(&self) -> Machine {
        Machine::load(self.machine.group(), self.machine.image()).unwrap()
    }
}
