//! Finds or forms the cluster, and then creates all services and tasks of a node.

use super::cluster_watch::ClusterWatch;
use super::data_directory::persist_node_list;
use super::failure::{Failure, FailureSignal};
use super::health_check::HealthCheck;
use super::heartbeat::Heartbeats;
use super::peer_checks::PeerChecks;
use super::ports::PortServices;
use super::provisioning::Provisioning;
use super::registration::Registration;
use super::replicas::Replicas;
use super::state_check;
use super::store_cleanup::clean_up_stores;
use super::user_copy::UserCopy;
use crate::admin::access::AccessService;
use crate::admin::cluster::ClusterService;
use crate::admin::cluster::connections::LocalConnections;
use crate::admin::link_admin::LinkAdmin;
use crate::admin::node_status::NodeStatus;
use crate::api::{Broker, Proxy, Services};
use crate::cluster::dialler::PeerList;
use crate::cluster::drain_wait::DrainWait;
use crate::cluster::formation::{Candidates, find_cluster};
use crate::cluster::health::Health;
use crate::cluster::identity::{BootCounter, Identity};
use crate::cluster::identity_file::IdentityFile;
use crate::cluster::leader_clock::LeaderClock;
use crate::cluster::liveness::Liveness;
use crate::cluster::peer_pool::PeerPool;
use crate::cluster::peers::Peers;
use crate::cluster::recovery::Order;
use crate::cluster::serving::Serving;
use crate::cluster::state::ClusterState;
use crate::cluster::survey::OwnReplicas;
use crate::config::Config;
use crate::data::delivery::{BlockCache, EffectRouter, WatchedTopics};
use crate::data::gateway::{Gateway, GatewayParts, RequestLimits};
use crate::environment::Environment;
use crate::leader::{Cooldown, Handover, LeaderTasks, NodeParts};
use crate::limits::pressure::{Pressure, Watermarks};
use crate::limits::quotas::Quotas;
use crate::messaging::{MessagingParts, SessionCheck};
use crate::observe::traces::Traces;
use crate::vhost::links::LinkServices;
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_auth::{AccessControl, Passwords};
use quorate_consensus::{Registry, StartError as GroupStartError, spawn_supervised};
use quorate_journal::Journal;
use quorate_machine::{NodeRecord, NodeStart};
use quorate_storage::Storage;
use quorate_types::ClusterId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How long logins wait for the current users after a restart. An operator may need the status while there is no majority.
const USERS_WAIT_MAX: Duration = Duration::from_secs(10);

/// A node that has bound its ports and opened its data directory.
pub(super) struct Startup {
    pub(super) config: Config,
    pub(super) environment: Environment,
    pub(super) identity: Identity,
    pub(super) storage: Storage,
    pub(super) me: NodeRecord,
    /// The peer addresses of the configuration, with this node's own.
    pub(super) peer_list: PeerList,
    pub(super) services: PortServices,
    pub(super) broker: Broker,
    pub(super) failure: FailureSignal,
    pub(super) stop: CancellationToken,
}

/// The handles that most parts of a node are built from. Exists only during startup.
struct DataPlane {
    gateway: Gateway,
    registry: Registry,
    state: ClusterState,
    messaging: Arc<MessagingParts>,
    parts: Arc<NodeParts>,
    links: LinkAdmin,
    watched_topics: Arc<WatchedTopics>,
}

impl Startup {
    /// Finds or forms the cluster, then serves until the node stops.
    pub(super) async fn run(mut self, pool: Arc<PeerPool>, inbox: mpsc::Receiver<Order>) {
        let stop = self.stop.clone();
        let (disk, entropy) = (&*self.environment.disk, &*self.environment.entropy);

        let peers = Candidates { peer_list: &self.peer_list, may_form: self.config.may_form_cluster() };
        let cluster_result = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            found = find_cluster(&mut self.identity, &self.me, peers, disk, &pool, entropy) => found,
        };
        let cluster = match cluster_result {
            Ok(cluster) => cluster,
            Err(error) => return self.failure.fail(Failure::Start(error.to_string())),
        };
        self.services.peers.set_identity(&self.identity);

        if self.config.inherited.default_user && !self.identity.is_founder() {
            self.config.auth.default_user = None;
        }

        let identity_file =
            Arc::new(IdentityFile::new(Arc::clone(&self.environment.disk), self.identity.clone()));
        let watch = ClusterWatch {
            broker: self.broker.clone(),
            identity: self.identity.clone(),
            identity_file: Arc::clone(&identity_file),
            storage: self.storage.clone(),
            pool: Arc::clone(&pool),
            failure: self.failure.clone(),
        };
        spawn_supervised("cluster watch", watch.run(inbox));

