//! Runs the advice and the plan on every state of up to five nodes, and checks the safety and the progress of the operator's steps.
//!
//! A model stands for the cluster. Its nodes do what Raft, a join and a plan would do, but at once. The simulator tests the real ones.

use super::Plan;
use super::plan::Outcome;
use crate::cluster::advice::{Action, Pending, Step, Vacancy, advise};
use crate::cluster::survey::{ClusterView, NodeReport, ReplicaReport, Survey};
use quorate_types::{ClusterId, GroupId, Incarnation, LogId, NodeId, Voter};
use std::collections::{BTreeMap, BTreeSet};

type Nodes = BTreeSet<NodeId>;

const SHOP: GroupId = GroupId::new(1);
const GROUPS: [GroupId; 2] = [GroupId::SYSTEM, SHOP];
/// The last confirmed entry of each group.
const CONFIRMED: LogId = LogId { term: 2, index: 10 };
/// A deposed leader's log is longer than the current one, and still older.
const LAGGING: LogId = LogId { term: 1, index: 12 };
/// Start the stopped nodes, recover, start the removed ones, and replace up to two that were not removed.
const STEPS_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Current,
    Lagging,
    /// The node has the confirmed entries, and does not run.
    Stopped,
    /// The node runs, and has lost its disk.
    Empty,
    /// The machine and its disk are gone.
    Gone,
}

const STATES: [State; 5] = [State::Current, State::Lagging, State::Stopped, State::Empty, State::Gone];

/// The nodes of a cluster, and the voters of its virtual host.
#[derive(Clone, Debug)]
struct Layout {
    nodes: u64,
    /// The last node is a standby.
    has_standby: bool,
    shop: Vec<u64>,
}

#[derive(Clone, Debug)]
struct Node {
    voter: Voter,
    is_running: bool,
    logs: BTreeMap<GroupId, LogId>,
}

#[derive(Clone, Debug)]
struct Model {
    cluster: ClusterId,
    nodes: BTreeMap<NodeId, Node>,
    members: Nodes,
    standbys: Nodes,
    /// The number of voters that the groups have had.
    replicas: usize,
    voters: BTreeMap<GroupId, BTreeSet<Voter>>,
}

impl Model {
    /// `None` if the confirmed entries were not on a majority before the failures.
    fn new(layout: &Layout, states: &[State]) -> Option<Self> {
        let state_of = |node: NodeId| states[usize::try_from(node.get()).unwrap() - 1];
        let members: Nodes = (1..=layout.nodes).map(NodeId::new).collect();
        let standbys: Nodes = members.last().copied().filter(|_| layout.has_standby).into_iter().collect();

        let voting = layout.nodes - u64::from(layout.has_standby);
        let system: BTreeSet<Voter> = (1..=if voting == 4 { 3 } else { voting }).map(Voter::from).collect();
        let voters = BTreeMap::from([
            (GroupId::SYSTEM, system),
            (SHOP, layout.shop.iter().copied().map(Voter::from).collect()),
        ]);
        let is_confirmed = |voters: &BTreeSet<Voter>| {
            2 * voters.iter().filter(|voter| state_of(voter.node) != State::Lagging).count() > voters.len()
        };

        let node = |id: &NodeId| {
            let voter = Voter::from(id.get());
            let has_replica = |group: &GroupId| {
                *group == GroupId::SYSTEM || voters[group].contains(&voter) || standbys.contains(id)
            };
            let last = if state_of(*id) == State::Lagging { LAGGING } else { CONFIRMED };
            let mut node = Node {
                voter,
                is_running: !matches!(state_of(*id), State::Stopped | State::Gone),
                logs: GROUPS.into_iter().filter(has_replica).map(|group| (group, last)).collect(),
            };

            if matches!(state_of(*id), State::Empty | State::Gone) {
                node.wipe();
            }
            (*id, node)
        };
        let nodes = members.iter().map(node).collect();

        let is_possible = voters.values().all(is_confirmed);
        is_possible.then(|| Self {
            cluster: ClusterId::new(1),
            nodes,
            members,
            standbys,
            replicas: layout.shop.len(),
            voters,
        })
    }

    /// Whether a majority of the group's disks exists, in nodes that match the filter.
    fn has_majority(&self, group: GroupId, counts: impl Fn(&Node) -> bool) -> bool {
        let voters = &self.voters[&group];
        let present = self.nodes.values().filter(|node| voters.contains(&node.voter) && counts(node));

        2 * present.count() > voters.len()
    }

    fn has_leader(&self, group: GroupId) -> bool {
        self.has_majority(group, |node| node.is_running)
    }

