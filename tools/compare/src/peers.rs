//! Starts the *peers*, the third-party brokers, as three-node clusters of local processes with mostly default settings.
//!
//! This file finds their binaries and versions, and creates their processes. Each broker has a submodule.

mod lavinmq;
mod mosquitto;
mod nats;
mod rabbitmq;

pub(crate) use lavinmq::start_lavinmq;
pub(crate) use mosquitto::start_mosquitto;
pub(crate) use nats::{leader as nats_leader, start_nats};
pub(crate) use rabbitmq::{Installation, start_rabbitmq};

use anyhow::{Context, Result};
use quorate_processes::{Command, Process};
use std::path::{Path, PathBuf};
use std::time::Duration;
use thiserror::Error;

/// How long a cluster may take to start. Three RabbitMQ nodes need 20 seconds on two busy cores.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// The directories in which Debian installs the binaries. Other systems are searched through `PATH`.
const DEBIAN_BIN_DIRECTORIES: [&str; 3] = ["usr/lib/rabbitmq/bin", "usr/sbin", "usr/bin"];

/// The broker is not installed, and should be skipped.
#[derive(Debug, Error)]
#[error("{program} is not installed {place}")]
pub(crate) struct NotInstalled {
    /// The name of the missing binary.
    program: &'static str,
    /// Describes where the binary was searched.
    place: String,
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
    nats.into_iter().chain(rabbitmq_version(root)).collect()
}

/// Reads the version from the name of RabbitMQ's core plugin, because asking RabbitMQ would start an Erlang VM.
fn rabbitmq_version(root: Option<&Path>) -> Option<String> {
    let server = find_binary("rabbitmq-server", root).ok()?.canonicalize().ok()?;
    let plugins = server.parent()?.with_file_name("plugins");

    std::fs::read_dir(plugins).ok()?.flatten().find_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        Some(format!("RabbitMQ {}", name.strip_prefix("rabbit-")?))
    })
}

fn find_on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(program)).find(|path| path.is_file())
}

/// Creates a process from `command_line`, which starts with the program. The kernel kills it when this process exits,
/// if `setpriv` from util-linux is installed. Unlike Quorate's nodes, the peers do not exit when their standard input
/// is closed.
fn supervised_process(
    name: String,
    command_line: Vec<String>,
    environment: Vec<(String, String)>,
    log: PathBuf,
) -> Process {
    let setpriv = find_on_path("setpriv")
        .map(|setpriv| [setpriv.display().to_string(), "--pdeathsig".to_owned(), "KILL".to_owned()]);
    let mut words = setpriv.into_iter().flatten().chain(command_line);
    let (program, arguments) = (words.next().unwrap_or_default().into(), words.collect());
    Process::new(Command { name, program, arguments, environment, log })
}

fn make_directory(path: &Path) -> Result<()> {
    std::fs::create_dir_all(path).with_context(|| format!("cannot write {}", path.display()))
}

fn write_file(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}
