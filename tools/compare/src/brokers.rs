//! Starts and stops a three-node cluster of any supported broker, and reads its resource usage.

use crate::mqtt;
use crate::peers::{Installation, NotInstalled, start_lavinmq, start_mosquitto, start_nats, start_rabbitmq};
use crate::targets::{Amqp, FLOOR_FILE_BYTES, QueueType};
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use quorate_processes::{ClusterSpec, Command, LocalCluster, Ports, Process, Usage};
use serde::{Deserialize, Serialize};
use std::ops::Add;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

/// How long Quorate or the floor may take to become ready. Long enough for a busy machine.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a cluster is checked while it starts or recovers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The cluster size: the smallest that tolerates the loss of one node.
const NODES: u16 = 3;

/// A broker in a particular configuration. Tables and charts list the brokers in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Broker {
    /// Quorate: a majority of three nodes syncs each message before its confirm.
    Quorate,
    /// Quorate through a node that does not lead. Only `compare ordinary` measures it.
    #[value(skip)]
    QuorateFollower,
    /// The Quorate binary given by `--against`. Cannot be selected with `--brokers`.
    #[value(skip)]
    QuorateBaseline,
    /// Quorate through its AMQP port, with the same client as RabbitMQ.
    QuorateAmqp,
    /// Quorate over AMQP 1.0.
    QuorateAmqp10,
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
    /// The same queue over AMQP 1.0, with the same client as Quorate.
    RabbitmqAmqp10,
    /// RabbitMQ stream, 3 replicas: does not sync.
    RabbitmqStream,
    /// LavinMQ, 3 replicas: syncs before a confirm, but not before a delivery. Only `compare ordinary` measures it.
    #[value(skip)]
    Lavinmq,
    /// RabbitMQ classic queue: one replica. Only `compare ordinary` measures it.
    #[value(skip)]
    RabbitmqClassic,
    /// Mosquitto: one process, which keeps messages in memory. Only `compare mqtt` and `compare ordinary` measure it.
    #[value(skip)]
    Mosquitto,
}

impl Broker {
    /// The default of `--brokers`: all except `FloorKeeping`, which applies only to backlogs, `QuorateBaseline`,
    /// which needs `--against`, and the two for AMQP 1.0, which is a preview.
    pub(crate) fn defaults() -> impl Iterator<Item = Self> {
        Self::value_variants()
            .iter()
            .copied()
            .filter(|broker| *broker != Self::FloorKeeping && !broker.is_amqp10())
    }

    /// Whether the clients speak AMQP 1.0.
    pub(crate) fn is_amqp10(self) -> bool {
        matches!(self, Self::QuorateAmqp10 | Self::RabbitmqAmqp10)
    }

    /// Whether this is a variant of the floor, which has no consumers and no elections.
    pub(crate) fn is_floor(self) -> bool {
        matches!(self, Self::Floor | Self::FloorKeeping)
    }

    /// The name shown in tables and charts.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Quorate => "Quorate",
            Self::QuorateFollower => "Quorate, through a follower",
            Self::QuorateBaseline => "Quorate, baseline",
            Self::QuorateAmqp => "Quorate, AMQP 0-9-1",
            Self::QuorateAmqp10 => "Quorate, AMQP 1.0",
            Self::Floor => "floor",
            Self::FloorKeeping => "floor, growing file",
            Self::JetstreamAlways => "JetStream, fsync always",
            Self::Jetstream => "JetStream, default",
            Self::RabbitmqQuorum => "RabbitMQ quorum queue",
            Self::RabbitmqAmqp10 => "RabbitMQ quorum queue, AMQP 1.0",
            Self::RabbitmqStream => "RabbitMQ stream, AMQP 0-9-1",
            Self::Lavinmq => "LavinMQ",
            Self::RabbitmqClassic => "RabbitMQ classic queue",
            Self::Mosquitto => "Mosquitto, one node in memory",
        }
    }
}

