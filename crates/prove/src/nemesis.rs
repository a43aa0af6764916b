//! Injects the planned faults into the node processes. "Nemesis" is Jepsen's term for this component.
//!
//! Most faults affect one node at a time, the *victim*, so that a majority stays available. Occasionally all nodes are
//! killed at once.

use crate::error::ProveError;
use crate::faults::{Fault, FaultPlan};
use quorate_processes::{LocalCluster, ProcessError};
use serde::Serialize;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum average time between kills. With fewer kills, the nemesis is *behind schedule*, and a successful test
/// would prove little.
const KILL_INTERVAL: Duration = Duration::from_millis(2_800);

/// How long to wait for the last victim to become ready, unless the kills are behind schedule. If the victim is still
/// not ready, the next fault hits it again, which tests a crash during recovery.
const READY_TIMEOUT: Duration = Duration::from_millis(2_500);

/// How long to wait after all nodes were killed. The cluster makes no progress until two of them are running.
const READY_TIMEOUT_ALL: Duration = Duration::from_secs(8);

/// Time between two readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The numbers of faults so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct FaultCounts {
    pub(crate) kills: u64,
    pub(crate) pauses: u64,
    /// How often all nodes were killed at once. Each of these nodes is also counted in `kills`.
    pub(crate) full_stops: u64,
    /// The report lists these among the violations.
    #[serde(skip)]
    pub(crate) unexpected_exits: u64,
}

/// Kills, pauses and restarts nodes according to a plan.
pub struct Nemesis<'a> {
    processes: &'a mut LocalCluster,
    plan: FaultPlan,
    log: File,
    started: Instant,
    pub(crate) counts: FaultCounts,
    /// The last victim, until it is ready again.
    recovering: Option<usize>,
}

impl<'a> Nemesis<'a> {
    /// Creates a nemesis that logs each fault to `faults.log` in `directory`.
    ///
    /// # Errors
    /// [`ProveError::FaultLog`] if that file cannot be created.
    pub fn new(processes: &'a mut LocalCluster, seed: u64, directory: &Path) -> Result<Self, ProveError> {
        let path = directory.join("faults.log");
        let log = File::create(&path).map_err(|source| ProveError::FaultLog { path, source })?;
        let plan = FaultPlan::new(seed, processes.nodes().len());
        let (started, counts) = (Instant::now(), FaultCounts::default());
        Ok(Self { processes, plan, log, started, counts, recovering: None })
    }

    /// Injects faults one after another until the deadline. Calls `on_fault` after each one.
    pub(crate) async fn inject_until(
        &mut self,
        deadline: Instant,
        mut on_fault: impl FnMut(FaultCounts),
    ) -> Result<(), ProveError> {
        self.started = Instant::now();
        while let Some(planned) = self.plan.next() {
            if Instant::now() + planned.delay >= deadline {
                break;
            }
            sleep(planned.delay).await;
            let fault =
                self.recovering.map_or(planned.fault, |recovering| planned.fault.with_node(recovering));
            self.write_log(&fault.to_string());
            self.inject(fault).await?;
            on_fault(self.counts);
            self.restart_exited()?;
        }
        sleep(deadline.saturating_duration_since(Instant::now())).await;
        Ok(())
    }

    /// Restarts nodes that have exited and waits until all are ready. Fails if they are not ready within `timeout` of
    /// the last restart, or if nodes keep exiting.
    pub(crate) async fn heal(&mut self, timeout: Duration) -> Result<(), ProveError> {
        self.write_log("heal");
        self.restart_exited()?;
        loop {
            match self.processes.wait_ready(timeout, |_, _| {}).await {
                Err(exit_error @ ProcessError::Exited { .. }) if self.counts.unexpected_exits < 10 => {
                    self.handle_exit(&exit_error)?;
                }
                result => return Ok(result?),
            }
        }
    }

    async fn inject(&mut self, fault: Fault) -> Result<(), ProveError> {
        match fault {
            Fault::Kill { node, downtime } => {
                self.kill(node).await?;
                sleep(downtime).await;
                self.processes.start(node)?;
                self.wait_for_victim(node).await;
            }
            Fault::Pause { node, duration } => {
                if let Some(victim) = self.processes.node_mut(node) {
                    victim.pause()?;
                    self.counts.pauses += 1;
                    sleep(duration).await;
                    victim.resume()?;
                }
                self.wait_for_victim(node).await;
            }
            Fault::KillAll { downtime } => {
                for node in 0..self.processes.nodes().len() {
                    self.kill(node).await?;
                }
                self.counts.full_stops += 1;
                sleep(downtime).await;
                self.processes.start_all()?;
                self.wait_for_all().await;
            }
        }
        Ok(())
    }

    async fn kill(&mut self, node: usize) -> Result<(), ProveError> {
        let Some(victim) = self.processes.node_mut(node) else { return Ok(()) };
        match victim.kill_running().await {
            Ok(()) => self.counts.kills += 1,
            Err(exit_error @ ProcessError::Exited { .. }) => self.record_exit(&exit_error),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Waits until the victim is ready, for up to [`READY_TIMEOUT`]. Stops waiting if the kills are behind schedule.
    async fn wait_for_victim(&mut self, node: usize) {
        let waiting_since = Instant::now();
        self.recovering = Some(node);
        while !self.processes.is_ready(node).await {
            if self.is_behind_schedule() || waiting_since.elapsed() >= READY_TIMEOUT {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.recovering = None;
    }

    async fn wait_for_all(&mut self) {
        let waiting_since = Instant::now();
        for node in 0..self.processes.nodes().len() {
            self.recovering = Some(node);
            while !self.processes.is_ready(node).await {
                if waiting_since.elapsed() >= READY_TIMEOUT_ALL {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        self.recovering = None;
    }

    fn is_behind_schedule(&self) -> bool {
        let kills_due = self.started.elapsed().as_millis() / KILL_INTERVAL.as_millis();
        u128::from(self.counts.kills) < kills_due
    }

    /// Restarts nodes that exited unexpectedly, so that the trial can continue. Each such exit counts as a violation.
    fn restart_exited(&mut self) -> Result<(), ProveError> {
        while let Err(exit_error) = self.processes.check() {
            self.handle_exit(&exit_error)?;
        }
        Ok(())
    }

    fn handle_exit(&mut self, exit_error: &ProcessError) -> Result<(), ProveError> {
        self.record_exit(exit_error);
        Ok(self.processes.start_all()?)
    }

    fn record_exit(&mut self, exit_error: &ProcessError) {
        self.counts.unexpected_exits += 1;
        self.write_log(&exit_error.to_string());
    }

    fn write_log(&mut self, event: &str) {
        // The log is only for debugging. A full disk must not end the trial.
        let _ = writeln!(self.log, "{:9.3} s  {event}", self.started.elapsed().as_secs_f64());
    }
}
