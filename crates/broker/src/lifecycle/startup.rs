//! Starts a node: binds the ports and opens the data directory, finds or forms the cluster, then creates all services
//! and tasks.

use super::cluster_watch::ClusterWatch;
use super::data_directory::{self, Opened, persist_node_list};
use super::failure::{Failure, FailureSignal};
use super::halted::HaltedNode;
use super::health_check::HealthCheck;
use super::heartbeat::Heartbeats;
use super::peer_checks::PeerChecks;
use super::ports::{PortServices, address_of, bind};
use super::provisioning::Provisioning;
use super::registration::Registration;
use super::replicas::Replicas;
use super::store_cleanup::clean_up_stores;
use super::user_copy::UserCopy;
use super::{RunningBroker, StartError, state_check};
use crate::admin::access::AccessService;
use crate::admin::cluster::ClusterService;
use crate::admin::cluster::connections::LocalConnections;
use crate::admin::node_status::NodeStatus;
use crate::admin::rabbitmq_reporter::RabbitMqReporter;
use crate::api::{Broker, Proxy, Services};
use crate::auth::{AccessControl, Passwords};
use crate::cluster::dialler::{Dialler, PeerList};
use crate::cluster::drain_wait::DrainWait;
use crate::cluster::formation::{Candidates, find_cluster};
use crate::cluster::halt::Halt;
use crate::cluster::identity::{BootCounter, Identity};
use crate::cluster::identity_file::IdentityFile;
use crate::cluster::leader_clock::LeaderClock;
use crate::cluster::liveness::Liveness;
use crate::cluster::peer_pool::PeerPool;
use crate::cluster::recovery::{Coordinator, Order, Orders};
use crate::cluster::state::ClusterState;
use crate::cluster::survey::{OwnReplicas, ReportSource, Surveyor};
use crate::config::Config;
use crate::data::delivery::{BlockCache, EffectRouter};
use crate::data::gateway::{Gateway, GatewayParts, RequestLimits};
use crate::environment::Environment;
use crate::leader::{Cooldown, Handover, LeaderTasks};
use crate::limits::pressure::{Pressure, Watermarks};
use crate::net::BoundPort;
use crate::observe::metrics::DataMetrics;
use crate::observe::traces::Traces;
use crate::peers::PeersService;
use crate::peers::port::{DeferredRaft, Protocols};
use crate::vhost::links::LinkServices;
use crate::web::monitoring::Endpoints;
use futures::FutureExt;
use parking_lot::Mutex;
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

/// The implementation of [`Broker::start`].
pub(super) async fn start(
    broker: Broker,
    environment: Environment,
    protocols: Protocols,
) -> Result<RunningBroker, StartError> {
    let config = broker.config().clone();
    config.validate()?;
    config.check_exposure()?;

    let metrics = DataMetrics::default();
    let listeners = bind(&config, &environment, &protocols.servers, &metrics).await?;
    let ports = broker.0.ports.get_or_init(|| listeners.bound.clone());
    let (identity, opened) = data_directory::open(&config, &environment).await?;
    let me = own_record(&config, &identity, ports);

    let mut peer_list = config.peers.clone();
    peer_list.entry(config.node).or_insert_with(|| me.peer_address.clone());
    let dialler = Dialler::load(&environment, &identity, &me.peer_address, &peer_list).await;
    let pool = Arc::new(PeerPool::new(dialler.clone()));

    let surveyor = Surveyor::new(first_report(&identity, &opened), Arc::clone(&pool));
    let (orders, inbox) = Orders::new(identity.voter(), Arc::clone(&environment.disk), Arc::clone(&pool));
    let entropy = Arc::clone(&environment.entropy);
    let coordinator = Coordinator { surveyor: surveyor.clone(), orders: orders.clone(), dialler, entropy };
    let coordinator = Arc::clone(broker.0.coordinator.get_or_init(|| Arc::new(coordinator)));
    let peers = PeersService::new(me.clone(), peer_list.clone(), config.join, coordinator);
    peers.set_identity(&identity);

    let halt = opened.halt();
    broker.0.halt.get_or_init(|| halt);
    let failure = FailureSignal::new(Arc::clone(&environment.disk));
    let services = PortServices {
        pages: endpoints(&config, &environment, metrics, &identity, halt),
        peers,
        raft: DeferredRaft::default(),
        link_syntax: protocols.link_syntax,
        run_links: Arc::clone(&protocols.run_links),
        client_connections: Arc::clone(&listeners.client_table),
    };
    let mut tasks = services.listen(listeners, protocols, &broker, &environment, &failure.supervisor());

    let storage = opened.storage().cloned();
    let stop = broker.0.stop.clone();
    let life = match opened {
        Opened::Usable(storage) => {
            let (broker, failure) = (broker.clone(), failure.clone());
            let startup = Startup {
                config,
                environment,
                identity,
                storage,
                me,
                peer_list,
                services,
                broker,
                failure,
                stop,
            };
            startup.run(pool, inbox).boxed()
        }
        Opened::Halted(cause, storage) => {
            let failure = failure.clone();
            let node =
                HaltedNode { cause, config, environment, identity, me, pool, surveyor, orders, failure };
            stop.run_until_cancelled_owned(node.run(storage, inbox)).map(drop).boxed()
        }
    };
    tasks.push(failure.supervisor().spawn("startup and placement", life));
    Ok(RunningBroker { broker, storage, failure, tasks })
}