/// The options that locate the binaries to run, and their data.
#[derive(Debug, clap::Args)]
pub(crate) struct Paths {
    /// Root directory in which peers.sh installed NATS and RabbitMQ. Default: the system's packages.
    #[arg(long, global = true, value_name = "DIRECTORY")]
    pub(crate) peers_root: Option<PathBuf>,
    /// Path of the `quorate` binary. Default: the output of `cargo build --profile dist`.
    #[arg(long, global = true, value_name = "PATH")]
    quorate: Option<PathBuf>,
    /// Path of a `lavinmq` binary of release 2.13 or later. `lavinmqctl` must be in the same directory.
    #[arg(long, global = true, value_name = "PATH")]
    lavinmq: Option<PathBuf>,
    /// Check whether `--quorate` is slower than this Quorate binary.
    ///
    /// Runs both binaries alternately, prints the ratios of their medians for each workload, and exits with 1 if a
    /// workload is slower. A workload is not slower if its speed is at least 0.9 of the baseline's, and its CPU time per
    /// message at most 1.1. A workload that fails is measured a second time, and counts only if it fails again. This
    /// needs at least 5 rounds: with fewer, only ratios are printed.
    ///
    /// Defaults with this option: 6 rounds, 3 seconds, and 13 workloads that cover publishing, delivery and latency.
    /// `connections1` and `prefetch300` run over AMQP. All take about 16 minutes, and up to twice as long if workloads are
    /// measured a second time. With `--brokers quorate-amqp`, all run over AMQP.
    ///
    /// With `ordinary`, the binary is only one more column of the results.
    #[arg(long, value_name = "PATH")]
    pub(crate) against: Option<PathBuf>,
    /// Directory for the brokers' data. Default: the system's temporary directory.
    #[arg(long, global = true, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
}

impl Paths {
    /// Returns the path of the Quorate binary that is measured.
    pub(crate) fn quorate_binary(&self) -> Result<PathBuf> {
        if let Some(binary) = &self.quorate {
            return Ok(binary.clone());
        }

        // This binary is target/<profile>/compare.
        let binary = this_binary()?.ancestors().nth(2).map(|target| target.join("dist/quorate"));
        binary.context("this binary is not in a Cargo target directory")
    }

    /// Creates a directory that is named after the benchmark.
    pub(crate) fn new_data_directory(&self, benchmark: &str) -> Result<TempDir> {
        let root = self.dir.clone().unwrap_or_else(std::env::temp_dir);
        Ok(TempDir::with_prefix_in(format!("quorate-{benchmark}-"), root)?)
    }
}

/// A running cluster. Dropping it kills its processes and deletes its files.
pub(crate) struct Cluster {
    pub(crate) broker: Broker,
    /// The processes of a peer or the floor. For a peer: one per node in the order of `addresses`, followed by helper
    /// processes. For the floor: in reverse order, so the leader is last. Empty for Quorate.
    pub(crate) processes: Vec<Process>,
    pub(crate) quorate: Option<LocalCluster>,
    /// For RabbitMQ: access to `rabbitmqctl`, because AMQP clients cannot query the cluster's state.
    pub(crate) rabbitmq: Option<Installation>,
    /// The client address of each node, such as `127.0.0.1:4222`. For Quorate, these are the gRPC ports.
    pub(crate) addresses: Vec<String>,
    /// Whether the nodes can run shovels to this machine.
    pub(crate) has_links: bool,
    /// The MQTT address of each node. RabbitMQ listens there only in `compare mqtt`.
    pub(crate) mqtt_addresses: Vec<String>,
    /// The last field, so that it is deleted after the processes were killed.
    pub(crate) dir: TempDir,
}

impl Cluster {
    /// Starts a cluster in a new directory that is named after the benchmark. Returns `None` if the broker is not
    /// installed.
    pub(crate) async fn start(broker: Broker, paths: &Paths, benchmark: &str) -> Result<Option<Self>> {
        Self::launch(broker, paths, benchmark, false).await
    }

