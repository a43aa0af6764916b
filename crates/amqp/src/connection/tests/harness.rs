//! Plays both the client and the node of a connection.

use crate::codec::method::{
    BasicConsume, BasicPublish, ChannelOpen, ConnectionOpen, ConnectionStartOk, ConnectionTuneOk,
};
use crate::codec::{
    Frame, FrameKind, LongString, Method, PROTOCOL_HEADER, TableBuilder, Value, encode_content,
};
use crate::protocol::{Handshake, Protocol};
use crate::{AttachedConsumer, Call, Connection, Deliveries, PublishTarget, Reply, Request, Settings};
use bytes::{Bytes, BytesMut};
use prost::Message as _;
use quorate_machine::{Appended, OpError, Settlement, VhostOp};
use quorate_topology::PublishRules;
use quorate_types::{ConsumerId, Entropy, Limits, Parts, SessionId, TopicName};
use quorate_wire::v1;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) const FRAME_MAX: u32 = 8_192;
pub(crate) const NO_PROPERTIES: &[u8] = b"\x00\x00";

pub(crate) struct Harness {
    pub(crate) connection: Connection,
}

struct Counter(AtomicU64);

impl Entropy for Counter {
    fn next_u64(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

impl Harness {
    /// A connection that has received nothing.
    pub(crate) fn new() -> Self {
        let settings = Settings {
            product: "RabbitMQ".to_owned(),
            version: "3.13.0".to_owned(),
            cluster_name: "test".to_owned(),
            node_name: "node".to_owned(),
            authenticates: true,
            limits: Limits::default(),
            transaction_bytes_max: 4 << 20,
            unanswered_bytes_max: 1 << 20,
            entropy: Arc::new(Counter(AtomicU64::new(0))),
        };
        Self { connection: Connection::new(Arc::new(settings)) }
    }

    /// An open connection of the user `ann` with a heartbeat of 10 s, and the open channels 1 and 2.
    pub(crate) fn open() -> Self {
        let mut harness = Self::new();
        harness.start(b"PLAIN", b"\0ann\0secret");
        harness.connection.logged_in(true);

        harness.send(0, ConnectionTuneOk { channel_max: 100, frame_max: FRAME_MAX, heartbeat: 10 });
        harness.send(0, ConnectionOpen { virtual_host: b"/", ..Default::default() });
        harness.connection.opened(Ok(()));
        harness.send(1, ChannelOpen::default());
        harness.send(2, ChannelOpen::default());

        harness.requests();
        harness.output();
        harness
    }

    /// Sends the protocol header and `connection.start-ok`, with all capabilities.
    pub(crate) fn start(&mut self, mechanism: &[u8], response: &[u8]) {
        let mut capabilities = TableBuilder::default();
        for name in ["authentication_failure_close", "connection.blocked", "consumer_cancel_notify"] {
            capabilities.push(name, Value::Bool(true));
        }
        let mut properties = TableBuilder::default();
        properties.push("capabilities", Value::Table(capabilities.table()));

        self.connection.receive(PROTOCOL_HEADER);
        let client_properties = properties.table();
        self.send(
            0,
            ConnectionStartOk {
                client_properties,
                mechanism,
                response: LongString(response),
                locale: b"en_US",
            },
        );
    }

    pub(crate) fn send<'a>(&mut self, channel: u16, method: impl Into<Method<'a>>) {
        self.connection.receive(&encode(channel, method));
    }

    pub(crate) fn publish(&mut self, channel: u16, key: &str, body: &[u8]) {
        let method = BasicPublish { routing_key: key.as_bytes(), ..Default::default() };
        self.connection.receive(&encode_publish(channel, method, NO_PROPERTIES, body));
    }

    pub(crate) fn requests(&mut self) -> Vec<Request> {
        std::iter::from_fn(|| self.connection.context.next_request()).collect()
    }

    /// Returns the operations that were requested. Allows all publishes on the way.
    pub(crate) fn operations(&mut self) -> Vec<VhostOp> {
        let mut operations = Vec::new();

        while let Some(request) = self.connection.context.next_request() {
            match request {
                Request::Submit { op, .. } => operations.push(op),
                Request::Call { channel, call: Call::PreparePublish(exchange) } => {
                    self.connection.replied(channel, Ok(Reply::Target(target(exchange))));
                }
                other => panic!("unexpected {other:?}"),
            }
        }
        operations
    }

    /// Returns the settlements that were requested.
    pub(crate) fn settlements(&mut self) -> Vec<Settlement> {
        let settlements = self.operations().into_iter().flat_map(|op| match op {
            VhostOp::Settle { settlements, .. } => settlements,
            other => panic!("unexpected {other:?}"),
        });
        settlements.collect()
    }

    pub(crate) fn answer_publish(&mut self, outcomes: Vec<Result<Appended, OpError>>) {
        self.connection
            .answered(Ok(outcomes.into_iter().map(|outcome| outcome.map_err(Into::into)).collect()));
    }

    /// Starts a consumer with the tag `c` on channel 1.
    pub(crate) fn consume(&mut self, no_ack: bool) -> ConsumerId {
        self.send(1, BasicConsume { queue: b"q", consumer_tag: b"c", no_ack, ..Default::default() });
        assert!(matches!(self.requests()[..], [Request::Call { channel: 1, call: Call::Consume(_) }]));

        self.connection.replied(1, Ok(Reply::Attached(consumer(1))));
        assert_eq!(self.output(), ["1 basic.consume-ok"]);
        consumer(1).id
    }

    /// Describes each frame for the client. Leaves out content headers. Fails on a malformed or oversized frame.
    pub(crate) fn output(&mut self) -> Vec<String> {
        let bytes = self.connection.context.take_output().concat();
        let mut rest = &bytes[..];
        let mut lines = Vec::new();

        while !rest.is_empty() {
            let frame = Frame::decode(rest, FRAME_MAX as usize).unwrap().unwrap();
            rest = &rest[frame.encoded_len()..];

            let text = match frame.kind {
                FrameKind::Method => describe(Method::decode(frame.payload).unwrap()),
                FrameKind::Header => continue,
                FrameKind::Body => format!("body of {}", frame.payload.len()),
                FrameKind::Heartbeat => "heartbeat".to_owned(),
            };
            lines.push(format!("{} {text}", frame.channel));
        }
        lines
    }
}

fn describe(method: Method<'_>) -> String {
    let name = method.name();
    let multiple = |is_multiple| if is_multiple { " multiple" } else { "" };

    match method {
        Method::ChannelClose(close) => format!("{name} {}", String::from_utf8_lossy(close.reply_text)),
        Method::ConnectionClose(close) => format!("{name} {}", String::from_utf8_lossy(close.reply_text)),
        Method::BasicAck(ack) => format!("{name} {}{}", ack.delivery_tag, multiple(ack.multiple)),
        Method::BasicNack(nack) => format!("{name} {}{}", nack.delivery_tag, multiple(nack.multiple)),
        Method::BasicDeliver(deliver) => format!("{name} {}", deliver.delivery_tag),
        Method::BasicGetOk(get_ok) => format!("{name} {}", get_ok.delivery_tag),
        Method::BasicReturn(returned) => format!("{name} {}", String::from_utf8_lossy(returned.routing_key)),
        _ => name.to_owned(),
    }
}

pub(crate) fn encode<'a>(channel: u16, method: impl Into<Method<'a>>) -> BytesMut {
    let mut frame = BytesMut::new();
    method.into().encode(channel, &mut frame);
    frame
}

