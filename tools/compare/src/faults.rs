//! Cluster operations, mainly for the failover benchmark: finding the leader, restarting a node and waiting for
//! recovery.

use crate::brokers::{Broker, Cluster, READY_TIMEOUT};
use crate::peers::nats_leader;
use anyhow::{Context, Result, bail};
use quorate_client::{Client, ClientOptions};
use quorate_processes::Process;
use std::time::Duration;

/// How long a cluster may take to recover. Next to two busy nodes, a RabbitMQ node needs a minute to restart and
/// another minute to recover its queues.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);

/// The Raft group of the virtual host `/`.
const GROUP: u64 = 1;

impl Cluster {
    /// Returns the process of the node with the given index.
    pub(crate) fn node(&mut self, index: usize) -> Result<&mut Process> {
        let peer = self.processes.get_mut(index);
        let quorate_node = self.quorate.as_mut().and_then(|quorate| quorate.node_mut(index));
        quorate_node.map(|node| &mut **node).or(peer).with_context(|| format!("node {index} does not exist"))
    }

    /// Restarts a node that was killed.
    pub(crate) fn restart_node(&mut self, index: usize) -> Result<()> {
        match &mut self.quorate {
            Some(quorate) => Ok(quorate.start(index)?),
            None => Ok(self.node(index)?.start()?),
        }
    }

    /// Waits until all nodes have rejoined and the topic has a leader. Returns the leader's index, starting at 0.
    /// `queue` is used only for RabbitMQ.
    pub(crate) async fn wait_recovered(&mut self, topic: &str, queue: &str) -> Result<usize> {
        if let Some(quorate) = &mut self.quorate {
            quorate.wait_ready(READY_TIMEOUT, |_, _| {}).await?;
        }
        let find_leader = async |cluster: &Self| {
            if let Some(rabbitmq) = &cluster.rabbitmq {
                // rabbitmqctl waits for the other nodes, but fails if the node that it queries is down.
                rabbitmq.wait_formed().await?;
            }
            cluster.leader(topic, queue).await
        };
        self.wait_until(RECOVERY_TIMEOUT, "the cluster did not recover", find_leader).await
    }

    /// Returns the index, starting at 0, of the node that leads the JetStream stream `topic` or the RabbitMQ queue
    /// `queue`. For Quorate, both are ignored, and the leader is that of the default virtual host.
    pub(crate) async fn leader(&self, topic: &str, queue: &str) -> Result<usize> {
        match self.broker {
            Broker::Quorate
            | Broker::QuorateFollower
            | Broker::QuorateBaseline
            | Broker::QuorateAmqp
            | Broker::QuorateAmqp10 => quorate_leader(&self.addresses).await,
            Broker::JetstreamAlways | Broker::Jetstream => nats_leader(&self.addresses, topic).await,
            Broker::RabbitmqQuorum | Broker::RabbitmqAmqp10 | Broker::RabbitmqStream => {
                let rabbitmq = self.rabbitmq.as_ref().context("the cluster has no rabbitmqctl")?;
                rabbitmq.leader(queue).await
            }
            Broker::Floor
            | Broker::FloorKeeping
            | Broker::Lavinmq
            | Broker::RabbitmqClassic
            | Broker::Mosquitto => {
                bail!("the leader of {} cannot be looked up", self.broker.title())
            }
        }
    }
}

async fn quorate_leader(addresses: &[String]) -> Result<usize> {
    let status = Client::connect(addresses, ClientOptions::default()).await?.status().await?;
    let group = status.groups.iter().find(|group| group.id == GROUP && group.leader != 0);
    // Nodes are numbered from 1.
    Ok(usize::try_from(group.context("the virtual host has no leader")?.leader)?.saturating_sub(1))
}
