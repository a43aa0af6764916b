//! Generates load with `quorate prove` during the upgrade.
//!
//! That command numbers its messages, records every confirm, delivery and ack, and runs workers that commit and are
//! killed. At the end it reads all messages back and prints a report.

use super::progress::say;
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout};

/// Time allowed after publishing ends, to drain the backlog and read all messages back.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(300);

/// Time allowed for an interrupted load to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The counters in the report that must be zero.
const VIOLATIONS: [&str; 3] = ["lost", "duplicates", "out_of_order"];

/// The duration and rate of a load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadOptions {
    pub(crate) duration: Duration,
    pub(crate) messages_per_second: u32,
}

/// A running `quorate prove` process of the older or the newer binary.
pub(crate) struct Load {
    name: &'static str,
    child: Child,
    publishes_until: Instant,
    log: PathBuf,
}

/// The JSON report of a finished load.
pub(crate) struct Report {
    name: &'static str,
    document: Value,
}

impl Load {
    /// Starts the load. `name` identifies the binary in messages.
    pub(crate) fn start(
        name: &'static str,
        binary: &Path,
        nodes: &[String],
        options: LoadOptions,
        directory: &Path,
    ) -> Result<Self> {
        let log = directory.join(format!("load-{name}.log"));
        let inherited_env =
            std::env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("QUORATE_"));
        let child = Command::new(binary)
            .args(["prove", "--exactly-once", "--output", "json"])
            .arg(format!("--nodes={}", nodes.join(",")))
            .arg(format!("--duration={}ms", options.duration.as_millis()))
            .arg(format!("--rate={}", options.messages_per_second))
            .env_clear()
            .envs(inherited_env)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::options().create(true).append(true).open(&log)?)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting {} prove", binary.display()))?;
        Ok(Self { name, child, publishes_until: Instant::now() + options.duration, log })
    }

    /// The time for which the load will still publish.
    pub(crate) fn remaining(&self) -> Duration {
        self.publishes_until.saturating_duration_since(Instant::now())
    }

    /// Interrupts the load with SIGINT, as Ctrl-C would, so that it also stops its worker processes.
    pub(crate) async fn interrupt(mut self) {
        let pid = self.child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        // A process that has already exited needs no signal.
        let signalled = pid.is_some_and(|pid| kill_process(pid, Signal::INT).is_ok());
        if signalled && timeout(EXIT_TIMEOUT, self.child.wait()).await.is_err() {
            say!("the load of the {} binary did not exit: see {}", self.name, self.log.display());
        }
    }

    /// Waits for the load to finish, and returns its report.
    pub(crate) async fn finish(self) -> Result<Report> {
        let limit = self.remaining() + VERIFY_TIMEOUT;
        let (name, log) = (self.name, self.log);
        let output = timeout(limit, self.child.wait_with_output()).await;
        let output = output.with_context(|| format!("the load of the {name} binary timed out"))??;
        let read_log = || std::fs::read_to_string(&log).unwrap_or_default();
        let document = serde_json::from_slice(&output.stdout).with_context(|| {
            format!("the load of the {name} binary exited with {}: {}", output.status, read_log())
        })?;
        Ok(Report { name, document })
    }
}

impl Report {
    fn number(&self, name: &str) -> Result<u64> {
        self.document[name]
            .as_u64()
            .with_context(|| format!("the report of the {} binary has no field {name}", self.name))
    }

    /// Checks that no guarantee was violated and that the workers moved messages.
    pub(crate) fn check(&self) -> Result<()> {
        for violation in VIOLATIONS {
            let count = self.number(violation)?;
            ensure!(
                count == 0,
                "the load of the {} binary: {count} {violation}: {}",
                self.name,
                self.document
            );
        }
        ensure!(
            self.document["passed"] == true,
            "the load of the {} binary found a violation: {}",
            self.name,
            self.document
        );
        ensure!(self.number("moved")? > 0, "the workers of the {} binary moved no messages", self.name);
        Ok(())
    }

    /// Formats the report as one line of the summary.
    pub(crate) fn summary(&self) -> Result<String> {
        Ok(format!(
            "{} clients: {} sent, {} confirmed, {} refused, {} unknown, {} delivered, {} redelivered, {} acked, {} moved by workers \
             ({} killed); 0 lost, 0 duplicates, 0 out of order; longest without a confirm {} ms",
            self.name,
            self.number("sent")?,
            self.number("confirmed")?,
            self.number("refused")?,
            self.number("unknown")?,
            self.number("delivered")?,
            self.number("redelivered")?,
            self.number("acked")?,
            self.number("moved")?,
            self.number("worker_kills")?,
            self.number("longest_time_without_confirm_ms")?,
        ))
    }
}
