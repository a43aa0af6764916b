//! Starts and stops a three-node cluster of any supported broker, and reads its resource usage.
//!
//! The *floor* is a minimal replicated log that serves as a baseline. *Peers* are the third-party brokers.

use crate::peers::{Installation, NatsSync, NotInstalled, PeerCluster, start_nats, start_rabbitmq};
use anyhow::{Context, Result};
use clap::ValueEnum;
use quorate_bench::FLOOR_FILE_BYTES;
use quorate_processes::{ClusterSpec, Command, LocalCluster, Ports, Process, Usage};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

/// How long a cluster may take to become ready. Long enough for a busy machine.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A broker in a particular configuration. Tables and charts list the brokers in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Broker {
    /// Quorate: a majority of three nodes syncs each message before its confirm.
    Quorate,
    /// The Quorate binary given by `--against`. Cannot be selected with `--brokers`.
    #[value(skip)]
    QuorateBaseline,
    /// A minimal log that only appends and syncs on a majority.
    Floor,
    /// The floor with a growing file, as a baseline for backlogs.
    FloorKeeping,
    /// NATS JetStream, 3 replicas, `sync_interval: always`.
    JetstreamAlways,
    /// NATS JetStream, 3 replicas, default settings: syncs every two minutes.
    Jetstream,
    /// RabbitMQ quorum queue, 3 replicas.
    RabbitmqQuorum,
    /// RabbitMQ stream, 3 replicas: does not sync.
    RabbitmqStream,
}

impl Broker {
    /// The default of `--brokers`. `FloorKeeping` applies only to backlogs, and `QuorateBaseline` needs `--against`.
    pub(crate) fn defaults() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied().filter(|broker| *broker != Self::FloorKeeping)
    }

    /// Whether this is a variant of the floor, which has no consumers and no elections.
    pub(crate) fn is_floor(self) -> bool {
        matches!(self, Self::Floor | Self::FloorKeeping)
    }

    /// The name shown in tables and charts.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Quorate => "Quorate",
            Self::QuorateBaseline => "Quorate, baseline",
            Self::Floor => "floor",
            Self::FloorKeeping => "floor, growing file",
            Self::JetstreamAlways => "JetStream, fsync always",
            Self::Jetstream => "JetStream, default",
            Self::RabbitmqQuorum => "RabbitMQ quorum queue",
            Self::RabbitmqStream => "RabbitMQ stream, AMQP 0-9-1",
        }
    }
}

/// The paths of the binaries to run, and of their data.
pub(crate) struct Paths {
    pub(crate) quorate: PathBuf,
    /// The binary for [`Broker::QuorateBaseline`].
    pub(crate) baseline: Option<PathBuf>,
    pub(crate) compare: PathBuf,
    pub(crate) peers_root: Option<PathBuf>,
    /// The directory in which each cluster creates its own directory.
    pub(crate) data_root: PathBuf,
}

/// A running cluster. Dropping it kills its processes and deletes its files.
pub(crate) struct Cluster {
    pub(crate) broker: Broker,
    /// The processes of a peer or the floor. For a peer: one per node in the order of `addresses`, followed by helper
    /// processes. Empty for Quorate.
    pub(crate) processes: Vec<Process>,
    pub(crate) quorate: Option<LocalCluster>,
    pub(crate) rabbitmq: Option<Installation>,
    pub(crate) addresses: Vec<String>,
    /// The last field, so that it is deleted after the processes were killed.
    pub(crate) dir: TempDir,
}

impl Cluster {
    /// Starts a cluster in a new directory that is named after the benchmark. Returns `None` if the broker is not installed.
    pub(crate) async fn start(broker: Broker, paths: &Paths, benchmark: &str) -> Result<Option<Self>> {
        let dir = TempDir::with_prefix_in(format!("quorate-{benchmark}-"), &paths.data_root)?;
        let (root, mut quorate) = (paths.peers_root.as_deref(), None);
        let started = match broker {
            Broker::Quorate | Broker::QuorateBaseline => {
                start_quorate(broker, paths, dir.path()).await.map(|cluster| PeerCluster {
                    addresses: quorate.insert(cluster).addresses(),
                    ..PeerCluster::default()
                })
            }
            Broker::Floor | Broker::FloorKeeping => Ok(start_floor(broker, paths, dir.path()).await?),
            Broker::JetstreamAlways => start_nats(root, dir.path(), NatsSync::Always).await,
            Broker::Jetstream => start_nats(root, dir.path(), NatsSync::Default).await,
            Broker::RabbitmqQuorum | Broker::RabbitmqStream => start_rabbitmq(root, dir.path()).await,
        };
        match started {
            Ok(PeerCluster { processes, addresses, rabbitmq }) => {
                Ok(Some(Self { broker, processes, quorate, rabbitmq, addresses, dir }))
            }
            Err(error) if error.is::<NotInstalled>() => {
                eprintln!("SKIPPED: {}: {error}", broker.title());
                Ok(None)
            }
            Err(error) => Err(error.context(format!("starting {}", broker.title()))),
        }
    }

