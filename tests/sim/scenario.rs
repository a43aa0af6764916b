//! Scenarios: scripted tests on the simulated cluster, for situations that random seeds are unlikely to produce.
//!
//! A scenario has no random faults and no workload. Its script starts clients, kills nodes, cuts links and advances
//! simulated time explicitly. Nodes are identified by their IDs, starting at 1.

use crate::cluster::ProcessState;
use crate::faults::Sickness;
use crate::net::SimNet;
use crate::oracle::Violation;
use crate::plan::{AMQP_PORT, CLIENT_PORT, Plan, host};
use crate::promotion::recover;
use crate::rng::SeededEntropy;
use crate::world::{ClientTask, World};
use crate::{determinism, own_process, trace};
use quorate_amqp::client as amqp;
use quorate_client::{Client, ClientOptions};
use quorate_machine::{Machine, System, VhostState};
use quorate_node::Config;
use quorate_storage::{OpenError, SimDisk, Storage};
use quorate_types::{GroupId, NodeId, Voter, simulation};
use quorate_wire::Socket;
use quorate_wire::v1::StatusResponse;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Time limit for each wait, in simulated time.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A simulated cluster, initially of three nodes, that a test controls step by step.
pub struct Scenario {
    world: World<'static>,
    tasks_started: u64,
}

impl Scenario {
    /// Runs `script` in a new process, once the cluster has formed. `configure` can change the configuration of the
    /// nodes.
    ///
    /// # Panics
    /// If the script panics.
    pub fn run(
        seed: u64,
        configure: impl FnOnce(&mut Config) + Send + 'static,
        script: impl FnOnce(&mut Self) + Send + 'static,
    ) {
        Self::run_unformed(seed, configure, |scenario| {
            scenario.wait_until(|scenario| {
                scenario.world.cluster.nodes.iter().all(|node| node.unready_reason().is_none())
            });
            script(scenario);
        });
    }

    /// Like [`Scenario::run`], but starts the script while the nodes are still starting.
    ///
    /// # Panics
    /// If the script panics.
    pub fn run_unformed(
        seed: u64,
        configure: impl FnOnce(&mut Config) + Send + 'static,
        script: impl FnOnce(&mut Self) + Send + 'static,
    ) {
        let thread = std::thread::Builder::new().name(format!("scenario {seed}")).stack_size(8 << 20);
        let simulate = move || {
            determinism::enable(seed);
            trace::start(false);
            simulation::start(None);
            let plan = Plan::from_seed(seed, Duration::ZERO).with_faults(&[]).with_config(configure);
            script(&mut Self { world: World::without_clients(plan), tasks_started: 0 });
        };

        own_process::run(|| match thread.spawn(simulate).map(std::thread::JoinHandle::join) {
            Ok(Ok(())) => {}
            Ok(Err(panic)) => std::panic::resume_unwind(panic),
            Err(error) => unreachable!("cannot start a thread: {error}"),
        });
    }

