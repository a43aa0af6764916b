//! `compare everyday`: measures the AMQP brokers with workloads that applications have, and that benchmarks usually lack.

mod application;

use crate::brokers::{Broker, Cluster, Paths};
use crate::measure::command_line;
use anyhow::{Context, Result};
use application::Application;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// RabbitMQ needs less than a minute for a backlog on two cores.
const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(300);

/// An operation that one client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Operation {
    Trickle,
    PollEmptyQueue,
    RequestAndReply,
    TemporaryQueue,
    ConnectionForEachMessage,
    MixedSizes,
    PlainBacklog,
    OneOfManyBacklogs,
    PriorityBacklog,
}

impl Operation {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Trickle => "publish, deliver and ack, every 50 ms",
            Self::PollEmptyQueue => "poll an empty queue",
            Self::RequestAndReply => "request and direct reply",
            Self::TemporaryQueue => "declare, bind and delete an exclusive queue",
            Self::ConnectionForEachMessage => "connect, declare, publish and close",
            Self::MixedSizes => "publish, deliver and ack 100 messages of 100 B to 1 MB",
            Self::PlainBacklog => "take 4 KiB from a backlog",
            Self::OneOfManyBacklogs => "take 4 KiB from one of 20 interleaved backlogs",
            Self::PriorityBacklog => {
                "take 4 KiB from a classic queue with 10 priorities, which RabbitMQ does not replicate"
            }
        }
    }
}

/// The average costs of one operation in one round.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EverydayResult {
    /// The command-line arguments of `compare`.
    pub(crate) command: String,
    pub(crate) broker: Broker,
    pub(crate) operation: Operation,
    /// The time for which the client has waited.
    pub(crate) elapsed_us: f64,
    pub(crate) node_cpu_us: f64,
    pub(crate) read_bytes: f64,
}

/// Repeats each operation for at most `duration`. Returns no result if the broker is not installed.
pub(crate) async fn measure(
    broker: Broker,
    duration: Duration,
    paths: &Paths,
) -> Result<Vec<EverydayResult>> {
    let mut results = Vec::new();
    let Some(cluster) = Cluster::start(broker, paths, "everyday").await? else { return Ok(results) };

    for &operation in clap::ValueEnum::value_variants() {
        let measuring = timeout(WORKLOAD_TIMEOUT, Box::pin(repeat(&cluster, operation, duration)));
        results.push(measuring.await.context(operation.title())?.context(operation.title())?);
    }
    cluster.stop().await?;
    Ok(results)
}

async fn repeat(cluster: &Cluster, operation: Operation, duration: Duration) -> Result<EverydayResult> {
    let mut application = Application::prepare(cluster.amqp_target().await?, operation).await?;
    let before = cluster.total_usage()?;
    let deadline = Instant::now() + duration;
    let mut elapsed = Duration::ZERO;
    let mut count = 0.0;

    while Instant::now() < deadline && application.has_work() {
        elapsed += application.run_once().await?;
        count += 1.0;
    }
    let used = cluster.total_usage()? - before;
    application.close().await?;

    Ok(EverydayResult {
        command: command_line(),
        broker: cluster.broker,
        operation,
        elapsed_us: elapsed.as_secs_f64() * 1e6 / count,
        node_cpu_us: used.cpu_seconds * 1e6 / count,
        read_bytes: used.syscall_read_bytes / count,
    })
}