    fn newest_log(&self, group: GroupId) -> Option<LogId> {
        self.nodes.values().filter_map(|node| node.logs.get(&group)).max().copied()
    }

    fn is_healthy(&self) -> bool {
        let serving = (&self.members - &self.standbys).len();
        let is_whole = |voters: &BTreeSet<Voter>| {
            voters
                .iter()
                .all(|voter| self.nodes[&voter.node].voter == *voter && self.nodes[&voter.node].is_running)
        };

        serving >= self.replicas
            && self.members.iter().all(|node| self.nodes[node].is_running)
            && self.voters.values().all(is_whole)
    }

    /// Lets empty nodes join, and lets each group that has a leader replace its lost voters.
    fn work(&mut self) {
        if !self.has_leader(GroupId::SYSTEM) {
            return;
        }
        self.members.extend(self.nodes.values().filter(|node| node.is_running).map(|node| node.voter.node));

        for group in GROUPS.into_iter().filter(|group| self.has_leader(*group)).collect::<Vec<_>>() {
            let last = self.newest_log(group).unwrap();
            let voting: Nodes = self.voters[&group].iter().map(|voter| voter.node).collect();
            let mut wanted = voting.clone();
            for spare in
                (&self.members - &self.standbys).into_iter().filter(|node| self.nodes[node].is_running)
            {
                if wanted.len() < self.replicas {
                    wanted.insert(spare);
                }
            }

            for node in self.nodes.values_mut().filter(|node| node.is_running) {
                let id = node.voter.node;
                if group == GroupId::SYSTEM || wanted.contains(&id) || self.standbys.contains(&id) {
                    node.logs.insert(group, last);
                }
                if let Some(voters) = self.voters.get_mut(&group).filter(|_| wanted.contains(&id)) {
                    voters.retain(|voter| voter.node != id);
                    voters.insert(node.voter);
                }
            }
        }
    }

    /// The survey of the first running node. `None` if no node runs.
    fn survey(&self) -> Option<Survey> {
        let is_short = (&self.members - &self.standbys).len() < self.replicas;
        let view = ClusterView {
            nodes: self.members.clone(),
            standbys: self.standbys.clone(),
            vacant: self
                .nodes
                .keys()
                .copied()
                .filter(|node| is_short && !self.members.contains(node))
                .collect(),
            vhosts: [(SHOP, "shop".to_owned())].into(),
            next_group: GroupId::new(2),
            ..ClusterView::default()
        };
        let report = |node: &Node| {
            let replica = |(group, last): (&GroupId, &LogId)| {
                let voters = vec![self.voters[group].clone()];
                (
                    *group,
                    ReplicaReport {
                        last: *last,
                        voters,
                        is_leader: self.has_leader(*group),
                        ..ReplicaReport::default()
                    },
                )
            };
            let has_data = !node.logs.is_empty();

            NodeReport {
                voter: node.voter,
                cluster: has_data.then_some(self.cluster),
                view: if has_data { view.clone() } else { ClusterView::default() },
                replicas: node.logs.iter().map(replica).collect(),
                ..NodeReport::default()
            }
        };

        let (running, silent): (Vec<&Node>, Vec<&Node>) =
            self.nodes.values().partition(|node| node.is_running);
        Some(Survey {
            cluster: report(running.first()?).cluster,
            reports: running.into_iter().map(|node| (node.voter.node, report(node))).collect(),
            silent: silent.into_iter().map(|node| node.voter.node).collect(),
            ..Survey::default()
        })
    }

    /// Follows the advice to its end. Returns the kinds of the actions.
    fn follow_advice(&mut self) -> Vec<&'static str> {
        let mut actions = Vec::new();