    /// Like [`Self::start`], for a cluster that can run shovels.
    pub(crate) async fn start_with_links(broker: Broker, paths: &Paths) -> Result<Option<Self>> {
        Self::launch(broker, paths, "links", true).await
    }

    async fn launch(broker: Broker, paths: &Paths, benchmark: &str, has_links: bool) -> Result<Option<Self>> {
        let dir = paths.new_data_directory(benchmark)?;
        let (processes, addresses) = (Vec::new(), Vec::new());
        let mut cluster = Self {
            broker,
            processes,
            quorate: None,
            rabbitmq: None,
            addresses,
            mqtt_addresses: Vec::new(),
            has_links,
            dir,
        };
        let root = paths.peers_root.as_deref();
        let started = match broker {
            Broker::Quorate
            | Broker::QuorateFollower
            | Broker::QuorateBaseline
            | Broker::QuorateAmqp
            | Broker::QuorateAmqp10 => cluster.start_quorate(paths).await,
            Broker::Floor | Broker::FloorKeeping => cluster.start_floor().await,
            Broker::JetstreamAlways | Broker::Jetstream => start_nats(&mut cluster, root).await,
            Broker::RabbitmqQuorum
            | Broker::RabbitmqAmqp10
            | Broker::RabbitmqStream
            | Broker::RabbitmqClassic => {
                start_rabbitmq(&mut cluster, root, benchmark == mqtt::BENCHMARK).await
            }
            Broker::Lavinmq => start_lavinmq(&mut cluster, paths.lavinmq.as_deref()).await,
            Broker::Mosquitto => start_mosquitto(&mut cluster).await,
        };
        match started {
            Ok(()) => Ok(Some(cluster)),
            Err(error) if error.is::<NotInstalled>() => {
                eprintln!("SKIPPED: {}: {error}", broker.title());
                Ok(None)
            }
            Err(error) => Err(error.context(format!("starting {}", broker.title()))),
        }
    }

    /// Returns the AMQP address of each node of Quorate or RabbitMQ, in the order of `addresses`.
    pub(crate) fn amqp_addresses(&self) -> Vec<String> {
        self.quorate.as_ref().map_or_else(|| self.addresses.clone(), LocalCluster::amqp_addresses)
    }

    /// Returns the AMQP addresses with the leader's first. In RabbitMQ, the node that declares a queue leads it.
    pub(crate) async fn amqp_addresses_from_leader(&self) -> Result<Vec<String>> {
        let mut addresses = self.amqp_addresses();
        if self.quorate.is_some() {
            addresses.rotate_left(self.leader("", "").await?);
        }

        Ok(addresses)
    }

    /// Returns an AMQP target whose first producer connects to the leader, as Quorate's own client does.
    pub(crate) async fn amqp_target(&self) -> Result<Amqp> {
        let addresses = self.amqp_addresses_from_leader().await?;

        let queue_type =
            if self.broker == Broker::RabbitmqStream { QueueType::Stream } else { QueueType::Quorum };
        Ok(Amqp::new(addresses, queue_type))
    }

    /// Returns the resource usage of each Quorate node, or of each of `processes`, in order.
    pub(crate) fn usages(&self) -> Result<Vec<Usage>> {
        let nodes = self.quorate.iter().flat_map(|q| q.nodes()).map(|node| node.usage());
        Ok(nodes.chain(self.processes.iter().map(Process::usage)).collect::<Result<_, _>>()?)
    }

    /// Returns the sum of [`Self::usages`].
    pub(crate) fn total_usage(&self) -> Result<Usage> {
        Ok(self.usages()?.into_iter().fold(Usage::default(), Usage::add))
    }

    /// Kills all processes. A clean shutdown is unnecessary, because the data is deleted afterwards.
    pub(crate) async fn stop(mut self) -> Result<()> {
        for index in 0..self.addresses.len().max(self.processes.len()) {
            self.node(index)?.kill().await?;
        }
        Ok(())
    }

