//! An AMQP publisher with confirms, for both versions. After it has lost a connection, it publishes the unconfirmed messages again.
//!
//! Such a message may be stored twice. The history gives the second publish an ID of its own, so the invariant
//! `duplicates` needs no exception: each publish is stored at most once.

use super::connection::{CHANNEL, Connection, Interruption};
use crate::oracle::{MessageUid, Outcome, SentMessage, payload};
use crate::rng::Rng;
use crate::trace;
use crate::workload::publisher::ROUTING_KEYS;
use crate::workload::routes::MARKER_HEADER;
use crate::workload::{Phase, Shared, now};
use bytes::{Bytes, BytesMut};
use quorate_amqp::client::{Event, Unconfirmed};
use quorate_amqp::codec::method::{BasicPublish, ConfirmSelect};
use quorate_amqp::codec::{Properties, TableBuilder, Value};
use quorate_types::simulation::reached;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// One in this many messages can be large.
const LARGE_ONE_IN: u64 = 500;

/// A large message takes up to four frames.
const LARGE_BYTES_MAX: u64 = 512 << 10;

/// The most messages in one write. The server turns them into one operation.
const BURST_MAX: u64 = 4;

/// The fields that stay the same when a message is published again.
#[derive(Clone)]
pub(crate) struct Content {
    topic: u64,
    pub(crate) exchange: String,
    pub(crate) routing_key: &'static str,
    pub(crate) marked: bool,
    pub(crate) padding: usize,
}

/// A message that is in the history.
pub(crate) struct Publish {
    pub(crate) uid: MessageUid,
    pub(crate) content: Content,
}

/// The messages that one answer of the server refers to, and their outcome.
pub(crate) struct Resolved {
    pub(crate) uids: Vec<MessageUid>,
    pub(crate) outcome: Outcome,
}

/// The part of a publisher that depends on the version of AMQP. It ends with its connection.
pub(crate) trait Sender {
    /// Buffers a message, and tells the oracle its encoding.
    fn send(&mut self, publish: &Publish);

    /// Waits for the server's next answer. Returns `None` if none has arrived by `deadline`.
    async fn next_outcome(&mut self, deadline: Instant) -> Result<Option<Resolved>, Interruption>;
}

/// The state of a publisher that outlives its connections.
pub(crate) struct Publisher<'a> {
    shared: &'a Shared,
    host: u64,
    /// The oracle's number for the publisher. It changes with the connection, because AMQP keeps the order only within one.
    number: u64,
    /// Number and name of a topic that gets half of the messages, and that other publishers do not know.
    pub(crate) own_topic: Option<(u64, String)>,
    unsent: VecDeque<Publish>,
    unconfirmed: BTreeMap<MessageUid, Content>,
}

/// A channel of AMQP 0-9-1 with confirms.
struct ConfirmChannel<'a> {
    shared: &'a Shared,
    connection: &'a mut Connection,
    unconfirmed: Unconfirmed<MessageUid>,
}

pub(super) async fn run(shared: Rc<Shared>, host: u64, mut rng: Rng) {
    let mut publisher = Publisher::new(&shared, host, &mut rng);

    loop {
        Connection::run(&shared, "publisher", &mut rng, async |connection, rng| {
            connection.call(ConfirmSelect::default()).await?;

            let mut channel =
                ConfirmChannel { shared: &shared, connection, unconfirmed: Unconfirmed::default() };
            publisher.publish(&mut channel, rng).await
        })
        .await;

        publisher.prepare_to_publish_again(&mut rng);
    }
}

impl<'a> Publisher<'a> {
    pub(crate) fn new(shared: &'a Shared, host: u64, rng: &mut Rng) -> Self {
        let mut publisher = Self {
            shared,
            host,
            number: 0,
            own_topic: None,
            unsent: VecDeque::new(),
            unconfirmed: BTreeMap::new(),
        };

        publisher.renumber(rng);
        publisher
    }

    /// Publishes until the connection ends.
    pub(crate) async fn publish(
        &mut self,
        sender: &mut impl Sender,
        rng: &mut Rng,
    ) -> Result<(), Interruption> {
        let window = rng.between(1, self.shared.workload.window);

        loop {
            while let Some(publish) = self.unsent.pop_front() {
                self.send(sender, publish);
            }

            let room = window.saturating_sub(self.unconfirmed.len() as u64);
            if self.shared.phase.get() < Phase::Draining {
                for _ in 0..rng.between(1, BURST_MAX).min(room) {
                    let Some(content) = self.choose_content(rng) else { break };
                    self.send(sender, self.record(content));
                }
            }

            let pause = self.shared.workload.publish_pause + rng.ms(0, 100);
            self.receive_outcomes(sender, pause).await?;
        }
    }

