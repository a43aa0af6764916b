//! An AMQP publisher with confirms. It never repeats a message, so none may be stored twice.

use super::{CHANNEL, Client, Connector, Interrupted, NO_PROPERTIES, REPLY_TIMEOUT, connect, in_time};
use crate::checker::Outcome;
use crate::pacer::Pacer;
use crate::payload::MessageId;
use crate::publishers::WINDOW_MESSAGES;
use crate::trial::Trial;
use quorate_amqp::client::{Confirm, Event, Unconfirmed};
use quorate_amqp::codec::method::{BasicPublish, ConfirmSelect};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Runs the publisher with this `index` until `stop` is set, then waits for the outcome of every message.
pub(crate) async fn publish(trial: Arc<Trial>, index: u32, stop: watch::Receiver<bool>) {
    let mut connector = Connector { addresses: &trial.addresses, next: index as usize };

    while !*stop.borrow() {
        let Ok(client) = connect(&mut connector).await else { continue };
        let mut publisher = Publisher { trial: &trial, index, client, unconfirmed: Unconfirmed::default() };

        if publisher.run(&stop).await.is_err() {
            for id in publisher.unconfirmed.into_values() {
                trial.history.record_outcome(id, Outcome::Unknown);
            }
        }
    }
}

/// A publisher during one connection.
struct Publisher<'a> {
    trial: &'a Trial,
    index: u32,
    client: Client,
    unconfirmed: Unconfirmed<MessageId>,
}

impl Publisher<'_> {
    async fn run(&mut self, stop: &watch::Receiver<bool>) -> Result<(), Interrupted> {
        in_time(self.client.call(CHANNEL, ConfirmSelect::default())).await?;

        let mut pacer = Pacer::new(&self.trial.options);
        let mut waiting_since = Instant::now();

        loop {
            let is_stopped = *stop.borrow();
            if self.unconfirmed.is_empty() {
                if is_stopped {
                    return Ok(());
                }
                waiting_since = Instant::now();
            }
            let may_send = !is_stopped && self.unconfirmed.len() < WINDOW_MESSAGES as usize;

            tokio::select! {
                biased;
                event = self.client.next_event() => {
                    if let Event::Confirm(confirm) = event? {
                        self.record(confirm);
                        waiting_since = Instant::now();
                    }
                }
                () = sleep_until(waiting_since + REPLY_TIMEOUT) => return Err(Interrupted),
                count = pacer.next_burst(), if may_send => (0..count).for_each(|_| self.send()),
            }
        }
    }

    fn send(&mut self) {
        let Trial { history, options, topic, .. } = self.trial;
        let Some(id) = history.checker.lock().record_send(self.index) else { return };

        let routing_key = format!("prove.{}", id.publisher);
        let method = BasicPublish {
            exchange: topic.as_bytes(),
            routing_key: routing_key.as_bytes(),
            ..Default::default()
        };

        self.client.publish(
            CHANNEL,
            method,
            NO_PROPERTIES,
            &id.payload(history.trial_id, options.message_bytes),
        );
        self.unconfirmed.push(id);
    }

    fn record(&mut self, confirm: Confirm) {
        let outcome = if confirm.is_ack { Outcome::Confirmed { offset: None } } else { Outcome::Refused };

        for id in self.unconfirmed.resolve(confirm) {
            self.trial.history.record_outcome(id, outcome);
        }
    }
}
