//! `compare ordinary`: measures clients that use classic queues, send each message by itself, and wait for most answers.

mod client;
mod workloads;

pub(crate) use workloads::{WORKLOADS, Workload};

use crate::brokers::{Broker, Cluster, Paths};
use crate::measure::command_line;
use anyhow::{Context, Result};
use client::Client;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::timeout;
use workloads::Protocol;

/// The longest time for filling a backlog, and for deleting it.
const PREPARATION_TIMEOUT: Duration = Duration::from_secs(120);

/// The options of the subcommand.
#[derive(Debug, clap::Args)]
pub(crate) struct Plan {
    /// Measure only Quorate.
    #[arg(long)]
    no_peers: bool,
    /// Names of the workloads to run. Default: all.
    workloads: Vec<String>,
}

/// The result of one workload against one broker in one round.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OrdinaryResult {
    /// The command-line arguments of `compare`.
    pub(crate) command: String,
    pub(crate) broker: Broker,
    pub(crate) workload: String,
    pub(crate) per_second: f64,
    /// CPU time of all nodes for one operation.
    pub(crate) node_cpu_us: f64,
}

/// The selected workloads, and the client that runs them.
pub(crate) struct Benchmark<'a> {
    pub(crate) brokers: Vec<Broker>,
    workloads: Vec<&'static Workload>,
    client: Client,
    duration: Duration,
    paths: &'a Paths,
}

impl<'a> Benchmark<'a> {
    pub(crate) async fn prepare(plan: &Plan, duration: Duration, paths: &'a Paths) -> Result<Self> {
        let mut brokers = vec![Broker::Quorate, Broker::QuorateFollower];
        if paths.against.is_some() {
            brokers.push(Broker::QuorateBaseline);
        }
        if !plan.no_peers {
            brokers.extend([Broker::Lavinmq, Broker::RabbitmqClassic, Broker::Mosquitto]);
        }

        let workloads = workloads::select(&plan.workloads)?;
        Ok(Self { brokers, workloads, client: Client::build(paths).await?, duration, paths })
    }

    /// Starts a broker, runs the workloads whose protocol it speaks, and stops it. Returns no result if it is not installed.
    pub(crate) async fn measure(&self, broker: Broker) -> Result<Vec<OrdinaryResult>> {
        let mut results = Vec::new();
        let workloads =
            Vec::from_iter(self.workloads.iter().filter(|workload| speaks(broker, workload.protocol)));
        if workloads.is_empty() {
            return Ok(results);
        }
        let Some(cluster) = Cluster::start(broker, self.paths, "ordinary").await? else { return Ok(results) };

        for workload in workloads {
            let address = address_for(&cluster, workload.protocol).await?;
            let run = self.client.run(workload, &cluster, &address, self.duration);
            let measured = timeout(self.duration + PREPARATION_TIMEOUT, run).await;
            let measured = measured.context(workload.name)?.context(workload.name)?;

            let per_second = measured.operations / measured.elapsed.as_secs_f64();
            let node_cpu_us = measured.node_cpu_seconds * 1e6 / measured.operations;
            eprintln!(
                "{}, {}: {per_second:.0}/s, {node_cpu_us:.1} µs of node CPU",
                broker.title(),
                workload.name
            );

            let workload = workload.name.to_owned();
            results.push(OrdinaryResult {
                command: command_line(),
                broker,
                workload,
                per_second,
                node_cpu_us,
            });
        }
        cluster.stop().await?;
        Ok(results)
    }
}

fn speaks(broker: Broker, protocol: Protocol) -> bool {
    match broker {
        Broker::Mosquitto => protocol == Protocol::Mqtt,
        Broker::RabbitmqClassic => protocol == Protocol::Amqp,
        _ => true,
    }
}

/// The first node of a peer is its leader, or has the queues that are declared through it.
async fn address_for(cluster: &Cluster, protocol: Protocol) -> Result<String> {
    let node = match cluster.broker {
        Broker::Quorate | Broker::QuorateBaseline => cluster.leader("", "").await?,
        Broker::QuorateFollower => cluster.leader("", "").await? + 1,
        _ => 0,
    };
    let addresses = match protocol {
        Protocol::Amqp => cluster.amqp_addresses(),
        Protocol::Mqtt => cluster.mqtt_addresses.clone(),
    };

    addresses.into_iter().cycle().nth(node).context("the cluster has no node")
}
