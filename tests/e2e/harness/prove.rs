//! Runs `quorate prove` in the background of a scenario, to generate load and verify the delivery guarantees.

use super::binary::quorate;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Messages per second: high enough that each fault affects some messages, low enough for a debug build on two cores.
const RATE: &str = "300";
/// Time allowed after publishing ends, to drain the backlog and read all messages back through every node.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(100);

/// A `quorate prove` process, which publishes to and consumes from a running cluster and records every result.
pub struct ProveRun {
    child: Child,
    duration: Duration,
}

impl ProveRun {
    /// Starts the process, which publishes for `duration`.
    pub fn start(addresses: &[String], duration: Duration, arguments: &[String]) -> Result<Self> {
        let child = Command::new(quorate())
            .args(["prove", "--output=json", "--publishers=3", "--rate", RATE])
            .arg(format!("--duration={}ms", duration.as_millis()))
            .arg(format!("--nodes={}", addresses.join(",")))
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("starting quorate prove")?;
        Ok(Self { child, duration })
    }

    /// Fails if the process has already exited.
    pub fn ensure_running(&mut self) -> Result<()> {
        let status = self.child.try_wait()?;
        ensure!(status.is_none(), "quorate prove exited early: {status:?}");
        Ok(())
    }

    /// Waits for the process to exit and checks its report: no confirmed message was lost or duplicated, none was
    /// redelivered after its ack was confirmed, and each publisher's messages arrived in order. Returns the number of
    /// confirmed messages.
    pub async fn verify(self) -> Result<u64> {
        let output = timeout(self.duration + VERIFY_TIMEOUT, self.child.wait_with_output()).await;
        let output = output.context("quorate prove timed out")??;
        let (report, stderr) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        ensure!(output.status.success(), "quorate prove failed: {}\n{report}\n{stderr}", output.status);
        let report: Value =
            serde_json::from_str(&report).with_context(|| format!("no report: {report}\n{stderr}"))?;
        ensure!(report["passed"] == true, "{report}");
        let confirmed =
            report["confirmed"].as_u64().with_context(|| format!("no confirmed count in {report}"))?;
        // A scenario without load proves nothing.
        ensure!(confirmed > 500, "only {confirmed} messages were confirmed: {report}");
        Ok(confirmed)
    }
}
