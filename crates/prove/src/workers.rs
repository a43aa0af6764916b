//! The workers of `quorate prove --exactly-once`: processes that are killed at random while they publish a copy of each
//! message and ack it in one commit.

use crate::error::ProveError;
use crate::trial::Trial;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_client::{Client, Commit, ConsumerOptions, PublishError, PublisherOptions, Reason};
use quorate_processes::{Command, Process, ProcessError};
use quorate_types::SplitMix64;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// Number of workers. With several, the messages of a killed worker are redelivered to the others.
const WORKERS: usize = 3;

/// Minimum and maximum time between two kills, in milliseconds.
const KILL_INTERVAL_MS: (u64, u64) = (100, 900);

/// Maximum unsettled messages per worker. A killed worker should leave some of the work unfinished, but not all of it.
const CREDIT: u32 = 200;

/// The exit code of a Rust program that has panicked.
const PANIC_EXIT_CODE: i32 = 101;

/// The worker processes. They are killed when this value is dropped.
pub(crate) struct Workers {
    processes: Vec<Process>,
    rng: SplitMix64,
    /// Number of kills so far.
    pub(crate) kills: u64,
    /// Number of workers that crashed so far.
    pub(crate) crashes: u64,
}

impl Workers {
    /// Starts the workers. They write their logs into `directory`; without one, their logs are discarded.
    pub(crate) fn start(trial: &Trial, seed: u64, directory: Option<&Path>) -> Result<Self, ProveError> {
        let Trial { cluster, worker_route: (queue, topic), .. } = trial;
        let program = std::env::current_exe().map_err(ProveError::OwnProgram)?;
        let worker = |number: usize| {
            // Each worker lists a different node first.
            let mut nodes = cluster.nodes.clone();
            nodes.rotate_left(number % cluster.nodes.len().max(1));
            let nodes = format!("--nodes={}", nodes.join(","));
            let arguments = ["prove", &nodes, "--worker", queue, topic].map(str::to_owned);
            Process::new(Command {
                name: format!("worker {number}"),
                program: program.clone(),
                arguments: [&arguments[..], &cluster.worker_arguments].concat(),
                environment: Vec::new(),
                log: directory.map_or_else(|| "/dev/null".into(), |d| d.join(format!("worker-{number}.log"))),
            })
        };
        let mut workers = Self {
            processes: (1..=WORKERS).map(worker).collect(),
            rng: SplitMix64::new(seed),
            kills: 0,
            crashes: 0,
        };
        workers.restart_stopped()?;
        Ok(workers)
    }

    /// Kills a random worker and restarts it immediately, in an endless loop.
    pub(crate) async fn kill_repeatedly(&mut self) -> Result<(), ProveError> {
        loop {
            sleep(Duration::from_millis(self.rng.between(KILL_INTERVAL_MS.0, KILL_INTERVAL_MS.1))).await;
            let victim = usize::try_from(self.rng.below(WORKERS as u64)).unwrap_or(0);
            if let Some(victim) = self.processes.get_mut(victim) {
                match victim.kill_running().await {
                    Ok(()) => self.kills += 1,
                    Err(exit @ ProcessError::Exited { .. }) => self.crashes += u64::from(is_crash(&exit)),
                    Err(error) => return Err(error.into()),
                }
            }
            self.restart_stopped()?;
        }
    }

    /// Starts every worker that is not running, whatever the reason. A worker also exits by itself if no node is
    /// reachable for too long.
    pub(crate) fn restart_stopped(&mut self) -> Result<(), ProveError> {
        for process in &mut self.processes {
            if let Err(exit) = process.check_not_exited() {
                self.crashes += u64::from(is_crash(&exit));
            }
            if process.pid().is_none() {
                process.start()?;
            }
        }
        Ok(())
    }
}

/// The program of a worker process. Runs until it is killed, or until an error, after which the trial starts it again.
///
/// A trial starts each worker as the running program, with the arguments `prove --nodes=NODES --worker QUEUE TOPIC` and the
/// [`worker_arguments`](crate::Cluster::worker_arguments). The program must then call this function.
///
/// # Errors
/// [`ProveError`] if the worker cannot consume or commit.
pub async fn work(client: &Client, queue: &str, topic: &str) -> Result<(), ProveError> {
    let publisher = client.publisher(PublisherOptions::default());
    let mut consumer =
        client.consume(queue, ConsumerOptions { credit: CREDIT, ..Default::default() }).await?;
    let mut committing = FuturesUnordered::new();

    loop {
        tokio::select! {
            biased;
            Some((_delivery, outcome)) = committing.next(), if !committing.is_empty() => match outcome {
                // The message is delivered again, possibly to another worker.
                Err(PublishError::Refused(refusal)) if refusal.reason == Reason::StaleLease => {}
                Err(error) => return Err(error.into()),
                Ok(_) => {}
            },
            delivery = consumer.next() => {
                let Some(delivery) = delivery.transpose()? else { return Ok(()) };
                let commit = Commit::new().ack(&delivery).publish(topic, delivery.message.clone());
                let confirmation = publisher.send_commit(commit).await?;
                committing.push(async move { (delivery, confirmation.await) });
            }
        }
    }
}

/// Whether a worker panicked or died of a signal, instead of exiting with an error message.
fn is_crash(error: &ProcessError) -> bool {
    matches!(error, ProcessError::Exited { exit, .. } if exit.code().is_none_or(|code| code == PANIC_EXIT_CODE))
}
