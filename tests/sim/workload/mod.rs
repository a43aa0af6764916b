//! The workload: publishers, consumers, readers and an administrator.
//!
//! They run on two client hosts, use the public client library, AMQP or MQTT, and report what they observe to the oracle.

mod admin;
pub(crate) mod amqp;
mod amqp10;
mod compacted;
mod consumer;
pub(crate) mod mixture;
pub(crate) mod mqtt;
mod pauser;
mod producer;
mod publisher;
mod reader;
mod rebinder;
mod redriver;
mod requester;
mod retrier;
mod rounds;
mod routes;
mod seeker;
mod takeovers;
mod vhosts;
mod worker;

use crate::determinism;
use crate::net::SimNet;
use crate::oracle::Oracle;
use crate::plan::{CLIENT_PORT, GUEST, NODES, Plan, Workload, host};
use crate::rng::{Rng, SeededEntropy};
use quorate_client::{Client, ClientOptions, Credentials};
use quorate_types::NodeId;
use quorate_wire::ChannelOptions;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use turmoil::Sim;

/// The hosts that run clients. There are two, so that one continues while the other is down.
pub(crate) const HOSTS: [&str; 2] = ["c1", "c2"];

/// The phase of a run, which determines how the clients behave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// Faults are being injected. Clients publish and consume, and consumers misbehave.
    Faults,
    /// The faults have ended. Clients publish and consume normally, and messages must get through again.
    Recovering,
    /// Clients finish their pending work and publish nothing new.
    Draining,
}

/// State shared by all clients of a run. It survives crashes of the client hosts.
pub(crate) struct Shared {
    pub(crate) oracle: RefCell<Oracle>,
    pub(crate) phase: Cell<Phase>,
    pub(crate) phase_changed: Notify,
    pub(crate) workload: Workload,
    pub(crate) seed: u64,
    /// Number and name of each permanent topic that has been created.
    pub(crate) topics: RefCell<Vec<(u64, String)>>,
    /// Number and name of each permanent queue that has been created.
    pub(crate) queues: RefCell<Vec<(u64, String)>>,
    /// Host index and oracle number of each running publisher.
    publishers: RefCell<Vec<(u64, u64)>>,
    /// The oracle's number for the compacted topic, once it exists.
    compacted_topic: Cell<compacted::CompactedTopic>,
    /// The input file of each named producer.
    files: Vec<RefCell<producer::InputFile>>,
    /// The virtual hosts other than `/` that are set up, by index.
    vhosts: RefCell<BTreeMap<u32, Rc<vhosts::Vhost>>>,
    /// The state of each MQTT client's session.
    mqtt_sessions: mqtt::Sessions,
    /// Wakes the drainer of AMQP 1.0 when its queue has accepted a message.
    message_to_drain: Notify,
    /// Counts client starts, so that each one gets a different random stream.
    clients_started: Cell<u64>,
}

impl Shared {
    pub(crate) fn new(plan: &Plan) -> Rc<Self> {
        Rc::new(Self {
            oracle: RefCell::default(),
            phase: Cell::new(Phase::Faults),
            phase_changed: Notify::new(),
            workload: plan.workload.clone(),
            seed: plan.seed,
            topics: RefCell::default(),
            queues: RefCell::default(),
            publishers: RefCell::default(),
            compacted_topic: Cell::new(None),
            files: (0..plan.workload.producers).map(|_| RefCell::default()).collect(),
            vhosts: RefCell::default(),
            mqtt_sessions: mqtt::Sessions::default(),
            message_to_drain: Notify::new(),
            clients_started: Cell::new(0),
        })
    }

    fn file(&self, producer: u64) -> Option<&RefCell<producer::InputFile>> {
        self.files.get(usize::try_from(producer).ok()?)
    }

    /// Marks the pending publishes of a crashed client host as having an unknown outcome.
    pub(crate) fn abandon(&self, host: usize) {
        let dead: Vec<u64> = {
            let mut publishers = self.publishers.borrow_mut();
            let (crashed, running) = publishers.drain(..).partition(|(of, _)| *of == host as u64);
            *publishers = running;
            let crashed: Vec<(u64, u64)> = crashed;
            crashed.into_iter().map(|(_, publisher)| publisher).collect()
        };
        self.oracle.borrow_mut().history.abandon(&dead);
    }

    /// Enters a phase and wakes all paused clients.
    pub(crate) fn enter_phase(&self, phase: Phase) {
        self.phase.set(phase);
        self.phase_changed.notify_waiters();
    }

    /// Number of queues with random settings (`s0`, `s1`, …). Excludes special-purpose ones, such as the queues of
    /// [`routes`].
    fn random_queue_count(&self) -> u64 {
        self.queues.borrow().iter().filter(|(_, name)| name.starts_with('s')).count() as u64
    }

    /// Creates a new random stream for a client that is starting.
    pub(crate) fn rng(&self, role: &str) -> Rng {
        self.clients_started.set(self.clients_started.get() + 1);
        Rng::new(self.seed, &format!("{role} {}", self.clients_started.get()))
    }

