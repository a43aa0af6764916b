//! The clients that run during the whole upgrade, and the check of what they have sent and received.

mod consumer;
mod counts;
mod receiver;

use super::binaries::Binaries;
use super::flows::{Endpoint, Flow, Protocol, stored_numbers};
use super::harness::{Cluster, wait_until};
use super::load::{Load, LoadOptions};
use anyhow::{Context, Result, ensure};
use consumer::Consumer;
use counts::Counts;
use futures::future::try_join_all;
use quorate_client::{Client, Settings, v1};
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// A shovel copies all flows into this virtual host. It needs a checkpoint for that, unlike a shovel within one virtual host.
const COPIES: &str = "copies";
/// The queue from which the shovel takes its messages.
const OUTBOX: &str = "outbox";

/// The next run of `quorate prove` begins when the current one has this much time left. A step rarely takes longer.
const OVERLAP: Duration = Duration::from_secs(15);

/// Shows that a flow works, without slowing the steps down.
const CONFIRMS_PER_STEP: u64 = 2;

/// A flow and its consumer, which uses the same protocol on another node.
struct Pair {
    protocol: Protocol,
    /// The index of the flow's node.
    node: usize,
    flow: Flow,
    consumer: Consumer,
}

/// A pair for each protocol and node, a shovel, and the gRPC clients of `quorate prove` in both versions.
pub(crate) struct Traffic {
    pairs: Vec<Pair>,
    loads: Vec<Load>,
    binaries: Binaries,
    options: LoadOptions,
    addresses: Vec<String>,
    directory: PathBuf,
}

impl Traffic {
    pub(crate) async fn start(cluster: &Cluster, binaries: Binaries, options: LoadOptions) -> Result<Self> {
        let client = cluster.client(0)?;
        create_shovel(&client).await?;

        let mut pairs = Vec::new();
        for protocol in Protocol::ALL {
            for node in 0..cluster.nodes.len() {
                pairs.push(Pair::start(cluster, protocol, node).await?);
            }
        }

        let directory = cluster.directory()?.to_owned();
        Ok(Self { pairs, loads: Vec::new(), binaries, options, addresses: cluster.addresses(), directory })
    }

    /// Starts `quorate prove` unless it will run long enough for another step.
    pub(crate) fn keep_running(&mut self) -> Result<()> {
        if self.loads.last().is_some_and(|load| load.remaining() > OVERLAP) {
            return Ok(());
        }

        // The versions take turns, because both together would overload two cores.
        let versions = [("older", &self.binaries.older), ("newer", &self.binaries.newer)];
        let (name, binary) = versions[self.loads.len() % versions.len()];

        self.loads.push(Load::start(name, binary, &self.addresses, self.options, &self.directory)?);
        Ok(())
    }

    /// Waits until the flows of all running nodes have received further confirms.
    pub(crate) async fn wait_for_confirms(&self, cluster: &Cluster) -> Result<()> {
        let running = self.pairs.iter().filter(|pair| cluster.nodes[pair.node].is_running());

        try_join_all(running.map(|pair| pair.flow.wait_for_confirms(CONFIRMS_PER_STEP))).await.map(drop)
    }

    /// Ends the traffic after a failure.
    pub(crate) async fn interrupt(self) {
        for load in self.loads {
            load.interrupt().await;
        }
    }

    /// Ends the traffic, and fails if a message was lost or stored twice. Returns the lines of a summary.
    pub(crate) async fn finish(self, cluster: &Cluster) -> Result<Vec<String>> {
        let client = cluster.client(0)?;
        let mut totals = Protocol::ALL.map(|_| Counts::default());

        for pair in self.pairs {
            let name = pair.flow.name.clone();
            let total = &mut totals[pair.protocol as usize];
            pair.finish(&client, total).await.with_context(|| format!("the flow {name}"))?;
        }

        let totals = Protocol::ALL.iter().zip(totals);
        let mut summary = Vec::from_iter(totals.map(|(protocol, total)| format!("{protocol:?}: {total}")));

        for load in self.loads {
            let report = load.finish().await?;
            report.check()?;
            summary.push(report.summary()?);
        }
        Ok(summary)
    }
}

impl Pair {
    async fn start(cluster: &Cluster, protocol: Protocol, node: usize) -> Result<Self> {
        let endpoint = |index: usize| Endpoint::new(protocol, &cluster.nodes[index], "guest", "guest");
        let name = Flow::declare(cluster, &endpoint(node)).await?;

        Flow::declare(cluster, &endpoint(node).in_vhost(COPIES)).await?;
        cluster.client(0)?.bind(&name, OUTBOX, "#").await?;

        let consumer = Consumer::start(cluster, endpoint((node + 1) % cluster.nodes.len()), &name).await?;
        Ok(Self { protocol, node, flow: Flow::start(endpoint(node)), consumer })
    }

    /// Compares the confirms with the stored messages, and those with the deliveries and the shovel's copies.
    async fn finish(self, client: &Client, total: &mut Counts) -> Result<()> {
        let name = self.flow.name.clone();
        let ledger = self.flow.stop().await?;

        let stored = stored_numbers(client, &name).await?;
        ledger.check(&stored)?;
        let deliveries = self.consumer.finish(client, &stored).await?;

        let copies = wait_until("the shovel to catch up", async || {
            let copies = stored_numbers(&client.vhost(COPIES), &name).await?;
            ensure!(copies.last() == stored.last(), "it is at {:?} of {:?}", copies.last(), stored.last());
            Ok(copies)
        })
        .await?;
        ensure!(copies == stored, "the shovel has made {copies:?} of {stored:?}");

        total.confirmed += ledger.confirmed();
        total.unknown += ledger.unknown();
        total.stored += stored.len() as u64;
        total.deliveries += deliveries;
        total.copies += copies.len() as u64;
        Ok(())
    }
}

/// Without a `dest-exchange`, the shovel publishes each message to the topic with the name of its original one.
async fn create_shovel(client: &Client) -> Result<()> {
    client.create_vhost(COPIES).await?;
    client.create_queue(OUTBOX, Settings::new(), &[]).await?;

    let key = v1::LinkKey { component: "shovel".to_owned(), name: COPIES.to_owned() };
    let definition = json!({
        "src-uri": "amqp://",
        "src-queue": OUTBOX,
        "dest-uri": format!("amqp:///{COPIES}"),
        "reconnect-delay": 1,
    });
    client.put_link(&key, &definition.to_string(), None).await?;
    Ok(())
}
