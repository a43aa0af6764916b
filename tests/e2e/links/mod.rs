//! Tests shovels with real nodes.

mod changes;
mod faults;
mod mixed_sizes;
pub mod proxy;
mod two_clusters;

use crate::harness::{Cluster, WAIT_TIMEOUT, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_amqp::client::{self as amqp, ConnectOptions, Event, Message};
use quorate_amqp::codec::TableBuilder;
use quorate_amqp::codec::method::{BasicAck, BasicPublish, QueueDeclare, TxCommit, TxSelect};
use quorate_client::{Client, v1};
use serde_json::{Value as Json, json};
use std::ops::Range;
use tokio::net::TcpStream;
use tokio::time::timeout;

const ALLOW_LOOPBACK: &str = "--links-allow=127.0.0.1:*";
const CHANNEL: u16 = 1;
const NO_PROPERTIES: &[u8] = &[0, 0];

/// An AMQP application, whose channel has transactions.
struct Application(amqp::Client<TcpStream>);

impl Application {
    async fn connect(cluster: &Cluster, options: ConnectOptions<'_>) -> Result<Self> {
        let node = cluster.nodes.iter().find(|node| node.is_running()).context("no node runs")?;
        let mut client =
            amqp::Client::connect(TcpStream::connect(node.amqp_address()).await?, options).await?;

        client.open_channel(CHANNEL).await?;
        client.call(CHANNEL, TxSelect {}).await?;
        Ok(Self(client))
    }

    async fn declare(&mut self, queue: &str, arguments: Json) -> Result<()> {
        let arguments = TableBuilder::from_json(arguments.as_object().context("not an object")?);
        let method = QueueDeclare {
            queue: queue.as_bytes(),
            durable: true,
            arguments: arguments.table(),
            ..Default::default()
        };

        Ok(self.0.call(CHANNEL, method).await?)
    }

    /// Publishes messages whose bodies are these numbers.
    async fn publish(&mut self, exchange: &str, key: &str, numbers: Range<u64>) -> Result<()> {
        let method =
            BasicPublish { exchange: exchange.as_bytes(), routing_key: key.as_bytes(), ..Default::default() };

        for number in numbers.clone() {
            self.0.publish(CHANNEL, method, NO_PROPERTIES, &number.to_string().into());
            if number % 5_000 == 0 || number + 1 == numbers.end {
                self.0.call(CHANNEL, TxCommit {}).await?;
            }
        }
        Ok(())
    }

    async fn next_delivery(&mut self) -> Result<amqp::Delivery> {
        loop {
            if let Event::Delivery(delivery) = timeout(WAIT_TIMEOUT, self.0.next_event()).await?? {
                return Ok(delivery);
            }
        }
    }

    /// Consumes messages, which must have these numbers. Returns the last one.
    async fn expect(&mut self, queue: &str, numbers: Range<u64>) -> Result<Message> {
        self.0.consume(CHANNEL, queue).await?;
        let mut last = Message::default();

        for number in numbers.clone() {
            let delivery = self.next_delivery().await?;
            ensure!(delivery.message.body == number.to_string(), "expected {number}: {delivery:?}");

            if number % 5_000 == 0 || number + 1 == numbers.end {
                self.0.send(CHANNEL, BasicAck { delivery_tag: delivery.tag, multiple: true });
                self.0.call(CHANNEL, TxCommit {}).await?;
            }
            last = delivery.message;
        }
        Ok(last)
    }
}

async fn start_cluster(nodes: usize) -> Result<Cluster> {
    let mut cluster = Cluster::new(nodes)?;
    for node in &mut cluster.nodes {
        node.arguments.push(ALLOW_LOOPBACK.to_owned());
        node.start()?;
    }

    cluster.wait_ready().await?;
    Ok(cluster)
}

fn key(name: &str) -> v1::LinkKey {
    v1::LinkKey { component: "shovel".to_owned(), name: name.to_owned() }
}

/// Stores a shovel. Its ends are local unless `definition` has other URIs.
async fn put(client: &Client, name: &str, mut definition: Json) -> Result<()> {
    for uri in ["src-uri", "dest-uri"] {
        definition.as_object_mut().context("not an object")?.entry(uri).or_insert(json!("amqp://"));
    }

    client.put_link(&key(name), &definition.to_string(), None).await?;
    Ok(())
}

async fn wait_for_link(
    client: &Client,
    name: &str,
    is_expected: impl Fn(&v1::Link) -> bool,
) -> Result<v1::Link> {
    wait_until(&format!("the state of the link {name}"), async || {
        let link = client.describe_link(&key(name)).await?.link.unwrap_or_default();
        ensure!(is_expected(&link), "{link:?}");
        Ok(link)
    })
    .await
}

/// Waits until a link is blocked for a reason that contains `text`.
async fn wait_for_block(client: &Client, name: &str, text: &str) -> Result<v1::Link> {
    wait_for_link(client, name, |link| {
        link.state() == v1::LinkState::Blocked && format!("{:?}", link.error).contains(text)
    })
    .await
}

/// Waits until a queue holds this many messages.
async fn wait_for_length(cluster: &Cluster, queue: &str, length: u64) -> Result<()> {
    wait_until(&format!("{length} messages in {queue}"), async || {
        let counters = cluster.counters(queue).await?;
        ensure!(counters.ready + counters.leased == length, "{counters:?}");
        Ok(())
    })
    .await
}
