//! The simulated nodes. Each runs the production `Node::start` on a turmoil host, with a simulated disk, row store,
//! clock and memory. Faults and scenarios kill, restart and control them through [`SimNode`].

use crate::clock::SimClock;
use crate::memory::SimMemory;
use crate::net::{self, SimNet};
use crate::plan::{PEER_PORT, Plan, host};
use crate::rng::{Rng, SeededEntropy};
use crate::trace;
use quorate_client::{Client, ClientOptions};
use quorate_consensus::Group;
use quorate_node::{Config, Environment, Failure, Node, Pauses, connect_as_node_over};
use quorate_storage::{SimDisk, SimStore};
use quorate_types::{GroupId, NodeId};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use turmoil::Sim;

/// The Raft group of the virtual host `/`.
pub(crate) const DEFAULT_GROUP: GroupId = GroupId::new(1);

/// Time limit for a graceful shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessState {
    /// The process is running.
    Up,
    /// The process exited: it failed, could not start, or shut down on request.
    Exited,
    /// The process is about to replace itself with a new one.
    Restarting,
    /// The process was killed, or its machine lost power.
    Down,
}

/// One node and the simulated machine that it runs on. Clones share the machine and the process.
#[derive(Clone)]
pub(crate) struct SimNode {
    pub(crate) id: NodeId,
    pub(crate) host: String,
    /// The node joins as a standby.
    pub(crate) is_standby: bool,
    pub(crate) disk: SimDisk,
    pub(crate) store: SimStore,
    pub(crate) clock: Arc<SimClock>,
    pub(crate) memory: Arc<SimMemory>,
    pub(crate) pauses: Pauses,
    entropy: Arc<SeededEntropy>,
    pub(crate) control: Rc<ProcessControl>,
    /// A fault has hit the node's storage since its last start, so the node is allowed to fail.
    pub(crate) may_fail: Rc<Cell<bool>>,
    /// A full-disk fault is active, so the node is allowed to fail.
    pub(crate) disk_full: Rc<Cell<bool>>,
    /// The node is being removed from the cluster or awaits its promotion, and is not restarted after it exits.
    pub(crate) retired: Rc<Cell<bool>>,
}

/// State shared between a node's process and the simulator, which sends it requests.
pub(crate) struct ProcessControl {
    node: RefCell<Option<Node>>,
    state: Cell<ProcessState>,
    stop: Notify,
    transfer_leadership: Notify,
    /// A pending request to remove this voter from the virtual hosts that the node leads.
    voter_to_remove: Cell<Option<NodeId>>,
    removal_requested: Notify,
    /// Each membership change in progress holds a clone, so the reference count tells whether one is running.
    membership_changes: Rc<()>,
    /// The error with which the process last exited, if any.
    failure: RefCell<Option<String>>,
}

/// All nodes of a simulation.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<SimNode>,
}

impl Cluster {
    /// Creates the plan's nodes with empty disks. Does not start them.
    pub(crate) fn new(plan: &Plan) -> Self {
        let voters = (1..=plan.voters).map(|n| SimNode::new(plan, n, false));
        let standby = plan.standby().map(|node| SimNode::new(plan, node.get(), true));

        Self { nodes: voters.chain(standby).collect() }
    }

    /// Starts an additional node, which joins the existing cluster.
    pub(crate) fn join(&mut self, sim: &mut Sim<'_>, plan: &Plan, is_standby: bool) {
        let node = SimNode::new(plan, self.nodes.len() as u64 + 1, is_standby);
        node.register(sim, plan);
        self.nodes.push(node);
    }

    /// Registers each node as a turmoil host, which starts it.
    pub(crate) fn register(&self, sim: &mut Sim<'_>, plan: &Plan) {
        self.nodes.iter().for_each(|node| node.register(sim, plan));
    }

    pub(crate) fn node(&self, index: usize) -> &SimNode {
        &self.nodes[index % self.nodes.len()]
    }

    /// The nodes that should be running.
    pub(crate) fn active(&self) -> impl Iterator<Item = &SimNode> {
        self.nodes.iter().filter(|node| !node.retired.get())
    }

    pub(crate) fn standby(&self) -> Option<&SimNode> {
        self.nodes.iter().find(|node| node.is_standby)
    }

    /// Host names of all nodes.
    pub(crate) fn hosts(&self) -> Vec<String> {
        self.nodes.iter().map(|n| n.host.clone()).collect()
    }
}

/// A client that calls a node on its host, as `--as-node` does.
pub(crate) fn client_as_node(host: &str, node: NodeId) -> Client {
    let options =
        ClientOptions { entropy: Arc::new(SeededEntropy::new(node.get())), ..ClientOptions::default() };
    let Ok(services) =
        connect_as_node_over(Arc::new(SimNet::default()), &format!("{host}:{PEER_PORT}"), node)
    else {
        unreachable!("the node addresses are valid")
    };

    Client::in_process(services, options)
}

