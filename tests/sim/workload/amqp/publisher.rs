//! An AMQP publisher with confirms. After it has lost a connection, it publishes the unconfirmed messages again.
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
use quorate_amqp::client::{Confirm, Event, Unconfirmed};
use quorate_amqp::codec::method::{BasicPublish, ConfirmSelect};
use quorate_amqp::codec::{Properties, TableBuilder, Value};
use quorate_types::simulation::reached;
use std::collections::VecDeque;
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
struct Content {
    topic: u64,
    exchange: String,
    routing_key: &'static str,
    marked: bool,
    padding: usize,
}

/// A message that is in the history.
struct Publish {
    uid: MessageUid,
    content: Content,
}

struct Publisher<'a> {
    shared: &'a Shared,
    host: u64,
    /// The oracle's number for the publisher. It changes with the connection, because AMQP keeps the order only within one.
    number: u64,
    unsent: VecDeque<Publish>,
    unconfirmed: Unconfirmed<Publish>,
}

pub(super) async fn run(shared: Rc<Shared>, host: u64, mut rng: Rng) {
    let mut publisher = Publisher {
        shared: &shared,
        host,
        number: 0,
        unsent: VecDeque::new(),
        unconfirmed: Unconfirmed::default(),
    };
    publisher.renumber(&mut rng);

    loop {
        Connection::run(&shared, "publisher", &mut rng, async |connection, rng| {
            publisher.publish(connection, rng).await
        })
        .await;

        publisher.prepare_to_publish_again(&mut rng);
    }
}

impl Publisher<'_> {
    async fn publish(&mut self, connection: &mut Connection, rng: &mut Rng) -> Result<(), Interruption> {
        connection.call(ConfirmSelect::default()).await?;
        let window = rng.between(1, self.shared.workload.window);

        loop {
            while let Some(publish) = self.unsent.pop_front() {
                self.send(connection, publish);
            }

            let room = window.saturating_sub(self.unconfirmed.len() as u64);
            if self.shared.phase.get() < Phase::Draining {
                for _ in 0..rng.between(1, BURST_MAX).min(room) {
                    let Some(content) = self.choose_content(rng) else { break };
                    self.send(connection, self.record(content));
                }
            }

            let pause = self.shared.workload.publish_pause + rng.ms(0, 100);
            self.receive_confirms(connection, pause).await?;
        }
    }

    async fn receive_confirms(
        &mut self,
        connection: &mut Connection,
        time: Duration,
    ) -> Result<(), Interruption> {
        let deadline = Instant::now() + time;

        while let Some(event) = connection.next_event(deadline).await? {
            match event {
                Event::Confirm(confirm) => self.report(confirm)?,
                other => return Err(Interruption::Misbehaved(format!("a publisher received {other:?}"))),
            }
        }
        Ok(())
    }

    fn report(&mut self, confirm: Confirm) -> Result<(), Interruption> {
        let publishes = self.unconfirmed.resolve(confirm);
        if publishes.len() == 0 {
            return Err(Interruption::Misbehaved(format!("{confirm:?} refers to no unconfirmed publish")));
        }

        let outcome = if confirm.is_ack {
            Outcome::ConfirmedWithoutOffset
        } else {
            reached("AMQP publish nacked");
            // The queues that had room have the message. The client with random topologies checks which ones.
            Outcome::Unknown
        };

        for publish in publishes {
            trace::detail(format_args!("AMQP message {}: {outcome:?}", publish.uid.0));
            self.shared.oracle.borrow_mut().record_outcome(publish.uid, outcome);
        }
        Ok(())
    }

    /// Queues the unconfirmed messages of a lost connection. They enter the history now, so the run waits for their confirms.
    fn prepare_to_publish_again(&mut self, rng: &mut Rng) {
        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        if unconfirmed.is_empty() {
            return;
        }

        reached("AMQP messages published again");
        self.renumber(rng);

        for Publish { uid, content } in unconfirmed.into_values() {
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
        let (topic, exchange) = topics.get(rng.index(topics.len()))?.clone();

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

    fn send(&mut self, connection: &mut Connection, publish: Publish) {
        let content = &publish.content;
        let method = BasicPublish {
            exchange: content.exchange.as_bytes(),
            routing_key: content.routing_key.as_bytes(),
            ..Default::default()
        };
        let properties = encode_properties(&publish);
        connection.client.publish(
            CHANNEL,
            method,
            &properties,
            &payload(publish.uid, content.padding).into(),
        );

        self.shared.oracle.borrow_mut().queues.properties.insert(publish.uid, properties);
        self.unconfirmed.push(publish);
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
