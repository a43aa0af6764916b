//! Runs many seeds in parallel, each in its own process.
//!
//! Tokio's task IDs are global to a process, and tokio drops the tasks of a crashed host in an order that depends on
//! their IDs. A run is therefore reproducible only if it is the first simulation in its process.

use crate::run::Report;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

/// Runs seeds in child processes of the `sim` binary.
#[derive(Clone, Debug)]
pub struct Pool {
    /// Path of the `sim` binary.
    pub binary: PathBuf,
    /// Number of parallel processes.
    pub jobs: usize,
    /// The planted bug to enable.
    pub bug: Option<&'static str>,
    /// Length of the fault phase, in simulated time.
    pub fault_duration: Duration,
}

impl Pool {
    /// Creates a pool with one process per core.
    #[must_use]
    pub fn new(binary: &Path) -> Self {
        let jobs = thread::available_parallelism().map_or(1, usize::from);
        Self { binary: binary.to_owned(), jobs, bug: None, fault_duration: Duration::from_secs(10) }
    }

    /// Runs the seeds and passes each report to `on_report`. Stops early if `on_report` returns `false`.
    ///
    /// # Panics
    /// If a worker thread panics, because its seed then has no report.
    pub fn run(&self, seeds: impl Iterator<Item = u64> + Send, mut on_report: impl FnMut(Report) -> bool) {
        let seeds = Mutex::new(seeds);
        let next_seed = || seeds.lock().unwrap_or_else(PoisonError::into_inner).next();
        thread::scope(|scope| {
            // The channel is bounded so that the workers cannot run far ahead of the caller.
            let (reports, reported) = mpsc::sync_channel(self.jobs);
            for _ in 0..self.jobs {
                let reports = reports.clone();
                scope.spawn(move || {
                    std::iter::from_fn(next_seed).all(|seed| reports.send(self.run_one(seed)).is_ok())
                });
            }
            drop(reports);
            // Dropping the receiver stops the workers.
            reported.into_iter().all(&mut on_report);
        });
    }

    /// Runs one seed in a child process.
    #[must_use]
    pub fn run_one(&self, seed: u64) -> Report {
        let mut command = Command::new(&self.binary);
        command.args([
            "--seed",
            &seed.to_string(),
            "--one",
            "--chaos",
            &self.fault_duration.as_secs().to_string(),
        ]);
        if let Some(bug) = self.bug {
            command.args(["--bug", bug]);
        }
        let failed = |detail: String| Report::failed(seed, self.fault_duration, &detail);
        match command.stdin(Stdio::null()).output() {
            Ok(output) => serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
                let stderr = String::from_utf8_lossy(&output.stderr);
                failed(format!("the simulation exited with {}: {stderr}", output.status))
            }),
            Err(error) => failed(format!("cannot start the simulation: {error}")),
        }
    }
}