/// The main function of a node's host: runs the node and records how it exited.
async fn host_main(config: Config, environment: Environment, control: Rc<ProcessControl>) -> turmoil::Result {
    control.state.set(ProcessState::Up);
    let exit = run_node(config, environment, &control).await;
    control.node.take();

    let is_restart =
        matches!(exit.as_ref().and_then(|error| error.downcast_ref()), Some(Failure::Restart(_)));
    *control.failure.borrow_mut() = exit.map(|error| error.to_string());
    control.state.set(if is_restart { ProcessState::Restarting } else { ProcessState::Exited });
    // The simulator sees the exit and crashes the host, which also drops any tasks that the node left behind.
    std::future::pending().await
}

/// Starts a node and runs it until it fails or is asked to stop. Returns the error, if any.
async fn run_node(
    config: Config,
    environment: Environment,
    control: &ProcessControl,
) -> Option<anyhow::Error> {
    let node = match Node::start(config, environment).await {
        Ok(node) => node,
        Err(error) => return Some(error.into()),
    };
    let mut failed = node.failed();
    *control.node.borrow_mut() = Some(node);
    loop {
        tokio::select! {
            biased;
            failed = failed.wait_for(Option::is_some) => return match failed {
                Ok(failure) => failure.clone().map(Into::into),
                Err(_) => Some(anyhow::anyhow!("the node was dropped")),
            },
            () = control.stop.notified() => break,
            () = control.transfer_leadership.notified() => transfer_leadership(control).await,
            () = control.removal_requested.notified() => remove_voter(control),
        }
    }
    let node = control.node.take()?;
    node.shutdown(SHUTDOWN_TIMEOUT).await;
    None
}

/// Transfers leadership of every group that this node leads to another voter.
async fn transfer_leadership(control: &ProcessControl) {
    let groups = control.node.borrow().as_ref().map(Node::groups).unwrap_or_default();
    for group in groups.iter().filter(|group| group.leadership().borrow().is_leader) {
        let me = group.leadership().borrow().leader;
        let other = group.members().voters.into_iter().find(|voter| Some(*voter) != me);
        if let Some(other) = other {
            // Fails only when the group stops.
            drop(group.transfer_leader(other).await);
        }
    }
}

/// Removes the requested voter from the virtual hosts that this node leads. The leader then sees that the placement still
/// includes that node, adds it as a learner and promotes it again.
fn remove_voter(control: &ProcessControl) {
    let Some(node) = control.voter_to_remove.take() else { return };
    let groups = control.node.borrow().as_ref().map(Node::groups).unwrap_or_default();
    for group in groups {
        if group.id() == GroupId::SYSTEM || !group.leadership().borrow().is_leader {
            continue;
        }
        let voters = group.members().voters.into_iter().filter(|voter| voter.node != node).collect();
        let membership_changes = Rc::clone(&control.membership_changes);
        tokio::task::spawn_local(async move {
            // Fails during another change or without a majority. The leader repairs a change that is left half done.
            drop(group.change_voters(voters).await);
            drop(membership_changes);
        });
    }
}

impl SimNode {
    fn new(plan: &Plan, n: u64, is_standby: bool) -> Self {
        Self::on_host(plan, n, host(NodeId::new(n)), is_standby)
    }

    /// Creates node `n` with an empty disk. Does not start it.
    pub(crate) fn on_host(plan: &Plan, n: u64, host: String, is_standby: bool) -> Self {
        let mut rng = Rng::new(plan.seed, &format!("node {n}"));
        let control = ProcessControl {
            node: RefCell::new(None),
            state: Cell::new(ProcessState::Up),
            stop: Notify::new(),
            transfer_leadership: Notify::new(),
            voter_to_remove: Cell::new(None),
            removal_requested: Notify::new(),
            membership_changes: Rc::new(()),
            failure: RefCell::new(None),
        };
        Self {
            id: NodeId::new(n),
            is_standby,
            disk: SimDisk::new(rng.next()),
            store: SimStore::new(rng.next()),
            clock: Arc::new(SimClock::default()),
            memory: Arc::new(SimMemory::default()),
            pauses: Pauses::default(),
            entropy: Arc::new(SeededEntropy::new(Rng::new(plan.seed, &host).next())),
            host,
            control: Rc::new(control),
            may_fail: Rc::default(),
            disk_full: Rc::default(),
            retired: Rc::default(),
        }
    }

    /// Registers the node as a turmoil host, which starts it.
    fn register(&self, sim: &mut Sim<'_>, plan: &Plan) {
        let config = Config { standby: self.is_standby, ..plan.config(self.id) };
        self.register_with(sim, Rc::new(RefCell::new(config)));
    }

