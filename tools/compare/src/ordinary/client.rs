//! Builds and runs the Go program in `tools/compare/client`.

use super::Workload;
use crate::brokers::{Cluster, Paths};
use anyhow::{Context, Result, ensure};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::Instant;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/client");

/// The compiled program. Dropping it deletes the file.
pub(super) struct Client {
    directory: TempDir,
}

/// The part of a run between the preparation and the clean-up.
pub(super) struct Measured {
    pub(super) operations: f64,
    pub(super) elapsed: Duration,
    pub(super) node_cpu_seconds: f64,
}

impl Client {
    pub(super) async fn build(paths: &Paths) -> Result<Self> {
        let client = Self { directory: paths.new_data_directory("client")? };

        let mut go = Command::new("go");
        go.args(["build", "-C", SOURCE, "-buildvcs=false", "-o"]).arg(std::path::absolute(client.program())?);
        ensure!(go.status().await.context("running go")?.success(), "go cannot build {SOURCE}");
        Ok(client)
    }

    /// Runs a workload for at most `duration`, against the node of `cluster` that listens at `address`.
    pub(super) async fn run(
        &self,
        workload: &Workload,
        cluster: &Cluster,
        address: &str,
        duration: Duration,
    ) -> Result<Measured> {
        let mut child = Command::new(self.program())
            .args([workload.name, address, &format!("{}ms", duration.as_millis())])
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("the client has no output")?).lines();

        lines.next_line().await?.context("the client could not prepare the workload")?;
        let started_at = Instant::now();
        let before = cluster.total_usage()?;

        let operations = lines.next_line().await?.context("the client has failed")?.parse()?;
        let elapsed = started_at.elapsed();
        let used = cluster.total_usage()? - before;

        ensure!(child.wait().await?.success(), "the client has failed after the measurement");
        ensure!(operations > 0.0, "the client has completed no operation");
        Ok(Measured { operations, elapsed, node_cpu_seconds: used.cpu_seconds })
    }

    fn program(&self) -> PathBuf {
        self.directory.path().join("client")
    }
}
