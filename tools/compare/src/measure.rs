//! Runs one round of the comparison: starts the brokers, measures each workload with its resource usage, and
//! stops the brokers.

use crate::brokers::{Broker, Cluster, Paths};
use crate::disk;
use crate::results::{Costs, Measurement, Results};
use crate::targets::{Amqp10, Floor, JetStream};
use crate::workloads::{ConsumerPlacement, Workload};
use anyhow::{Context, Error, Result, bail};
use quorate_bench::{Quorate, Report, Target, run};
use quorate_client::{Client, ClientOptions};
use quorate_processes::{Usage, usage};
use std::time::Duration;

/// The pause between two workloads, in which the data of the first is written back to disk.
const WRITEBACK_PAUSE: Duration = Duration::from_secs(1);

/// Starts the brokers, measures all of them under the first workload, then under the next, and finally stops them. The
/// order of `brokers` is the order within each workload. Each measurement is printed after `label` and added to
/// `results`. A measurement that fails is only printed, and is not an error.
pub(crate) async fn run_round(
    label: &str,
    brokers: &[Broker],
    paths: &Paths,
    workloads: &[Workload],
    results: &mut Results,
) -> Result<()> {
    let mut clusters = Vec::new();
    for &broker in brokers {
        let supported = supported(broker, workloads);
        if !supported.is_empty()
            && let Some(cluster) = Cluster::start(broker, paths, "compare").await?
        {
            clusters.push((cluster, supported));
        }
    }
    for workload in workloads {
        for (cluster, _) in clusters.iter().filter(|(_, supported)| supported.contains(&workload.name)) {
            match measure_workload(cluster, workload).await {
                Ok(measurement) => {
                    eprintln!("{label} {}", measurement.summary_line());
                    results.measurements.push(measurement);
                }
                // The measurements of the other workloads and brokers are still useful.
                Err(error) => eprintln!("FAILED: {}, {}: {error:#}", cluster.broker.title(), workload.name),
            }
            tokio::time::sleep(WRITEBACK_PAUSE).await;
        }
    }
    for (cluster, _) in clusters {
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
            Some("consumer placement is measured only for Quorate's own client")
        }
        _ => None,
    }
}

/// Runs one workload against a running cluster.
pub(crate) async fn measure_workload(cluster: &Cluster, workload: &Workload) -> Result<Measurement> {
    let broker = cluster.broker;
    let leader = match workload.consumer_placement {
        ConsumerPlacement::Anywhere => None,
        _ => Some(cluster.leader("", "").await?),
    };
    let (meter, addresses) = (Meter { cluster, leader }, cluster.addresses.clone());
    let measured = match broker {
        _ if workload.forces_amqp => run_load(&cluster.amqp_target().await?, workload, &meter).await,
        Broker::Quorate | Broker::QuorateBaseline => {
            let clients = connect_clients(&addresses, workload).await?;
            let consumers = consumer_clients(cluster, workload.consumer_placement, leader).await?;
            run_load(&Quorate::new(clients).with_retention().consumers(consumers), workload, &meter).await
        }
        Broker::Floor | Broker::FloorKeeping => run_load(&Floor::new(addresses), workload, &meter).await,
        Broker::JetstreamAlways | Broker::Jetstream => {
            run_load(&JetStream::new(addresses).publishing_to_leader(), workload, &meter).await
        }
        Broker::QuorateFollower | Broker::Lavinmq | Broker::RabbitmqClassic | Broker::Mosquitto => {
            bail!("this benchmark has no client for that broker")
        }
        Broker::QuorateAmqp10 | Broker::RabbitmqAmqp10 => {
            run_load(&Amqp10(cluster.amqp_target().await?), workload, &meter).await
        }
        Broker::QuorateAmqp | Broker::RabbitmqQuorum | Broker::RabbitmqStream => {
            run_load(&cluster.amqp_target().await?, workload, &meter).await
        }
    };
    let (report, costs) = measured.with_context(|| format!("workload {}", workload.name))?;
    Ok(Measurement { command: command_line(), broker, workload: workload.name.to_owned(), report, costs })
}