/// The source of the node's report until it has read its replicas.
fn first_report(identity: &Identity, opened: &Opened) -> Arc<dyn ReportSource> {
    match opened {
        Opened::Usable(storage) => {
            Arc::new(OwnReplicas { identity: identity.clone(), storage: storage.clone(), registry: None })
        }
        Opened::Halted(cause, _) => Arc::new(HaltedNode::unfinished_report(identity, *cause)),
    }
}

fn endpoints(
    config: &Config,
    environment: &Environment,
    metrics: DataMetrics,
    identity: &Identity,
    halt: Option<Halt>,
) -> Endpoints {
    let tls = [("client", &environment.client_tls), ("peer", &environment.peer_tls)];

    Endpoints {
        metrics,
        tls: tls.into_iter().filter_map(|(port, tls)| Some((port, tls.clone()?))).collect(),
        status: Arc::default(),
        rabbitmq: Arc::new(RabbitMqReporter::new(config)),
        is_restart: identity.cluster.is_some(),
        halt,
    }
}

/// Builds the record that this node advertises to the others.
fn own_record(config: &Config, identity: &Identity, ports: &[BoundPort]) -> NodeRecord {
    let bound = |name| address_of(ports, name).map(|address| address.to_string()).unwrap_or_default();
    let peer = config.advertise.peer.clone().or_else(|| config.peers.get(&config.node).cloned());
    NodeRecord {
        node: identity.node,
        incarnation: identity.incarnation,
        peer_address: peer.unwrap_or_else(|| bound("listen.peer")),
        client_address: config.advertise.client.clone().unwrap_or_else(|| bound("listen.client")),
    }
}

/// A node that has bound its ports and opened its data directory.
pub(super) struct Startup {
    config: Config,
    environment: Environment,
    identity: Identity,
    storage: Storage,
    me: NodeRecord,
    /// The peer addresses of the configuration, with this node's own.
    peer_list: PeerList,
    services: PortServices,
    broker: Broker,
    failure: FailureSignal,
    stop: CancellationToken,
}

/// The handles that most parts of a node are built from. Exists only during startup.
struct DataPlane {
    gateway: Gateway,
    registry: Registry,
    state: ClusterState,
}

