//! Fuzz targets for a whole connection, against a node that answers late, out of order and with errors.

use super::tests::harness::{Harness, NO_PROPERTIES, consumer, deliveries, encode, encode_publish, target};
use crate::codec::fuzz::table;
use crate::codec::method::{
    BasicAck, BasicCancel, BasicConsume, BasicGet, BasicNack, BasicPublish, BasicQos, BasicRecover,
    ChannelClose, ChannelCloseOk, ChannelOpen, ConfirmSelect, ConnectionStartOk, ExchangeDeclare, QueueBind,
    QueueDeclare, QueueDelete, TxCommit, TxRollback, TxSelect,
};
use crate::codec::{LongString, Method, PROTOCOL_HEADER};
use crate::protocol::{Block, Closing, Handshake, Protocol};
use crate::topology::DIRECT_REPLY_TO;
use crate::{Call, Pulled, QueueStatus, Reply, ReplyCode, Request};
use quorate_fuzz::{Source, peak_bytes, run};
use quorate_machine::{Appended, Discarded, Publishes, Settlement, VhostOp};
use quorate_types::{Reason, Refusal};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The node's side. It checks that each leased message is settled at most once, and never after its consumer's detach.
struct Node {
    harness: Harness,
    operations: VecDeque<VhostOp>,
    calls: Vec<(u16, Call)>,
    /// The channel of each consumer that can receive messages, by the consumer's number.
    active: BTreeMap<u64, u16>,
    attached: BTreeSet<u64>,
    /// The consumer of each leased position.
    leases: BTreeMap<u64, u64>,
    last_consumer: u64,
    next_position: u64,
    release_count: usize,
    has_sent_exception: bool,
}

impl Node {
    fn new() -> Self {
        let mut harness = Harness::open();
        harness.connection.context.operations.allow_acks_in_batches();

        Self {
            harness,
            operations: VecDeque::new(),
            calls: Vec::new(),
            active: BTreeMap::new(),
            attached: BTreeSet::new(),
            leases: BTreeMap::new(),
            last_consumer: 0,
            next_position: 0,
            release_count: 0,
            has_sent_exception: false,
        }
    }

    /// Takes the requests and the output.
    fn observe(&mut self) {
        for request in self.harness.requests() {
            assert_eq!(self.release_count, 0, "{request:?} follows the release");

            match request {
                Request::Submit { op, fragment } => self.submit(op, fragment.len()),
                Request::Call { channel, call } => self.start_call(channel, call),
                Request::Detach(id) => {
                    assert!(
                        self.leases.values().all(|holder| *holder != id.number),
                        "a detach would requeue a message"
                    );
                    self.detach(id.number);
                }
                Request::SetCredit { credit, .. } => assert!(credit > 0, "the consumer would stop"),
                Request::Release => self.release_count += 1,
                Request::UpdateSecret(_) => self.harness.connection.secret_updated(true),
                Request::Login(_) | Request::Open { .. } => panic!("the connection is already open"),
                Request::UseAmqp10 | Request::SetLinkCredit { .. } | Request::Drain { .. } => {
                    panic!("{request:?} belongs to AMQP 1.0");
                }
            }
        }

        for line in self.harness.output() {
            assert!(!line.contains("INTERNAL_ERROR"), "{line}");
            self.has_sent_exception |= line.contains(".close ");
        }
    }

    fn submit(&mut self, op: VhostOp, fragment_bytes: usize) {
        match &op {
            VhostOp::Publish(publishes) => assert_eq!(publishes.fragment_bytes(), fragment_bytes as u64),
            VhostOp::Settle { consumer, settlements } => self.settle(consumer.number, settlements),
            VhostOp::SettleAndPublish(both) => {
                assert_eq!(both.publishes.fragment_bytes(), fragment_bytes as u64);
                both.settles.iter().for_each(|(consumer, acks)| self.settle(consumer.number, acks));
            }
            VhostOp::Commit(commit) => {
                assert_eq!(commit.publishes.fragment_bytes(), fragment_bytes as u64);
                for settle in &commit.settles {
                    self.settle(u128::from_le_bytes(settle.token).try_into().unwrap(), &settle.settlements);
                }
            }
            other => panic!("unexpected {other:?}"),
        }
        self.operations.push_back(op);
    }

    fn settle(&mut self, number: u64, settlements: &[Settlement]) {
        assert!(self.attached.contains(&number), "a settle follows the detach");

        for position in settlements.iter().flat_map(|settlement| settlement.first..=settlement.last) {
            assert_eq!(self.leases.remove(&position), Some(number), "position {position} is not leased");
        }
    }

    fn start_call(&mut self, channel: u16, call: Call) {
        assert!(self.calls.iter().all(|(other, _)| *other != channel), "channel {channel} has two calls");

        match &call {
            Call::Detach(consumers) => consumers.iter().for_each(|id| self.detach(id.number)),
            Call::Cancel(id) => drop(self.active.remove(&id.number)),
            _ => {}
        }
        self.calls.push((channel, call));
    }

