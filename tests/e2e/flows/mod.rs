//! Traffic that continues while nodes are killed and restarted.
//!
//! A *flow* publishes numbers through one node in one protocol, into a topic of its own. A queue with the
//! topic's name has no consumer, so it shows at the end which messages were stored, and how often.

mod endpoint;
mod ledger;
mod sender;

pub use endpoint::{Endpoint, Protocol};
pub use ledger::Ledger;

use crate::harness::{Cluster, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{Client, PeekOptions, PeekedMessage, Settings, v1};
use quorate_types::mqtt::TOPIC;
use sender::Sender;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The pause after each message and each failed connection. Faster flows would overload unoptimised nodes on two cores.
pub const PAUSE: Duration = Duration::from_millis(200);

/// A running publisher. It ends when this value is dropped.
pub struct Flow {
    pub name: String,
    ledger: watch::Receiver<Ledger>,
    task: JoinHandle<Ledger>,
}

impl Flow {
    /// Creates the topic and the queue of a flow that has not started, and returns their name.
    pub async fn declare(cluster: &Cluster, endpoint: &Endpoint) -> Result<String> {
        let name = endpoint.name();
        let client = cluster.client(0)?.vhost(&endpoint.vhost);
        client.create_topic(&name, Settings::new()).await?;
        client.create_queue(&name, Settings::new(), &[(&name, "#")]).await?;

        if endpoint.protocol == Protocol::Mqtt {
            // The first connection creates the topic of MQTT.
            endpoint.connect_mqtt(Default::default()).await?.disconnect().await?;
            client.bind_topic(TOPIC, &name, &name).await?;
        }
        Ok(name)
    }

    /// Starts a flow that was declared.
    pub fn start(endpoint: Endpoint) -> Self {
        let (progress, ledger) = watch::channel(Ledger::default());

        Self { name: endpoint.name(), ledger, task: tokio::spawn(publish(endpoint, progress)) }
    }

    /// Waits until the flow has received `count` further confirms.
    pub async fn wait_for_confirms(&self, count: u64) -> Result<()> {
        let goal = self.ledger.borrow().confirmed() + count;

        wait_until(&format!("confirms in the flow {}", self.name), async || {
            let confirmed = self.ledger.borrow().confirmed();
            ensure!(confirmed >= goal, "it has {confirmed} of {goal}");
            Ok(())
        })
        .await
    }

    /// Waits for the outcome of the current message, and ends the flow.
    pub async fn stop(self) -> Result<Ledger> {
        drop(self.ledger);
        Ok(self.task.await?)
    }
}

async fn publish(endpoint: Endpoint, progress: watch::Sender<Ledger>) -> Ledger {
    let mut connection = None;

    while !progress.is_closed() {
        if connection.is_none() {
            connection = Sender::connect(&endpoint).await.ok();
        }

        if let Some(sender) = &mut connection {
            let number = progress.borrow().next_number();
            let is_confirmed = sender.publish(number).await.is_ok();
            progress.send_modify(|ledger| ledger.record(is_confirmed));

            if !is_confirmed {
                connection = None;
            }
        }
        sleep(PAUSE).await;
    }

    progress.borrow().clone()
}

/// Lists all messages of a queue in these states, without consuming them.
pub async fn peek_all(client: &Client, queue: &str, states: &[v1::PeekState]) -> Result<Vec<PeekedMessage>> {
    let mut messages = Vec::new();
    let mut next_position = Some(0);

    while let Some(position) = next_position {
        let options = PeekOptions { position, limit: 1_000, states: states.to_vec(), linearizable: true };
        let page = client.peek(queue, options).await?;

        messages.extend(page.messages);
        next_position = page.next_position;
    }
    Ok(messages)
}

/// The numbers of a flow that a queue holds, in order.
pub async fn stored_numbers(client: &Client, queue: &str) -> Result<Vec<u64>> {
    let messages = peek_all(client, queue, &[]).await?;

    messages.iter().map(|peeked| parse_number(&peeked.stored.message.payload)).collect()
}

pub fn parse_number(payload: &[u8]) -> Result<u64> {
    std::str::from_utf8(payload)?.parse().with_context(|| format!("{payload:?} is not a number"))
}