    /// Finds free ports for each node, and sets `addresses` to the client ports.
    pub(crate) fn allocate_ports(&mut self) -> Result<Vec<Ports>> {
        let ports = Ports::find_free(NODES)?;
        self.addresses = ports.iter().map(|ports| format!("127.0.0.1:{}", ports.client)).collect();
        self.mqtt_addresses = ports.iter().map(|ports| format!("127.0.0.1:{}", ports.mqtt)).collect();
        Ok(ports)
    }

    /// Repeats `check` until it succeeds. Fails if one of `processes` exits, or after `timeout` with the message
    /// `timed_out` and the last error.
    pub(crate) async fn wait_until<T>(
        &mut self,
        timeout: Duration,
        timed_out: &str,
        check: impl AsyncFn(&Self) -> Result<T>,
    ) -> Result<T> {
        let started_at = Instant::now();
        loop {
            let result = check(self).await;
            self.processes.iter_mut().try_for_each(Process::check_not_exited)?;
            let Err(why) = result else { return result };
            ensure!(started_at.elapsed() < timeout, "{timed_out}: {why:#}");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts the `processes` that are not running yet, and waits until each of `addresses` accepts connections.
    pub(crate) async fn start_listening(&mut self, addresses: &[String], timeout: Duration) -> Result<()> {
        self.processes.iter_mut().try_for_each(Process::start)?;
        for address in addresses {
            let connect = async |_: &Self| Ok(TcpStream::connect(address).await?);
            self.wait_until(timeout, &format!("timed out connecting to {address}"), connect).await?;
        }
        Ok(())
    }

    async fn start_quorate(&mut self, paths: &Paths) -> Result<()> {
        let binary = match self.broker {
            Broker::QuorateBaseline => paths.against.clone().context("the baseline needs --against")?,
            _ => paths.quorate_binary()?,
        };
        let (directory, ports) = (self.dir.path().to_owned(), self.allocate_ports()?);
        let arguments = self.has_links.then(|| "--links-allow=127.0.0.1:*".to_owned()).into_iter().collect();
        let spec = ClusterSpec { binary, directory, ports, arguments };
        let quorate = self.quorate.insert(LocalCluster::new(&spec));
        quorate.start_all()?;
        Ok(quorate.wait_ready(READY_TIMEOUT, |_, _| {}).await?)
    }

    async fn start_floor(&mut self) -> Result<()> {
        self.allocate_ports()?;
        let (addresses, is_growing) = (self.addresses.clone(), self.broker == Broker::FloorKeeping);
        let (leader, followers) = addresses.split_at(1);
        // Start the followers first, because the leader (the first address) connects to them.
        for (index, address) in addresses.iter().enumerate().rev() {
            let file = self.dir.path().join(format!("floor-{index}"));
            let mut arguments = vec!["floor-node".to_owned(), format!("--listen={address}")];
            arguments.push(format!("--file={}", file.display()));
            arguments.extend(is_growing.then(|| "--keep".to_owned()));
            arguments.extend((index == 0).then(|| format!("--followers={}", followers.join(","))));
            let (name, program, log) = (format!("floor {index}"), this_binary()?, file.with_extension("log"));
            let mut process =
                Process::new(Command { name, program, arguments, environment: Vec::new(), log });
            process.start()?;
            self.processes.push(process);
            // A follower accepts only one connection, from the leader, so readiness cannot be tested by connecting.
            // Instead, watch the file: the process creates it and, unless the file grows, preallocates it just before
            // listening.
            let is_preallocated = async |_: &Self| {
                ensure!(file.metadata()?.len() >= FLOOR_FILE_BYTES || is_growing, "not preallocated yet");
                Ok(())
            };
            let timed_out = format!("timed out waiting for {}", file.display());
            self.wait_until(READY_TIMEOUT, &timed_out, is_preallocated).await?;
            // Give the process time to sync the file and bind its port.
            sleep(Duration::from_secs(2)).await;
        }
        self.start_listening(leader, READY_TIMEOUT).await
    }
}

fn this_binary() -> Result<PathBuf> {
    std::env::current_exe().context("cannot find the path of this binary")
}
