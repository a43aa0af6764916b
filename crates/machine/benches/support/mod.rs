//! Shared by this crate's benchmarks: the Criterion settings, and a virtual host in a steady state.
#![allow(dead_code, reason = "each bench binary uses its own part")]
#![allow(clippy::unwrap_used, clippy::panic, reason = "a bench fails by panicking")]

use bytes::{Bytes, BytesMut};
use criterion::Criterion;
use quorate_machine::{
    Answer, Applied, Batch, ConsumerMode, Declare, Deliver, Effect, Envelope, LeaseRun, Machine,
    MessageOptions, Op, Origin, Publish, PublishRun, Publishes, SessionOp, Settlement, Start, Verdict,
    VhostOp, block,
};
use quorate_types::{
    BootId, ConsumerId, Filter, GroupId, LogId, Millis, NodeId, QueueName, RoutingKey, SessionId, TopicName,
};
use std::time::Duration;

/// The node that publishes and consumes.
const NODE: NodeId = NodeId::new(1);
/// Entries between checkpoints, so that the set of changed rows neither grows forever nor is always empty.
const CHECKPOINT_ENTRIES: u64 = 64;

/// Settings that run all benchmarks in a minute or two, with enough samples to detect a change of 10%.
pub(crate) fn criterion() -> Criterion {
    Criterion::default()
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(1))
        .sample_size(20)
        .without_plots()
        .configure_from_args()
}

/// One operation per message, as if each came from a different publisher.
pub(crate) fn publishes(topics: &[TopicName], count: usize, body: &[u8]) -> (Vec<Op>, Vec<Bytes>) {
    let routing_key = RoutingKey::parse("orders.eu.created").unwrap();
    let topics = topics.iter().cycle().take(count);
    topics.map(|topic| publish(topic, std::slice::from_ref(&routing_key), body)).unzip()
}

/// One operation with one message for each topic, as if from a single publisher.
pub(crate) fn publish_each(topics: &[TopicName], body: &[u8]) -> (Vec<Op>, Vec<Bytes>) {
    let routing_key = RoutingKey::parse("orders.eu.created").unwrap();
    let publish = |topic| one_publish(topic, std::slice::from_ref(&routing_key), body);
    let (publishes, fragments): (Vec<_>, _) = topics.iter().map(publish).unzip();
    (vec![Op::Vhost(VhostOp::Publish(Publishes::new(&publishes)))], fragments)
}

/// One operation with a message for each routing key, and its fragment of the block.
pub(crate) fn publish(topic: &TopicName, routing_keys: &[RoutingKey], body: &[u8]) -> (Op, Bytes) {
    let (publish, fragment) = one_publish(topic, routing_keys, body);
    (publish.into(), fragment)
}

fn one_publish(topic: &TopicName, routing_keys: &[RoutingKey], body: &[u8]) -> (Publish, Bytes) {
    let fragment = block::fragment(&vec![body; routing_keys.len()]);
    let publish = Publish {
        topic: topic.clone(),
        runs: routing_keys
            .iter()
            .map(|routing_key| PublishRun {
                routing_key: routing_key.clone(),
                count: 1,
                options: MessageOptions::default(),
            })
            .collect(),
        fragment_bytes: u32::try_from(fragment.len()).unwrap(),
        message_bytes_max: u32::try_from(body.len()).unwrap(),
        create_topic: false,
        mandatory: false,
    };
    (publish, fragment)
}

/// How a consumer acks its messages.
#[derive(Clone, Copy)]
pub(crate) enum Ack {
    /// One settlement for each range of consecutive positions.
    Ranges,
    /// One settlement for each message.
    Each,
}

/// A virtual host and the single node that sends it operations.
pub(crate) struct BenchVhost {
    machine: Machine,
    session: SessionId,
    sequence: u64,
    index: u64,
    consumers: u64,
    /// Output of the last entry, until [`Self::collect_output`] consumes it.
    last: Applied,
    held: Vec<Deliver>,
}

impl BenchVhost {
    pub(crate) fn new() -> Self {
        let mut machine = Machine::new(GroupId::new(1));
        let op = Op::Session(SessionOp::OpenNodeSession { node: NODE, boot: BootId::new(1) });
        let ops = vec![Envelope { origin: Origin::Unnumbered, op }];
        let open = Batch { timestamp: Millis::new(1), ops, block: Bytes::new() };
        let applied = machine.apply(LogId { term: 1, index: 0 }, &open);
        let [Ok(Answer::SessionOpened { session })] = applied.replies[..] else { panic!("no session") };
        Self {
            machine,
            session,
            sequence: 0,
            index: 0,
            consumers: 0,
            last: Applied::default(),
            held: Vec::new(),
        }
    }

