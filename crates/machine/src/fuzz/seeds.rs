//! Sample states and operations from which the fuzz targets start.

use crate::{
    Answer, Batch, ConsumerMode, Declare, DeleteConditions, Envelope, Machine, MessageOptions, NodeRecord,
    Op, Origin, Publish, PublishRun, Reply, SessionOp, SessionOwner, Settlement, Start, SystemOp, Verdict,
    VhostOp, block,
};
use bytes::Bytes;
use quorate_topology::{Declaration, Settings};
use quorate_types::{
    BootId, ConsumerId, Filter, GroupId, Incarnation, LogId, Millis, NodeId, ProducerName, QueueName,
    RoutingKey, Selector, SessionId, TopicName, VhostName,
};
use std::time::Duration;

pub(super) const GROUP: GroupId = GroupId::new(1);

/// Applies operations to a state machine, one per log entry.
pub(super) struct Driver {
    pub(super) machine: Machine,
    pub(super) blocks: Vec<Bytes>,
    /// The session in which operations are sent. `sequence` is its last sequence number.
    session: SessionId,
    sequence: u64,
    time: u64,
}

pub(super) fn topic(name: &str) -> TopicName {
    TopicName::parse(name).unwrap()
}

pub(super) fn queue(name: &str) -> QueueName {
    QueueName::parse(name).unwrap()
}

pub(super) fn publish(to: &str, key: &[u8], count: u32) -> (Op, Bytes) {
    let block = block::fragment(&vec![b"0123456789"; count as usize]);
    let options = MessageOptions { key: crate::KeyHash::of(key), ..MessageOptions::default() };
    let publish = Publish {
        topic: topic(to),
        runs: vec![PublishRun { routing_key: RoutingKey::parse("a.b").unwrap(), count, options }],
        fragment_bytes: u32::try_from(block.len()).unwrap(),
        message_bytes_max: 10,
        create_topic: true,
        mandatory: false,
    };
    (publish.into(), block)
}

impl Driver {
    pub(super) fn new(machine: Machine) -> Self {
        Self { machine, blocks: Vec::new(), session: SessionId::NONE, sequence: 0, time: 1_000 }
    }

    /// Applies a log entry with this one operation. A refused publish is returned as an error.
    pub(super) fn apply(&mut self, origin: Origin, (op, block): (Op, Bytes)) -> Reply {
        self.time += 1_000;
        let index = self.machine.applied().map_or(0, |id| id.index.saturating_add(1));
        let batch = Batch {
            timestamp: Millis::new(self.time),
            ops: vec![Envelope { origin, op }],
            block: block.clone(),
        };
        let applied = self.machine.apply(LogId { term: 1, index }, &batch);
        self.blocks.push(block);
        let answer = applied.replies.into_iter().next().unwrap()?;
        match &answer {
            Answer::Published { outcomes, .. } => outcomes[0].clone().map(|_| answer.clone()),
            _ => Ok(answer),
        }
    }

    pub(super) fn apply_as_leader(&mut self, op: impl Into<Op>) -> Reply {
        self.apply(Origin::Unnumbered, (op.into(), Bytes::new()))
    }

    /// Opens a session for the node, which [`Self::apply_in_session`] uses from then on.
    pub(super) fn open_node_session(&mut self, node: u64) {
        let open = Op::Session(SessionOp::OpenNodeSession { node: NodeId::new(node), boot: BootId::new(1) });
        let Ok(Answer::SessionOpened { session }) = self.apply_as_leader(open) else {
            panic!("the node session was not opened")
        };
        (self.session, self.sequence) = (session, 0);
    }

    /// Attaches a consumer in the current session.
    pub(super) fn attach(&mut self, to: &str) -> Reply {
        let consumer = ConsumerId { session: self.session, number: self.sequence };
        let (credit, priority, identity) = (2, 0, None);
        let queue = queue(to);
        self.apply_in_session((
            Op::Vhost(VhostOp::Attach {
                consumer,
                queue,
                credit,
                priority,
                identity,
                mode: ConsumerMode::Normal,
                held: Vec::new(),
            }),
            Bytes::new(),
        ))
    }

    /// Applies an operation with the next sequence number of the current session.
    pub(super) fn apply_in_session(&mut self, op: (Op, Bytes)) -> Reply {
        self.sequence += 1;
        let origin = Origin::Session { session: self.session, sequence: self.sequence };
        self.apply(origin, op)
    }

    fn op(&mut self, op: VhostOp) {
        self.apply_in_session((op.into(), Bytes::new())).unwrap();
    }
}

