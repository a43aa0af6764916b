//! `Node`: starts and stops a node. The submodules assemble its parts and contain the tasks that every node runs.

mod data_directory;
mod failure;
mod first_user;
mod heartbeat;
mod ports;
mod registration;
mod replicas;
mod startup;
mod state_check;
mod store_cleanup;

pub use data_directory::{RebuildError, cancel_rebuild, request_rebuild};
pub use failure::Failure;

use crate::admin::cluster::ClusterService;
use crate::cluster::identity::IdentityError;
use crate::config::tls::ExposureError;
use crate::config::{Config, ConfigError};
use crate::environment::Environment;
use crate::grpc::in_process;
use crate::grpc::servers::ClientServices;
use axum::Router;
use failure::FailureSignal;
use futures::future::BoxFuture;
use quorate_consensus::Group;
use quorate_storage::{OpenError, Storage};
use quorate_wire::InProcess;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use thiserror::Error;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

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
        /// The purpose of the port: clients, peers, HTTP, the dashboard or AMQP.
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
    /// The data is damaged, and no majority of the cluster could rebuild this node. The data directory is unchanged.
    #[error(
        "the data of this node is damaged ({damage}), and it cannot be rebuilt from other nodes: {reason}. Nothing was changed in the data directory. Start the other nodes, then restart this one. If they are lost or damaged as well, `quorate cluster recover` salvages this node's data"
    )]
    Damaged {
        /// The damage that was found.
        damage: OpenError,
        /// Why the other nodes could not help.
        reason: String,
    },
}

/// The addresses that a node has bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The client port.
    pub client: SocketAddr,
    /// The peer port.
    pub peer: SocketAddr,
    /// The HTTP port for metrics and health checks, if enabled.
    pub http: Option<SocketAddr>,
    /// The port for the dashboard, if enabled.
    pub dashboard: Option<SocketAddr>,
    /// The AMQP port, if enabled.
    pub amqp: Option<SocketAddr>,
    /// The port for AMQP with TLS, if enabled.
    pub amqps: Option<SocketAddr>,
    /// The second port for the management API and the dashboard, if enabled.
    pub management: Option<SocketAddr>,
}

/// A running node. Dropping it stops nothing: call [`Node::shutdown`].
pub struct Node {
    addresses: Addresses,
    /// The handles for the readiness check and for a shutdown. Set once the node belongs to a cluster and has started
    /// its replica of group 0.
    serving: Arc<OnceLock<ClusterService>>,
    clients: ClientServices,
    /// Passes the router to the task of the dashboard port. `None` once it is used.
    web_router: Option<oneshot::Sender<Router>>,
    storage: Storage,
    failure: FailureSignal,
    stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

impl Node {
    /// Binds the ports and opens the data directory, then returns. The node finds or forms its cluster in the
    /// background. If the data is damaged, this call first asks the cluster to rebuild this node, and moves the data
    /// aside once the cluster has agreed.
    ///
    /// # Errors
    /// [`StartError`] if the configuration is invalid or leaves a port unprotected, a port cannot be bound, or the data
    /// directory is unusable.
    pub fn start(config: Config, environment: Environment) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed, so that each caller links this code instead of compiling it again.
        Box::pin(startup::start(config, environment))
    }

    /// Returns the addresses that the node has bound.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Serves `router`, and the management API under `/api`, on the dashboard and management ports until the node stops.
    ///
    /// Each request has a [`crate::WebConnection`] in its
    /// extensions. Does nothing if the port is off, or if it already has a router.
    pub fn serve_web(&mut self, router: Router) {
        if let Some(sender) = self.web_router.take() {
            // This fails only if the port is off.
            drop(sender.send(router));
        }
    }

    /// Returns the node's client services with all permissions, for the program that runs the node. Their calls do not
    /// count as a connection.
    pub fn services(&self) -> InProcess {
        in_process::unrestricted(self.clients.clone())
    }

    /// Returns a watch of the failure that forces the node to stop. Its value is `None` while the node is healthy.
    pub fn failed(&self) -> watch::Receiver<Option<Failure>> {
        self.failure.subscribe()
    }

    /// Returns why the node is not ready to serve, or `None` if it is ready.
    pub fn unready(&self) -> Option<String> {
        match self.serving.get() {
            Some(serving) => serving.local.unready_reason(),
            None => Some("the node does not belong to a cluster yet".to_owned()),
        }
    }

    /// The replicas that run on this node. Empty until it belongs to a cluster. For programs that embed a node.
    pub fn groups(&self) -> Vec<Group> {
        self.serving.get().map(|serving| serving.local.registry.groups()).unwrap_or_default()
    }

    /// Stops the node gracefully: finishes accepted operations, hands over leadership and writes checkpoints. Takes at
    /// most `time_limit`, and comes close to that only if other nodes do not answer.
    pub fn shutdown(self, time_limit: Duration) -> BoxFuture<'static, ()> {
        // Boxed, so that each caller links this code instead of compiling it again.
        Box::pin(self.stop(time_limit))
    }

    async fn stop(self, time_limit: Duration) {
        let deadline = Instant::now() + time_limit;
        if let Some(serving) = self.serving.get() {
            let clients_deadline = Instant::now() + time_limit / CLIENT_DRAIN_DIVISOR;
            serving.local.gateway.pause_for_shutdown(clients_deadline).await;
            hand_over_all(serving, deadline.min(Instant::now() + HANDOVER_TIMEOUT)).await;
        }
        self.stop.cancel();
        let close = async {
            if let Some(serving) = self.serving.get() {
                serving.local.registry.shutdown().await;
            }
            self.storage.close().await;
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
        groups.iter().any(|g| g.leadership().borrow().is_leader && g.members().voters.len() > 1)
    };
    while is_leading() && Instant::now() < deadline {
        sleep(Duration::from_millis(20)).await;
    }
}
