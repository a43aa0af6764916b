//! The [`Publisher`] of AMQP 0-9-1 on a link of AMQP 1.0. Half of its messages go to [`EXCHANGE`].

use super::EXCHANGE;
use super::connection::Connection;
use crate::oracle::{MessageUid, Outcome, payload};
use crate::rng::Rng;
use crate::workload::Shared;
use crate::workload::amqp::connection::Interruption;
use crate::workload::amqp::publisher::{Publish, Publisher, Resolved, Sender};
use crate::workload::routes::MARKER_HEADER;
use bytes::{Bytes, BytesMut};
use quorate_amqp10::client::{Event, LinkHandle, Message, Verdict};
use quorate_amqp10::codec::{Builder, Field, Header, Properties, Value};
use quorate_types::simulation::reached;
use std::collections::BTreeMap;
use std::rc::Rc;
use tokio::time::Instant;

/// The condition with which a full queue rejects a message.
const QUEUE_FULL: &str = "amqp:resource-limit-exceeded";

/// A link without a target. Each message names its exchange.
struct AnonymousLink<'a> {
    shared: &'a Shared,
    connection: &'a mut Connection,
    link: LinkHandle,
    /// The messages without an outcome, by the client's numbers.
    unsettled: BTreeMap<u64, Unsettled>,
}

struct Unsettled {
    uid: MessageUid,
    /// The message was sent to [`EXCHANGE`].
    has_own_exchange: bool,
}

pub(super) async fn run(shared: Rc<Shared>, host: u64, mut rng: Rng) {
    let mut publisher = Publisher::new(&shared, host, &mut rng);

    loop {
        Connection::run(&shared, "publisher", &mut rng, async |connection, rng| {
            publisher.own_topic = Some((connection.set_up_drained(&shared).await?, EXCHANGE.to_owned()));
            let link = connection.request(async |client| client.attach_sender(None).await).await?;

            let mut sender = AnonymousLink { shared: &shared, connection, link, unsettled: BTreeMap::new() };
            publisher.publish(&mut sender, rng).await
        })
        .await;

        publisher.prepare_to_publish_again(&mut rng);
    }
}

impl Sender for AnonymousLink<'_> {
    fn send(&mut self, publish: &Publish) {
        let bare = encode_bare_message(publish);
        let mut encoded = BytesMut::new();
        Header { durable: true, ..Header::default() }.write(&mut encoded);
        encoded.extend_from_slice(&bare);

        let number = self.connection.client.send(self.link, encoded.freeze());
        let has_own_exchange = publish.content.exchange == EXCHANGE;
        self.unsettled.insert(number, Unsettled { uid: publish.uid, has_own_exchange });
        self.shared.oracle.borrow_mut().queues.bare_messages.insert(publish.uid, bare);
    }

    async fn next_outcome(&mut self, deadline: Instant) -> Result<Option<Resolved>, Interruption> {
        let Some(event) = self.connection.next_event(deadline).await? else { return Ok(None) };
        let unexpected = || Interruption::Misbehaved(format!("a publisher received {event:?}"));

        let Event::Outcome { number, verdict } = &event else { return Err(unexpected()) };
        let Unsettled { uid, has_own_exchange } = self.unsettled.remove(number).ok_or_else(unexpected)?;

        let outcome = match verdict {
            Verdict::Accepted => {
                reached("AMQP 1.0 publish accepted");
                if has_own_exchange {
                    self.shared.message_to_drain.notify_waiters();
                }
                Outcome::ConfirmedWithoutOffset
            }
            Verdict::Rejected(refusal) if refusal.condition != QUEUE_FULL => return Err(unexpected()),
            // As after a return or a nack of AMQP 0-9-1, the topic retains the message, and the queues that had room have it.
            _ if !has_own_exchange => Outcome::Unknown,
            Verdict::Released => {
                reached("AMQP 1.0 publish released");
                Outcome::Failed
            }
            Verdict::Rejected(_) => {
                reached("AMQP 1.0 publish rejected");
                Outcome::Failed
            }
        };
        Ok(Some(Resolved { uids: vec![uid], outcome }))
    }
}

/// Encodes a bare message that differs for each message, and that a conversion to AMQP 0-9-1 and back would change.
fn encode_bare_message(publish: &Publish) -> Bytes {
    let content = &publish.content;
    let to = format!("/exchanges/{}/{}", content.exchange, content.routing_key);

    let mut application_properties = Builder::default();
    application_properties.insert(Value::string("uid"), Value::Ulong(publish.uid.0));
    if content.marked {
        let (name, value) = MARKER_HEADER;
        application_properties.insert(Value::string(name), value);
    }

    let body = payload(publish.uid, content.padding);
    let message = Message {
        header: Header::default(),
        properties: Properties {
            to: Value::string(&to),
            creation_time: Value::Timestamp(publish.uid.0.cast_signed()),
            ..Properties::default()
        },
        application_properties: application_properties.map(),
        ..Message::new(&body)
    };
    message.encode()
}