/// A virtual host with topics, queues, bindings, blocks, leases and a producer.
pub(super) fn vhost() -> Driver {
    let mut driver = Driver::new(Machine::new(GROUP));
    driver.open_node_session(1);
    let compacted = Settings::new().compact(true);
    let deduplicated = Settings::new().deduplication_window(Duration::from_secs(60));
    let retained = Settings::new().retention_bytes(1 << 20);
    for (name, config) in
        [("dead", Settings::new()), ("keys", compacted), ("orders", retained), ("ids", deduplicated)]
    {
        driver.op(Declare::topic(topic(name), Declaration::new(&config.annotation("owner", Some(name)))).into());
    }
    driver.apply_in_session(publish("orders", b"", 3)).unwrap();
    let plain = Settings::new();
    let with_dead_letters = Settings::new().single_active_consumer(true).dead_letter_exchange("dead");
    for (name, config) in [("s-1", plain), ("s-2", with_dead_letters)] {
        driver.op(Declare::queue(queue(name), Declaration::new(&config.annotation("owner", Some(name)))).into());
    }
    let selector =
        Selector { filter: Filter::parse("a.*").unwrap(), headers: None, arguments: Box::default() };
    for (from, to, start) in [
        ("orders", "s-1", Start::Latest),
        ("orders", "s-2", Start::Offset(0)),
        ("keys", "s-1", Start::Latest),
    ] {
        let (topic, queue) = (topic(from), queue(to));
        let selectors = vec![selector.clone()];
        driver.op(VhostOp::Bind { topic, queue, selectors, start, create_topic: false });
    }
    let selectors = vec![Filter::parse("#").unwrap().into()];
    driver.op(VhostOp::BindTopic { from: topic("keys"), to: topic("ids"), selectors });
    let producer = ProducerName::parse("ann").unwrap();
    let timeout = Duration::from_secs(600);
    driver
        .apply_as_leader(SessionOp::OpenProducer {
            producer,
            instance: Some([7; 16]),
            timeout,
            owner: SessionOwner::Address(crate::KeyHash::NONE),
        })
        .unwrap();
    let consumer = ConsumerId { session: driver.session, number: driver.sequence };
    driver.attach("s-1").unwrap();
    for (to, key, count) in [("orders", &b""[..], 4), ("keys", b"k", 1), ("keys", b"l", 2)] {
        driver.apply_in_session(publish(to, key, count)).unwrap();
    }
    let settlements =
        vec![Settlement { first: 0, last: 0, attempt: 1, verdict: Verdict::Ack, failure: None }];
    driver.op(VhostOp::Settle { consumer, settlements });
    driver
}

/// A system group with three nodes, a virtual host and a drain.
pub(super) fn system() -> Driver {
    let mut driver = Driver::new(Machine::new(GroupId::SYSTEM));
    let nodes = (1..=3).map(|node| NodeRecord {
        node: NodeId::new(node),
        incarnation: Incarnation::new(10 * node),
        peer_address: format!("10.0.0.{node}:7421"),
        client_address: format!("10.0.0.{node}:7411"),
    });
    driver.apply_as_leader(SystemOp::FormCluster { nodes: nodes.collect() }).unwrap();
    let vhost = VhostName::parse("shop").unwrap();
    driver.apply_as_leader(SystemOp::CreateVhost { vhost, silent_nodes: Vec::new() }).unwrap();
    driver
        .apply_as_leader(SystemOp::BeginDrain { node: NodeId::new(2), duration: Duration::from_secs(60) })
        .unwrap();
    driver
}

/// Operations that create, seek and publish, to be applied to a restored virtual host.
pub(super) fn follow_up_ops() -> Vec<(Op, Bytes)> {
    let seek = Op::Vhost(VhostOp::Seek { queue: queue("s-1"), to: Start::Time(Millis::new(0)) });
    let (topic_9, queue_9) = (topic("t9"), queue("s9"));
    let create_topic = Declare::topic(topic_9.clone(), Declaration::NONE).into();
    let create = Declare::queue(queue_9.clone(), Declaration::NONE).into();
    let selectors =
        vec![Selector { filter: Filter::parse("#").unwrap(), headers: None, arguments: Box::default() }];
    let start = Start::Latest;
    let bind =
        Op::Vhost(VhostOp::Bind { topic: topic_9, queue: queue_9, selectors, start, create_topic: false });
    let plain = [create_topic, create, bind, seek].map(|op| (op, Bytes::new()));
    let publishes = ["orders", "keys", "ids", "dead", "t9"].map(|name| publish(name, b"k", 2));
    plain.into_iter().chain(publishes).collect()
}

/// Operations that purge and delete, to be applied last.
pub(super) fn cleanup_ops() -> Vec<(Op, Bytes)> {
    let purge = Op::Vhost(VhostOp::Purge { queue: queue("s-2"), before: None });
    let (delete_topic, queue) =
        (Op::Vhost(VhostOp::DeleteTopic { topic: topic("keys"), if_unused: false }), queue("s-1"));
    [purge, delete_topic, Op::Vhost(VhostOp::DeleteQueue { queue, conditions: DeleteConditions::default() })]
        .map(|op| (op, Bytes::new()))
        .into()
}
