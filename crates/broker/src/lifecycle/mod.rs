//! Starts and stops a node's broker. The submodules assemble its parts and contain the tasks that every node runs.

mod assembly;
mod cluster_watch;
mod data_directory;
mod failure;
mod first_user;
mod halted;
mod health_check;
mod heartbeat;
mod peer_checks;
mod ports;
mod provisioning;
mod registration;
mod replicas;
mod startup;
mod state_check;
mod store_cleanup;
mod user_copy;

pub use failure::Failure;

use crate::admin::cluster::ClusterService;
use crate::api::Broker;
use crate::cluster::identity::IdentityError;
use crate::config::ConfigError;
use crate::config::tls::ExposureError;
use crate::environment::Environment;
use crate::peers::port::Protocols;
use failure::FailureSignal;
use futures::future::BoxFuture;
use quorate_consensus::Group;
use quorate_storage::{OpenError, Storage};
use std::io;
use std::time::Duration;
use thiserror::Error;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Publishers and consumers get the shutdown time divided by this number. The rest is for leadership handovers and
/// checkpoints.
const CLIENT_DRAIN_DIVISOR: u32 = 2;
/// The time limit for handing over all leaderships during a shutdown.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a node failed to start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An address is in use, or does not belong to this host.
    #[error("cannot listen on {address} for {what}: {source}")]
    Bind {
        /// The configured address.
        address: String,
        /// The setting that has the address.
        what: &'static str,
        /// The I/O error.
        source: io::Error,
    },
    /// A port is reachable from other hosts and is not protected.
    #[error(transparent)]
    Exposed(#[from] ExposureError),
    /// The data directory belongs to another node, or its identity is unreadable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The data directory cannot be opened.
    #[error("the data directory cannot be opened: {0}")]
    Open(#[from] OpenError),
}

/// The tasks and the storage of a started broker. Dropping it stops nothing: call [`Self::shutdown`].
pub struct RunningBroker {
    broker: Broker,
    /// `None` while only a salvage can open the log.
    storage: Option<Storage>,
    failure: FailureSignal,

    tasks: Vec<JoinHandle<()>>,
}

impl Broker {
    /// Binds the ports and opens the data directory, then returns. The node finds or forms its cluster in the
    /// background. A node that cannot use its data stays unready, and answers the status and the commands that lead out.
    ///
    /// # Errors
    /// [`StartError`] if the configuration is invalid or leaves a port unprotected, a port cannot be bound, or the data
    /// directory is unusable.
    pub fn start(
        &self,
        environment: Environment,
        protocols: Protocols,
    ) -> BoxFuture<'static, Result<RunningBroker, StartError>> {
        // Boxed, so that each caller links this code instead of compiling it again.
        Box::pin(startup::start(self.clone(), environment, protocols))
    }
}

impl RunningBroker {
    /// Starts a protocol's background task. Its panic stops the node, and a shutdown ends it.
    pub fn spawn(&mut self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.tasks.push(self.failure.supervisor().spawn(name, task));
    }

    /// Returns a watch of the failure that forces the node to stop. Its value is `None` while the node is healthy.
    pub fn failed(&self) -> watch::Receiver<Option<Failure>> {
        self.failure.subscribe()
    }

    /// The replicas that run on this node. Empty until it belongs to a cluster. For programs that embed a node.
    pub fn groups(&self) -> Vec<Group> {
        self.serving().map(|serving| serving.local.registry.groups()).unwrap_or_default()
    }

    /// Stops the node gracefully: finishes accepted operations, hands over leadership and writes checkpoints. Takes at
    /// most `time_limit`, and comes close to that only if other nodes do not answer.
    pub fn shutdown(self, time_limit: Duration) -> BoxFuture<'static, ()> {
        // Boxed, so that each caller links this code instead of compiling it again.
        Box::pin(self.stop(time_limit))
    }

    fn serving(&self) -> Option<&ClusterService> {
        Some(&self.broker.services().ok()?.cluster)
    }

    async fn stop(self, time_limit: Duration) {
        let deadline = Instant::now() + time_limit;
        if let Some(serving) = self.serving() {
            let clients_deadline = Instant::now() + time_limit / CLIENT_DRAIN_DIVISOR;
            serving.local.parts.serving.begin_shutdown();
            serving.local.gateway.pause(clients_deadline).await;
            hand_over_all(serving, deadline.min(Instant::now() + HANDOVER_TIMEOUT)).await;
        }
        self.broker.0.stop.cancel();
        let close = async {
            if let Some(serving) = self.serving() {
                serving.local.registry.shutdown().await;
            }
            if let Some(storage) = &self.storage {
                storage.close().await;
            }
            if let Some(serving) = self.serving() {
                serving.local.journal.close().await;
            }
        };
        if tokio::time::timeout_at(deadline, close).await.is_err() {
            tracing::warn!("stopping without a last checkpoint: the next start replays the log");
        }
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

async fn hand_over_all(serving: &ClusterService, deadline: Instant) {
    for group in serving.local.registry.groups() {
        if group.leadership().borrow().is_leader {
            serving.handover.to_any(&group).await;
        }
    }
    let is_leading = || {
        let groups = serving.local.registry.groups();
        groups.iter().any(|g| g.leadership().borrow().is_leader && g.voting_nodes().len() > 1)
    };
    while is_leading() && Instant::now() < deadline {
        sleep(Duration::from_millis(20)).await;
    }
}
