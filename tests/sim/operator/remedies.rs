//! The obedient operator. It reads only the status, and knows nothing else but which volumes exist.

use super::clients::{check_links_are_paused, check_messages, client_of, create_topology};
use super::ledger::Holdings;
use super::site::Site;
use super::stage::Stage;
use crate::cluster::client_as_node;
use crate::oracle::Violation;
use crate::rng::Rng;
use crate::trace;
use futures::future::join_all;
use quorate_client::v1::step::Action;
use quorate_client::v1::{RecoverResponse, RecoveryOutcome, StatusResponse, Step};
use quorate_client::{CallError, Client};
use quorate_storage::SimDisk;
use quorate_types::{GroupId, simulation};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;
use tokio::time::timeout;

/// The most steps from any failure to a healthy cluster, apart from one for each node.
const STEPS_MAX: usize = 4;
/// The longest time without a step in which the cluster must become healthy, and the time limit of a command.
const PATIENCE: Duration = Duration::from_secs(60);
/// The time between two looks at the status.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A node that takes longer gives no status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);
/// A node that takes longer for a step of a recovery has no part in it.
const RECOVERY_STEP_TIMEOUT: Duration = Duration::from_secs(15);

/// The status of each running node, by its ID. `None` if it gave none.
type Statuses = Vec<(u64, Option<StatusResponse>)>;

/// Waits until the first site has no problems.
pub(super) fn wait_for_health(stage: &mut Stage) -> Result<(), Violation> {
    loop {
        let statuses = look(stage, 0)?;
        if is_healthy(&statuses) {
            stage.known_clusters.insert(cluster_of(&statuses));
            return Ok(());
        }

        if stage.now() > PATIENCE {
            return Err(progress("the cluster did not form"));
        }
        stage.advance(LOOK_INTERVAL / 4)?;
    }
}

/// Follows the status until the site is healthy, and then checks its messages.
pub(super) fn heal(stage: &mut Stage, site: usize, rng: &mut Rng) -> Result<(), Violation> {
    let mut operator = Operator { stage, site, rng, steps: 0, interruptions: 0 };
    let cluster = operator.follow_status()?;

    // A cluster with a new ID was recovered, or has no links yet.
    if stage.known_clusters.insert(cluster) {
        check_links_are_paused(&stage.sites[site])?;
    }
    create_topology(stage, site)?;
    check_messages(stage, site)?;
    stage.sites[site].pods.values_mut().for_each(|pod| pod.has_lost_data = false);
    Ok(())
}

/// The branch of a step that applies.
enum Remedy {
    /// The missing disks of these stopped nodes exist.
    StartWithData(Vec<u64>),
    /// A missing node runs, but the others do not know where.
    ListAllPeers,
    /// The cluster waits for a third node.
    AddNode,
    /// The node has the data of another cluster than its peers, and theirs is the right one.
    SetAside(u64),
    /// All missing disks are lost.
    Action,
}

struct Operator<'a> {
    stage: &'a mut Stage,
    site: usize,
    rng: &'a mut Rng,
    steps: usize,
    interruptions: usize,
}