impl Startup {
    /// Finds or forms the cluster, then serves until the node stops.
    async fn run(mut self, pool: Arc<PeerPool>, inbox: mpsc::Receiver<Order>) {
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
            Arc::clone(plane.gateway.journal()).run(self.stop.clone().cancelled_owned()),
        );
        // Serve Raft RPCs early: other nodes may need entries from this node's log before they can start.
        self.services.raft.set(plane.registry.service());
        let liveness = plane.gateway.liveness().clone();
        let handover = Handover { me: self.me.node, state: plane.state.clone(), liveness };
        let replicas = self.replicas(&plane, &handover);
        replicas.start_system(&self.identity).await?;
        plane
            .gateway
            .pressure()
            .measure(self.me.node, &self.storage, &plane.registry, plane.gateway.journal())
            .await;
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
        let (environment, metrics) = (&self.environment, self.services.pages.metrics.clone());
        let journal = Journal::new(Arc::clone(&environment.disk), cluster, self.config.journal_bytes);
        let effects = Arc::new(EffectRouter::new(journal));
        let watermarks = Watermarks::of(&self.config);
        let block_cache_bytes = usize::try_from(self.config.storage.cache_bytes / 2).unwrap_or(usize::MAX);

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
        let gateway = Gateway::new(GatewayParts {
            traces: Traces::start(&self.config, cluster, environment, metrics.clone(), self.stop.clone()),
            me: self.identity.voter(),
            links: LinkServices::new(
                self.me.node,
                self.config.links.clone(),
                self.services.link_syntax,
                self.broker.access_control().cloned(),
                environment,
            ),
            cluster,
            boots: BootCounter::new(self.identity.boot),
            peers: pool,
            leader_clock: LeaderClock::new(Arc::clone(&environment.clock)),
            liveness: Liveness::new(self.config.session_timeout),
            effects,
            block_cache: BlockCache::new(block_cache_bytes),
            limits: RequestLimits::new(&self.config),
            pressure: Arc::new(Pressure::new(watermarks, Arc::clone(&environment.memory))),
            metrics,
            stop: self.stop.clone(),
        });
        DataPlane { gateway, registry, state }
    }

    fn replicas(&self, plane: &DataPlane, handover: &Handover) -> Replicas {
        let leader_tasks = LeaderTasks {
            gateway: plane.gateway.clone(),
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
            registry: plane.registry.clone(),
            storage: self.storage.clone(),
            state: plane.state.clone(),
            leader_tasks: Arc::new(leader_tasks),
            failure: self.failure.clone(),
        }
    }

    /// Gives the services their dependencies, so that they start to answer requests.
    fn start_services(&self, plane: &DataPlane, handover: Handover) {
        let DataPlane { gateway, registry, state } = plane;
        let status = Arc::new(NodeStatus {
            record: self.me.clone(),
            gateway: gateway.clone(),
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
        let proxy = Arc::new(Proxy::new(gateway.clone(), state.clone()));
        spawn_supervised("proxy placement", Arc::clone(&proxy).follow_placement());
        let stores = Arc::clone(&self.environment.store);
        spawn_supervised("store cleanup", clean_up_stores(Arc::clone(&status), stores, self.stop.clone()));
        let cluster = ClusterService {
            local: Arc::clone(&status),
            handover,
            surveyor: self.services.peers.coordinator.surveyor.clone(),
        };
        let access = AccessService { gateway: gateway.clone(), passwords: self.passwords() };
        let services = Services { gateway: gateway.clone(), access, cluster, proxy };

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
            service: AccessService { gateway: status.gateway.clone(), passwords: self.passwords() },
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

    fn passwords(&self) -> Passwords {
        let new = || Passwords::new(Arc::clone(&self.environment.entropy));
        self.broker.access_control().map_or_else(new, AccessControl::passwords)
    }

    /// Spawns the background tasks that every node runs.
    fn spawn_tasks(&self, plane: DataPlane) {
        let DataPlane { gateway, registry, state } = plane;
        if let Some(access) = self.broker.access_control().cloned() {
            let follow_keys = self.stop.clone().run_until_cancelled_owned(access.follow_token_keys());
            spawn_supervised("token keys", follow_keys.map(drop));
        }
        let quotas = gateway.quotas().clone();
        spawn_supervised(
            "quotas",
            state.clone().follow(|system| system.quotas(), move |all| quotas.set(all)),
        );
        let (storage, stop) = (self.storage.clone(), self.stop.clone());
        spawn_supervised(
            "disk and memory watch",
            Arc::clone(gateway.pressure()).run(
                self.me.node,
                storage,
                registry.clone(),
                Arc::clone(gateway.journal()),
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
            state: state.clone(),
            failure: self.failure.clone(),
        };
        spawn_supervised("registration", registration.run());
        spawn_supervised("state check", state_check::run(gateway.clone(), registry.clone()));

        let own_check = HealthCheck {
            pauses: self.environment.pauses.clone(),
            gateway: gateway.clone(),
            registry: registry.clone(),
            storage: self.storage.clone(),
        };
        spawn_supervised("health check", own_check.run());
        let peer_checks =
            PeerChecks { gateway: gateway.clone(), state: state.clone(), schedule: registry.tick_schedule() };
        spawn_supervised("checks of other nodes", peer_checks.run());

        spawn_supervised(
            "heartbeats",
            Heartbeats { gateway, registry, state, failure: self.failure.clone() }.run(),
        );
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