    /// Creates a client that knows all nodes, or only the given one.
    pub(crate) fn client(&self, rng: &mut Rng, only: Option<u64>) -> Option<Client> {
        self.client_of(rng, only.map_or(1..=NODES, |only| only..=only))
    }

    pub(crate) fn client_of(&self, rng: &mut Rng, nodes: impl IntoIterator<Item = u64>) -> Option<Client> {
        let nodes: Vec<String> =
            nodes.into_iter().map(|n| format!("{}:{CLIENT_PORT}", host(NodeId::new(n)))).collect();
        let options = ClientOptions {
            call_timeout: Duration::from_secs(4),
            attempt_timeout: Duration::from_secs(1),
            channel: ChannelOptions {
                connect_timeout: Duration::from_millis(300),
                keep_alive_interval: Duration::from_millis(400),
                keep_alive_timeout: Duration::from_millis(400),
                ..ChannelOptions::client()
            },
            connect: Arc::new(SimNet::default()),
            // The definition of a link counts as a password, and the simulated network has no TLS.
            insecure: true,
            credentials: Credentials::password(GUEST, GUEST).ok().filter(|_| self.workload.users),
            entropy: Arc::new(SeededEntropy::new(rng.next())),
            ..ClientOptions::default()
        };
        Client::new(&nodes, options).ok()
    }

    /// Number and name of a queue's results topic, if its consumers are workers.
    fn results_topic(&self, queue: u64) -> Option<(u64, String)> {
        let oracle = self.oracle.borrow();
        let results = oracle.history.queues.get(&queue)?.results?;
        Some((results, oracle.history.topics.get(&results)?.clone()))
    }

    /// Sleeps for `pause`, or until the phase changes.
    async fn pause(&self, pause: Duration) {
        let phase_changed = self.phase_changed.notified();
        // The result is not needed: callers check the phase themselves when they wake.
        drop(tokio::time::timeout(pause, phase_changed).await);
    }
}

/// Simulated time, for the history.
fn now() -> Duration {
    determinism::elapsed()
}

/// Registers the client hosts with the simulation.
pub(crate) fn register(sim: &mut Sim<'_>, shared: &Rc<Shared>) {
    for (host_index, name) in (0_u64..).zip(HOSTS) {
        let shared = Rc::clone(shared);
        sim.host(name, move || run_host(Rc::clone(&shared), host_index));
    }
}

/// The main function of a client host: runs its share of the clients until the host crashes.
async fn run_host(shared: Rc<Shared>, host_index: u64) -> turmoil::Result {
    let mine = |n: &u64| n % HOSTS.len() as u64 == host_index;
    tokio::task::spawn_local(admin::run(Rc::clone(&shared), host_index));
    for _ in (0..shared.workload.publishers).filter(mine) {
        tokio::task::spawn_local(publisher::run(Rc::clone(&shared), host_index));
    }
    if host_index == 0 && shared.workload.compacted_topic {
        tokio::task::spawn_local(compacted::write(Rc::clone(&shared), host_index));
    }
    if host_index == 1 && shared.workload.compacted_topic {
        tokio::task::spawn_local(compacted::read(Rc::clone(&shared)));
    }
    if host_index == 0 && shared.workload.message_id_retries {
        tokio::task::spawn_local(retrier::run(Rc::clone(&shared), host_index));
    }
    tokio::task::spawn_local(requester::run(Rc::clone(&shared), host_index));
    if host_index == 1 {
        tokio::task::spawn_local(seeker::run(Rc::clone(&shared)));
        tokio::task::spawn_local(rebinder::run(Rc::clone(&shared)));
        tokio::task::spawn_local(takeovers::of_producers(Rc::clone(&shared)));
    } else {
        tokio::task::spawn_local(redriver::run(Rc::clone(&shared)));
        tokio::task::spawn_local(pauser::run(Rc::clone(&shared)));
        tokio::task::spawn_local(takeovers::of_consumers(Rc::clone(&shared)));
    }
    for number in (0..shared.workload.producers).filter(mine) {
        tokio::task::spawn_local(producer::run(Rc::clone(&shared), number));
    }
    for number in (0..shared.workload.readers).filter(|n| mine(&(n + 1))) {
        tokio::task::spawn_local(reader::run(Rc::clone(&shared), number));
    }
    // Spawn no task unless it is needed: an extra task would shift the IDs of all later tasks and change the run.
    if shared.workload.other_vhosts > 0 {
        vhosts::start(&shared, host_index);
    }
    if shared.workload.links && host_index == 0 {
        tokio::task::spawn_local(amqp::links::run(Rc::clone(&shared)));
    }
    if shared.workload.amqp {
        tokio::task::spawn_local(amqp::run(Rc::clone(&shared), host_index));
    }
    if shared.workload.amqp10 {
        tokio::task::spawn_local(amqp10::run(Rc::clone(&shared), host_index));
    }
    if shared.workload.mqtt {
        mqtt::start(&shared, host_index);
    }
    consumer::run(shared, host_index).await
}