pub(crate) fn encode_publish(
    channel: u16,
    method: BasicPublish<'_>,
    properties: &[u8],
    body: &[u8],
) -> Bytes {
    let mut frames = Parts::default();
    Method::from(method).encode(channel, frames.inline());
    encode_content(channel, properties, &Bytes::copy_from_slice(body), FRAME_MAX as usize, &mut frames);
    frames.concat()
}

pub(crate) fn target(exchange: Option<TopicName>) -> PublishTarget {
    let topic = exchange.unwrap_or_else(|| TopicName::parse("amq.default").unwrap());
    PublishTarget {
        topic,
        steps_per_message: 10,
        steps_per_word: 0,
        is_administrator: false,
        may_set_address: false,
        may_impersonate: false,
        key_check: None,
        rules: PublishRules::default(),
    }
}

pub(crate) fn consumer(number: u64) -> AttachedConsumer {
    AttachedConsumer {
        id: ConsumerId { session: SessionId::NONE, number },
        token: u128::from(number).to_le_bytes(),
        may_lose_leases: false,
        ack_timeout: None,
        has_own_timeout: false,
        priority_max: 0,
        stream_reader: None,
        counts_deliveries: false,
        has_retry_type: false,
    }
}

/// Messages with a body of one byte, in their first attempt.
pub(crate) fn deliveries(first_position: u64, count: usize) -> Deliveries {
    let message = v1::Message { payload: Bytes::from_static(b"m"), ..Default::default() };
    let messages = vec![Bytes::from(message.encode_to_vec()); count];
    Deliveries {
        first_position,
        attempt: 1,
        topic: "amq.default".to_owned(),
        messages,
        deaths: Vec::new(),
        first_stream_offset: None,
        delivery_count: None,
    }
}
