//! Plays both the client and the node of a connection.

use crate::Connection;
use crate::codec::{
    AMQP_HEADER, Attach, Begin, Disposition, Error, Field, Flow, Frame, Open, Outcome, Performative,
    SASL_HEADER, SaslInit, Section, Source, Target, Transfer, Value,
};
use bytes::{Bytes, BytesMut};
use quorate_amqp::{
    AttachedConsumer, Call, Deliveries, Handshake, Protocol, PublishTarget, Reply, Request, Settings,
};
use quorate_machine::{Appended, VhostOp};
use quorate_topology::PublishRules;
use quorate_types::{ConsumerId, Entropy, Limits, SessionId, TopicName};
use std::sync::Arc;

pub(super) const FRAME_MAX: u32 = 512;
pub(super) const WINDOW: u32 = 1_000;

pub(super) struct Harness {
    pub(super) connection: Connection,
    /// Number of transfer frames that [`Self::output`] has returned.
    pub(super) received_frames: u32,
}

struct Zeros;

impl Entropy for Zeros {
    fn next_u64(&self) -> u64 {
        0
    }
}

impl Harness {
    /// A connection that has received nothing.
    pub(super) fn new() -> Self {
        Self { connection: Connection::new(settings()), received_frames: 0 }
    }

    /// A connection of the user `ann` that waits for `open`.
    pub(super) fn logged_in() -> Self {
        let mut harness = Self::new();

        harness.log_in("PLAIN");
        harness.connection.logged_in(true);
        harness.connection.receive(AMQP_HEADER);
        harness.requests();
        harness.connection.context.take_output();
        harness
    }

    /// An open connection with a session on channel 0.
    pub(super) fn open() -> Self {
        let mut harness = Self::logged_in();

        harness.send(Open { max_frame_size: Some(FRAME_MAX), ..Open::default() });
        harness.connection.opened(Ok(()));
        harness.send(Begin { incoming_window: WINDOW, ..Begin::default() });
        harness.requests();
        harness.output();
        harness
    }

    pub(super) fn log_in(&mut self, mechanism: &str) {
        self.connection.receive(SASL_HEADER);
        self.send(SaslInit {
            mechanism: Value::symbol(mechanism),
            initial_response: Value::Binary(b"\0ann\0secret"),
        });
    }