    /// Returns the resource usage of each process.
    pub(crate) fn usages(&self) -> Result<Vec<Usage>> {
        let nodes = self.quorate.iter().flat_map(|q| q.nodes()).map(|node| node.usage());
        Ok(nodes.chain(self.processes.iter().map(Process::usage)).collect::<Result<_, _>>()?)
    }

    /// Kills all processes. A clean shutdown is unnecessary, because the data is deleted afterwards.
    pub(crate) async fn stop(mut self) -> Result<()> {
        for process in &mut self.processes {
            process.kill().await?;
        }
        if let Some(quorate) = &mut self.quorate {
            for index in 0..quorate.nodes().len() {
                if let Some(node) = quorate.node_mut(index) {
                    node.kill().await?;
                }
            }
        }
        Ok(())
    }
}

async fn start_quorate(broker: Broker, paths: &Paths, dir: &Path) -> Result<LocalCluster> {
    let program = match broker {
        Broker::QuorateBaseline => paths.baseline.as_ref().context("the baseline needs --against")?,
        _ => &paths.quorate,
    };
    let spec = ClusterSpec {
        binary: program.clone(),
        directory: dir.to_owned(),
        ports: Ports::find_free(3)?,
        arguments: Vec::new(),
    };
    let mut cluster = LocalCluster::new(&spec);
    cluster.start_all()?;
    cluster.wait_ready(READY_TIMEOUT, |_, _| {}).await?;
    Ok(cluster)
}

async fn start_floor(broker: Broker, paths: &Paths, dir: &Path) -> Result<PeerCluster> {
    let addresses: Vec<String> =
        Ports::find_free(3)?.iter().map(|p| format!("127.0.0.1:{}", p.client)).collect();
    let mut processes = Vec::new();
    // Start the followers first, because the leader (process 0) connects to them.
    for (index, address) in addresses.iter().enumerate().rev() {
        let file = dir.join(format!("floor-{index}"));
        let mut arguments = vec![
            "floor-node".to_owned(),
            format!("--listen={address}"),
            format!("--file={}", file.display()),
        ];
        let is_growing = broker == Broker::FloorKeeping;
        if is_growing {
            arguments.push("--keep".to_owned());
        }
        if index == 0 {
            let followers = addresses.get(1..).unwrap_or_default();
            arguments.push(format!("--followers={}", followers.join(",")));
        }
        let mut process = Process::new(Command {
            name: format!("floor {index}"),
            program: paths.compare.clone(),
            arguments,
            environment: Vec::new(),
            log: dir.join(format!("floor-{index}.log")),
        });
        process.start()?;
        // A follower accepts only one connection, from the leader, so readiness cannot be tested by connecting.
        // The process preallocates its file just before it starts to listen.
        let bytes = if is_growing { 0 } else { FLOOR_FILE_BYTES };
        let is_preallocated = || async { file.metadata().is_ok_and(|metadata| metadata.len() >= bytes) };
        wait_until(&format!("waiting for {}", file.display()), is_preallocated).await?;
        // Give the process time to sync the file and bind its port.
        sleep(Duration::from_secs(2)).await;
        processes.push(process);
    }
    if let Some(first) = addresses.first() {
        let is_listening = || async { TcpStream::connect(first).await.is_ok() };
        wait_until(&format!("connecting to {first}"), is_listening).await?;
    }
    Ok(PeerCluster { processes, addresses, rabbitmq: None })
}

/// Polls until `is_ready` returns true. `what` completes the error message "timed out …".
async fn wait_until<F: Future<Output = bool>>(what: &str, is_ready: impl Fn() -> F) -> Result<()> {
    let started_at = Instant::now();
    while !is_ready().await {
        anyhow::ensure!(started_at.elapsed() < READY_TIMEOUT, "timed out {what}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