impl Operator<'_> {
    /// Returns the ID of the cluster once it is healthy.
    fn follow_status(&mut self) -> Result<String, Violation> {
        let mut acted_at = self.stage.now();
        let mut earlier: Statuses = Vec::new();

        loop {
            if self.site().running().is_empty() {
                self.start_without_status();
            }

            let statuses = look(self.stage, self.site)?;
            if is_healthy(&statuses) && is_healthy(&earlier) && self.has_right_cluster(&statuses) {
                return Ok(cluster_of(&statuses));
            }

            if self.act(&earlier, &statuses)? {
                self.steps += 1;
                acted_at = self.stage.now();
                earlier.clear();
            } else {
                earlier = statuses;
            }

            if self.steps > (STEPS_MAX + self.site().pods.len()) * (1 + self.interruptions) {
                return Err(progress(format!("{} steps have not led to a healthy cluster", self.steps)));
            }
            if self.stage.now() > acted_at + PATIENCE {
                return Err(progress(format!("the status leads nowhere: {}", describe(&earlier))));
            }
            self.stage.advance(LOOK_INTERVAL)?;
        }
    }

    /// Does what two statuses in a row advise. Returns whether that was anything.
    fn act(&mut self, earlier: &Statuses, statuses: &Statuses) -> Result<bool, Violation> {
        if let Some((node, step)) = self.choose_step(earlier, statuses) {
            trace::line(format_args!("STEP from node {node}: {}", step.text));
            self.take(node, &step)?;
        } else if asks_only_for_a_node(earlier) && asks_only_for_a_node(statuses) {
            trace::line(format_args!("STEP from a problem: add a node"));
            self.add_node();
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn site(&self) -> &Site {
        &self.stage.sites[self.site]
    }

    /// Empty nodes that reach no node with data form a cluster of their own, and its status has no problems. The applications
    /// notice that their virtual hosts are missing. The operator then starts the nodes that have data, or stops the new cluster.
    fn has_right_cluster(&mut self, statuses: &Statuses) -> bool {
        let is_new =
            |status: &Option<StatusResponse>| status.as_ref().is_some_and(|status| status.vhosts == 1);
        let (new, old): (Vec<_>, Vec<_>) = statuses.iter().partition(|(_, status)| is_new(status));
        if !old.is_empty() {
            new.iter().for_each(|(node, _)| self.stage.wipe(self.site, *node));
            return true;
        }

        let stopped = self.site().pods.iter().filter(|(_, pod)| !pod.is_running() && pod.has_data());
        let stopped: Vec<u64> = stopped.map(|(id, _)| *id).collect();
        stopped.iter().for_each(|node| self.stage.start(self.site, *node));
        stopped.is_empty()
    }

    /// Starts a node that has data, or else the first one.
    fn start_without_status(&mut self) {
        let with_data = self.site().pods.iter().find(|(_, pod)| pod.has_data()).map(|(id, _)| *id);
        if with_data.is_none() {
            self.stage.wipe(self.site, 1);
        }

        self.stage.start(self.site, with_data.unwrap_or(1));
    }

    /// The step of any node that has given the same one twice, and whose condition allows an action now.
    fn choose_step(&mut self, earlier: &Statuses, statuses: &Statuses) -> Option<(u64, Step)> {
        let steps = |statuses: &Statuses| -> Vec<(u64, Step)> {
            statuses
                .iter()
                .filter_map(|(node, status)| Some((*node, status.as_ref()?.next_step.clone()?)))
                .collect()
        };

        let mut steady = steps(statuses);
        let earlier = steps(earlier);
        steady.retain(|step| earlier.contains(step));
        if steady.iter().any(|(_, step)| step.action() == Action::Wait) {
            simulation::reached("advice: wait");
        }

        steady.retain(|(node, step)| self.choose_remedy(*node, step).is_some());
        (!steady.is_empty()).then(|| steady.swap_remove(self.rng.index(steady.len())))
    }

    /// Answers the conditions of a step truthfully. `None` if the operator must wait.
    fn choose_remedy(&self, asked: u64, step: &Step) -> Option<Remedy> {
        let pods = &self.site().pods;
        let is_restore = step.action() == Action::Restore;
        let missing = || pods.iter().filter(|(id, _)| is_restore || step.missing_disks.contains(id));

        let stopped = missing().filter(|(_, pod)| !pod.is_running() && pod.has_data());
        let stopped: Vec<u64> = stopped.map(|(id, _)| *id).collect();
        let are_all_lost = missing().all(|(_, pod)| {
            if is_restore { !pod.holdings.has_system_group() || pod.is_removed } else { pod.is_lost() }
        });
        let lacks_address = step.text.contains("the setting `peers`")
            && missing().any(|(id, pod)| pod.is_running() && *id > self.site().listed);

        if step.action() == Action::Wait {
            let voters = pods.values().filter(|pod| pod.is_running() && !pod.node.is_standby).count();
            (step.text.contains("fewer than three nodes") && voters < 3).then_some(Remedy::AddNode)
        } else if !stopped.is_empty() {
            Some(Remedy::StartWithData(stopped))
        } else if lacks_address {
            Some(Remedy::ListAllPeers)
        } else if are_all_lost {
            Some(Remedy::Action)
        } else {
            step.text.contains("if the other cluster is the right one").then_some(Remedy::SetAside(asked))
        }
    }

    fn take(&mut self, node: u64, step: &Step) -> Result<(), Violation> {
        match self.choose_remedy(node, step) {
            Some(Remedy::StartWithData(nodes)) => {
                simulation::reached("advice: start a node that has its data");
                nodes.iter().for_each(|node| self.stage.start(self.site, *node));
            }
            Some(Remedy::ListAllPeers) => {
                simulation::reached("advice: list a node as a peer");
                self.stage.sites[self.site].list_all_peers(&self.stage.plan, &mut self.stage.sim);
            }
            Some(Remedy::AddNode) => {
                self.add_node();
            }
            Some(Remedy::SetAside(node)) => {
                self.stage.wipe(self.site, node);
                self.stage.start(self.site, node);
            }
            Some(Remedy::Action) => return self.take_action(node, step),
            None => {}
        }
        Ok(())
    }

    fn take_action(&mut self, node: u64, step: &Step) -> Result<(), Violation> {
        // A client needs the runtime of its host.
        let asked = self.site().pods[&node].node.clone();
        let client = self.stage.call(async move { client_as_node(&asked.host, asked.id) })?;

        match step.action() {
            Action::Start => self.start_empty(step),
            Action::Replace => self.replace(client, step.nodes[0]),
            Action::Rebuild => self.rebuild(client, step),
            Action::Recover => self.recover(client, step),
            Action::Restore => self.restore(),
            Action::Wait | Action::Unspecified => Ok(()),
        }
    }

    /// Starts a node with a new ID, and returns that ID.
    fn add_node(&mut self) -> u64 {
        let new = self.site().pods.len() as u64 + 1;

        self.stage.sites[self.site].add_pod(&self.stage.plan, new, false);
        self.stage.start(self.site, new);
        new
    }

    fn start_one_by_one(&mut self, nodes: &[u64]) -> Result<(), Violation> {
        for node in nodes {
            self.stage.start(self.site, *node);
            self.stage.advance(self.rng.ms(1_500, 3_000))?;
        }
        Ok(())
    }

    fn start_empty(&mut self, step: &Step) -> Result<(), Violation> {
        let keeps_old_directory = step.text.contains("Keep the present directory");
        simulation::reached(match step.missing_disks.len() {
            _ if keeps_old_directory => "advice: start without foreign data",
            0 => "advice: start a removed node",
            _ => "advice: start a standby",
        });

        for node in &step.nodes {
            if keeps_old_directory || self.site().pods.get(node).is_some_and(|pod| pod.is_removed) {
                self.stage.wipe(self.site, *node);
            }
        }
        if keeps_old_directory && self.site().running().iter().any(|node| *node > self.site().listed) {
            self.stage.sites[self.site].list_all_peers(&self.stage.plan, &mut self.stage.sim);
        }

        self.start_one_by_one(&step.nodes)
    }

    fn replace(&mut self, client: Client, lost: u64) -> Result<(), Violation> {
        simulation::reached("advice: replace");
        if self.site().pods[&lost].is_running() {
            return Err(progress(format!("the status advises to replace node {lost}, which runs")));
        }

        if self.site().listed < 3 || self.rng.percent(70) {
            self.stage.wipe(self.site, lost);
            self.stage.start(self.site, lost);
            return Ok(());
        }

        let new = self.add_node();
        simulation::reached("node replaced by a new one");

        self.run_command("replace", async move {
            let has_joined = |status: StatusResponse| {
                status
                    .nodes
                    .iter()
                    .any(|node| node.id == new && node.reachable && node.not_ready_reason.is_empty())
            };
            while !has_joined(client.status().await?) {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
            client.remove_node(lost).await
        })
    }

    fn rebuild(&mut self, client: Client, step: &Step) -> Result<(), Violation> {
        let is_left_behind = step.text.contains("left out");
        simulation::reached(if is_left_behind {
            "advice: rebuild a node that was left behind"
        } else {
            "advice: rebuild a node that differs"
        });

        let node = step.nodes[0];
        self.stage.sites[self.site].record_loss(node);
        self.run_command("rebuild", async move { client.rebuild(node, PATIENCE).await })
    }

    fn recover(&mut self, client: Client, step: &Step) -> Result<(), Violation> {
        note_kind_of_recovery(step);

        let (planner, lost) = (client.clone(), step.nodes.clone());
        let plan =
            self.run_command("recover", async move { planner.plan_recovery(&lost, PATIENCE).await })?;
        self.record_plan(&plan);

        let start_empty = !step.lost_vhosts.is_empty();
        let recovery = async move { client.recover(&plan, start_empty, PATIENCE).await };
        if self.interruptions < 2 && self.rng.percent(35) {
            let _cancelled_on_return = self.stage.spawn(recovery);
            return self.interrupt();
        }

        let applied = self.run_command("recover --yes", recovery)?;
        self.record_plan(&applied);
        if self.site > 0 {
            simulation::reached("copy recovered");
        }
        Ok(())
    }

    /// Ends the command at a random step, and may stop or destroy a node at that moment.
    fn interrupt(&mut self) -> Result<(), Violation> {
        self.interruptions += 1;
        let Some(node) = self.rng.pick(&self.site().running()) else { return Ok(()) };

        // A slow disk widens the steps within a node.
        let disk = self.site().pods[&node].node.disk.clone();
        disk.set_latency(Duration::from_millis(20));
        self.wait_for_step_of_recovery(&disk)?;
        disk.set_latency(Duration::ZERO);

        let fate = self.rng.pick(&["unharmed", "stopped", "destroyed"]).unwrap_or_default();
        trace::line(format_args!("FAULT the recovery is interrupted, and node {node} is {fate}"));

        if fate == "stopped" {
            self.stage.stop(self.site, node);
            disk.crash();
        } else if fate == "destroyed" {
            simulation::reached("survivor destroyed during a recovery");
            self.stage.wipe(self.site, node);
        }
        Ok(())
    }

    /// Waits until a node has halted or has stored its plan, and a little longer.
    fn wait_for_step_of_recovery(&mut self, disk: &SimDisk) -> Result<(), Violation> {
        let file = self.rng.pick(&["halted", "recovery"]).unwrap_or_default();
        let deadline = self.stage.now() + RECOVERY_STEP_TIMEOUT;
        while self.stage.now() < deadline && disk.files().iter().all(|(path, ..)| path != file) {
            self.stage.advance(Duration::from_millis(10))?;
        }

        self.stage.advance(self.rng.ms(0, 1_000))
    }

    fn record_plan(&self, plan: &RecoverResponse) {
        let has_kept = plan.groups.iter().any(|group| group.outcome() == RecoveryOutcome::Kept);
        if has_kept {
            simulation::reached("group with a majority kept in a recovery");
        }
        if plan.groups.iter().any(|group| group.has_lost_writes || group.damaged_entries > 0) {
            simulation::reached("damaged log recovered");
        }

        let taken_back = plan.groups.iter().filter(|group| group.outcome() != RecoveryOutcome::Kept);
        let disks = self.site().pods.values().filter(|pod| !pod.is_removed).map(|pod| &pod.holdings);
        self.site().ledger.borrow_mut().record_plan(taken_back.map(|group| GroupId::new(group.id)), disks);
    }

    fn restore(&mut self) -> Result<(), Violation> {
        simulation::reached("advice: restore");

        let nodes = Vec::from_iter(self.site().pods.keys().copied());
        nodes.iter().for_each(|node| self.stage.wipe(self.site, *node));
        self.stage.sites[self.site].list_founders(&self.stage.plan);
        self.start_one_by_one(&nodes)
    }

    /// A command that the status has advised must succeed.
    fn run_command<T: 'static>(
        &mut self,
        name: &str,
        command: impl Future<Output = Result<T, CallError>> + 'static,
    ) -> Result<T, Violation> {
        let result = self.stage.call(async { timeout(2 * PATIENCE, command).await })?;
        let result = result.map_err(|_| progress(format!("the advised command `{name}` does not end")))?;

        result.map_err(|error| progress(format!("the advised command `{name}` has failed: {error}")))
    }
}

/// Asks all running nodes for the status, and checks that it calls no disk lost that has data.
fn look(stage: &mut Stage, site: usize) -> Result<Statuses, Violation> {
    let pods = &stage.sites[site].pods;
    let before: BTreeMap<u64, Holdings> = pods.iter().map(|(id, pod)| (*id, pod.holdings.clone())).collect();
    let hosts: Vec<_> =
        stage.sites[site].running().into_iter().map(|id| (id, pods[&id].node.host.clone())).collect();

    let statuses = stage.call(join_all(hosts.into_iter().map(async |(id, host)| {
        (id, timeout(STATUS_TIMEOUT, client_of(&host, id).status()).await.ok().and_then(Result::ok))
    })))?;

    let pods = &stage.sites[site].pods;
    let mut nodes =
        statuses.iter().filter_map(|(_, status)| status.as_ref()).flat_map(|status| &status.nodes);
    let has_data = |id: u64| pods[&id].holdings.has_replica_since(&before[&id], &pods[&id].node);
    if let Some(node) = nodes.find(|node| node.data_lost && has_data(node.id)) {
        return Err(Violation::new(
            "safety",
            format!("the status calls the disk of node {} lost, which has data", node.id),
        ));
    }

    Ok(statuses)
}

fn is_healthy(statuses: &Statuses) -> bool {
    let is_fine = |status: &StatusResponse| status.problems.is_empty() && status.next_step.is_none();

    !statuses.is_empty() && statuses.iter().all(|(_, status)| status.as_ref().is_some_and(is_fine))
}

fn cluster_of(statuses: &Statuses) -> String {
    let status = statuses.iter().find_map(|(_, status)| status.as_ref());

    status.map(|status| status.cluster_id.clone()).unwrap_or_default()
}

/// A promoted standby that loses its disk returns as a standby. No node is missing then, but too few can vote.
fn asks_only_for_a_node(statuses: &Statuses) -> bool {
    let asks = |status: &StatusResponse| {
        status.next_step.is_none()
            && status.problems.iter().any(|problem| problem.advice.starts_with("add nodes"))
    };

    !statuses.is_empty() && statuses.iter().all(|(_, status)| status.as_ref().is_some_and(asks))
}

fn note_kind_of_recovery(step: &Step) {
    let kinds = [
        (true, "advice: recover"),
        (step.nodes.is_empty(), "advice: recover without lost nodes"),
        (!step.lost_vhosts.is_empty(), "advice: recover with an empty virtual host"),
        (step.text.contains("promotes"), "advice: promote"),
        (step.text.contains("has not finished"), "advice: finish a recovery"),
    ];

    kinds.into_iter().filter(|(applies, _)| *applies).for_each(|(_, probe)| simulation::reached(probe));
}

fn describe(statuses: &Statuses) -> String {
    let lines = statuses.iter().map(|(node, status)| {
        let Some(status) = status else { return format!("\n  node {node} gives no status") };
        let problems = Vec::from_iter(status.problems.iter().map(|problem| problem.text.as_str()));

        format!("\n  node {node}: {:?}, {problems:?}", status.next_step.as_ref().map(|step| &step.text))
    });
    lines.collect()
}

fn progress(detail: impl Display) -> Violation {
    Violation::new("progress", detail.to_string())
}