    pub(super) fn send<'a>(&mut self, performative: impl Into<Performative<'a>>) {
        self.connection.receive(&encode(performative, &[]));
    }

    /// Attaches a link on which the client publishes.
    pub(super) fn attach_sender(&mut self, handle: u32, address: Option<&str>) {
        let mut buffer = BytesMut::new();
        self.send(Attach {
            handle,
            target: Target { address, ..Target::default() }.to_value(&mut buffer),
            ..Attach::default()
        });

        self.requests();
        self.output();
    }

    /// Attaches a consumer of the queue `q`, whose number is its handle.
    pub(super) fn attach_receiver(&mut self, attach: Attach<'_>) -> ConsumerId {
        let mut buffer = BytesMut::new();
        let source = Source { address: Some("/queues/q"), ..Source::default() }.to_value(&mut buffer);
        self.send(Attach { is_receiver: true, source, ..attach });
        assert_eq!(self.requests(), ["consume with credit 0"]);

        let consumer = consumer(attach.handle.into());
        self.connection.replied(0, Ok(Reply::Attached(consumer.clone())));
        assert_eq!(self.output(), ["attach"]);
        consumer.id
    }

    /// Sends an unsettled message on link 0.
    pub(super) fn publish(&mut self, id: u32, body: &[u8]) {
        self.connection
            .receive(&encode(Transfer { delivery_id: Some(id), ..Transfer::default() }, &message(body)));
    }

    /// A flow of a client that has received all output.
    pub(super) fn flow(&self, handle: u32, delivery_count: u32, link_credit: u32) -> Flow<'static> {
        Flow {
            next_incoming_id: Some(self.received_frames),
            incoming_window: WINDOW,
            handle: Some(handle),
            delivery_count: Some(delivery_count),
            link_credit: Some(link_credit),
            ..Flow::default()
        }
    }

    /// Describes the requests for the node. Allows all publishes on the way.
    pub(super) fn requests(&mut self) -> Vec<String> {
        let mut lines = Vec::new();

        while let Some(request) = self.connection.context.next_request() {
            match request {
                Request::Call { channel, call: Call::PreparePublish(exchange) } => {
                    self.connection.replied(channel, Ok(Reply::Target(target(exchange))));
                }
                Request::Call { channel, call: Call::PreparePublishToQueue(_) } => {
                    self.connection.replied(channel, Ok(Reply::Target(target(None))));
                }
                other => lines.push(describe_request(&other)),
            }
        }
        lines
    }

    /// Describes each frame for the client. Fails on a malformed or oversized frame.
    pub(super) fn output(&mut self) -> Vec<String> {
        let mut lines = Vec::new();

        self.visit_output(|_, performative| lines.push(describe(performative)));
        lines
    }

    pub(super) fn visit_output(&mut self, mut visit: impl FnMut(u16, Performative<'_>)) {
        let bytes = self.connection.context.take_output().concat();
        let mut rest = bytes.strip_prefix(SASL_HEADER).unwrap_or(&bytes);

        while !rest.is_empty() {
            let frame = Frame::decode(rest, usize::MAX).unwrap().unwrap();
            rest = &rest[frame.encoded.len()..];
            if frame.body.is_empty() {
                continue;
            }

            let (performative, _) = Performative::decode(frame.body).unwrap();
            if let Performative::Transfer(_) = performative {
                assert!(frame.encoded.len() <= FRAME_MAX as usize);
                self.received_frames += 1;
            }
            visit(frame.channel, performative);
        }
    }
}

fn describe_request(request: &Request) -> String {
    match request {
        Request::Submit { op: VhostOp::Publish(publishes), .. } => {
            format!("publish {}", publishes.messages())
        }
        Request::Submit { op: VhostOp::Settle { consumer, settlements }, .. } => {
            let ranges = settlements
                .iter()
                .map(|range| format!("{:?} {}..={}", range.verdict, range.first, range.last));
            format!("consumer {}: {}", consumer.number, Vec::from_iter(ranges).join(", "))
        }
        Request::Submit { op: VhostOp::SettleAndPublish(both), .. } => {
            format!("acks of {} consumer(s) and publish {}", both.settles.len(), both.publishes.messages())
        }
        Request::SetLinkCredit { credit, .. } => format!("credit {credit}"),
        Request::Drain { drain, .. } => format!("drain {drain}"),
        Request::Call { call: Call::Consume(request), .. } => {
            format!("consume with credit {}", request.credit)
        }
        Request::Call { call: Call::Detach(_), .. } | Request::Detach(_) => "detach".to_owned(),
        other => format!("{other:?}"),
    }
}

fn describe(performative: Performative<'_>) -> String {
    let condition = |error: Option<Error<'_>>| {
        error.map(|error| format!(" {}", error.condition.as_str().unwrap())).unwrap_or_default()
    };

    match performative {
        Performative::Transfer(transfer) => {
            format!("transfer {}{}", transfer.delivery_id.unwrap(), if transfer.more { " more" } else { "" })
        }
        Performative::Disposition(Disposition { first, last, state, .. }) => {
            let outcome = match state.unwrap() {
                Outcome::Rejected(error) => format!("Rejected{}", condition(error)),
                other => format!("{other:?}"),
            };
            format!("{outcome} {first}..={}", last.unwrap_or(first))
        }
        Performative::Flow(Flow { delivery_count: Some(count), link_credit: Some(credit), .. }) => {
            format!("flow {count}+{credit}")
        }
        Performative::Flow(flow) => {
            format!("window {}", if flow.incoming_window > 0 { "open" } else { "closed" })
        }
        Performative::Detach(detach) => format!("detach{}", condition(detach.error)),
        Performative::End(end) => format!("end{}", condition(end.error)),
        Performative::Close(close) => format!("close{}", condition(close.error)),
        Performative::SaslOutcome(outcome) => format!("sasl-outcome {}", outcome.code),
        Performative::SaslMechanisms(_) | Performative::SaslInit(_) => "sasl".to_owned(),
        Performative::Attach(_) => "attach".to_owned(),
        Performative::Begin(_) => "begin".to_owned(),
        Performative::Open(_) => "open".to_owned(),
    }
}

