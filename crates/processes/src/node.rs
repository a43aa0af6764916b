//! The `quorate serve` process of one node in a local cluster.

use crate::http::http_get;
use crate::ports::Ports;
use crate::process::{Command, Process, ProcessError};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A node that takes longer to answer a readiness check is not ready.
const READINESS_TIMEOUT: Duration = Duration::from_secs(1);

/// How to start one node.
#[derive(Clone, Debug)]
pub struct NodeSpec {
    /// The node's id.
    pub id: u64,
    /// The node's ports on the loopback interface.
    pub ports: Ports,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The file to which the node's output is appended.
    pub log: PathBuf,
    /// Arguments after `serve`. They must repeat the id, the data directory and the ports.
    pub arguments: Vec<String>,
}

/// A node and, while it runs, its process. Dereferences to [`Process`], which can kill, pause and measure it.
#[derive(Debug)]
pub struct NodeProcess {
    spec: NodeSpec,
    process: Process,
}

impl NodeProcess {
    /// Creates a node without starting it. `binary` is the `quorate` executable.
    pub fn new(binary: &Path, spec: NodeSpec) -> Self {
        let process = Process::new(command(binary, &spec, &[]));
        Self { spec, process }
    }

    /// Returns the node's configuration.
    pub fn spec(&self) -> &NodeSpec {
        &self.spec
    }

    /// Creates the data directory and starts the node. Does nothing if it is running or its exit has not been
    /// collected (see [`Process::start`]).
    ///
    /// # Errors
    /// [`ProcessError::Io`].
    pub fn start(&mut self) -> Result<(), ProcessError> {
        let path = &self.spec.data_dir;
        std::fs::create_dir_all(path).map_err(ProcessError::cannot(format!("use {}", path.display())))?;
        self.process.start()
    }

    /// Asks the node whether it is ready. The error says why it is not.
    pub(crate) async fn check_ready(&self) -> Result<(), String> {
        let address = format!("127.0.0.1:{}", self.spec.ports.http);
        match tokio::time::timeout(READINESS_TIMEOUT, http_get(&address, "/readyz")).await {
            Ok(Ok(Some((200, _)))) => Ok(()),
            Ok(Ok(Some((_, reason)))) => Err(format!("it reports {reason:?}")),
            _ => Err("its HTTP port does not respond".to_owned()),
        }
    }
}

fn command(binary: &Path, spec: &NodeSpec, extra_arguments: &[String]) -> Command {
    Command {
        name: format!("node {}", spec.id),
        program: binary.to_owned(),
        arguments: [&["serve".to_owned()], &spec.arguments[..], extra_arguments].concat(),
        environment: Vec::new(),
        log: spec.log.clone(),
    }
}

impl Deref for NodeProcess {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for NodeProcess {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}
