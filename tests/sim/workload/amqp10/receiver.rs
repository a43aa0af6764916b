//! The link of a consumer. During the fault phase it uses all four outcomes, and leaves some messages unsettled.
//!
//! It also checks the invariant `link_credit`: the server sends no message for which the link has no credit.

use super::connection::{Connection, address_of};
use crate::oracle::{ChannelHistory, Encoding, Queue, QueueDelivery, Violation};
use crate::rng::Rng;
use crate::workload::amqp::connection::Interruption;
use crate::workload::{Phase, Shared};
use quorate_amqp10::client::{Delivery, Event, LinkHandle};
use quorate_amqp10::codec::{Malformed, Outcome, Reader, Section};
use quorate_types::simulation::reached;
use std::time::Duration;
use tokio::time::Instant;

/// The outcomes of a message that the consumer does not accept.
const FAILURES: [Outcome<'static>; 5] = [
    Outcome::Rejected(None),
    Outcome::Released,
    Outcome::Modified { delivery_failed: false, undeliverable_here: false },
    Outcome::Modified { delivery_failed: true, undeliverable_here: false },
    Outcome::Modified { delivery_failed: true, undeliverable_here: true },
];

pub(super) struct Receiver<'a> {
    shared: &'a Shared,
    connection: &'a mut Connection,
    queue: Queue,
    link: LinkHandle,
    history: ChannelHistory,
    /// The highest delivery count that the server may reach. A lower credit applies only when the server has certainly seen it.
    delivery_count_max: u32,
    /// The IDs of the deliveries that [`Self::accept_held`] settles.
    held: Vec<u32>,
}

/// An event that the receiver has handled.
pub(super) enum Received {
    Message,
    EndOfDrain,
}

impl<'a> Receiver<'a> {
    pub(super) async fn attach(
        shared: &'a Shared,
        connection: &'a mut Connection,
        queue: Queue,
    ) -> Result<Self, Interruption> {
        let link = connection
            .request(async |client| client.attach_receiver(&address_of(queue), false).await)
            .await?;
        let delivery_count_max = connection.client.delivery_count(link);

        Ok(Self {
            shared,
            connection,
            queue,
            link,
            history: ChannelHistory::default(),
            delivery_count_max,
            held: Vec::new(),
        })
    }

    pub(super) async fn detach(self) -> Result<(), Interruption> {
        self.connection.request(async |client| client.detach(self.link).await).await
    }

    pub(super) fn grant(&mut self, credit: u32) {
        self.allow(credit);
        self.connection.client.flow(self.link, credit);
    }

    pub(super) fn drain(&mut self, credit: u32) {
        self.allow(credit);
        self.connection.client.drain(self.link, credit);
    }

    /// Replaces the credit, and waits until the server has seen the new one.
    pub(super) async fn lower_credit(&mut self, credit: u32) -> Result<(), Interruption> {
        let lowered_max = self.delivery_count() + credit;
        self.grant(credit);

        // A session handles its frames in order, so the response follows all messages that the earlier credit has allowed.
        self.connection.count_consumers(self.queue).await?;
        self.check_credit();

        if self.delivery_count() > lowered_max {
            reached("AMQP 1.0 message crossed a lower credit");
        }
        self.delivery_count_max = lowered_max.max(self.delivery_count());
        Ok(())
    }

    pub(super) fn accept_held(&mut self) {
        for id in self.held.drain(..) {
            self.connection.client.settle(id..=id, Outcome::Accepted);
        }
    }

    /// Handles the next event. Returns `None` if none has arrived by `deadline`.
    pub(super) async fn receive(
        &mut self,
        deadline: Instant,
        rng: &mut Rng,
    ) -> Result<Option<Received>, Interruption> {
        let Some(event) = self.connection.next_event(deadline).await? else { return Ok(None) };
        self.check_credit();

        match &event {
            Event::Delivery(delivery) => {
                let observed = observe(delivery)
                    .map_err(|_| Interruption::Misbehaved(format!("{delivery:?} is malformed")))?;
                self.handle(delivery.id, &observed, rng);
                Ok(Some(Received::Message))
            }
            Event::Drained(_) => Ok(Some(Received::EndOfDrain)),
            _ => Err(Interruption::Misbehaved(format!("a consumer received {event:?}"))),
        }
    }

    /// Handles the events that arrive within `time`.
    pub(super) async fn receive_for(&mut self, time: Duration, rng: &mut Rng) -> Result<(), Interruption> {
        let deadline = Instant::now() + time;

        while self.receive(deadline, rng).await?.is_some() {}
        Ok(())
    }

    fn handle(&mut self, id: u32, delivery: &QueueDelivery<'_>, rng: &mut Rng) {
        let mut oracle = self.shared.oracle.borrow_mut();
        oracle.record_queue_delivery(self.queue, &mut self.history, delivery);
        if delivery.redelivered {
            reached("AMQP 1.0 message redelivered");
        }

        let misbehaves = self.shared.phase.get() == Phase::Faults && rng.percent(20);
        if misbehaves && rng.percent(25) {
            return self.held.push(id);
        }

        let outcome = rng.pick(&FAILURES).filter(|_| misbehaves).unwrap_or(Outcome::Accepted);
        match outcome {
            Outcome::Accepted => {}
            Outcome::Rejected(_) | Outcome::Modified { undeliverable_here: true, .. } => {
                reached("AMQP 1.0 delivery rejected");
                oracle.queues.record_rejection(self.queue, delivery.body);
            }
            _ => self.history.record_requeue(delivery.body),
        }
        self.connection.client.settle(id..=id, outcome);
    }

    fn allow(&mut self, credit: u32) {
        self.delivery_count_max = self.delivery_count_max.max(self.delivery_count() + credit);
    }

    fn check_credit(&self) {
        let count = self.delivery_count();

        if count > self.delivery_count_max {
            let detail = format!(
                "a link of queue {} has the delivery count {count}, but credit only up to {}",
                self.queue.name, self.delivery_count_max
            );
            self.shared.oracle.borrow_mut().report(Violation::new("link_credit", detail));
        }
    }

    fn delivery_count(&self) -> u32 {
        self.connection.client.delivery_count(self.link)
    }
}

fn observe(delivery: &Delivery) -> Result<QueueDelivery<'_>, Malformed> {
    let message = delivery.message()?;

    let mut reader = Reader::new(&delivery.encoded);
    for section in [Section::Header, Section::DeliveryAnnotations, Section::MessageAnnotations] {
        if section.enter(&mut reader) {
            reader.read()?;
        }
    }

    Ok(QueueDelivery {
        tag: None,
        redelivered: !message.header.first_acquirer,
        exchange: message.annotations.get("x-exchange").as_text().ok_or(Malformed)?,
        routing_key: message.annotations.get("x-routing-key").as_text().ok_or(Malformed)?,
        body: message.data(),
        encoding: Encoding::BareMessage(reader.rest()),
    })
}
