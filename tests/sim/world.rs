//! The state of a simulation (hosts, network, active faults) and the loop that advances simulated time.
//!
//! Quorate only guarantees to survive the loss of data on a minority of nodes, so faults are limited to one of three
//! voters, or two of five. A standby does not count.
//!
//! - A node is *impaired* from the time that it loses data or its vote until it is a voter of every group again.
//! - A node is *corrupted* once bytes on its disk have been damaged. The damage can stay undetected for any time, so it
//!   counts as impaired for the rest of the run. Only one node is corrupted.

use crate::cluster::{Cluster, ProcessState, SimNode};
use crate::determinism;
use crate::faults::{self, Links, Undo};
use crate::plan::Plan;
use crate::rng::Rng;
use crate::trace;
use crate::workload::{self, HOSTS, Shared};
use quorate_types::GroupId;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use turmoil::{Builder, Sim};

/// The step by which simulated time advances.
pub(crate) const TICK: Duration = Duration::from_millis(2);
/// How often the state of every replica is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum time for which a node counts as impaired. A later leader can still commit a membership change after the node
/// that requested it has died.
const IMPAIRED_MIN: Duration = Duration::from_secs(3);
/// The highest latency between a standby and a voter. More would exceed the simulated timeouts, which are short.
const STANDBY_LATENCY_MAX: Duration = Duration::from_millis(30);
/// Maximum length of a run, in simulated time.
const DURATION_MAX: Duration = Duration::from_secs(600);

/// The state of one simulation. Nodes are identified by their index in the cluster.
pub(crate) struct World<'a> {
    /// Empty in a scenario.
    workload_hosts: &'static [&'static str],
    pub(crate) plan: Plan,
    pub(crate) sim: Sim<'a>,
    pub(crate) cluster: Cluster,
    pub(crate) shared: Rc<Shared>,
    pub(crate) links: Links,
    /// The actions that end active faults, by due time and sequence number.
    pub(crate) undos: BTreeMap<(Duration, u64), Undo>,
    /// Nodes that are about to lose power in the middle of a write.
    pub(crate) torn_writes: Vec<usize>,
    /// Number of faults injected so far.
    pub(crate) faults: u64,
    /// The nodes that have lost data or their vote and are not voters again yet, each with the earliest time at which it counts
    /// as recovered.
    impaired: BTreeMap<usize, Duration>,
    /// A fault has taken data of the standby at some time.
    pub(crate) is_standby_damaged: bool,
    /// The only node whose disk may be corrupted in this run.
    corrupted: Option<usize>,
    /// More than one node has joined the cluster. Before that, losing a disk could create a different cluster.
    formed: bool,
    now: Duration,
    last_check: Duration,
    undos_scheduled: u64,
    restart_rng: Rng,
}

/// A client task that runs in the background while the simulation advances.
pub struct ClientTask<T>(Rc<RefCell<Option<T>>>);

impl<T> ClientTask<T> {
    /// Whether the task has finished.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.0.borrow().is_some()
    }

    pub(crate) fn take_result(&self) -> Option<T> {
        self.0.borrow_mut().take()
    }
}

