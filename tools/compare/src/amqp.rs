//! The AMQP benchmark: compares Quorate's AMQP port with its gRPC port and with RabbitMQ's quorum queue. It measures
//! confirmed publishes, the memory of idle connections, and how fast temporary queues are created and deleted.

use crate::brokers::{Broker, Cluster, Paths};
use crate::measure::{command_line, measure_workload};
use crate::targets::{Amqp, CHANNEL, Connection};
use crate::workloads;
use anyhow::{Context, Result};
use quorate_amqp::codec::method::{QueueDeclare, QueueDelete};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The brokers that this benchmark supports.
pub(crate) const BROKERS: [Broker; 3] = [Broker::Quorate, Broker::QuorateAmqp, Broker::RabbitmqQuorum];

/// The workload with which confirmed publishes are measured.
const WORKLOAD: &str = "w1024";

/// The number of idle connections. Together they must use much more memory than the nodes' usage varies.
const IDLE_CONNECTIONS: u32 = 1_000;

/// The number of connections that are opened before memory is measured, so that one-time allocations do not count.
const WARM_UP_CONNECTIONS: u32 = 9;

/// The wait before memory is read, in which the nodes finish their work for the last connection.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The number of connections that create and delete queues at the same time.
const CYCLING_CONNECTIONS: u32 = 64;

/// How long a broker may take for all connections, or for the last cycle. RabbitMQ needs a few seconds.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of one round for one broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AmqpResult {
    pub(crate) command: String,
    pub(crate) broker: Broker,
    /// Confirmed publishes at window 1,024.
    pub(crate) confirms_per_second: f64,
    /// The resident memory that a connection with one channel adds to its node. `None` for gRPC.
    pub(crate) idle_connection_bytes: Option<f64>,
    /// Cycles of declare, bind, consume and delete, on all connections together. `None` for gRPC.
    pub(crate) cycles_per_second: Option<f64>,
}

/// Starts a cluster, runs the benchmark and stops the cluster. Publishing and cycling each take `duration`. Returns
/// `None` if the broker is not installed.
pub(crate) async fn measure(broker: Broker, duration: Duration, paths: &Paths) -> Result<Option<AmqpResult>> {
    let Some(cluster) = Cluster::start(broker, paths, "amqp").await? else { return Ok(None) };

    let result = measure_cluster(&cluster, duration).await;
    cluster.stop().await?;

    result.map(Some)
}

async fn measure_cluster(cluster: &Cluster, duration: Duration) -> Result<AmqpResult> {
    let broker = cluster.broker;
    let target = if broker == Broker::Quorate { None } else { Some(cluster.amqp_target().await?) };

    // Memory comes first. After a load, new connections would reuse memory that the load has freed.
    let mut idle_connection_bytes = None;
    if let Some(target) = &target {
        let bytes = measure_idle_connections(cluster, target).await.context("idle connections")?;
        eprintln!("{}: {bytes:.0} bytes per idle connection", broker.title());
        idle_connection_bytes = Some(bytes);
    }

    let workload = workloads::select(&[WORKLOAD.to_owned()], duration)?.pop().context("no workload")?;
    let measurement = measure_workload(cluster, &workload).await?;
    eprintln!("{}", measurement.summary_line());

    let mut cycles_per_second = None;
    if let Some(target) = &target {
        let rate = measure_cycles(target, duration).await.context("queue cycles")?;
        eprintln!("{}: {rate:.0} queue cycles/s", broker.title());
        cycles_per_second = Some(rate);
    }

    Ok(AmqpResult {
        command: command_line(),
        broker,
        confirms_per_second: measurement.report.publish.messages_per_second,
        idle_connection_bytes,
        cycles_per_second,
    })
}

/// Returns the growth of the nodes' resident memory per idle connection, in bytes.
async fn measure_idle_connections(cluster: &Cluster, target: &Amqp) -> Result<f64> {
    let mut connections = connect_all(target, WARM_UP_CONNECTIONS).await?;
    let before = settled_memory_bytes(cluster).await?;

    connections.extend(connect_all(target, IDLE_CONNECTIONS).await?);
    let after = settled_memory_bytes(cluster).await?;

    for connection in connections {
        connection.close().await?;
    }

    Ok((after - before).max(0.0) / f64::from(IDLE_CONNECTIONS))
}

async fn settled_memory_bytes(cluster: &Cluster) -> Result<f64> {
    sleep(SETTLE_TIME).await;

    Ok(cluster.usages()?.iter().map(|usage| usage.memory_bytes).sum())
}

/// Returns the number of cycles per second of all connections together.
async fn measure_cycles(target: &Amqp, duration: Duration) -> Result<f64> {
    let connections = connect_all(target, CYCLING_CONNECTIONS).await?;

    let started_at = Instant::now();
    let tasks: JoinSet<_> =
        connections.into_iter().map(|connection| cycle_until(connection, started_at + duration)).collect();

    let counts =
        timeout(duration + STEP_TIMEOUT, tasks.join_all()).await.context("a cycle did not finish")?;
    let cycles = counts.into_iter().sum::<Result<u32>>()?;

    Ok(f64::from(cycles) / started_at.elapsed().as_secs_f64())
}

/// Declares, binds, consumes and deletes temporary queues, as an RPC client does. Returns the number of queues.
async fn cycle_until(mut connection: Connection, deadline: Instant) -> Result<u32> {
    let mut cycles = 0;

    while Instant::now() < deadline {
        let declare = QueueDeclare { exclusive: true, auto_delete: true, ..Default::default() };
        let queue = connection.declare_queue(CHANNEL, declare).await?.name;

        connection.bind_queue(CHANNEL, &queue, "amq.direct", &queue).await?;
        connection.consume(CHANNEL, &queue).await?;
        connection.call(CHANNEL, QueueDelete { queue: queue.as_bytes(), ..Default::default() }).await?;

        // Each delete cancels a consumer.
        connection.take_events().for_each(drop);
        cycles += 1;
    }

    Ok(cycles)
}

/// Opens connections with one channel each, spread over the nodes.
async fn connect_all(target: &Amqp, count: u32) -> Result<Vec<Connection>> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    let mut connections = Vec::new();

    for index in 0..count {
        let connection = tokio::time::timeout_at(deadline, target.connect(index)).await;
        connections.push(connection.with_context(|| format!("timed out after {index} connections"))??);
    }

    Ok(connections)
}