        if let Err(error) = self.serve(cluster, pool, identity_file).await {
            self.failure.fail(Failure::Start(error.to_string()));
        }
    }

    /// Builds the data plane, starts all services and tasks, and follows the placement until the node stops.
    ///
    /// # Errors
    /// When a group cannot start.
    async fn serve(
        &self,
        cluster: ClusterId,
        pool: Arc<PeerPool>,
        identity_file: Arc<IdentityFile>,
    ) -> Result<(), GroupStartError> {
        let plane = self.data_plane(cluster, pool, Arc::clone(&identity_file));
        self.services.peers.coordinator.surveyor.set_source(Arc::new(OwnReplicas {
            identity: self.identity.clone(),
            storage: self.storage.clone(),
            registry: Some(plane.registry.clone()),
        }));
        spawn_supervised(
            "consensus watch",
            stop_on_consensus_failure(plane.registry.clone(), self.failure.clone()),
        );
        spawn_supervised(
            "journal",
            Arc::clone(&plane.messaging.journal).run(self.stop.clone().cancelled_owned()),
        );
        // Serve Raft RPCs early: other nodes may need entries from this node's log before they can start.
        self.services.raft.set(plane.registry.service());
        let liveness = plane.parts.liveness.clone();
        let handover = Handover { me: self.me.node, state: plane.state.clone(), liveness };
        let replicas = self.replicas(&plane, &handover);
        replicas.start_system(&self.identity).await?;
        let MessagingParts { pressure, journal, .. } = &*plane.messaging;
        pressure.measure(self.me.node, &self.storage, &plane.registry, journal).await;
        self.start_services(&plane, handover);
        tracing::info!(node = %self.me.node, %cluster, "serving");
        spawn_supervised("node list", persist_node_list(identity_file, plane.state.clone()));
        self.spawn_tasks(plane);
        replicas.follow_placement().await
    }

    fn data_plane(
        &self,
        cluster: ClusterId,
        pool: Arc<PeerPool>,
        identity_file: Arc<IdentityFile>,
    ) -> DataPlane {
        let environment = &self.environment;
        let journal = Journal::new(Arc::clone(&environment.disk), cluster, self.config.journal_bytes);
        let effects = Arc::new(EffectRouter::new(journal));

        // Append connections may take half of the peer port's share of open files.
        let mut consensus = self.config.consensus.clone();
        consensus.append_connections_max =
            consensus.append_connections_max.min(environment.port_connections_max / 2);
        let registry = Registry::new(
            self.identity.voter(),
            cluster,
            self.storage.clone(),
            Arc::new(pool.dialler().clone()),
            consensus,
            effects.clone(),
            identity_file,
        );
        let state = ClusterState::new(registry.clone(), effects.placement_changed(), self.stop.clone());

        self.connect_parts(Peers { me: self.identity.voter(), cluster, pool }, effects, registry, state)
    }

    fn connect_parts(
        &self,
        peers: Peers,
        effects: Arc<EffectRouter>,
        registry: Registry,
        state: ClusterState,
    ) -> DataPlane {
        let Self { config, environment, me, stop, .. } = self;
        let access = self.broker.access_control().cloned();
        let links =
            LinkServices::new(me.node, config.links.clone(), self.services.link_syntax, access, environment);
        let parts = Arc::new(NodeParts {
            serving: Serving::default(),
            peers: peers.clone(),
            leader_clock: LeaderClock::new(Arc::clone(&environment.clock)),
            liveness: Liveness::new(config.session_timeout),
            health: Arc::new(Health::new(me.node)),
            pressure: Arc::new(Pressure::new(Watermarks::of(config), Arc::clone(&environment.memory))),
            metrics: self.services.pages.metrics.clone(),
            links: Arc::new(links),
        });
        let NodeParts { serving, leader_clock, liveness, health, pressure, metrics, .. } = &*parts;
        let traces = Traces::start(config, peers.cluster, environment, metrics.clone(), stop.clone());

        let gateway = Gateway::new(GatewayParts {
            access: self.broker.access_control().cloned(),
            boots: BootCounter::new(self.identity.boot),
            peers: peers.clone(),
            serving: serving.clone(),
            leader_clock: leader_clock.clone(),
            liveness: liveness.clone(),
            effects: Arc::clone(&effects),
            block_cache: BlockCache::new(
                usize::try_from(config.storage.cache_bytes / 2).unwrap_or(usize::MAX),
            ),
            limits: RequestLimits::new(config),
            pressure: Arc::clone(pressure),
            metrics: metrics.clone(),
            traces: traces.clone(),
            stop: stop.clone(),
        });
        let sessions = SessionCheck {
            gateway: gateway.clone(),
            peers: peers.clone(),
            liveness: liveness.clone(),
            health: Arc::clone(health),
            relays: Arc::default(),
        };
        let messaging = Arc::new(MessagingParts {
            serving: serving.clone(),
            limits: RequestLimits::new(config),
            pressure: Arc::clone(pressure),
            quotas: Quotas::default(),
            liveness: liveness.clone(),
            health: Arc::clone(health),
            sessions,
            metrics: metrics.clone(),
            traces,
            journal: Arc::clone(&effects.journal),
        });

        let links = LinkAdmin { gateway: gateway.clone(), peers, services: Arc::clone(&parts.links) };
        let watched_topics = Arc::clone(&effects.watched_topics);
        DataPlane { gateway, registry, state, messaging, parts, links, watched_topics }
    }

    fn replicas(&self, plane: &DataPlane, handover: &Handover) -> Replicas {
        let leader_tasks = LeaderTasks {
            gateway: plane.gateway.clone(),
            parts: Arc::clone(&plane.parts),
            handover: handover.clone(),
            tick_schedule: plane.registry.tick_schedule(),
            config: self.config.clone(),
            founders: self.identity.first.clone(),
            run_links: Arc::clone(&self.services.run_links),
            handover_cooldown: Cooldown::default(),
            move_cooldown: Cooldown::default(),
        };
        Replicas {
            gateway: plane.gateway.clone(),
            serving: plane.parts.serving.clone(),
            journal: Arc::clone(&plane.messaging.journal),
            registry: plane.registry.clone(),
            storage: self.storage.clone(),
            state: plane.state.clone(),
            leader_tasks: Arc::new(leader_tasks),
            failure: self.failure.clone(),
        }
    }

    /// Gives the services their dependencies, so that they start to answer requests.
    fn start_services(&self, plane: &DataPlane, handover: Handover) {
        let DataPlane { gateway, registry, state, messaging, parts, links, .. } = plane;
        let NodeParts { serving, peers, .. } = &**parts;
        let status = Arc::new(NodeStatus {
            record: self.me.clone(),
            gateway: gateway.clone(),
            parts: Arc::clone(parts),
            journal: Arc::clone(&messaging.journal),
            links: links.clone(),
            sessions: messaging.sessions.clone(),
            registry: registry.clone(),
            storage: self.storage.clone(),
            state: state.clone(),
            started: Instant::now(),
            drain_wait: DrainWait::default(),
            connections: LocalConnections {
                node: self.me.node,
                boot: self.identity.boot.get(),
                table: Arc::clone(&self.services.client_connections),
            },
            tls: self.environment.client_tls.iter().chain(&self.environment.peer_tls).cloned().collect(),
            dashboard_url: self.broker.dashboard_url().unwrap_or_default(),
            access: self.broker.access_control().cloned(),
            open_files: self.environment.open_files,
            has_definitions_file: self.config.definitions_file.is_some(),
            provisioning: Mutex::new(Provisioning::initial_status(&self.config)),
        });
        self.services.peers.serve(Arc::clone(&status));
        let proxy = Arc::new(Proxy::new(gateway.clone(), serving.clone(), peers.clone(), state.clone()));
        spawn_supervised("proxy placement", Arc::clone(&proxy).follow_placement());
        let stores = Arc::clone(&self.environment.store);
        spawn_supervised("store cleanup", clean_up_stores(Arc::clone(&status), stores, self.stop.clone()));
        let cluster = ClusterService {
            local: Arc::clone(&status),
            handover,
            surveyor: self.services.peers.coordinator.surveyor.clone(),
        };
        let services = Services {
            gateway: gateway.clone(),
            messaging: Arc::clone(messaging),
            peers: peers.clone(),
            relays: Arc::clone(&messaging.sessions.relays),
            watched_topics: Arc::clone(&plane.watched_topics),
            access: self.access_service(&status),
            cluster,
            proxy,
        };

        // Both are set only here, once.
        drop(self.services.pages.status.set(Arc::clone(&status)));
        drop(self.broker.0.services.set(Arc::new(services)));

        self.provision(status);
    }

    /// Starts the tasks that create the first user, import the definitions and let users log in.
    fn provision(&self, status: Arc<NodeStatus>) {
        if status.provisioning.lock().is_none() {
            return;
        }

        let gateway = status.gateway.clone();
        let state = status.state.clone();
        let is_restart = self.services.pages.is_restart;
        let start = match (is_restart, self.identity.is_founder()) {
            (true, _) => NodeStart::Restart,
            (false, true) => NodeStart::Founding,
            (false, false) => NodeStart::Joining,
        };
        let has_file = self.config.definitions_file.is_some();
        let ready = self.stop.child_token();
        let provisioning = Provisioning {
            ready: ready.clone(),
            service: self.access_service(&status),
            status,
            config: self.config.clone(),
            start,
            is_founder: self.identity.is_founder(),
            failure: self.failure.clone(),
        };
        spawn_supervised(
            "provisioning",
            self.stop.clone().run_until_cancelled_owned(provisioning.run()).map(drop),
        );

        let Some(access) = self.broker.access_control().cloned() else { return };
        let needs_first_user = self.config.auth.needs_first_user();
        let copy_users = async move {
            let deadline = Instant::now() + USERS_WAIT_MAX;
            // An application must find its queues when it can log in.
            if has_file {
                tokio::time::timeout_at(deadline, ready.cancelled()).await.ok();
            }
            if !is_restart || state.read(|system| system.definitions().awaits_first_import()) == Some(true) {
                ready.cancelled().await;
            }
            UserCopy { gateway, state, access, needs_first_user }.run(deadline).await;
        };
        spawn_supervised(
            "users and roles",
            self.stop.clone().run_until_cancelled_owned(copy_users).map(drop),
        );
    }

    fn access_service(&self, status: &NodeStatus) -> AccessService {
        let new = || Passwords::new(Arc::clone(&self.environment.entropy));
        let passwords = self.broker.access_control().map_or_else(new, AccessControl::passwords);

        AccessService { gateway: status.gateway.clone(), links: status.links.clone(), passwords }
    }

    /// Spawns the background tasks that every node runs.
    fn spawn_tasks(&self, plane: DataPlane) {
        let DataPlane { gateway, registry, state, messaging, parts, .. } = plane;
        let NodeParts { serving, peers, leader_clock, liveness, health, pressure, .. } = &*parts;
        if let Some(access) = self.broker.access_control().cloned() {
            let follow_keys = self.stop.clone().run_until_cancelled_owned(access.follow_token_keys());
            spawn_supervised("token keys", follow_keys.map(drop));
        }
        let quotas = messaging.quotas.clone();
        spawn_supervised(
            "quotas",
            state.clone().follow(|system| system.quotas(), move |all| quotas.set(all)),
        );
        let (storage, stop) = (self.storage.clone(), self.stop.clone());
        spawn_supervised(
            "disk and memory watch",
            Arc::clone(pressure).run(
                self.me.node,
                storage,
                registry.clone(),
                Arc::clone(&messaging.journal),
                stop,
            ),
        );
        let registration = Registration {
            me: self.me.clone(),
            zone: self.config.zone.clone(),
            join: self.config.join,
            standby: self.config.standby,
            is_listed: self.config.peers.contains_key(&self.me.node),
            knows_founders: !self.identity.first.is_empty(),
            gateway: gateway.clone(),
            peers: peers.clone(),
            liveness: liveness.clone(),
            state: state.clone(),
            failure: self.failure.clone(),
        };
        spawn_supervised("registration", registration.run());
        spawn_supervised("state check", state_check::run(gateway.clone(), peers.clone(), registry.clone()));

        let own_check = HealthCheck {
            pauses: self.environment.pauses.clone(),
            gateway: gateway.clone(),
            serving: serving.clone(),
            liveness: liveness.clone(),
            health: Arc::clone(health),
            registry: registry.clone(),
            storage: self.storage.clone(),
        };
        spawn_supervised("health check", own_check.run());
        let peer_checks = PeerChecks {
            peers: peers.clone(),
            health: Arc::clone(health),
            relays: Arc::clone(&messaging.sessions.relays),
            state: state.clone(),
            schedule: registry.tick_schedule(),
        };
        spawn_supervised("checks of other nodes", peer_checks.run());

        let heartbeats = Heartbeats {
            gateway,
            peers: peers.clone(),
            leader_clock: leader_clock.clone(),
            liveness: liveness.clone(),
            health: Arc::clone(health),
            pressure: Arc::clone(pressure),
            registry,
            state,
            failure: self.failure.clone(),
        };
        spawn_supervised("heartbeats", heartbeats.run());
    }
}

/// Stops the node when consensus or its storage has failed.
async fn stop_on_consensus_failure(registry: Registry, failure: FailureSignal) {
    let mut failures = registry.failed();
    let cause = failures.wait_for(Option::is_some).await.ok().and_then(|cause| cause.clone());
    if let Some(cause) = cause {
        failure.fail(cause.into());
    }
}
