//! The consumers of the mixture. They are slow and careless while it has traffic, and then ack everything.

use super::publisher::payload;
use super::{
    BACK, CONSUMED, DEVICE, DEVICE_PASSWORD, FRONT, LAST, LINKED, Mixture, POLL_INTERVAL, SESSION, SINK,
    STREAM,
};
use crate::oracle::Violation;
use crate::oracle::fates::ROUTING_KEY;
use crate::rng::Rng;
use crate::workload::amqp::connection::{CHANNEL, Connection};
use crate::workload::mqtt::connection::{self as mqtt, Interruption};
use quorate_amqp::client::Event;
use quorate_amqp::codec::method::BasicConsume;
use quorate_amqp::codec::{TableBuilder, Value};
use quorate_client::{ConsumerOptions, Delivery};
use quorate_mqtt::client::ConnectOptions;
use quorate_mqtt::codec::{Qos, Version};
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// A stream has no more messages if its reader receives none for this long.
const STREAM_SILENCE: Duration = Duration::from_secs(1);

impl Mixture {
    pub(super) fn start_consumers(self: &Rc<Self>, tasks: &mut JoinSet<()>, rng: &mut Rng) {
        let names = CONSUMED.into_iter().map(|(name, _)| name).chain([FRONT, BACK, LAST, SINK, SESSION]);

        for name in names {
            let mixture = Rc::clone(self);
            let mut rng = Rng::new(rng.next(), name);

            tasks.spawn_local(async move {
                loop {
                    if name == SESSION {
                        mixture.receive_as_device(&mut rng).await.ok();
                    } else {
                        mixture.consume(name, &mut rng).await;
                    }
                    sleep(rng.ms(200, 1_500)).await;
                }
            });
        }
    }

    pub(super) async fn subscribe_device(&self, rng: &mut Rng) {
        loop {
            if let Ok(mut connection) = mqtt::Connection::open(device(), false, rng).await
                && connection.subscribe(ROUTING_KEY, Qos::AtLeastOnce).await.is_ok()
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the whole stream. A failing node can be silent too, so this repeats a few times while a message is missing.
    pub(super) async fn finish_stream(&self, rng: &mut Rng) {
        self.announce("reads its stream");
        let mut arguments = TableBuilder::default();
        arguments.push("x-stream-offset", Value::String(b"first"));

        let mut readings = 0;
        while readings == 0 || (readings < 5 && self.ledger.borrow().check().is_err()) {
            Connection::run(&self.shared, "reader of the mixture", rng, async |connection, rng| {
                connection.request(async |client| client.set_prefetch(CHANNEL, 100).await).await?;
                connection
                    .call(BasicConsume {
                        queue: STREAM.as_bytes(),
                        arguments: arguments.table(),
                        ..Default::default()
                    })
                    .await?;

                while let Some(Event::Delivery(delivery)) =
                    connection.next_event(Instant::now() + STREAM_SILENCE).await?
                {
                    self.record_ack(STREAM, &delivery.message.body);
                    if rng.percent(5) {
                        connection.client.requeue(&delivery)
                    } else {
                        connection.client.ack(&delivery)
                    }
                }
                readings += 1;
                Ok(())
            })
            .await;
        }
    }

    async fn consume(&self, name: &'static str, rng: &mut Rng) -> Option<()> {
        let is_careless = self.ledger.borrow().queues.contains_key(name);
        let options =
            ConsumerOptions { credit: if is_careless { 8 } else { 200 }, ..ConsumerOptions::default() };
        let mut consumer = self.client.consume(name, options).await.ok()?;

        loop {
            let delivery = consumer.next().await?.ok()?;
            let number = self.observe(name, &delivery)?;
            let choice = if is_careless && self.has_traffic() { rng.below(20) } else { u64::MAX };

            match choice {
                0 => break,
                1..4 => drop(delivery.nack()),
                4..8 => {
                    self.record(name, |queue| queue.rejected.extend([number]));
                    drop(delivery.reject());
                }
                _ => {
                    self.record(if name == SINK { LINKED } else { name }, |queue| {
                        queue.acked.extend([number])
                    });
                    drop(delivery.ack());
                }
            }
            if choice < 10 {
                sleep(rng.ms(0, 300)).await;
            }
        }

        consumer.close().await;
        Some(())
    }

    async fn receive_as_device(&self, rng: &mut Rng) -> Result<(), Interruption> {
        let mut connection = mqtt::Connection::open(device(), false, rng).await?;

        while !(self.has_traffic() && rng.percent(5)) {
            if let Some(quorate_mqtt::client::Event::Message(message)) =
                connection.next_event(Instant::now() + POLL_INTERVAL).await?
            {
                self.record_ack(SESSION, &message.payload);
                connection.client.ack(&message);
            }
        }
        Ok(())
    }

    /// Records where a message has been, and returns its number.
    fn observe(&self, name: &str, delivery: &Delivery) -> Option<usize> {
        let number = self.identify(&delivery.message.payload)?;
        let mut ledger = self.ledger.borrow_mut();
        self.deliveries.set(self.deliveries.get() + 1);

        let died_in =
            delivery.message.headers.iter().rfind(|(header, _)| header == "quorate-dead-letter-queue");
        ledger.moved.extend(died_in.map(|(_, queue)| (String::from_utf8_lossy(queue).into_owned(), number)));
        if let Some(topic) = ledger.topics.get_mut(name) {
            topic.witnessed.push(number);
        }
        Some(number)
    }

    fn record_ack(&self, name: &str, body: &[u8]) {
        let number = self.identify(body);
        self.record(name, |queue| queue.acked.extend(number));
    }

    fn identify(&self, body: &[u8]) -> Option<usize> {
        let ledger = self.ledger.borrow();
        let mut candidates = ledger
            .messages
            .iter()
            .enumerate()
            .skip(body.first().map_or(0, |byte| (*byte).into()))
            .step_by(256);
        let found = candidates.find(|(number, sent)| payload(*number, sent.payload_bytes) == body);

        if found.is_none() {
            let detail = format!("the mixture has delivered {} bytes that it has not published", body.len());
            self.shared.oracle.borrow_mut().report(Violation::new("content", detail));
        }
        found.map(|(number, _)| number)
    }
}

fn device() -> ConnectOptions<'static> {
    ConnectOptions {
        user: Some(DEVICE),
        password: Some(DEVICE_PASSWORD),
        ..mqtt::persistent(DEVICE, Version::V5)
    }
}
