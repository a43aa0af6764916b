//! Waits until a queue has no consumer, so that a trial (one run of `quorate prove`) never attaches two at once.
//!
//! A consumer that closed while its node was down stays attached until the cluster notices. Until then its messages are
//! not redelivered, and a new consumer would receive later messages first. That is correct, but the trial could then no
//! longer check the order. A consumer that only lost its node reattaches with the same identity, and must receive all
//! messages in order.

use crate::cluster::Cluster;
use crate::error::ProveError;
use crate::trial::Trial;
use quorate_client::{CallError, Client, ReadFrom, ReadOptions};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Time between two rounds of queries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time to wait for one node before the next one is asked.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks that a queue has no consumer. Has a separate client for each node.
#[derive(Clone, Debug)]
pub(crate) struct ExclusivityCheck {
    nodes: Vec<Client>,
    topic: String,
}

impl ExclusivityCheck {
    pub(crate) fn new(Trial { cluster, topic, .. }: &Trial) -> Result<Self, ProveError> {
        let only = |node: &String| Cluster { nodes: vec![node.clone()], ..cluster.clone() };
        let nodes = cluster.nodes.iter().map(|node| only(node).client(0));
        Ok(Self { nodes: nodes.collect::<Result<_, _>>()?, topic: topic.clone() })
    }

    /// Waits until a node with an up-to-date replica reports that no consumer is attached.
    pub(crate) async fn wait(&self, queue: &str) {
        loop {
            for node in &self.nodes {
                if let Ok(Ok(true)) = timeout(NODE_TIMEOUT, self.has_no_consumer(node, queue)).await {
                    return;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn has_no_consumer(&self, node: &Client, queue: &str) -> Result<bool, CallError> {
        // A linearizable read makes the replica catch up first. A lagging replica would give an outdated answer.
        let newest = ReadOptions { from: ReadFrom::Newest(1), limit: Some(1), linearizable: true, key: None };
        node.read(&self.topic, newest).next().await.transpose()?;
        let queue = node.describe_queue(queue).await?;
        Ok(queue.stats().consumers == 0 && queue.counters().leased == 0)
    }
}
