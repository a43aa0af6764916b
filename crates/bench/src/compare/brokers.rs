//! Starts and stops a three-node cluster of any supported broker, and reads its resource usage.
//!
//! The *floor* is a minimal replicated log that serves as a baseline. *Peers* are the third-party brokers.

use crate::peers::{Installation, NatsSync, PeerError, start_nats, start_rabbitmq};
use anyhow::{Context, Result};
use clap::ValueEnum;
use quorate_bench::FLOOR_FILE_BYTES;
use quorate_processes::{ClusterSpec, Command, LocalCluster, Ports, Process, Usage};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

/// How long a cluster may take to become ready. Long enough for a busy machine.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A broker in a particular configuration.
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
    pub(crate) const ALL: [Self; 8] = [
        Self::Quorate,
        Self::QuorateBaseline,
        Self::Floor,
        Self::FloorKeeping,
        Self::JetstreamAlways,
        Self::Jetstream,
        Self::RabbitmqQuorum,
        Self::RabbitmqStream,
    ];

    /// The default of `--brokers`. `FloorKeeping` applies only to backlogs, and `QuorateBaseline` needs `--against`.
    pub(crate) fn defaults() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|broker| !matches!(broker, Self::FloorKeeping | Self::QuorateBaseline))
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

/// The paths of the binaries to run.
#[derive(Clone, Debug)]
pub(crate) struct Binaries {
    quorate: PathBuf,
    /// The binary for [`Broker::QuorateBaseline`].
    baseline: Option<PathBuf>,
    compare: PathBuf,
    peers_root: Option<PathBuf>,
}

impl Binaries {
    pub(crate) fn find(
        quorate: Option<PathBuf>,
        baseline: Option<PathBuf>,
        peers_root: Option<PathBuf>,
    ) -> Result<Self> {
        let compare = std::env::current_exe().context("cannot find the path of this binary")?;
        // target/<profile>/compare
        let target = compare.ancestors().nth(2).context("this binary is not in a Cargo target directory")?;
        let quorate = quorate.unwrap_or_else(|| target.join("dist/quorate"));
        Ok(Self { quorate, baseline, compare, peers_root })
    }
}

/// A running cluster.
pub(crate) struct Cluster {
    pub(crate) broker: Broker,
    /// The processes of a peer or the floor. For a peer: one per node in the order of `addresses`, followed by helper
    /// processes. Empty for Quorate.
    pub(crate) processes: Vec<Process>,
    pub(crate) quorate: Option<LocalCluster>,
    pub(crate) rabbitmq: Option<Installation>,
    pub(crate) addresses: Vec<String>,
}

impl Cluster {
    /// Starts a cluster. Returns `None` if the broker is not installed.
    pub(crate) async fn start(broker: Broker, binaries: &Binaries, dir: &Path) -> Result<Option<Self>> {
        let peers = binaries.peers_root.as_deref();
        let started = match broker {
            Broker::Quorate | Broker::QuorateBaseline => {
                let started = start_quorate(broker, binaries, dir).await;
                return started.map(Some).with_context(|| format!("starting {}", broker.title()));
            }
            Broker::Floor | Broker::FloorKeeping => {
                return start_floor(broker, binaries, dir).await.map(Some);
            }
            Broker::JetstreamAlways => start_nats(peers, dir, NatsSync::Always).await,
            Broker::Jetstream => start_nats(peers, dir, NatsSync::Default).await,
            Broker::RabbitmqQuorum | Broker::RabbitmqStream => start_rabbitmq(peers, dir).await,
        };
        match started {
            Ok(peers) => Ok(Some(Self {
                broker,
                processes: peers.processes,
                quorate: None,
                rabbitmq: peers.rabbitmq,
                addresses: peers.addresses,
            })),
            Err(error @ PeerError::NotInstalled { .. }) => {
                eprintln!("SKIPPED: {}: {error}", broker.title());
                Ok(None)
            }
            Err(error) => Err(error).with_context(|| format!("starting {}", broker.title())),
        }
    }

    /// Returns the total resource usage of the cluster's processes.
    pub(crate) fn usage(&self) -> Result<Usage> {
        Ok(self.usages()?.into_iter().fold(Usage::default(), |sum, one| sum + one))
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

async fn start_quorate(broker: Broker, binaries: &Binaries, dir: &Path) -> Result<Cluster> {
    let program = match broker {
        Broker::QuorateBaseline => binaries.baseline.as_ref().context("the baseline needs --against")?,
        _ => &binaries.quorate,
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
    let addresses = cluster.addresses();
    Ok(Cluster { broker, processes: Vec::new(), quorate: Some(cluster), rabbitmq: None, addresses })
}

async fn start_floor(broker: Broker, binaries: &Binaries, dir: &Path) -> Result<Cluster> {
    let addresses: Vec<String> =
        Ports::find_free(3)?.iter().map(|p| format!("127.0.0.1:{}", p.client)).collect();
    let mut processes = Vec::new();
    // Start the followers first, because the leader (process 0) connects to them.
    for (index, address) in addresses.iter().enumerate().rev() {
        let mut arguments = vec![
            "floor-node".to_owned(),
            format!("--listen={address}"),
            format!("--file={}", dir.join(format!("floor-{index}")).display()),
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
            program: binaries.compare.clone(),
            arguments,
            environment: Vec::new(),
            log: dir.join(format!("floor-{index}.log")),
        });
        process.start()?;
        // A follower accepts only one connection, from the leader, so readiness cannot be tested by connecting.
        wait_preallocated(&dir.join(format!("floor-{index}")), if is_growing { 0 } else { FLOOR_FILE_BYTES })
            .await?;
        processes.push(process);
    }
    if let Some(first) = addresses.first() {
        wait_listening(first).await?;
    }
    Ok(Cluster { broker, processes, quorate: None, rabbitmq: None, addresses })
}

/// Waits until a floor process has preallocated its file, which it does just before it starts to listen.
async fn wait_preallocated(file: &Path, bytes: u64) -> Result<()> {
    let started_at = Instant::now();
    while std::fs::metadata(file).map_or(true, |m| m.len() < bytes) {
        anyhow::ensure!(started_at.elapsed() < READY_TIMEOUT, "timed out waiting for {}", file.display());
        sleep(POLL_INTERVAL).await;
    }
    // Give the process time to sync the file and bind its port.
    sleep(Duration::from_secs(2)).await;
    Ok(())
}

async fn wait_listening(address: &str) -> Result<()> {
    let started_at = Instant::now();
    while TcpStream::connect(address).await.is_err() {
        anyhow::ensure!(started_at.elapsed() < READY_TIMEOUT, "timed out connecting to {address}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