pub(super) fn encode<'a>(performative: impl Into<Performative<'a>>, payload: &[u8]) -> BytesMut {
    let mut frame = BytesMut::new();

    Frame::encode(0, performative.into(), payload.len(), &mut frame);
    frame.extend_from_slice(payload);
    frame
}

pub(super) fn message(body: &[u8]) -> BytesMut {
    let mut encoded = BytesMut::new();

    Section::Data.write(Value::Binary(body), &mut encoded);
    encoded
}

pub(super) fn settle(first: u32, last: u32, outcome: Outcome<'_>) -> Disposition<'_> {
    Disposition { is_receiver: true, first, last: Some(last), settled: true, state: Some(outcome) }
}

pub(super) fn appended(count: u32) -> Appended {
    Appended {
        first_offset: 0,
        count,
        routed: 1,
        duplicate_of: None,
        discarded: Vec::new(),
        refused: Vec::new(),
    }
}

pub(crate) fn settings() -> Arc<Settings> {
    Arc::new(Settings {
        product: "RabbitMQ".to_owned(),
        version: "3.13.0".to_owned(),
        cluster_name: "test".to_owned(),
        node_name: "node".to_owned(),
        authenticates: true,
        limits: Limits::default(),
        transaction_bytes_max: 0,
        unanswered_bytes_max: 8 << 20,
        entropy: Arc::new(Zeros),
    })
}

pub(crate) fn target(exchange: Option<TopicName>) -> PublishTarget {
    PublishTarget {
        topic: exchange.unwrap_or_else(|| TopicName::parse("amq.default").unwrap()),
        steps_per_message: 10,
        steps_per_word: 0,
        may_impersonate: false,
        is_administrator: false,
        may_set_address: false,
        rules: PublishRules::default(),
        key_check: None,
    }
}

pub(super) fn consumer(number: u64) -> AttachedConsumer {
    AttachedConsumer {
        id: ConsumerId { session: SessionId::NONE, number },
        token: [0; 16],
        may_lose_leases: false,
        ack_timeout: None,
        has_own_timeout: false,
        stream_reader: None,
        counts_deliveries: false,
        has_retry_type: false,
        priority_max: 0,
    }
}

/// Messages with a body of one byte, in their first attempt.
pub(crate) fn deliveries(first_position: u64, count: usize) -> Deliveries {
    Deliveries {
        first_position,
        attempt: 1,
        topic: "amq.default".to_owned(),
        messages: vec![stored(1); count],
        deaths: Vec::new(),
        first_stream_offset: None,
        delivery_count: None,
    }
}

/// A stored message with a body of this size.
pub(super) fn stored(body_bytes: usize) -> Bytes {
    stored_with_skeleton(&[], body_bytes)
}

pub(super) fn stored_with_skeleton(skeleton: &[u8], body_bytes: usize) -> Bytes {
    let mut context = quorate_amqp::protocol::Context::new(settings());
    let mut message = quorate_amqp::protocol::Message::new(target(None), "q", &mut context).unwrap();

    message.store_skeleton(skeleton);
    message.store_content(&[], &Default::default(), &vec![b'm'; body_bytes]);
    message.stored.into()
}
