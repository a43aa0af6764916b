//! A temporary cluster for `bench` and `prove`: child processes of this binary, in a temporary directory.

use crate::output::failure::Failure;
use quorate_processes::{ClusterSpec, LocalCluster, Ports};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// Time limit for the nodes to become ready. A cluster forms in a second or two, but a busy machine needs longer.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Time after which a stopping node is killed. A node needs up to 10 s for a graceful shutdown.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(12);

/// Node processes and their data directory. Dropping it kills the nodes and deletes the directory.
pub(crate) struct TempCluster {
    pub(crate) processes: LocalCluster,
    pub(crate) directory: TempDir,
    /// Time from when all processes had been spawned until the last node was ready.
    pub(crate) startup_time: Duration,
}

impl TempCluster {
    /// Starts `nodes` nodes on free ports and waits until they are ready. `arguments` are added to each `quorate serve`
    /// command.
    ///
    /// The data directory is created in `parent`, or in the system's temporary directory.
    pub(crate) async fn start(
        nodes: u16,
        parent: Option<&Path>,
        arguments: &[&str],
    ) -> Result<Self, Failure> {
        let parent = parent.map_or_else(std::env::temp_dir, Path::to_owned);
        let directory = TempDir::with_prefix_in("quorate-throwaway-", &parent);
        let mut directory = directory.map_err(|source| Failure::Directory { path: parent, source })?;
        let spec = ClusterSpec {
            binary: current_binary()?,
            directory: directory.path().to_owned(),
            ports: Ports::find_free(nodes)?,
            arguments: arguments.iter().map(|&a| a.to_owned()).collect(),
        };
        let mut processes = LocalCluster::new(&spec);
        processes.start_all()?;
        let mut startup_time = Duration::ZERO;
        let ready =
            processes.wait_ready(READY_TIMEOUT, |_, elapsed| startup_time = startup_time.max(elapsed)).await;
        // After a failure, keep the directory, because the error refers to a log file in it.
        directory.disable_cleanup(ready.is_err());
        ready?;
        Ok(Self { processes, directory, startup_time })
    }

    /// Stops the nodes and deletes the directory. With `keep`, keeps the directory and returns its path.
    pub(crate) async fn stop(mut self, keep: bool) -> Result<Option<PathBuf>, Failure> {
        self.processes.stop_all(STOP_TIMEOUT).await?;
        Ok(keep.then(|| self.directory.keep()))
    }
}

/// Returns the path of the running binary, for starting child processes.
pub(crate) fn current_binary() -> Result<PathBuf, Failure> {
    std::env::current_exe().map_err(|source| Failure::Runtime { source })
}
