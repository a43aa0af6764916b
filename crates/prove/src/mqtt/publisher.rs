//! An MQTT publisher. With QoS 2 it repeats unacknowledged messages after a reconnect, and with QoS 1 it never does. So no
//! message may be stored twice.

use super::{Client, connect, finish_in_time};
use crate::checker::Outcome;
use crate::connector::{Connector, Interrupted, REPLY_TIMEOUT};
use crate::pacer::Pacer;
use crate::payload::MessageId;
use crate::trial::Trial;
use quorate_mqtt::client::Event;
use quorate_mqtt::codec::{Publish, Qos, ReasonCode};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Runs the publisher with this `index` until `stop` is set, then waits for the outcome of every message.
pub(crate) async fn publish(trial: Arc<Trial>, index: u32, stop: watch::Receiver<bool>) {
    let qos = if index.is_multiple_of(2) { Qos::ExactlyOnce } else { Qos::AtLeastOnce };
    let mut publisher =
        Publisher { trial: &trial, index, qos, last_packet_id: 0, in_flight: VecDeque::new() };

    finish_in_time(publisher.run(&stop), stop.clone()).await;
}

/// The client's side of a publisher's session.
struct Publisher<'a> {
    trial: &'a Trial,
    index: u32,
    qos: Qos,
    last_packet_id: u16,
    /// In the order of sending.
    in_flight: VecDeque<InFlight>,
}

struct InFlight {
    id: MessageId,
    packet_id: u16,
    /// Whether `PUBREC` has arrived.
    is_received: bool,
}

impl Publisher<'_> {
    async fn run(&mut self, stop: &watch::Receiver<bool>) {
        let trial = self.trial;
        let client_id = format!("publisher-{}", self.index);
        let mut connector = Connector { addresses: &trial.addresses, next: self.index as usize };

        while !*stop.borrow() || !self.in_flight.is_empty() {
            let Ok(mut client) = connect(&mut connector, &client_id, None).await else { continue };

            if self.use_connection(&mut client, stop).await.is_err() && self.qos == Qos::AtLeastOnce {
                self.in_flight
                    .drain(..)
                    .for_each(|message| trial.history.record_outcome(message.id, Outcome::Unknown));
            }
        }
    }

    async fn use_connection(
        &mut self,
        client: &mut Client,
        stop: &watch::Receiver<bool>,
    ) -> Result<(), Interrupted> {
        for message in &self.in_flight {
            if message.is_received {
                client.release(message.packet_id);
            } else {
                client.publish(Publish { dup: true, ..self.packet(message) });
            }
        }

        let mut pacer = Pacer::new(&self.trial.options);
        let mut answered_at = Instant::now();

        while !*stop.borrow() || !self.in_flight.is_empty() {
            let room = usize::from(client.send_max()).saturating_sub(self.in_flight.len());
            let may_send = room > 0 && !*stop.borrow();

            tokio::select! {
                biased;
                event = client.next_event() => {
                    self.handle(&event?, client);
                    answered_at = Instant::now();
                }
                () = sleep_until(answered_at + REPLY_TIMEOUT) => return Err(Interrupted),
                count = pacer.next_burst(), if may_send => (0..count).take(room).for_each(|_| self.send(client)),
            }
        }
        Ok(())
    }

    fn send(&mut self, client: &mut Client) {
        let Some(id) = self.trial.history.checker.lock().record_send(self.index) else { return };
        self.last_packet_id = self.last_packet_id.checked_add(1).unwrap_or(1);

        let message = InFlight { id, packet_id: self.last_packet_id, is_received: false };
        client.publish(self.packet(&message));
        self.in_flight.push_back(message);
    }

    fn packet(&self, message: &InFlight) -> Publish {
        let payload = message.id.payload(self.trial.history.trial_id, self.trial.options.message_bytes);

        Publish {
            packet_id: message.packet_id,
            ..Publish::new(format!("prove/{}", self.index), payload, self.qos)
        }
    }

    fn handle(&mut self, event: &Event, client: &mut Client) {
        let (packet_id, code) = match *event {
            Event::Acked { packet_id, code } | Event::Received { packet_id, code } => (packet_id, Some(code)),
            Event::Completed { packet_id } => (packet_id, None),
            _ => return,
        };
        let Some(index) = self.in_flight.iter().position(|message| message.packet_id == packet_id) else {
            return;
        };
        let is_refused = code.is_some_and(ReasonCode::is_error);

        if code.is_some() {
            let outcome = if is_refused { Outcome::Refused } else { Outcome::Confirmed { offset: None } };
            self.trial.history.record_outcome(self.in_flight[index].id, outcome);
        }

        if matches!(event, Event::Received { .. }) && !is_refused {
            self.in_flight[index].is_received = true;
            client.release(packet_id);
        } else {
            self.in_flight.remove(index);
        }
    }
}
