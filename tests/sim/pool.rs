//! Runs many seeds in parallel, each in its own process.
//!
//! Tokio's task IDs are global to a process, and tokio drops the tasks of a crashed host in an order that depends on
//! their IDs. A run is therefore reproducible only if it is the first simulation in its process.

use crate::plan::Plan;
use crate::run::Report;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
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
    /// Whether the seeds run with [the operator](Plan::with_operator).
    pub has_operator: bool,
}

impl Pool {
    /// Creates a pool with one process per core.
    #[must_use]
    pub fn new(binary: &Path) -> Self {
        let jobs = thread::available_parallelism().map_or(1, usize::from);
        Self {
            binary: binary.to_owned(),
            jobs,
            bug: None,
            fault_duration: Duration::from_secs(10),
            has_operator: false,
        }
    }

    /// Runs the seeds and passes each report to `on_report`. Stops early if `on_report` returns `false`.
    ///
    /// # Panics
    /// If `on_report` or a worker thread panics.
    pub fn run(&self, seeds: impl Iterator<Item = u64> + Send, on_report: impl FnMut(Report) -> bool + Send) {
        // A worker reports and takes its next seed in one step, so that no seed starts after the caller has had enough.
        let shared = Mutex::new((Some(seeds), on_report));
        let next_seed = |report: Option<Report>| {
            let (seeds, on_report) = &mut *shared.lock().ok()?;
            if seeds.is_some() && !report.is_none_or(on_report) {
                *seeds = None;
            }
            seeds.as_mut()?.next()
        };

        thread::scope(|scope| {
            for _ in 0..self.jobs {
                scope.spawn(|| {
                    let mut report = None;
                    while let Some(seed) = next_seed(report) {
                        report = Some(self.run_one(seed));
                    }
                });
            }
        });
    }

    /// The plan of a seed.
    #[must_use]
    pub fn plan(&self, seed: u64) -> Plan {
        Plan::from_seed(seed, self.fault_duration).with_operator(self.has_operator)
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
        if self.has_operator {
            command.arg("--operator");
        }

        let failed = |detail: String| Report::failed(&self.plan(seed), &detail);
        match command.stdin(Stdio::null()).output() {
            Ok(output) => serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
                let stderr = String::from_utf8_lossy(&output.stderr);
                failed(format!("the simulation exited with {}: {stderr}", output.status))
            }),
            Err(error) => failed(format!("cannot start the simulation: {error}")),
        }
    }
}