/// Measures the CPU time, memory and I/O that a load uses.
struct Meter<'a> {
    cluster: &'a Cluster,
    /// The leader's index. Set only for workloads that place consumers relative to the leader.
    leader: Option<usize>,
}

/// Cumulative resource usage at one moment.
struct Reading {
    nodes: Usage,
    /// This process including its children, the brokers.
    process_tree: Usage,
    /// The bytes that the leader has written to files and sockets.
    leader_bytes: Option<f64>,
}

impl Meter<'_> {
    fn read(&self) -> Result<Reading> {
        let usages = self.cluster.usages()?;
        let nodes = usages.iter().fold(Usage::default(), |sum, one| sum + *one);
        let process_tree =
            usage(std::process::id()).context("cannot read the resource usage of this process")?;
        let leader = self.leader.and_then(|index| usages.get(index));
        Ok(Reading { nodes, process_tree, leader_bytes: leader.map(|usage| usage.syscall_write_bytes) })
    }

    /// Computes the costs of a finished load. `start` and `written`, the write counter of the disk, were read when the
    /// load started.
    fn costs(&self, report: &Report, start: Reading, written: Option<u64>) -> Result<Costs> {
        let now = self.read()?;
        let (nodes, process_tree) = (now.nodes - start.nodes, now.process_tree - start.process_tree);
        let written = disk::written_bytes(self.cluster.dir.path()).zip(written);
        let leader_bytes = now.leader_bytes.zip(start.leader_bytes);
        let messages = report.publish.messages.max(1) as f64;
        Ok(Costs {
            node_cpu_us: nodes.cpu_seconds * 1e6 / messages,
            client_cpu_us: (process_tree.cpu_seconds - nodes.cpu_seconds) * 1e6 / messages,
            written_bytes: nodes.disk_write_bytes / messages,
            disk_bytes: written.map(|(now, start)| now.saturating_sub(start) as f64 / messages),
            leader_bytes: leader_bytes.map(|(now, start)| (now - start) / messages),
            memory_megabytes: nodes.memory_bytes / 1e6,
        })
    }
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
            clients.push(Client::connect(&[address], client_options()).await?);
        }
    }
    Ok(clients)
}

/// Connects one client per node, or one per producer if the workload requires separate connections.
async fn connect_clients(addresses: &[String], workload: &Workload) -> Result<Vec<Client>> {
    let count = if workload.own_connections { workload.load.producers as usize } else { addresses.len() };
    let mut clients = Vec::new();
    for index in 0..count {
        let mut nodes = addresses.to_vec();
        nodes.rotate_left(index % addresses.len().max(1));
        clients.push(Client::connect(&nodes, client_options()).await?);
    }
    Ok(clients)
}

/// Creates the topics, runs the load and deletes the topics. Creation and deletion are excluded from the costs, because
/// they can cost a broker more than the load itself.
async fn run_load(target: &impl Target, workload: &Workload, meter: &Meter<'_>) -> Result<(Report, Costs)> {
    let layout = workload.load.layout();
    let measured = async {
        target.prepare(&layout).await.map_err(Error::msg)?;
        // Take the first reading at the first progress report, to exclude the cost of connecting.
        let (dir, mut start_reading) = (meter.cluster.dir.path(), None);
        let report = run(target, &workload.load, |_| {
            start_reading.get_or_insert_with(|| (disk::written_bytes(dir), meter.read()));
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
    removal.map_err(Error::msg)?;
    Ok(measured)
}

/// Every binary takes the empty name for its default virtual host, also an older one that is the baseline.
fn client_options() -> ClientOptions {
    ClientOptions { vhost: String::new(), ..ClientOptions::default() }
}
