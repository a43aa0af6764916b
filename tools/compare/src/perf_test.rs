//! `compare perf-test`: measures the AMQP brokers with PerfTest, RabbitMQ's own load generator.

use crate::brokers::{Broker, Cluster, Paths};
use crate::measure::command_line;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use tokio::process::Command;

/// The brokers that sync each message and speak AMQP.
pub(crate) const BROKERS: [Broker; 2] = [Broker::QuorateAmqp, Broker::RabbitmqQuorum];

/// One publisher with 1,000 unconfirmed messages, and one consumer. The time includes the warm-up of the JVM.
const ARGUMENTS: &str =
    "--quorum-queue --queue perf-test --size 256 --confirm 1000 --qos 1000 --multi-ack-every 100 --time 20";

/// The options of the subcommand.
#[derive(Debug, clap::Args)]
pub(crate) struct Plan {
    /// Directory with the JAR files of com.rabbitmq:perf-test and its dependencies.
    #[arg(long, value_name = "DIRECTORY")]
    jars: PathBuf,
}

/// The result of one run of PerfTest.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PerfTestResult {
    /// The command-line arguments of `compare`.
    pub(crate) command: String,
    pub(crate) broker: Broker,
    pub(crate) received_per_second: f64,
}

/// Runs PerfTest against the node that leads the queue. Returns `None` if the broker is not installed.
pub(crate) async fn measure(broker: Broker, plan: &Plan, paths: &Paths) -> Result<Option<PerfTestResult>> {
    let Some(cluster) = Cluster::start(broker, paths, "perf-test").await? else { return Ok(None) };
    let addresses = cluster.amqp_addresses_from_leader().await?;
    let leader = addresses.first().context("the cluster has no node")?;

    let output = Command::new("java")
        .arg("-cp")
        .arg(plan.jars.join("*"))
        .args(["com.rabbitmq.perf.PerfTest", "--uri", &format!("amqp://{leader}")])
        .args(ARGUMENTS.split(' '))
        .kill_on_drop(true)
        .output()
        .await
        .context("running java")?;
    cluster.stop().await?;

    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    let received_per_second =
        receiving_rate(&text).with_context(|| format!("PerfTest printed no rate:\n{text}"))?;
    Ok(Some(PerfTestResult { command: command_line(), broker, received_per_second }))
}

/// Reads the number in `receiving rate avg: 1234 msg/s`.
fn receiving_rate(output: &str) -> Option<f64> {
    let (_, rest) = output.split_once("receiving rate avg:")?;
    rest.split_whitespace().next()?.parse().ok()
}