impl World<'_> {
    /// Creates the hosts for the nodes and clients of `plan`. Call this only once per thread.
    pub(crate) fn new(plan: Plan) -> Self {
        let mut world = Self::without_clients(plan);
        workload::register(&mut world.sim, &world.shared);
        world.workload_hosts = &HOSTS;
        world
    }

    /// Creates the hosts for the nodes, without a workload.
    pub(crate) fn without_clients(plan: Plan) -> Self {
        let mut builder = Builder::new();
        builder
            .rng_seed(Rng::new(plan.seed, "network").next())
            .simulation_duration(DURATION_MAX)
            .tick_duration(TICK)
            .min_message_latency(Duration::from_millis(1))
            .max_message_latency(plan.latency_max)
            .tcp_capacity(1 << 16)
            .enable_random_order();
        let mut sim = builder.build();
        let cluster = Cluster::new(&plan);
        let shared = Shared::new(&plan);
        shared.oracle.borrow_mut().expiry.session_timeout = plan.session_timeout();
        cluster.register(&mut sim, &plan);
        if let Some(standby) = cluster.standby() {
            shared.oracle.borrow_mut().record_standby(standby.id);
            for voter in cluster.nodes.iter().filter(|node| !node.is_standby) {
                sim.set_link_max_message_latency(
                    voter.host.as_str(),
                    standby.host.as_str(),
                    STANDBY_LATENCY_MAX,
                );
            }
        }

        let restart_rng = Rng::new(plan.seed, "restarts");
        Self {
            workload_hosts: &[],
            plan,
            sim,
            cluster,
            shared,
            links: Links::default(),
            undos: BTreeMap::new(),
            torn_writes: Vec::new(),
            faults: 0,
            impaired: BTreeMap::new(),
            is_standby_damaged: false,
            corrupted: None,
            formed: false,
            now: Duration::ZERO,
            last_check: Duration::ZERO,
            undos_scheduled: 0,
            restart_rng,
        }
    }

    /// Runs `work` on a new host.
    pub(crate) fn spawn_client<T: 'static>(
        &mut self,
        host: &str,
        work: impl Future<Output = T> + 'static,
    ) -> ClientTask<T> {
        let result = Rc::new(RefCell::new(None));
        let task = ClientTask(Rc::clone(&result));
        self.sim.client(host, async move {
            result.replace(Some(work.await));
            Ok(())
        });
        task
    }

    /// Simulated time since the start.
    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    /// Host names of all nodes and clients.
    pub(crate) fn all_hosts(&self) -> Vec<String> {
        let clients = self.workload_hosts.iter().map(|host| (*host).to_owned());
        self.cluster.hosts().into_iter().chain(clients).collect()
    }

    /// Indexes of the running nodes.
    pub(crate) fn running_nodes(&self) -> Vec<usize> {
        let nodes = self.cluster.nodes.iter().enumerate();
        nodes.filter(|(_, node)| node.process() == ProcessState::Up).map(|(at, _)| at).collect()
    }

    /// The first node that leads a group.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.leader_of(|_| true)
    }

    /// The first node that leads a virtual host.
    pub(crate) fn vhost_leader(&self) -> Option<usize> {
        self.leader_of(|group| group != GroupId::SYSTEM)
    }

    fn leader_of(&self, wanted: impl Fn(GroupId) -> bool) -> Option<usize> {
        self.cluster.nodes.iter().position(|node| leads(node, &wanted))
    }

    /// Whether a node leads a virtual host.
    pub(crate) fn leads_vhost(&self, node_index: usize) -> bool {
        leads(self.cluster.node(node_index), |group| group != GroupId::SYSTEM)
    }

    /// Schedules the end of a fault.
    pub(crate) fn undo_after(&mut self, after: Duration, undo: Undo) {
        self.undos_scheduled += 1;
        self.undos.insert((self.now + after, self.undos_scheduled), undo);
    }

    /// Marks a node as impaired before a fault takes its data or its vote. Returns `None` if the fault must not be
    /// injected: the cluster has not formed, the node is still impaired, or no majority would stay intact.
    pub(crate) fn try_impair(&mut self, node_index: usize) -> Option<()> {
        if self.cluster.node(node_index).is_standby {
            self.is_standby_damaged = true;
            return Some(());
        }

        let mut affected: BTreeSet<usize> = self.impaired.keys().copied().chain(self.corrupted).collect();
        affected.insert(node_index);
        affected.retain(|index| !self.cluster.node(*index).is_standby);
        if !self.formed
            || self.impaired.contains_key(&node_index)
            || affected.len() as u64 > self.plan.voters / 2
        {
            return None;
        }

        self.impaired.insert(node_index, self.now + IMPAIRED_MIN);
        Some(())
    }

    pub(crate) fn corrupted(&self) -> Option<usize> {
        self.corrupted
    }

    /// Records that bytes on a node's disk are damaged.
    pub(crate) fn mark_corrupted(&mut self, node_index: usize) {
        self.corrupted = Some(node_index);
    }

    /// Whether all groups have all their voters, and no disk is being replaced.
    pub(crate) fn is_healthy(&self) -> bool {
        self.impaired.is_empty() && self.has_all_voters()
    }

    /// Advances the simulation by one tick. Returns `false` after a violation.
    pub(crate) fn step(&mut self) -> bool {
        determinism::set_elapsed(self.now);
        if let Err(error) = self.sim.step() {
            let detail = format!("the simulation failed: {error}");
            let violation = crate::oracle::Violation::new("panic", detail);
            self.shared.oracle.borrow_mut().report(violation);
            return false;
        }
        self.now += TICK;
        determinism::set_elapsed(self.now);
        self.run_checks();
        self.supervise();
        while let Some(((due, number), undo)) = self.undos.first_key_value().map(|(k, u)| (*k, u.clone())) {
            if due > self.now {
                break;
            }
            self.undos.remove(&(due, number));
            faults::undo(self, &undo);
        }
        self.shared.oracle.borrow().violation().is_none()
    }

    /// Passes the reported facts to the oracle, and periodically checks the state of every replica.
    fn run_checks(&mut self) {
        let mut oracle = self.shared.oracle.borrow_mut();
        oracle.check_new_facts();
        if self.now < self.last_check + CHECK_INTERVAL {
            return;
        }

        self.last_check = self.now;
        self.formed |= self.cluster.nodes.iter().filter(|node| !node.groups().is_empty()).count() > 1;
        for node in &self.cluster.nodes {
            for group in node.groups() {
                oracle.check_replica(&node.host, &group);
                oracle.check(self.plan.upgrade.map_or(Ok(()), |upgrade| upgrade.check(&group)));
            }
        }
    }

    /// Acts as a process supervisor: restarts nodes that have exited, and reports unexpected failures as violations.
    /// Also detects that an impaired node has recovered.
    fn supervise(&mut self) {
        for node_index in 0..self.cluster.nodes.len() {
            let node = self.cluster.node(node_index);
            let torn = node.disk.is_power_cut() && self.torn_writes.contains(&node_index);
            if torn || node.process() == ProcessState::Exited {
                self.handle_exit(node_index, torn);
            } else if node.process() == ProcessState::Restarting {
                node.restart(&mut self.sim);
            }
        }
        if let Some(node_index) = self.impaired.keys().copied().find(|index| self.has_recovered(*index)) {
            trace::line(format_args!("{} has recovered", self.cluster.node(node_index).host));
            self.impaired.remove(&node_index);
        }
    }

    fn handle_exit(&mut self, node_index: usize, torn: bool) {
        let node = self.cluster.node(node_index);
        let failure = node.take_failure();
        if torn {
            self.torn_writes.retain(|other| *other != node_index);
            node.cut_power(&mut self.sim);
            trace::line(format_args!("{} lost power in the middle of a write", node.host));
        } else {
            node.kill(&mut self.sim);
            let why = failure.as_deref().unwrap_or("shutdown was requested");
            trace::line(format_args!("{} exited: {why}", node.host));
        }
        // The error tells the operator to do this.
        if self.corrupted == Some(node_index)
            && failure.as_ref().is_some_and(|text| text.contains("start this node with an empty one"))
        {
            node.wipe();
        }
        if let Some(failure) = failure
            && !node.may_fail.get()
            && !node.disk_full.get()
            && !node.retired.get()
            && self.corrupted != Some(node_index)
        {
            let detail = format!("{} failed although no fault hit its storage: {failure}", node.host);
            let violation = crate::oracle::Violation::new("fail_stop", detail);
            self.shared.oracle.borrow_mut().report(violation);
        }
        if self.cluster.node(node_index).retired.get() {
            return;
        }
        let downtime = self.restart_rng.ms(20, 400);
        self.undo_after(downtime, Undo::Start(node_index));
    }

    /// Whether every group has a leader and all of its voters. Only leaders are asked, because a removed voter is not
    /// notified.
    fn has_all_voters(&self) -> bool {
        let groups: Vec<_> = self.cluster.nodes.iter().flat_map(SimNode::groups).collect();
        let led: BTreeSet<GroupId> = groups
            .iter()
            .filter(|group| {
                let all = |members: quorate_consensus::Members| {
                    members.voters.len() as u64 == self.plan.voters && !members.is_changing
                };
                group.leadership().borrow().is_leader && all(group.members()) && all(group.applied_members())
            })
            .map(quorate_consensus::Group::id)
            .collect();
        groups.iter().all(|group| led.contains(&group.id()))
    }

    /// Whether a node is a voter of every group again, under the current incarnation of its disk.
    fn has_recovered(&self, node_index: usize) -> bool {
        let node = self.cluster.node(node_index);
        let changing = self.cluster.nodes.iter().any(SimNode::is_changing_members);
        let settled = self.impaired.get(&node_index).is_some_and(|until| self.now >= *until) && !changing;
        settled
            && node.process() == ProcessState::Up
            && node.unready_reason().is_none()
            && self.has_all_voters()
    }
}

fn leads(node: &SimNode, wanted: impl Fn(GroupId) -> bool) -> bool {
    node.groups().iter().any(|group| wanted(group.id()) && group.leadership().borrow().is_leader)
}
