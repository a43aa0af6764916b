//! Runs one round of the comparison: starts the brokers, measures each workload with its resource usage, and stops the
//! brokers. The *floor*, one of the brokers, is a minimal replicated log that serves as a baseline.

use crate::brokers::{Binaries, Broker, Cluster};
use crate::disk;
use crate::results::{Costs, Measurement};
use crate::workloads::{ConsumerPlacement, Workload};
use anyhow::{Context, Result};
use quorate_bench::{Floor, JetStream, Quorate, RabbitMq, RabbitMqKind, Report, Target, run};
use quorate_client::{Client, ClientOptions};
use quorate_processes::{Usage, usage};
use std::path::Path;
use std::time::Duration;

/// The pause between two workloads, in which the data of the first is written back to disk.
const WRITEBACK_PAUSE: Duration = Duration::from_secs(1);

/// Starts the brokers, measures all of them under the first workload, then under the next, and finally stops them. The order
/// of `brokers` is the order within each workload.
pub(crate) async fn run_round(
    brokers: &[Broker],
    binaries: &Binaries,
    data_root: &Path,
    workloads: &[Workload],
    mut on_measurement: impl FnMut(Measurement),
) -> Result<()> {
    let mut clusters = Vec::new();
    for &broker in brokers {
        let supported = supported(broker, workloads);
        if supported.is_empty() {
            continue;
        }
        let dir = tempfile::Builder::new().prefix("quorate-compare-").tempdir_in(data_root)?;
        if let Some(cluster) = Cluster::start(broker, binaries, dir.path()).await? {
            clusters.push((cluster, supported, dir));
        }
    }
    for workload in workloads {
        for (cluster, supported, dir) in &clusters {
            if !supported.contains(&workload.name) {
                continue;
            }
            match measure_workload(cluster, workload, dir.path()).await {
                Ok(measurement) => on_measurement(measurement),
                // The measurements of the other workloads and brokers are still useful.
                Err(error) => eprintln!("FAILED: {}, {}: {error:#}", cluster.broker.title(), workload.name),
            }
            tokio::time::sleep(WRITEBACK_PAUSE).await;
        }
    }
    for (cluster, _, _dir) in clusters {
        cluster.stop().await?;
    }
    Ok(())
}

/// Returns the names of the workloads that a broker supports, and prints why the others are skipped.
fn supported(broker: Broker, workloads: &[Workload]) -> Vec<&'static str> {
    let mut names = Vec::new();
    for workload in workloads {
        match unsupported_reason(broker, workload) {
            None => names.push(workload.name),
            Some(why) => eprintln!("SKIPPED: {}, {}: {why}", broker.title(), workload.name),
        }
    }
    names
}

/// Returns the reason why a broker does not support a workload, or `None` if it does.
fn unsupported_reason(broker: Broker, workload: &Workload) -> Option<&'static str> {
    match broker {
        Broker::FloorKeeping => Some("this floor is used only for backlogs"),
        Broker::Floor if workload.load.consumers > 0 => Some("the floor has no consumers"),
        Broker::RabbitmqStream if workload.load.consumers > 1 => {
            Some("the readers of a stream do not share its messages")
        }
        Broker::Quorate | Broker::QuorateBaseline => None,
        _ if workload.consumer_placement != ConsumerPlacement::Anywhere => {
            Some("consumer placement is measured only for Quorate")
        }
        _ => None,
    }
}

async fn measure_workload(cluster: &Cluster, workload: &Workload, dir: &Path) -> Result<Measurement> {
    let broker = cluster.broker;
    let leader = match workload.consumer_placement {
        ConsumerPlacement::Anywhere => None,
        _ => Some(cluster.leader("", "").await?),
    };
    let (meter, addresses) = (Meter { cluster, dir, leader }, cluster.addresses.clone());
    let measured = match broker {
        Broker::Quorate | Broker::QuorateBaseline => {
            let clients = connect_clients(&addresses, workload).await?;
            let target = Quorate::new(clients).with_retention();
            let target =
                target.consumers(consumer_clients(cluster, workload.consumer_placement, leader).await?);
            run_load(&target, workload, &meter).await
        }
        Broker::Floor | Broker::FloorKeeping => {
            run_load(&Floor::new(addresses.first().cloned().unwrap_or_default()), workload, &meter).await
        }
        Broker::JetstreamAlways | Broker::Jetstream => {
            run_load(&JetStream::new(addresses).publishing_to_leader(), workload, &meter).await
        }
        Broker::RabbitmqQuorum => {
            run_load(&RabbitMq::new(addresses, RabbitMqKind::Quorum), workload, &meter).await
        }
        Broker::RabbitmqStream => {
            run_load(&RabbitMq::new(addresses, RabbitMqKind::Stream), workload, &meter).await
        }
    };
    let (report, costs) = measured.with_context(|| format!("workload {}", workload.name))?;
    Ok(Measurement { command: command_line(), broker, workload: workload.name.to_owned(), report, costs })
}