    pub(crate) fn topic(&mut self, name: &str) -> TopicName {
        let topic = TopicName::parse(name).unwrap();
        self.execute(VhostOp::from(Declare::topic(topic.clone(), Default::default())));
        topic
    }

    pub(crate) fn queue(&mut self, number: usize) -> QueueName {
        let queue = QueueName::parse(&format!("s{number}")).unwrap();
        self.execute(VhostOp::from(Declare::queue(queue.clone(), Default::default())));
        queue
    }

    pub(crate) fn bind(&mut self, topic: &TopicName, queue: &QueueName, filter: &str) {
        let (topic, queue) = (topic.clone(), queue.clone());
        let filter = Filter::parse(filter).unwrap();
        self.execute(VhostOp::Bind {
            topic,
            queue,
            selectors: vec![filter.into()],
            start: Start::Latest,
            create_topic: false,
        });
    }

    pub(crate) fn attach(&mut self, queue: &QueueName, credit: u32) {
        self.consumers += 1;
        let consumer = ConsumerId { session: self.session, number: self.consumers };
        self.execute(VhostOp::Attach {
            consumer,
            queue: queue.clone(),
            credit,
            priority: 0,
            identity: None,
            mode: ConsumerMode::Normal,
            held: Vec::new(),
        });
    }

    fn execute(&mut self, op: VhostOp) {
        let batch = self.batch(vec![op.into()], &[]);
        self.apply(&batch);
        self.collect_output();
    }

    /// Builds the next entry from the operations, with sequence numbers, and their fragments.
    pub(crate) fn batch(&mut self, ops: Vec<Op>, fragments: &[Bytes]) -> Batch {
        let mut block = BytesMut::new();
        fragments.iter().for_each(|fragment| block.extend_from_slice(fragment));
        let session = self.session;
        let number = |op| {
            self.sequence += 1;
            Envelope { origin: Origin::Session { session, sequence: self.sequence }, op }
        };
        let ops = ops.into_iter().map(number).collect();
        Batch { timestamp: Millis::new(self.index + 2), ops, block: block.freeze() }
    }

    /// Applies an entry; this is the measured call. Call [`Self::collect_output`] afterwards, or the next call would
    /// also measure dropping this output.
    pub(crate) fn apply(&mut self, batch: &Batch) {
        self.index += 1;
        self.last = self.machine.apply(LogId { term: 1, index: self.index }, batch);
    }

    /// Checks that the last entry refused nothing, and records its deliveries.
    pub(crate) fn collect_output(&mut self) {
        let Applied { replies, effects, .. } = std::mem::take(&mut self.last);
        for reply in replies {
            match reply {
                Ok(Answer::Published { outcomes, .. }) => {
                    assert!(outcomes.iter().all(Result::is_ok), "refused: {outcomes:?}")
                }
                Ok(_) => {}
                Err(refusal) => panic!("refused: {refusal}"),
            }
        }
        self.held.extend(effects.into_iter().filter_map(|effect| match effect {
            Effect::Deliver(deliver) => Some(deliver),
            _ => None,
        }));
        if self.index.is_multiple_of(CHECKPOINT_ENTRIES) {
            drop(self.machine.take_changes());
        }
    }

    /// Builds an entry that acks all leased messages.
    pub(crate) fn ack(&mut self, how: Ack) -> Batch {
        self.collect_output();
        let held = std::mem::take(&mut self.held);
        let settle = |deliver: Deliver| {
            Op::Vhost(VhostOp::Settle {
                consumer: deliver.consumer,
                settlements: match how {
                    Ack::Ranges => ranges(&deliver.runs),
                    Ack::Each => deliver.runs.iter().flat_map(each).collect(),
                },
            })
        };
        self.batch(held.into_iter().map(settle).collect(), &[])
    }

    /// Acks all leased messages, so that every publish starts from the same state.
    pub(crate) fn settle(&mut self) {
        let batch = self.ack(Ack::Ranges);
        self.apply(&batch);
        self.collect_output();
    }
}

fn acked(first: u64, last: u64, attempt: u32) -> Settlement {
    Settlement { first, last, attempt, verdict: Verdict::Ack, failure: None }
}

fn each(run: &LeaseRun) -> impl Iterator<Item = Settlement> {
    let attempt = run.attempt;
    (run.position..run.position + run.count).map(move |position| acked(position, position, attempt))
}

fn ranges(runs: &[LeaseRun]) -> Vec<Settlement> {
    let mut found: Vec<Settlement> = Vec::new();
    for run in runs {
        let end = run.position + run.count - 1;
        match found.last_mut() {
            Some(before) if before.last + 1 == run.position && before.attempt == run.attempt => {
                before.last = end;
            }
            _ => found.push(acked(run.position, end, run.attempt)),
        }
    }
    found
}
