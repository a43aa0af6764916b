//! A connection that publishes over AMQP 1.0.
//!
//! A destination gets a link of its own, as in a typical application. A session has at most 256 links, so further destinations share an
//! anonymous link.

use super::Connection;
use crate::targets::amqp::producer::{Destination, OutcomeSender, Publish, Publisher};
use anyhow::{Context, Result, anyhow, bail};
use quorate_amqp10::client::{Event, LinkHandle, Message, Verdict};
use quorate_amqp10::codec::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

const DESTINATION_LINKS_MAX: usize = 200;

pub(super) struct Amqp10Publisher {
    connection: Connection,
    links: BTreeMap<Arc<Destination>, LinkHandle>,
    anonymous: LinkHandle,
    /// By the numbers of their messages.
    unconfirmed: BTreeMap<u64, OutcomeSender>,
}

impl Amqp10Publisher {
    pub(super) async fn new(mut connection: Connection) -> Result<Self> {
        let anonymous = connection.attach_sender(None).await?;

        Ok(Self { connection, links: BTreeMap::new(), anonymous, unconfirmed: BTreeMap::new() })
    }
}

impl Publisher for Amqp10Publisher {
    async fn publish(&mut self, Publish { destination, body, outcome }: Publish) -> Result<()> {
        if self.links.len() < DESTINATION_LINKS_MAX && !self.links.contains_key(&destination) {
            let link = self.connection.attach_sender(Some(&address_of(&destination))).await?;
            self.links.insert(Arc::clone(&destination), link);
        }

        let mut message = Message::new(&body);
        let number = match self.links.get(&destination) {
            Some(link) => self.connection.send(*link, message.encode()),
            None => {
                let address = address_of(&destination);
                message.properties.to = Value::string(&address);
                self.connection.send(self.anonymous, message.encode())
            }
        };

        self.unconfirmed.insert(number, outcome);
        Ok(())
    }

    async fn report_outcomes(&mut self) -> Result<usize> {
        let (number, result) = match self.connection.next_event().await? {
            Event::Outcome { number, verdict: Verdict::Accepted } => (number, Ok(())),
            Event::Outcome { number, verdict } => (number, Err(anyhow!("the broker answered {verdict:?}"))),
            other => bail!("expected an outcome, got {other:?}"),
        };

        let outcome = self.unconfirmed.remove(&number).context("an outcome for an unknown message")?;
        let _ = outcome.send(result);
        Ok(1)
    }

    fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    fn into_unconfirmed(self) -> impl Iterator<Item = OutcomeSender> {
        self.unconfirmed.into_values()
    }

    async fn close(self) -> Result<()> {
        Ok(self.connection.close().await?)
    }
}

/// The names of a load need no percent-encoding.
fn address_of(destination: &Destination) -> String {
    format!("/exchanges/{}/{}", destination.exchange, destination.routing_key)
}
