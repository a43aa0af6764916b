//! The handle through which every protocol reaches the broker.

use super::{Admin, Proxy};
use crate::admin::access::AccessService;
use crate::admin::cluster::ClusterService;
use crate::admin::cluster::survey_status::status_of_survey;
use crate::cluster::halt::{Halt, why_not_serving};
use crate::cluster::peers::Peers;
use crate::cluster::recovery::Coordinator;
use crate::cluster::relays::Relays;
use crate::config::Config;
use crate::config::ports::Protocol;
use crate::data::delivery::WatchedTopics;
use crate::data::gateway::Gateway;
use crate::environment::Environment;
use crate::limits::pressure::Watermarks;
use crate::messaging::{MessagingParts, Vhost};
use crate::net::{BoundPort, Client};
use crate::observe::metrics::AmqpMeter;
use futures::future::BoxFuture;
use quorate_auth::{AccessControl, Caller, Login, LoginCredentials};
use quorate_types::{Entropy, Reason, Refusal};
use quorate_wire::{ConnectionInfo, v1};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The broker of one node. Cheap to clone. Its calls fail with `NOT_READY` until the node belongs to a cluster.
#[derive(Clone)]
pub struct Broker(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    config: Config,
    access: Option<AccessControl>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) ports: OnceLock<Vec<BoundPort>>,
    /// Set once the node has opened its data directory.
    pub(crate) coordinator: OnceLock<Arc<Coordinator>>,
    /// Set at the same time. Has the cause if the node is halted, which it then stays until it restarts.
    pub(crate) halt: OnceLock<Option<Halt>>,
    pub(crate) services: OnceLock<Arc<Services>>,
    pub(crate) stop: CancellationToken,
}

/// The components that exist once the node belongs to a cluster.
pub(crate) struct Services {
    pub(crate) gateway: Gateway,
    pub(crate) messaging: Arc<MessagingParts>,
    pub(crate) peers: Peers,
    pub(crate) relays: Arc<Relays>,
    pub(crate) watched_topics: Arc<WatchedTopics>,
    pub(crate) access: AccessService,
    pub(crate) cluster: ClusterService,
    pub(crate) proxy: Arc<Proxy>,
}

impl Broker {
    /// Creates the handle, so that the servers of the protocols can be created before [`Self::start`].
    ///
    /// It lowers the sizes in `config` that the memory or the disk of this node could not hold.
    pub async fn new(mut config: Config, environment: &Environment) -> Self {
        // If the disk is unusable, the start reports why.
        config.fit_into_disk(environment.disk.total_bytes().await.unwrap_or(u64::MAX));
        if let Some(bytes) = Watermarks::of(&config).memory_max(environment.memory.read()) {
            config.fit_buffers_into(bytes);
        }

        let Environment { token_keys, clock, entropy, .. } = environment;
        let access = config
            .auth
            .enabled
            .then(|| AccessControl::new(token_keys.clone(), Arc::clone(clock), Arc::clone(entropy)));

        Self(Arc::new(Shared {
            config,
            access,
            entropy: Arc::clone(entropy),
            ports: OnceLock::new(),
            coordinator: OnceLock::new(),
            halt: OnceLock::new(),
            services: OnceLock::new(),
            stop: CancellationToken::new(),
        }))
    }

    /// The settings of the node.
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// The ports that the node has bound. Empty before the start.
    pub fn ports(&self) -> &[BoundPort] {
        self.0.ports.get().map_or(&[], Vec::as_slice)
    }

    /// The URL at which browsers reach this node's dashboard, if it has a port for it.
    pub fn dashboard_url(&self) -> Option<String> {
        let port = self.ports().iter().find(|port| port.name == "listen.dashboard")?;
        Some(self.config().dashboard_url(port.address))
    }

    /// Authenticates the requests of protocols over HTTP. `None` if authentication is off.
    pub fn access_control(&self) -> Option<&AccessControl> {
        self.0.access.as_ref()
    }

    /// Checks the credentials of a connection. While authentication is off, all credentials are accepted.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, or a retryable refusal if the node cannot check the credentials now.
    pub async fn log_in(
        &self,
        credentials: LoginCredentials<'_>,
        connection: &ConnectionInfo,
    ) -> Result<Caller, Refusal> {
        self.access_control().map_or(Ok(()), AccessControl::check_ready)?;

        Login::new(self.access_control(), credentials, connection).await?.caller_at(connection.remote)
    }

    /// Finds a virtual host in which the client wants to publish or consume. An empty name means `/`.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, `INVALID_ARGUMENT`, `VHOST_NOT_FOUND`, or a retryable refusal.
    pub async fn vhost(&self, client: &Client, name: &str) -> Result<Vhost, Refusal> {
        let services = self.services()?;

        Vhost::find(services.gateway.clone(), Arc::clone(&services.messaging), client.clone(), name).await
    }