    /// Like [`Self::register`]. Each process reads `config` at its start.
    pub(crate) fn register_with(&self, sim: &mut Sim<'_>, config: Rc<RefCell<Config>>) {
        let node = self.clone();
        sim.host(self.host.as_str(), move || {
            host_main(config.borrow().clone(), node.environment(), Rc::clone(&node.control))
        });
    }

    /// The environment of a new process on this machine.
    pub(crate) fn environment(&self) -> Environment {
        Environment {
            disk: self.disk.mount(),
            store: self.store.mount(),
            listen: Arc::new(SimNet::default()),
            port_connections_max: usize::MAX,
            client_tls: None,
            peer_tls: None,
            token_keys: None,
            connect: Arc::new(SimNet::default()),
            external: Arc::new(SimNet::default()),
            clock: Arc::clone(&self.clock) as Arc<dyn quorate_types::Clock>,
            entropy: Arc::clone(&self.entropy) as Arc<dyn quorate_types::Entropy>,
            memory: Arc::clone(&self.memory) as Arc<dyn quorate_types::Memory>,
            open_files: Default::default,
            pauses: self.pauses.clone(),
        }
    }

    pub(crate) fn process(&self) -> ProcessState {
        self.control.state.get()
    }

    /// Removes and returns the error with which the process last exited.
    pub(crate) fn take_failure(&self) -> Option<String> {
        self.control.failure.take()
    }

    /// The replicas running on the node. Empty while the node is not running.
    pub(crate) fn groups(&self) -> Vec<Group> {
        self.control.node.borrow().as_ref().map(Node::groups).unwrap_or_default()
    }

    /// Why the node is not ready to serve, or `None` if it is ready.
    pub(crate) fn unready_reason(&self) -> Option<String> {
        match &*self.control.node.borrow() {
            Some(node) => node.unready(),
            None => Some("the node is not running".to_owned()),
        }
    }

    /// Whether the node is ready, and is no standby.
    pub(crate) fn serves_applications(&self) -> bool {
        let is_standby = |group: &Group| {
            group.read(|machine| machine.system().is_some_and(|system| system.is_standby(self.id)))
        };

        self.unready_reason().is_none() && !self.groups().iter().any(is_standby)
    }

    /// Kills the process, like `kill -9`. Unsynced writes survive in the simulated page cache.
    pub(crate) fn kill(&self, sim: &mut Sim<'_>) {
        // Disconnect the disk first, so that destructors cannot write to it.
        self.disk.kill();
        self.store.crash();
        self.crash_host(sim);
        net::set_exited(&self.host, true);
    }

    /// Cuts the machine's power. Each unsynced write is lost, kept or torn.
    pub(crate) fn cut_power(&self, sim: &mut Sim<'_>) {
        self.disk.crash();
        self.store.crash();
        self.crash_host(sim);
    }

    fn crash_host(&self, sim: &mut Sim<'_>) {
        sim.crash(self.host.as_str());
        drop(self.control.node.take());
        self.control.state.set(ProcessState::Down);
    }

    /// Restarts the node with the current contents of its disk.
    pub(crate) fn start(&self, sim: &mut Sim<'_>) {
        trace::line(format_args!("{} starts", self.host));
        self.may_fail.set(false);
        self.control.state.set(ProcessState::Up);
        net::set_exited(&self.host, false);
        sim.bounce(self.host.as_str());
    }

    /// Ends a process that is [restarting](ProcessState::Restarting), and starts the next one.
    pub(crate) fn restart(&self, sim: &mut Sim<'_>) {
        trace::line(format_args!("{}: {}", self.host, self.take_failure().unwrap_or_default()));
        let may_fail = self.may_fail.get();

        self.kill(sim);
        self.start(sim);
        self.may_fail.set(may_fail);
    }

    /// Requests a graceful shutdown, like SIGTERM.
    pub(crate) fn stop(&self) {
        self.control.stop.notify_one();
    }

    /// Asks the node to transfer leadership of all groups that it leads.
    pub(crate) fn transfer_leadership(&self) {
        self.control.transfer_leadership.notify_one();
    }

    /// Whether a voter removal requested from this node is pending or in progress.
    pub(crate) fn is_changing_members(&self) -> bool {
        Rc::strong_count(&self.control.membership_changes) > 1 || self.control.voter_to_remove.get().is_some()
    }

    /// Asks this node to remove the voter `node` from the virtual hosts that it leads.
    pub(crate) fn remove_voter(&self, node: NodeId) {
        self.control.voter_to_remove.set(Some(node));
        self.control.removal_requested.notify_one();
    }

    /// Replaces the disk with an empty one. Call this only while the node is down.
    pub(crate) fn wipe(&self) {
        self.disk.wipe();
        self.store.wipe();
    }
}