    /// Starts a client task on a new host. The client knows all nodes, or only the given one.
    pub fn spawn<T: 'static, F: Future<Output = T>>(
        &mut self,
        only: Option<u64>,
        work: impl FnOnce(Client) -> F + 'static,
    ) -> ClientTask<T> {
        let shared = Rc::clone(&self.world.shared);
        self.spawn_host(async move {
            let client = shared.client(&mut shared.rng("story"), only);
            let Some(client) = client else { unreachable!("the node addresses are valid") };
            work(client).await
        })
    }

    /// Asks a node for the status. The client has the timeouts of production, because the node waits for each silent peer.
    ///
    /// # Panics
    /// If the node does not answer.
    pub fn status(&mut self, node: u64) -> StatusResponse {
        let options = ClientOptions {
            connect: Arc::new(SimNet::default()),
            entropy: Arc::new(SeededEntropy::new(node)),
            ..ClientOptions::default()
        };
        let address = format!("{}:{CLIENT_PORT}", host_name(node));
        let task = self.spawn_host(async move { Client::new(&[address], options).ok()?.status().await.ok() });

        let Some(status) = self.finish(&task) else { unreachable!("node {node} gives no status") };
        status
    }

    /// Starts a task with an AMQP connection to a node. Its channel 1 is open, and it has no heartbeats.
    pub fn spawn_amqp(
        &mut self,
        node: u64,
        work: impl AsyncFnOnce(&mut amqp::Client<Socket>) -> Result<(), amqp::ClientError> + 'static,
    ) -> ClientTask<Result<(), amqp::ClientError>> {
        self.spawn_host(async move {
            let socket: Socket = Box::pin(crate::net::open(&host_name(node), AMQP_PORT).await?);
            let mut client =
                amqp::Client::connect(socket, amqp::ConnectOptions { heartbeat_s: 0, ..Default::default() })
                    .await?;

            client.open_channel(1).await?;
            work(&mut client).await
        })
    }

    fn spawn_host<T: 'static>(&mut self, work: impl Future<Output = T> + 'static) -> ClientTask<T> {
        self.tasks_started += 1;
        self.world.spawn_client(&format!("w{}", self.tasks_started), work)
    }

    /// Waits for a client task to finish and returns its result.
    ///
    /// # Panics
    /// If the wait times out or an invariant is violated.
    pub fn finish<T>(&mut self, task: &ClientTask<T>) -> T {
        self.wait_until(|_| task.is_done());
        let Some(done) = task.take_result() else { unreachable!("the task has finished") };
        done
    }

    /// Runs a task with a client that knows all nodes, and returns its result.
    pub fn run_client<T: 'static, F: Future<Output = T>>(
        &mut self,
        work: impl FnOnce(Client) -> F + 'static,
    ) -> T {
        let task = self.spawn(None, work);
        self.finish(&task)
    }

    /// Advances the simulation until the condition holds.
    ///
    /// # Panics
    /// If the wait times out or an invariant is violated.
    pub fn wait_until(&mut self, condition: impl Fn(&Self) -> bool) {
        let started = self.world.now();
        while !condition(self) {
            assert!(self.world.now() < started + WAIT_TIMEOUT, "timed out waiting for a condition");
            self.step();
        }
    }

    /// Enables a planted bug from now on.
    pub fn enable_bug(&mut self, bug: &'static str) {
        simulation::start(Some(bug));
    }

    /// Leaves a node sick for the rest of the scenario, and returns the first promise to other clients that the cluster breaks.
    pub fn check_progress(&mut self, node: u64, sickness: Sickness) -> Option<Violation> {
        crate::run::check_progress(&mut self.world, sickness, node_index(node));
        self.world.shared.oracle.borrow_mut().take_violation()
    }

    /// The disk of a node.
    #[must_use]
    pub fn disk(&self, node: u64) -> SimDisk {
        self.world.cluster.node(node_index(node)).disk.clone()
    }

    /// Tells the simulator that a node's disk is damaged, so the node may fail.
    pub fn expect_damage(&mut self, node: u64) {
        self.world.mark_corrupted(node_index(node));
    }

    /// Advances the simulation by `time`.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn advance(&mut self, time: Duration) {
        let until = self.world.now() + time;
        while self.world.now() < until {
            self.step();
        }
    }

    /// Simulated time since the start.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.world.now()
    }

    fn step(&mut self) {
        let passed = self.world.step();
        let violation = self.world.shared.oracle.borrow_mut().take_violation();
        assert!(passed, "{violation:?}");
    }

    /// Asks a node to transfer leadership of all groups that it leads.
    pub fn transfer_leadership(&self, node: u64) {
        self.world.cluster.nodes[node_index(node)].transfer_leadership();
    }

    /// The voters and the learners of a group, as seen by `node`. Both are empty if the group is not running on that
    /// node.
    #[must_use]
    pub fn members(&self, node: u64, group: GroupId) -> (Vec<u64>, Vec<u64>) {
        let groups = self.world.cluster.nodes[node_index(node)].groups();
        let members = groups.iter().find(|g| g.id() == group).map(quorate_consensus::Group::members);
        let nodes = |of: &BTreeSet<Voter>| of.iter().map(|voter| voter.node.get()).collect();
        members.map(|members| (nodes(&members.voters), nodes(&members.learners))).unwrap_or_default()
    }

    /// Cuts or restores the links between a node and all other nodes. Clients can still reach the node.
    pub fn set_isolated(&mut self, node: u64, partitioned: bool) {
        let others = (1..=self.node_count()).filter(|other| *other != node);
        others.for_each(|other| self.set_partitioned(node, other, partitioned));
    }

    /// Cuts or restores the link between two nodes.
    pub fn set_partitioned(&mut self, one: u64, other: u64, partitioned: bool) {
        if partitioned {
            self.world.sim.partition(host_name(one), host_name(other));
        } else {
            self.world.sim.repair(host_name(one), host_name(other));
        }
    }

    /// Makes a node stutter for some time.
    pub fn stutter(&mut self, node: u64, time: Duration) {
        crate::faults::stutter(&mut self.world, node_index(node), time);
    }

    /// Limits the traffic from the other nodes to one node.
    pub fn narrow_link(&mut self, node: u64, bytes_per_second: u64) {
        crate::net::narrow_link(Some((self.world.sim.lookup(host_name(node)), bytes_per_second)));
    }

    /// Number of bytes that have passed that link.
    #[must_use]
    pub fn bytes_on_narrow_link(&self) -> u64 {
        crate::net::bytes_on_narrow_link()
    }

    /// Turns name resolution on or off.
    pub fn set_names_resolve(&mut self, resolve: bool) {
        crate::net::set_names_resolve(resolve);
    }

    /// Chooses a node that the others try to reach at a former address.
    pub fn set_stale_address(&mut self, node: Option<u64>) {
        crate::net::set_stale_host(node.map(host_name));
    }

    /// Holds all traffic between two nodes until it is released.
    pub fn hold(&mut self, one: u64, other: u64) {
        self.world.sim.hold(host_name(one), host_name(other));
    }

    /// Delivers the held traffic between two nodes, in order.
    pub fn release(&mut self, one: u64, other: u64) {
        self.world.sim.release(host_name(one), host_name(other));
    }

    /// Shuts a node down gracefully, which writes a checkpoint, and waits until it is ready again.
    pub fn restart(&mut self, node: u64) {
        self.world.cluster.nodes[node_index(node)].stop();
        self.wait_until(|scenario| !scenario.is_ready(node));
        self.wait_until(|scenario| scenario.is_ready(node));
    }

    /// Moves a node's wall clock.
    pub fn jump_clock(&self, node: u64, ms: i64) {
        self.world.cluster.nodes[node_index(node)].clock.jump(ms);
    }

    /// Sets the memory usage that a node reads.
    pub fn set_memory_used(&self, node: u64, bytes: u64) {
        self.world.cluster.nodes[node_index(node)].memory.set_used(bytes);
    }

    /// Sets the maximum latency of each operation of a node's row store.
    pub fn set_store_latency(&self, node: u64, latency_max: Duration) {
        self.world.cluster.nodes[node_index(node)].store.set_latency(latency_max);
    }

    /// Sets the maximum latency of each operation of a node's disk.
    pub fn set_disk_latency(&self, node: u64, latency_max: Duration) {
        self.world.cluster.nodes[node_index(node)].disk.set_latency(latency_max);
    }

    /// Changes the capacity of a node's disk so that `bytes` are free.
    pub fn set_disk_free(&self, node: u64, bytes: u64) {
        let disk = &self.world.cluster.nodes[node_index(node)].disk;
        disk.set_capacity(disk.used_bytes() + bytes);
    }

    /// Kills a node's process.
    pub fn kill(&mut self, node: u64) {
        self.world.cluster.nodes[node_index(node)].kill(&mut self.world.sim);
    }

    /// Starts a node that was killed.
    pub fn start(&mut self, node: u64) {
        self.world.cluster.nodes[node_index(node)].start(&mut self.world.sim);
    }

    /// Destroys the disks of all nodes except `survivor`, runs `quorate cluster recover` on that one, and starts the others again.
    ///
    /// # Panics
    /// If the recovery fails.
    pub fn recover_from(&mut self, survivor: u64) {
        self.keep_only(survivor);

        for node in (1..=self.node_count()).filter(|node| *node != survivor) {
            self.world.cluster.node(node_index(node)).wipe();
            self.start(node);
        }
    }

    /// Kills all nodes except `survivor`, and runs `quorate cluster recover` on that one. The other nodes keep their data.
    ///
    /// # Panics
    /// If the recovery fails.
    pub fn keep_only(&mut self, survivor: u64) {
        let lost: Vec<u64> = (1..=self.node_count()).filter(|node| *node != survivor).collect();
        lost.iter().for_each(|node| self.kill(*node));
        self.world.shared.oracle.borrow_mut().record_recovery();

        let recovery = self.spawn_host(recover(NodeId::new(survivor), lost));
        let recovered = self.finish(&recovery);
        assert!(recovered.is_ok(), "the recovery failed: {recovered:?}");
    }

    /// Starts an additional node, which joins the cluster. Returns its ID.
    pub fn join(&mut self) -> u64 {
        self.world.cluster.join(&mut self.world.sim, &self.world.plan, false);
        self.node_count()
    }

    /// Like [`Self::join`], for a standby.
    pub fn join_as_standby(&mut self) -> u64 {
        self.world.cluster.join(&mut self.world.sim, &self.world.plan, true);
        self.node_count()
    }

    /// Tells the simulator that a node is about to be removed, so it may exit and must not be restarted.
    pub fn retire(&mut self, node: u64) {
        self.world.cluster.nodes[node_index(node)].retired.set(true);
    }

    /// Whether a node's process has exited or was killed.
    #[must_use]
    pub fn has_exited(&self, node: u64) -> bool {
        self.world.cluster.nodes[node_index(node)].process() != ProcessState::Up
    }

    fn node_count(&self) -> u64 {
        self.world.cluster.nodes.len() as u64
    }

    /// Reads the state of the system group on a node. Returns `None` if the group is not running there.
    #[must_use]
    pub fn system<T>(&self, node: u64, inspect: impl FnOnce(&System) -> T) -> Option<T> {
        let groups = self.world.cluster.nodes[node_index(node)].groups();
        let group = groups.iter().find(|group| group.id() == GroupId::SYSTEM)?;
        group.read(|machine| machine.system().map(inspect))
    }

    /// The version of a group's state machine on a node. Returns `None` if the group is not running there.
    #[must_use]
    pub fn machine_version(&self, node: u64, id: GroupId) -> Option<u32> {
        let groups = self.world.cluster.nodes[node_index(node)].groups();

        Some(groups.iter().find(|group| group.id() == id)?.read(Machine::version))
    }

    /// Whether a node is ready.
    #[must_use]
    pub fn is_ready(&self, node: u64) -> bool {
        self.unready_reason(node).is_none()
    }

    /// Why a node is not ready.
    #[must_use]
    pub fn unready_reason(&self, node: u64) -> Option<String> {
        self.world.cluster.nodes[node_index(node)].unready_reason()
    }

    /// The groups that run on a node.
    #[must_use]
    pub fn groups(&self, node: u64) -> Vec<GroupId> {
        self.world.cluster.nodes[node_index(node)].groups().iter().map(quorate_consensus::Group::id).collect()
    }

    /// Whether the virtual host of a group is closed, as seen by `node`.
    #[must_use]
    pub fn is_closed(&self, node: u64, id: GroupId) -> bool {
        let groups = self.world.cluster.nodes[node_index(node)].groups();
        let group = groups.iter().find(|group| group.id() == id);
        group.is_some_and(|group| group.read(|m| m.vhost().is_some_and(VhostState::is_closed)))
    }

    /// Whether the virtual host of a group is being restored, as seen by `node`.
    #[must_use]
    pub fn is_restoring(&self, node: u64, id: GroupId) -> bool {
        let groups = self.world.cluster.nodes[node_index(node)].groups();
        let group = groups.iter().find(|group| group.id() == id);
        group.is_some_and(|group| group.read(|m| m.vhost().is_some_and(VhostState::is_restoring)))
    }

    /// The node that leads a group.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<u64> {
        (1..=self.node_count()).find(|node| self.leads(*node, group))
    }

    /// Whether a node considers itself the leader of a group.
    #[must_use]
    pub fn leads(&self, node: u64, group: GroupId) -> bool {
        let groups = self.world.cluster.nodes[node_index(node)].groups();
        groups.iter().any(|g| g.id() == group && g.leadership().borrow().is_leader)
    }

    /// The term in which a node leads a group, if that group is idle.
    #[must_use]
    pub fn idle_term(&self, node: u64, group: GroupId) -> Option<u64> {
        let groups = self.world.cluster.nodes[node_index(node)].groups();
        groups.iter().find(|one| one.id() == group && one.leads_idle_group())?.leading_term()
    }

    /// Opens the storage of a node that is down, calls `inspect` with it, and closes it.
    ///
    /// # Errors
    /// If the storage is damaged.
    pub fn with_storage<T: 'static>(
        &mut self,
        node: u64,
        inspect: impl AsyncFnOnce(&Storage) -> T + 'static,
    ) -> Result<T, OpenError> {
        let machine = &self.world.cluster.nodes[node_index(node)];
        let (disk, store) = (machine.disk.mount(), machine.store.mount());
        let options = self.world.plan.storage_options();
        let task = self.spawn_host(async move {
            let storage = Storage::open(disk, store, options).await?;
            let result = inspect(&storage).await;

            storage.close().await;
            Ok(result)
        });
        self.finish(&task)
    }
}

/// A node's host name in the simulated network.
fn host_name(node: u64) -> String {
    host(NodeId::new(node))
}

fn node_index(node: u64) -> usize {
    usize::try_from(node - 1).unwrap_or_default()
}