    /// The first of these names that belongs to a virtual host. An empty name means `/`.
    ///
    /// # Errors
    /// A retryable refusal.
    pub async fn first_vhost<'a>(&self, names: &[&'a str]) -> Result<Option<&'a str>, Refusal> {
        self.services()?.gateway.first_vhost(names).await
    }

    /// The time since the node has started to serve.
    pub fn uptime(&self) -> Duration {
        self.0.services.get().map_or(Duration::ZERO, |services| services.cluster.local.uptime())
    }

    /// The calls that manage and inspect the cluster.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub fn admin(&self, client: Client) -> Result<Admin, Refusal> {
        self.admit(&client)?;
        Ok(Admin { services: Arc::clone(self.services()?), client })
    }

    /// The status of the cluster. Like a recovery and a rebuild, it also works on a node that cannot serve. It is the only call
    /// for which outdated users are enough.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, or `NOT_READY` if the node is about to serve.
    pub fn status(&self, client: Client) -> BoxFuture<'_, Result<v1::StatusResponse, Refusal>> {
        Box::pin(async move {
            let Some(Coordinator { surveyor, .. }) =
                self.0.coordinator.get().map(Arc::as_ref).filter(|_| self.services().is_err())
            else {
                let services = Arc::clone(self.services()?);
                client.caller.with_cache().check_authenticated()?;

                return Admin { services, client }.status(&v1::StatusRequest {}).await;
            };
            client.caller.with_cache().check_authenticated()?;

            if surveyor.own_report().await.is_starting {
                return Err(Refusal::new(
                    Reason::NotReady,
                    "the node is starting: try again, or use another node",
                ));
            }
            Ok(status_of_survey(&surveyor.collect().await, self.config().node))
        })
    }

    /// Checks that the client may start a call, even one that needs no permission.
    ///
    /// # Errors
    /// `NOT_READY` or `UNAUTHENTICATED`.
    pub fn admit(&self, client: &Client) -> Result<(), Refusal> {
        self.services()?;
        client.caller.check_users_are_current()?;
        client.caller.with_cache().check_authenticated()
    }

    /// Counts an AMQP connection that this node serves, until the meter is dropped. `None` before the node belongs to a cluster.
    pub fn meter_amqp_connection(&self, protocol: Protocol) -> Option<AmqpMeter> {
        Some(AmqpMeter::new(&self.0.services.get()?.messaging.metrics.amqp, protocol))
    }

    /// Finds other nodes for single calls. `None` if this node can serve every call itself, or if its users are outdated:
    /// the other node would trust the login.
    pub fn proxy(&self) -> Option<Arc<Proxy>> {
        let proxy = &self.0.services.get()?.proxy;
        let is_outdated = || self.access_control().is_some_and(AccessControl::is_outdated);

        (proxy.is_needed() && !is_outdated()).then(|| Arc::clone(proxy))
    }

    /// A token that is cancelled when the node stops serving clients, because it is drained or shuts down.
    pub fn draining(&self) -> CancellationToken {
        self.0
            .services
            .get()
            .map_or_else(|| self.stopping(), |services| services.messaging.serving.draining())
    }

    /// A token that is cancelled when all tasks of the node stop.
    pub fn stopping(&self) -> CancellationToken {
        self.0.stop.child_token()
    }

    /// Why the node is not ready to serve, or `None` if it is ready.
    pub fn unready_reason(&self) -> Option<String> {
        match self.0.services.get() {
            Some(services) => services.cluster.local.unready_reason(),
            None => Some(self.why_not_serving()),
        }
    }

    /// Whether the node has as many client connections as it allows.
    pub fn is_at_connection_limit(&self) -> bool {
        self.0.services.get().is_some_and(|services| services.cluster.local.connections.table.is_full())
    }

    /// Whether the node is a standby, which serves no applications even when it is ready.
    pub fn is_standby(&self) -> bool {
        self.0.services.get().is_some_and(|services| services.cluster.local.parts.serving.is_standby())
    }

    /// When a periodic task should run next. The tasks of an idle node wake up together, which saves CPU time.
    pub fn next_tick(&self, interval: Duration) -> Instant {
        match self.0.services.get() {
            Some(services) => services.cluster.local.registry.tick_schedule().next(interval),
            None => Instant::now() + interval,
        }
    }

    /// The time until the first of this node's certificates expires. `None` without TLS.
    pub fn certificate_time_left(&self) -> Option<Duration> {
        let node = &self.0.services.get()?.cluster.local;
        Some(Duration::from_millis(node.certificate_expires_at_ms()?.saturating_sub(node.wall_clock().get())))
    }

    pub(crate) fn services(&self) -> Result<&Arc<Services>, Refusal> {
        self.0.services.get().ok_or_else(|| self.not_ready())
    }

    pub(super) fn not_ready(&self) -> Refusal {
        Refusal::new(Reason::NotReady, format!("{}: try again, or use another node", self.why_not_serving()))
    }

    fn why_not_serving(&self) -> String {
        why_not_serving(self.0.halt.get().copied().flatten())
    }
}
