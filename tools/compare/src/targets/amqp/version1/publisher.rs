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
use std::iter;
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
        let first = self.connection.next_event().await?;
        let waiting_before = self.unconfirmed.len();

        // One disposition has the outcomes of many messages.
        for event in iter::once(first).chain(iter::from_fn(|| self.connection.try_next_event())) {
            let Event::Outcome { number, verdict } = event else {
                bail!("expected an outcome, got {event:?}")
            };
            let outcome = self.unconfirmed.remove(&number).context("an outcome for an unknown message")?;

            let _ = outcome.send(match verdict {
                Verdict::Accepted => Ok(()),
                _ => Err(anyhow!("the broker answered {verdict:?}")),
            });
        }
        Ok(waiting_before - self.unconfirmed.len())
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