/// Measures the CPU time, memory and I/O that a load uses.
struct Meter<'a> {
    cluster: &'a Cluster,
    dir: &'a Path,
    /// The leader's index. Set only for workloads that place consumers relative to the leader.
    leader: Option<usize>,
}

/// Cumulative usage: of the nodes, of this process including the nodes, and the bytes that the leader has written to
/// files and sockets.
type Reading = (Usage, Usage, Option<f64>);

impl Meter<'_> {
    fn read(&self) -> Result<Reading> {
        Ok((self.cluster.usage()?, process_tree_usage()?, leader_output_bytes(self.cluster, self.leader)?))
    }

    /// Computes the costs of a finished load from the reading and the disk's write counter at its start.
    fn costs(
        &self,
        report: &Report,
        (nodes, process_tree, leader): Reading,
        written: Option<u64>,
    ) -> Result<Costs> {
        let now = self.read()?;
        let nodes = now.0 - nodes;
        let process_tree = now.1 - process_tree;
        let leader = now.2.zip(leader).map(|(now, before)| now - before);
        let disk = disk::written_bytes(self.dir).zip(written).map(|(now, before)| now.saturating_sub(before));
        let mut costs = Costs::new(report, nodes, process_tree.cpu_seconds - nodes.cpu_seconds);
        costs.set_disk_bytes(report, disk).set_leader_bytes(report, leader);
        Ok(costs)
    }
}

/// Returns the bytes that the leader has written to files and sockets.
fn leader_output_bytes(cluster: &Cluster, leader: Option<usize>) -> Result<Option<f64>> {
    let usages = cluster.usages()?;
    Ok(leader.and_then(|index| usages.get(index)).map(|usage| usage.output_bytes))
}

/// Returns the command-line arguments of this process, which are stored with each result.
pub(crate) fn command_line() -> String {
    std::env::args().skip(1).collect::<Vec<_>>().join(" ")
}

/// Connects one client to each node that consumers should attach to. Returns no clients for [`ConsumerPlacement::Anywhere`].
async fn consumer_clients(
    cluster: &Cluster,
    placement: ConsumerPlacement,
    leader: Option<usize>,
) -> Result<Vec<Client>> {
    let mut clients = Vec::new();
    for (index, address) in cluster.addresses.iter().enumerate() {
        let is_selected = match placement {
            ConsumerPlacement::Anywhere => false,
            ConsumerPlacement::Leader => leader == Some(index),
            ConsumerPlacement::Followers => leader != Some(index),
        };
        if is_selected {
            clients.push(Client::connect(&[address], ClientOptions::default()).await?);
        }
    }
    Ok(clients)
}

/// Returns the usage of this process including its children, the brokers.
fn process_tree_usage() -> Result<Usage> {
    usage(std::process::id()).context("cannot read the resource usage of this process")
}

/// Connects one client per node, or one per producer if the workload requires separate connections.
async fn connect_clients(addresses: &[String], workload: &Workload) -> Result<Vec<Client>> {
    let count = if workload.own_connections { workload.load.producers as usize } else { addresses.len() };
    let mut clients = Vec::new();
    for index in 0..count {
        let mut nodes = addresses.to_vec();
        nodes.rotate_left(index % addresses.len().max(1));
        clients.push(Client::connect(&nodes, ClientOptions::default()).await?);
    }
    Ok(clients)
}

/// Creates the topics, runs the load and deletes the topics. Creation and deletion are excluded from the costs, because
/// they can cost a broker more than the load itself.
async fn run_load<T: Target + 'static>(
    target: &T,
    workload: &Workload,
    meter: &Meter<'_>,
) -> Result<(Report, Costs)> {
    let layout = workload.load.layout();
    let measured = async {
        target.prepare(&layout).await?;
        // Take the first reading at the first progress report, to exclude the cost of connecting.
        let mut start_reading = None;
        let report = run(target, &workload.load, |_| {
            start_reading.get_or_insert_with(|| (disk::written_bytes(meter.dir), meter.read()));
        });
        let report = report.await?;
        let (written, start_reading) = start_reading.context("the load did not start")?;
        let costs = meter.costs(&report, start_reading?, written)?;
        Ok((report, costs))
    };
    let measured: Result<_> = measured.await;
    // Delete the topics even if the load failed.
    let removal = target.remove(&layout).await;
    let measured = measured?;
    removal?;
    Ok(measured)
}
