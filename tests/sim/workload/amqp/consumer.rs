//! An AMQP consumer. During the fault phase it alternates between `basic.consume` and `basic.get`, nacks some messages,
//! holds some until after `basic.cancel`, and leaves with unacked ones. Afterwards it acks everything.

use super::RECOVERY_PREFETCH;
use super::connection::{CHANNEL, Connection, Interruption};
use crate::oracle::{ChannelHistory, Queue};
use crate::rng::Rng;
use crate::workload::{Phase, Shared};
use quorate_amqp::client::{Delivery, Event};
use quorate_amqp::codec::method::{BasicCancel, ChannelClose};
use quorate_types::simulation::reached;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// The state of one connection's consumer.
struct Consumer<'a> {
    shared: &'a Shared,
    queue: Queue,
    history: ChannelHistory,
    /// Deliveries that are acked at the end of the round.
    held: Vec<Delivery>,
}

pub(super) async fn run(shared: Rc<Shared>, queue: Queue, mut rng: Rng) {
    loop {
        let mut consumer =
            Consumer { shared: &shared, queue, history: ChannelHistory::default(), held: Vec::new() };

        Connection::run(&shared, queue.name, &mut rng, async |connection, rng| {
            consumer.consume(connection, rng).await
        })
        .await;
    }
}

impl Consumer<'_> {
    async fn consume(&mut self, connection: &mut Connection, rng: &mut Rng) -> Result<(), Interruption> {
        connection.set_up(self.shared, self.queue).await?;

        while self.shared.phase.get() == Phase::Faults {
            if rng.percent(25) {
                self.fetch_round(connection, rng).await?;
            } else {
                self.consume_round(connection, rng).await?;
            }

            match rng.below(10) {
                0 => return Ok(()),
                1 => return connection.call(ChannelClose::default()).await,
                _ => self.held.drain(..).for_each(|delivery| connection.client.ack(&delivery)),
            }
        }

        self.start(connection, RECOVERY_PREFETCH).await?;
        loop {
            self.receive_until(connection, Instant::now() + Duration::from_secs(1), rng).await?;
        }
    }

    async fn fetch_round(&mut self, connection: &mut Connection, rng: &mut Rng) -> Result<(), Interruption> {
        for _ in 0..rng.between(1, 10) {
            let fetched =
                connection.request(async |client| client.get(CHANNEL, self.queue.name).await).await?;

            if let Some(delivery) = fetched {
                reached("AMQP message fetched");
                self.handle(connection, delivery, rng);
            }
        }
        Ok(())
    }

    async fn consume_round(
        &mut self,
        connection: &mut Connection,
        rng: &mut Rng,
    ) -> Result<(), Interruption> {
        let tag = self.start(connection, rng.pick(&[1, 10, 100]).unwrap_or(1)).await?;
        self.receive_until(connection, Instant::now() + rng.ms(100, 3_000), rng).await?;

        connection.call(BasicCancel { consumer_tag: tag.as_bytes(), no_wait: false }).await?;
        if !self.held.is_empty() {
            reached("AMQP consumer cancelled with unacked messages");
        }

        // Deliveries can arrive between `basic.cancel` and its reply.
        self.receive_until(connection, Instant::now(), rng).await
    }

    /// Starts consuming, and returns the consumer's tag.
    async fn start(&self, connection: &mut Connection, prefetch: u16) -> Result<String, Interruption> {
        connection.request(async |client| client.set_prefetch(CHANNEL, prefetch).await).await?;
        connection.request(async |client| client.consume(CHANNEL, self.queue.name).await).await
    }

    async fn receive_until(
        &mut self,
        connection: &mut Connection,
        deadline: Instant,
        rng: &mut Rng,
    ) -> Result<(), Interruption> {
        while let Some(event) = connection.next_event(deadline).await? {
            match event {
                Event::Delivery(delivery) => self.handle(connection, delivery, rng),
                other => return Err(Interruption::Misbehaved(format!("a consumer received {other:?}"))),
            }
        }
        Ok(())
    }

    fn handle(&mut self, connection: &mut Connection, delivery: Delivery, rng: &mut Rng) {
        self.shared.oracle.borrow_mut().record_queue_delivery(
            self.queue,
            &mut self.history,
            &(&delivery).into(),
        );
        if delivery.redelivered {
            reached("AMQP message redelivered");
        }

        let misbehaves = self.shared.phase.get() == Phase::Faults && rng.percent(15);
        if !misbehaves {
            connection.client.ack(&delivery);
        } else if rng.percent(70) {
            self.history.record_requeue(&delivery.message.body);
            connection.client.requeue(&delivery);
        } else {
            self.held.push(delivery);
        }
    }
}