    fn detach(&mut self, number: u64) {
        assert!(self.attached.remove(&number), "consumer {number} is detached twice");
        self.active.remove(&number);
    }

    fn attach(&mut self) -> u64 {
        self.last_consumer += 1;
        self.attached.insert(self.last_consumer);
        self.last_consumer
    }

    /// Returns the first position.
    fn lease(&mut self, number: u64, count: u64) -> u64 {
        let first = self.next_position;
        self.next_position += count;
        self.leases.extend((first..first + count).map(|position| (position, number)));
        first
    }

    fn answer_operation(&mut self, source: &mut Source<'_>) {
        let Some(op) = self.operations.pop_front() else { return };

        let reply = match op {
            VhostOp::Settle { .. } if source.one_in(16) => {
                Err(Refusal::new(Reason::ConsumerNotFound, "deleted"))
            }
            VhostOp::Publish(_) | VhostOp::Commit(_) if source.one_in(16) => {
                let reason = if source.boolean() { Reason::BacklogFull } else { Reason::TopicNotFound };
                Err(Refusal::new(reason, "refused"))
            }
            op => {
                let outcomes = op.publishes().map(|publishes| appended(publishes, source));
                Ok(outcomes.into_iter().flatten().map(Ok).collect())
            }
        };
        self.harness.connection.answered(reply);
    }

    fn answer_call(&mut self, source: &mut Source<'_>) {
        if self.calls.is_empty() {
            return;
        }
        let (channel, call) = self.calls.swap_remove(source.below(self.calls.len()));

        let reply = match call {
            Call::Detach(_) | Call::Cancel(_) => Ok(Reply::Done),
            _ if source.one_in(16) => Err(ReplyCode::NotFound.because("missing")),
            Call::PreparePublish(exchange) => Ok(Reply::Target(target(exchange))),
            Call::DeclareQueue(_) | Call::InspectQueue(_) | Call::InspectReplyAddress(_) => {
                Ok(Reply::Queue(QueueStatus::default()))
            }
            Call::InspectProgress { .. } => {
                Ok(Reply::Progress { origin: [0; 16], lowest_unsettled: 0, waiting: 0 })
            }
            Call::PurgeQueue(_) | Call::DeleteQueue { .. } => Ok(Reply::Removed(0)),
            Call::Consume(_) | Call::ConsumeReplies { .. } => {
                let number = self.attach();
                self.active.insert(number, channel);
                Ok(Reply::Attached(consumer(number)))
            }
            Call::Get { consumer: getter, .. } => {
                let number = getter.map_or_else(|| self.attach(), |id| id.number);
                let message = Some(deliveries(self.lease(number, 1), 1));
                Ok(Reply::Pulled(Pulled { consumer: Some(consumer(number)), message, remaining: 0 }))
            }
            _ => Ok(Reply::Done),
        };
        self.harness.connection.replied(channel, reply);
    }

    fn deliver(&mut self, source: &mut Source<'_>) {
        let Some((&number, &channel)) = self.active.iter().nth(source.below(self.active.len())) else {
            return;
        };

        if source.one_in(16) {
            self.active.remove(&number);
            return self.harness.connection.queue_deleted(channel, consumer(number).id);
        }

        let count = 1 + source.below(5);
        let first = self.lease(number, count as u64);
        if !self.harness.connection.deliver(channel, consumer(number).id, &deliveries(first, count)) {
            self.leases.retain(|position, _| *position < first);
        }
    }

    fn act(&mut self, source: &mut Source<'_>) {
        match source.below(16) {
            0..5 => self.answer_call(source),
            5..10 => self.answer_operation(source),
            10..15 => self.deliver(source),
            _ => self.harness.connection.set_blocked(
                source
                    .boolean()
                    .then(|| Block { reason: Reason::DiskLow, allows_settling_commits: source.boolean() }),
            ),
        }
        self.observe();
    }

    /// Checks that the connection ends when its socket does and the node answers everything.
    fn finish(&mut self, source: &mut Source<'_>) {
        self.harness.connection.end_input();
        self.observe();

        while !self.calls.is_empty() || !self.operations.is_empty() {
            self.answer_call(source);
            self.answer_operation(source);
            self.observe();
        }

        // A deferred frame may have failed, so that the server waits for `connection.close-ok`.
        self.harness.connection.end_input();
        assert!(self.harness.connection.context.is_closed(), "the connection is stuck");
        assert_eq!(self.release_count, 1);
    }
}

fn appended(publishes: &Publishes, source: &mut Source<'_>) -> Vec<Appended> {
    let results = publishes.iter().map(|publish| {
        let last = u32::try_from(publish.count() - 1).unwrap();
        Appended {
            discarded: Vec::from_iter(source.boolean().then_some(Discarded { first: last, count: 1 })),
            ..Default::default()
        }
    });
    results.collect()
}

