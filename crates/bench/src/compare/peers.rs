//! Starts the *peers*, the third-party brokers, as three-node clusters of local processes with default settings.

mod nats;
mod rabbitmq;

pub(crate) use nats::{NatsSync, leader as nats_leader, start_nats};
pub(crate) use rabbitmq::{Installation, start_rabbitmq};

use anyhow::{Context, Result};
use quorate_processes::{Command, Process, ProcessError};
use std::path::{Path, PathBuf};
use std::time::Duration;
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

/// The cluster size: the smallest that tolerates the loss of one node.
const NODES: u16 = 3;

/// How long a cluster may take to start. Three RabbitMQ nodes need 20 seconds on two busy cores.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// How often readiness is checked during startup.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The directories in which Debian installs the binaries. Other systems are searched through `PATH`.
const DEBIAN_BIN_DIRECTORIES: [&str; 3] = ["usr/lib/rabbitmq/bin", "usr/sbin", "usr/bin"];

/// A running cluster of a third-party broker or of the floor. Dropping it kills its processes.
#[derive(Debug, Default)]
pub(crate) struct PeerCluster {
    /// One process per node in the order of `addresses`, followed by helper processes.
    pub(crate) processes: Vec<Process>,
    /// The client address of each node, such as `127.0.0.1:4222`.
    pub(crate) addresses: Vec<String>,
    /// For RabbitMQ: access to `rabbitmqctl`, because AMQP clients cannot query the cluster's state.
    pub(crate) rabbitmq: Option<Installation>,
}

/// The broker is not installed, and should be skipped.
#[derive(Debug, Error)]
#[error("{program} is not installed {place}")]
pub(crate) struct NotInstalled {
    /// The name of the missing binary.
    program: &'static str,
    /// Describes where the binary was searched.
    place: String,
}

impl PeerCluster {
    /// Starts the processes, and waits until every address accepts connections.
    async fn start(&mut self, started_at: Instant) -> Result<()> {
        self.processes.iter_mut().try_for_each(Process::start)?;
        for (index, address) in self.addresses.clone().iter().enumerate() {
            while let Err(error) = TcpStream::connect(address).await {
                self.sleep_until_next_check(index, started_at, format!("{address}: {error}")).await?;
            }
        }
        Ok(())
    }

    /// Returns an error if a process has exited.
    fn check_running(&mut self) -> Result<()> {
        Ok(self.processes.iter_mut().try_for_each(Process::check)?)
    }

    /// Sleeps until the next readiness check. Fails if a process has exited or startup has timed out. The timeout error
    /// names the process at `index`, and `state` is its detail.
    async fn sleep_until_next_check(
        &mut self,
        index: usize,
        started_at: Instant,
        state: String,
    ) -> Result<()> {
        self.check_running()?;
        if started_at.elapsed() < READY_TIMEOUT {
            sleep(POLL_INTERVAL).await;
            return Ok(());
        }
        let command = self.processes.get(index).map(Process::command);
        Err(anyhow::Error::new(ProcessError::NotReady {
            name: command.map_or_else(String::new, |c| c.name.clone()),
            waited: READY_TIMEOUT,
            state,
            log: command.map(|c| c.log.clone()).unwrap_or_default(),
        }))
    }
}

/// Finds a binary in Debian's directories below `root`. Without a root, searches below `/` and then `PATH`.
fn find_binary(program: &'static str, root: Option<&Path>) -> Result<PathBuf, NotInstalled> {
    let root_directory = root.unwrap_or(Path::new("/"));
    let mut debian =
        DEBIAN_BIN_DIRECTORIES.iter().map(|directory| root_directory.join(directory).join(program));
    let on_path = || root.is_none().then(|| find_on_path(program)).flatten();
    let place = root.map_or_else(|| "on the PATH".to_owned(), |root| format!("below {}", root.display()));
    debian.find(|path| path.is_file()).or_else(on_path).ok_or(NotInstalled { program, place })
}

/// Returns the name and version of each installed broker whose version can be determined.
pub(crate) fn versions(root: Option<&Path>) -> Vec<String> {
    let nats = find_binary("nats-server", root).ok().and_then(|program| {
        let output = std::process::Command::new(program).arg("--version").output().ok()?;
        Some(String::from_utf8_lossy(&output.stdout).trim().replace(": v", " "))
    });
    // Read the version from a directory name, because asking RabbitMQ would start an Erlang VM.
    let rabbitmq = std::fs::read_dir(root.unwrap_or(Path::new("/")).join("usr/lib/rabbitmq/lib")).ok();
    let rabbitmq = rabbitmq.into_iter().flatten().flatten().find_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        Some(format!("RabbitMQ {}", name.strip_prefix("rabbitmq_server-")?))
    });
    nats.into_iter().chain(rabbitmq).collect()
}

fn find_on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(program)).find(|path| path.is_file())
}

/// Creates a process that the kernel kills when this process exits, if `setpriv` from util-linux is installed. Unlike
/// Quorate's nodes, the peers do not exit when their standard input is closed.
fn supervised_process(
    name: String,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    log: PathBuf,
) -> Process {
    let setpriv = find_on_path("setpriv")
        .map(|setpriv| [setpriv.display().to_string(), "--pdeathsig".to_owned(), "KILL".to_owned()]);
    let mut words = setpriv.into_iter().flatten().chain(arguments);
    let (program, arguments) = (words.next().unwrap_or_default().into(), words.collect());
    Process::new(Command { name, program, arguments, environment, log })
}

fn make_directory(path: &Path) -> Result<()> {
    std::fs::create_dir_all(path).with_context(|| format!("cannot write {}", path.display()))
}

fn write_file(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}