    async fn receive_outcomes(
        &mut self,
        sender: &mut impl Sender,
        time: Duration,
    ) -> Result<(), Interruption> {
        let deadline = Instant::now() + time;

        while let Some(Resolved { uids, outcome }) = sender.next_outcome(deadline).await? {
            for uid in uids {
                trace::detail(format_args!("AMQP message {}: {outcome:?}", uid.0));
                self.unconfirmed.remove(&uid);
                self.shared.oracle.borrow_mut().record_outcome(uid, outcome);
            }
        }
        Ok(())
    }

    /// Queues the unconfirmed messages of a lost connection. They enter the history now, so the run waits for their confirms.
    pub(crate) fn prepare_to_publish_again(&mut self, rng: &mut Rng) {
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        if unconfirmed.is_empty() {
            return;
        }

        reached("AMQP messages published again");
        self.renumber(rng);

        for (uid, content) in unconfirmed {
            self.shared.oracle.borrow_mut().record_outcome(uid, Outcome::Unknown);

            let again = self.record(content);
            trace::detail(format_args!("AMQP message {} is published again as {}", uid.0, again.uid.0));
            self.unsent.push_back(again);
        }
    }

    fn renumber(&mut self, rng: &mut Rng) {
        self.number = rng.next();
        self.shared.publishers.borrow_mut().push((self.host, self.number));
    }

    fn choose_content(&self, rng: &mut Rng) -> Option<Content> {
        let topics = self.shared.topics.borrow();
        let own_topic = self.own_topic.as_ref().filter(|_| rng.percent(50));
        let (topic, exchange) = own_topic.or_else(|| topics.get(rng.index(topics.len())))?.clone();

        let is_large = rng.below(LARGE_ONE_IN) == 0;
        let padding_max = if is_large { LARGE_BYTES_MAX } else { self.shared.workload.payload_bytes_max };

        Some(Content {
            topic,
            exchange,
            routing_key: rng.pick(&ROUTING_KEYS)?,
            marked: rng.percent(50),
            padding: usize::try_from(rng.below(padding_max)).ok()?,
        })
    }

    fn record(&self, content: Content) -> Publish {
        let sent = SentMessage {
            topic: content.topic,
            publisher: self.number,
            routing_key: content.routing_key.to_owned(),
            key: None,
            scheduled: false,
            marked: content.marked,
            at: now(),
        };

        Publish { uid: self.shared.oracle.borrow_mut().record_publish(sent), content }
    }

    fn send(&mut self, sender: &mut impl Sender, publish: Publish) {
        sender.send(&publish);
        self.unconfirmed.insert(publish.uid, publish.content);
    }
}

impl Sender for ConfirmChannel<'_> {
    fn send(&mut self, publish: &Publish) {
        let content = &publish.content;
        let method = BasicPublish {
            exchange: content.exchange.as_bytes(),
            routing_key: content.routing_key.as_bytes(),
            ..Default::default()
        };
        let properties = encode_properties(publish);
        self.connection.client.publish(
            CHANNEL,
            method,
            &properties,
            &payload(publish.uid, content.padding).into(),
        );

        self.shared.oracle.borrow_mut().queues.properties.insert(publish.uid, properties);
        self.unconfirmed.push(publish.uid);
    }

    async fn next_outcome(&mut self, deadline: Instant) -> Result<Option<Resolved>, Interruption> {
        let confirm = match self.connection.next_event(deadline).await? {
            None => return Ok(None),
            Some(Event::Confirm(confirm)) => confirm,
            Some(other) => return Err(Interruption::Misbehaved(format!("a publisher received {other:?}"))),
        };

        let uids = Vec::from_iter(self.unconfirmed.resolve(confirm));
        if uids.is_empty() {
            return Err(Interruption::Misbehaved(format!("{confirm:?} refers to no unconfirmed publish")));
        }

        let outcome = if confirm.is_ack {
            Outcome::ConfirmedWithoutOffset
        } else {
            reached("AMQP publish nacked");
            // The queues that had room have the message. The client with random topologies checks which ones.
            Outcome::Unknown
        };
        Ok(Some(Resolved { uids, outcome }))
    }
}

/// Encodes properties that differ for each message.
fn encode_properties(publish: &Publish) -> Bytes {
    let mut headers = TableBuilder::default();
    if publish.content.marked {
        let (name, value) = MARKER_HEADER;
        headers.push(name, Value::String(value.as_bytes()));
    }

    let properties = Properties {
        headers: Some(headers.table()),
        delivery_mode: Some(Properties::PERSISTENT),
        timestamp: Some(publish.uid.0),
        ..Properties::default()
    };

    let mut encoded = BytesMut::new();
    properties.encode(&mut encoded);
    encoded.freeze()
}
