//! Fuzz targets for a whole connection. Random frames meet random answers of the node.

use super::harness::{
    FRAME_MAX, Harness, appended, consumer, deliveries, encode, message, settle, stored, target,
};
use crate::codec::tests::map;
use crate::codec::{
    AMQP_HEADER, Attach, Begin, Builder, Detach, End, Field, Flow, Open, Outcome, Performative, Properties,
    SASL_HEADER, SaslInit, Section, Source as LinkSource, Target, Transfer, Value,
};
use bytes::BytesMut;
use quorate_amqp::{Block, Call, Deliveries, Handshake, Protocol, Reply, ReplyCode, Request};
use quorate_fuzz::{Source, run};
use quorate_machine::VhostOp;
use quorate_types::{ConsumerId, Reason};
use std::collections::{BTreeSet, VecDeque};

const ADDRESSES: [&str; 6] = ["/queues/q", "/exchanges/x/k", "/management", "", "q", "/topic/%"];

const PATHS: [&str; 6] = [
    "/queues/q",
    "/exchanges/x",
    "/bindings",
    "/bindings?src=x&dstq=q",
    "/auth/tokens",
    "/bindings/src=x;dstq=q;key=;args=0123456789abcdef0123456789abcdef",
];

/// A node that answers late, and checks what the client receives.
struct Node {
    harness: Harness,
    unanswered: VecDeque<Request>,
    consumers: Vec<ConsumerId>,
    next_delivery_id: u32,
    /// The deliveries of the client that have an outcome.
    settled: BTreeSet<u32>,
}

impl Node {
    fn new() -> Self {
        Self {
            harness: Harness::open(),
            unanswered: VecDeque::new(),
            consumers: Vec::new(),
            next_delivery_id: 0,
            settled: BTreeSet::new(),
        }
    }

    fn random_frame(&mut self, source: &mut Source<'_>) -> BytesMut {
        let handle = u32::from(source.byte() % 3);
        let small = |source: &mut Source<'_>| u32::from(source.byte() % 6);

        match source.below(32) {
            0..6 => random_attach(handle, source),
            6..16 => {
                self.next_delivery_id += 1;
                let transfer = Transfer {
                    handle,
                    delivery_id: Some(self.next_delivery_id),
                    settled: source.one_in(4),
                    more: source.one_in(16),
                    ..Transfer::default()
                };
                encode(transfer, &random_message(source))
            }
            16..22 => {
                let flow = self.harness.flow(handle, small(source), 2 * small(source));
                encode(
                    Flow {
                        incoming_window: small(source),
                        drain: source.one_in(3),
                        echo: source.one_in(5),
                        ..flow
                    },
                    &[],
                )
            }
            22..27 => encode(
                settle(
                    small(source),
                    small(source),
                    *source.choose(&[Outcome::Accepted, Outcome::Released]).unwrap(),
                ),
                &[],
            ),
            27..30 => encode(Detach { handle, ..Detach::default() }, &[]),
            _ => [encode(End::default(), &[]), encode(Begin::default(), &[])].concat()[..].into(),
        }
    }

    fn act(&mut self, source: &mut Source<'_>) {
        let connection = &mut self.harness.connection;

        match (source.below(12), source.choose(&self.consumers).copied()) {
            (0, _) => connection.set_blocked(
                source.one_in(3).then_some(Block { reason: Reason::DiskLow, allows_settling_commits: false }),
            ),
            (1, Some(consumer)) if source.one_in(4) => connection.queue_deleted(0, consumer),
            (2..5, Some(consumer)) => {
                let room = connection.link_credit(0, consumer).min(connection.room(0, consumer)).unwrap_or(0);
                let messages =
                    Vec::from_iter((0..room).map(|_| stored(source.below(2 * FRAME_MAX as usize))));
                if room > 0 {
                    connection.deliver(
                        0,
                        consumer,
                        &Deliveries { messages, ..deliveries(100 * u64::from(self.next_delivery_id), 0) },
                    );
                }
            }
            _ => drop(self.answer(source)),
        }
    }

    /// Answers the oldest request. Returns whether there was one.
    fn answer(&mut self, source: &mut Source<'_>) -> bool {
        let connection = &mut self.harness.connection;
        self.unanswered.extend(std::iter::from_fn(|| connection.context.next_request()));
        let Some(request) = self.unanswered.pop_front() else {
            return false;
        };

        match request {
            Request::Submit { op: VhostOp::Publish(publishes), .. } => {
                let counts = publishes.iter().map(|publish| publish.runs.map(|run| run.count).sum());
                connection.answered(Ok(counts.map(appended).map(Ok).collect()));
            }
            Request::Submit { .. } => connection.answered(Ok(Vec::new())),
            Request::Call { call: Call::Detach(_), .. } => connection.replied(0, Ok(Reply::Done)),
            Request::Call { .. } if source.one_in(8) => {
                connection.replied(0, Err(ReplyCode::NotFound.because("missing")))
            }
            Request::Call { call: Call::Consume(_) | Call::ConsumeReplies { .. }, .. } => {
                let attached = consumer(self.consumers.len() as u64);
                self.consumers.push(attached.id);
                connection.replied(0, Ok(Reply::Attached(attached)));
            }
            Request::Call { call: Call::PreparePublish(_) | Call::PreparePublishToQueue(_), .. } => {
                connection.replied(0, Ok(Reply::Target(target(None))))
            }
            Request::Call { .. } => connection.replied(0, Ok(Reply::Done)),
            Request::Drain { consumer, drain } => {
                connection.withdraw_credit(0, consumer, drain);
                connection.drained(0, consumer, drain, 0);
            }
            Request::UpdateSecret(_) => connection.secret_updated(true),
            _ => {}
        }
        true
    }