/// Generates the frames of one well-formed method. Most of them are allowed in most states.
fn frames(source: &mut Source<'_>) -> Vec<u8> {
    let channel = 1 + u16::from(source.boolean());
    let name: &[u8] = source.choose(&[&b"a"[..], b"b", b"c", b"", DIRECT_REPLY_TO.as_bytes()]).unwrap();
    let flag = source.boolean();
    let tag = source.below(6) as u64;
    let builder = table(source, 1);
    let arguments = builder.table();

    let method: Method<'_> = match source.below(26) {
        0..5 => {
            let method =
                BasicPublish { exchange: name, routing_key: name, mandatory: flag, ..Default::default() };
            return encode_publish(channel, method, NO_PROPERTIES, &vec![7; source.below(3) * 5_000]).into();
        }
        5..8 => {
            BasicConsume { queue: b"q", no_ack: source.one_in(4), arguments, ..Default::default() }.into()
        }
        8 => BasicConsume {
            queue: name,
            consumer_tag: name,
            no_wait: flag,
            no_ack: source.one_in(4),
            ..Default::default()
        }
        .into(),
        9 => BasicCancel { consumer_tag: name, no_wait: flag }.into(),
        10 | 11 => BasicGet { queue: name, no_ack: flag, reserved: 0 }.into(),
        12 => BasicAck { delivery_tag: 0, multiple: true }.into(),
        13 => BasicAck { delivery_tag: tag, multiple: flag }.into(),
        14 => BasicNack { delivery_tag: tag, multiple: flag, requeue: source.boolean() }.into(),
        15 => BasicRecover { requeue: true }.into(),
        16 => BasicQos { prefetch_count: source.byte().into(), global: flag, ..Default::default() }.into(),
        17 if flag => ConfirmSelect { no_wait: false }.into(),
        17 | 18 => TxSelect {}.into(),
        19 => TxCommit {}.into(),
        20 if flag => TxRollback {}.into(),
        20 => QueueDelete { queue: name, ..Default::default() }.into(),
        21 => QueueDeclare { queue: name, passive: flag, arguments, ..Default::default() }.into(),
        22 if flag => QueueBind { queue: name, exchange: b"x", ..Default::default() }.into(),
        22 => ExchangeDeclare { exchange: name, kind: b"topic", arguments, ..Default::default() }.into(),
        23 => {
            return [encode(channel, ChannelClose::default()), encode(channel, ChannelOpen::default())]
                .concat();
        }
        24 if source.one_in(4) => {
            return [encode(channel, ChannelCloseOk {}), encode(channel, ChannelOpen::default())].concat();
        }
        _ => BasicQos::default().into(),
    };
    encode(channel, method).into()
}

/// Runs a connection on the frames that `next_input` returns. Returns whether the server has sent an exception.
fn run_connection(source: &mut Source<'_>, mut next_input: impl FnMut(&mut Source<'_>) -> Vec<u8>) -> bool {
    let mut node = Node::new();

    for _ in 0..source.below(40) {
        let input = next_input(source);
        let (first, second) = input.split_at(source.below(input.len() + 1));
        node.harness.connection.receive(first);
        node.harness.connection.receive(second);
        node.observe();

        for _ in 0..source.below(4) {
            node.act(source);
        }
    }

    node.finish(source);
    node.has_sent_exception
}

#[test]
fn fuzz_method_sequence() {
    run!(|source, stats| {
        stats.count_valid();
        stats.count_damaged(!run_connection(source, frames));
    });
}

#[test]
fn fuzz_damaged_frames() {
    run!(|source, stats| {
        let has_failed = run_connection(source, |source| {
            let mut input = frames(source);
            if source.one_in(8) {
                source.damage(&mut input);
            }
            input
        });

        stats.count_valid();
        stats.count_damaged(!has_failed);
    });
}

/// Before its login, a client can make the connection hold only a few KiB.
#[test]
fn fuzz_handshake() {
    run!(|source, stats| {
        let builder = table(source, 2);
        let start_ok = ConnectionStartOk {
            client_properties: builder.table(),
            mechanism: if source.boolean() { b"PLAIN" } else { b"AMQPLAIN" },
            response: LongString(b"\0ann\0secret"),
            locale: b"en_US",
        };
        let mut input = [&PROTOCOL_HEADER[..], &encode(0, start_ok)].concat();
        stats.count_valid();
        source.damage(&mut input);

        let mut harness = Harness::new();
        let ((), peak) = peak_bytes(|| harness.connection.receive(&input));

        assert!(peak <= (8 << 10) + 4 * input.len(), "allocated {peak} bytes");
        stats.count_damaged(matches!(harness.requests()[..], [Request::Login(_)]));
    });
}