        loop {
            self.work();
            let Some(survey) = self.survey() else { return actions };
            let Some(step) = advise(&survey) else {
                assert!(self.is_healthy(), "the status finds no problem");
                return actions;
            };

            actions.push(self.take(&survey, &step));
            assert!(actions.len() <= STEPS_MAX, "too many steps: {actions:?}");
            if self.newest_log(GroupId::SYSTEM).is_none() {
                return actions;
            }
        }
    }

    fn take(&mut self, survey: &Survey, step: &Step) -> &'static str {
        let has_data = |node: &&NodeId| !self.nodes[node].is_running && !self.nodes[node].logs.is_empty();
        let stopped: Nodes = step.missing_disks.iter().filter(has_data).copied().collect();
        if !stopped.is_empty() {
            self.nodes.values_mut().for_each(|node| node.is_running |= stopped.contains(&node.voter.node));
            return "start a stopped node";
        }

        match &step.action {
            Action::Start(nodes, Vacancy::Removed | Vacancy::Standby) => {
                nodes.iter().for_each(|node| self.start_empty(*node));
                "start an empty node"
            }
            Action::Replace(node) => {
                assert!(self.has_leader(GroupId::SYSTEM), "a replacement needs a majority");
                self.start_empty(*node);
                "replace"
            }
            Action::Recover(recovery) => {
                let plan =
                    Plan::new(&survey.of_current_cluster(), &recovery.lost, ClusterId::new(2)).unwrap();
                assert_eq!(plan.groups[&SHOP].outcome == Outcome::Empty, !recovery.lost_vhosts.is_empty());
                assert_eq!(plan.promoted, recovery.promoted);
                self.recover(&plan);
                "recover"
            }
            Action::Restore | Action::Wait(Pending::Formation) => {
                assert_eq!(self.newest_log(GroupId::SYSTEM), None, "a replica is left");
                "restore"
            }
            other => panic!("no node is about to change, and none differs, but the step is {other:?}"),
        }
    }

    fn start_empty(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();

        assert!(node.logs.is_empty(), "the advice deletes the disk of node {id}, which has data");
        node.is_running = true;
    }

    fn recover(&mut self, plan: &Plan) {
        assert!(
            !GROUPS.iter().all(|group| self.has_majority(*group, |_| true)),
            "the disks of all majorities exist"
        );
        // Otherwise the nodes that are left out could confirm for the cluster too.
        for node in self.nodes.values().filter(|node| !node.logs.is_empty()) {
            assert!(plan.survivors.contains(&node.voter), "the data of {} is left out", node.voter);
        }

        for (id, group) in &plan.groups {
            let source = self.nodes[&group.source.node].logs.get(id).copied();
            assert_eq!(source, self.newest_log(*id), "group {id} does not continue from its newest replica");
            assert_eq!(
                group.outcome == Outcome::Kept,
                self.has_majority(*id, |_| true),
                "group {id}: {:?}",
                group.outcome
            );
            assert!(
                group.outcome != Outcome::Kept || source == Some(CONFIRMED),
                "group {id} loses a confirmed entry"
            );
            assert!(group.term > source.unwrap_or_default().term);

            let holders =
                self.nodes.values().filter(|node| node.logs.contains_key(id)).map(|node| node.voter.node);
            assert!(
                (&holders.collect::<Nodes>() - &self.standbys).is_subset(&group.hosts),
                "a replica of group {id} is deleted"
            );

            self.nodes
                .get_mut(&group.source.node)
                .unwrap()
                .logs
                .insert(*id, LogId { term: group.term, index: 20 });
            self.voters.insert(*id, group.voters.clone());
        }

        self.cluster = plan.to.cluster;
        self.members = &self.members - &plan.lost;
        self.standbys = &self.standbys - &plan.promoted;
    }
}

impl Node {
    fn wipe(&mut self) {
        self.voter.incarnation = Incarnation::new(99);
        self.logs.clear();
    }
}

/// Each number of nodes up to five, with each placement of the virtual host.
fn layouts() -> Vec<Layout> {
    let mut layouts = Vec::new();

    for (nodes, has_standby) in (1..=5).flat_map(|nodes| [(nodes, false), (nodes, true)]) {
        let voting = nodes - u64::from(has_standby);
        for choice in 1..1_u64 << voting {
            let shop: Vec<u64> = (1..=voting).filter(|node| choice >> (node - 1) & 1 == 1).collect();
            if [voting.min(3), 5].contains(&(shop.len() as u64)) {
                layouts.push(Layout { nodes, has_standby, shop });
            }
        }
    }
    layouts
}

#[test]
fn advice_leads_safely_out_of_every_state_of_up_to_five_nodes() {
    let mut seen = BTreeSet::new();
    let mut count = 0;

    for layout in layouts() {
        let nodes = u32::try_from(layout.nodes).unwrap();
        for number in 0..STATES.len().pow(nodes) {
            let states: Vec<State> =
                (0..nodes).map(|digit| STATES[number / STATES.len().pow(digit) % STATES.len()]).collect();
            let Some(mut model) = Model::new(&layout, &states) else { continue };

            let actions = std::panic::catch_unwind(move || model.follow_advice());
            seen.extend(actions.unwrap_or_else(|_| panic!("{layout:?} with {states:?}")));
            count += 1;
        }
    }

    println!("{count} states");
    assert_eq!(seen, ["recover", "replace", "restore", "start a stopped node", "start an empty node"].into());
}