    fn check_output(&mut self) {
        self.harness.visit_output(|_, performative| {
            if let Performative::Disposition(disposition) = performative {
                for id in disposition.first..=disposition.last.unwrap_or(disposition.first) {
                    assert!(
                        id <= self.next_delivery_id && self.settled.insert(id),
                        "delivery {id} has a wrong outcome"
                    );
                }
            }
        });
    }
}

fn random_attach(handle: u32, source: &mut Source<'_>) -> BytesMut {
    let address = source.choose(&ADDRESSES).copied();
    let capabilities = Value::symbol(source.choose(&["temporary-queue", "rabbitmq:volatile-queue"]).unwrap());
    let [mut source_bytes, mut target_bytes] = Default::default();
    let mut properties = Builder::default();

    let attach = Attach {
        handle,
        is_receiver: source.boolean(),
        snd_settle_mode: Some(source.byte() % 3),
        source: LinkSource { address, dynamic: source.one_in(4), capabilities, ..LinkSource::default() }
            .to_value(&mut source_bytes),
        target: Target { address, ..Target::default() }.to_value(&mut target_bytes),
        properties: properties.insert(Value::symbol("paired"), true).map(),
        ..Attach::default()
    };
    encode(attach, &[])
}

/// A message that is also a management request.
fn random_message(source: &mut Source<'_>) -> BytesMut {
    let mut encoded = BytesMut::new();
    let to = Value::string(source.choose(&PATHS).unwrap());
    let subject = Value::string(source.choose(&["GET", "PUT", "POST", "DELETE"]).unwrap());

    Properties { to, subject, ..Properties::default() }.write(&mut encoded);
    match source.below(3) {
        0 => encoded.extend(message(b"m")),
        1 => Section::Value.write(Value::Binary(b"token"), &mut encoded),
        _ => Section::Value.write(map(source, 1).map(), &mut encoded),
    }
    encoded
}

/// Each message gets at most one outcome, and no session stays stuck once the node has answered everything.
#[test]
fn fuzz_amqp10_frame_sequence() {
    run!(|source, stats| {
        let mut node = Node::new();
        for handle in 0..3 {
            node.harness.connection.receive(&random_attach(handle, source));
        }

        for _ in 0..60 {
            let frame = node.random_frame(source);
            node.harness.connection.receive(&frame);
            (0..source.below(3)).for_each(|_| node.act(source));
            node.check_output();
        }

        node.harness.connection.set_blocked(None);
        while node.answer(source) {}
        node.check_output();
        assert!(
            node.harness
                .connection
                .sessions
                .values()
                .all(|session| session.deferred_bytes() == 0 && !session.is_busy())
        );
        stats.count_valid();

        let mut damaged = Vec::from(node.random_frame(source));
        source.damage(&mut damaged);
        node.harness.connection.receive(&damaged);
        while node.answer(source) {}
        node.harness.output();
        stats.count_damaged(node.harness.connection.context.is_open());
    });
}

#[test]
fn fuzz_amqp10_handshake() {
    run!(|source, stats| {
        let init =
            SaslInit { mechanism: Value::symbol("PLAIN"), initial_response: Value::Binary(b"\0ann\0secret") };
        let open = encode(
            Open { container_id: &source.text(), properties: map(source, 2).map(), ..Open::default() },
            &[],
        );
        let mut input = [&SASL_HEADER[..], &encode(init, &[]), AMQP_HEADER, &open].concat();
        assert!(opens(&input, 1 + source.below(40)));
        stats.count_valid();

        source.damage(&mut input);
        stats.count_damaged(opens(&input, 1 + source.below(40)));
    });
}

fn opens(input: &[u8], read_bytes: usize) -> bool {
    let mut connection = Harness::new().connection;

    for read in input.chunks(read_bytes) {
        connection.receive(read);
        while let Some(request) = connection.context.next_request() {
            match request {
                Request::Login(_) => connection.logged_in(true),
                Request::Open { .. } => connection.opened(Ok(())),
                _ => {}
            }
        }
    }
    connection.context.is_open()
}
