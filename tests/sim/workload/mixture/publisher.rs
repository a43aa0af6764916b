//! Publishes the mixture's messages.

use super::{FRONT, Mixture};
use crate::oracle::fates::{ROUTING_KEY, Sent};
use crate::rng::Rng;
use crate::workload::amqp::connection::{CHANNEL, Connection, Interruption};
use crate::workload::now;
use bytes::{Bytes, BytesMut};
use quorate_amqp::client::Event;
use quorate_amqp::codec::method::{BasicPublish, ConfirmSelect};
use quorate_amqp::codec::{Properties, TableBuilder, Value};
use quorate_client::{Message, PublisherOptions};
use quorate_topology::generate::payload_bytes;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A delay that is long enough to keep a loop from multiplying its messages too fast.
const DELAY_MS: &str = "1500";

const TTL: Duration = Duration::from_millis(300);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// The payload of a message. Its bytes and its length identify it among the messages of a run.
pub(super) fn payload(number: usize, bytes: usize) -> Bytes {
    vec![number.to_le_bytes()[0]; bytes].into()
}

impl Mixture {
    pub(super) async fn publish(&self, rng: &mut Rng) {
        let publisher = self.client.publisher(PublisherOptions::default());

        while self.has_traffic() {
            let batch = Vec::from_iter((0..rng.between(1, 8)).map(|_| self.new_message(rng)));

            if rng.percent(60) {
                Connection::run(&self.shared, "publisher of the mixture", rng, async |connection, rng| {
                    self.publish_over_amqp(connection, &batch, rng).await
                })
                .await;
                continue;
            }

            let confirms = batch.iter().map(|(number, sent)| {
                let confirm =
                    timeout(CONFIRM_TIMEOUT, publisher.publish(FRONT, grpc_message(*number, sent, rng)));
                async move {
                    let is_confirmed = matches!(confirm.await, Ok(Ok(_)));
                    self.ledger.borrow_mut().messages[*number].is_confirmed = is_confirmed;
                }
            });
            futures::future::join_all(confirms).await;
            sleep(rng.ms(10, 400)).await;
        }
    }

    fn new_message(&self, rng: &mut Rng) -> (usize, Sent) {
        let messages = &mut self.ledger.borrow_mut().messages;
        let number = messages.len();

        let mut bytes = payload_bytes(&mut |end| rng.index(end));
        while messages.iter().skip(number % 256).step_by(256).any(|other| other.payload_bytes == bytes) {
            bytes += 1;
        }

        messages.push(Sent {
            topic: FRONT,
            at: now(),
            payload_bytes: bytes,
            has_ttl: rng.percent(15),
            is_repeated: rng.percent(10),
            is_id_in_header: rng.percent(60),
            is_confirmed: false,
        });
        (number, messages[number].clone())
    }

    async fn publish_over_amqp(
        &self,
        connection: &mut Connection,
        batch: &[(usize, Sent)],
        rng: &mut Rng,
    ) -> Result<(), Interruption> {
        connection.call(ConfirmSelect::default()).await?;

        for (number, sent) in batch {
            let mut headers = TableBuilder::default();
            headers.push("x-delay", Value::String(delay(rng).as_bytes()));
            if sent.is_repeated && sent.is_id_in_header {
                headers.push("x-deduplication-header", Value::String(b"repeated"));
            }

            let mut properties = BytesMut::new();
            let expiration = TTL.as_millis().to_string();
            Properties {
                headers: Some(headers.table()),
                expiration: sent.has_ttl.then_some(expiration.as_bytes()),
                message_id: Some(number.to_string().as_bytes()),
                priority: rng.pick(&[0, 7]),
                ..Properties::default()
            }
            .encode(&mut properties);

            let method = BasicPublish {
                exchange: FRONT.as_bytes(),
                routing_key: ROUTING_KEY.as_bytes(),
                ..Default::default()
            };
            connection.client.publish(CHANNEL, method, &properties, &payload(*number, sent.payload_bytes));
        }

        let mut unconfirmed = Vec::from_iter((1..).zip(batch.iter().map(|(number, _)| *number)));
        while !unconfirmed.is_empty()
            && let Some(Event::Confirm(confirm)) =
                connection.next_event(Instant::now() + CONFIRM_TIMEOUT).await?
        {
            let first = if confirm.multiple { 0 } else { confirm.tag };
            for (_, number) in unconfirmed.extract_if(.., |(tag, _)| (first..=confirm.tag).contains(tag)) {
                self.ledger.borrow_mut().messages[number].is_confirmed = confirm.is_ack;
            }
        }
        Ok(())
    }
}

fn grpc_message(number: usize, sent: &Sent, rng: &mut Rng) -> Message {
    let mut message = Message::new(payload(number, sent.payload_bytes))
        .routing_key(ROUTING_KEY)
        .key(format!("k{}", rng.below(4)))
        .header("x-delay", delay(rng))
        .header("correlation-id", number.to_string());

    if sent.has_ttl {
        message = message.ttl(TTL);
    }
    if sent.is_repeated && sent.is_id_in_header {
        message = message.header("x-deduplication-header", "repeated");
    } else if sent.is_repeated {
        message = message.message_id("repeated");
    }
    message
}

fn delay(rng: &mut Rng) -> &'static str {
    if rng.percent(40) { DELAY_MS } else { "0" }
}
