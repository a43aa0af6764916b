//! [`advise`] turns a survey into the operator's next step.
//!
//! A survey cannot tell a stopped node from a destroyed one, or a wiped disk from one that was not mounted. So a step names
//! the disks that are missing, and its action applies only if the operator knows that they are lost.

mod step;
#[cfg(test)]
mod tests;

pub(crate) use step::{Action, Pending, Recovery, Step, Vacancy, named};

use super::halt::Halt;
use super::survey::{ClusterView, NodeReport, Survey, nodes_of};
use quorate_types::{GroupId, NodeId, simulation};
use std::collections::BTreeSet;

/// The next step towards a cluster in which every group has all its voters. `None` if the nodes and disks need nothing.
pub(crate) fn advise(survey: &Survey) -> Option<Step> {
    let mut step = choose_step(&survey.of_current_cluster())?;

    let unreached = step.missing_disks.intersection(&survey.silent);
    step.without_address = unreached.filter(|node| !survey.addresses.contains_key(node)).copied().collect();
    Some(step)
}

fn choose_step(survey: &Survey) -> Option<Step> {
    // Every other step would count the data of these nodes as lost.
    if !survey.other_version.is_empty() {
        return Some(Step::wait(Pending::Upgrade(survey.other_version.clone())));
    }

    let unsettled = survey.unsettled();
    if !unsettled.is_empty() {
        return Some(Step::wait(Pending::Start(unsettled)));
    }

    let Some(view) = survey.view() else { return Some(without_data(survey)) };
    let cluster = Cluster { survey, view };

    // Each rule relies on the ones before it having found nothing.
    cluster
        .wait_for_joins()
        .or_else(|| cluster.abandon_formation())
        .or_else(|| cluster.recover())
        .or_else(|| cluster.replace_foreign_data())
        .or_else(|| cluster.wait_for_leaders())
        .or_else(|| cluster.rebuild_left_behind())
        .or_else(|| cluster.replace_silent())
        .or_else(|| cluster.rebuild_diverged())
        .or_else(|| cluster.fill_vacancies())
        .or_else(|| cluster.wait_for_replicas())
}

fn without_data(survey: &Survey) -> Step {
    // An empty node that has joined a cluster waits for its data, and forms no other.
    if survey.silent.is_empty() && survey.reports.values().all(|report| report.cluster.is_none()) {
        return Step::wait(Pending::Formation);
    }

    let empty = survey.reports.values().filter(|report| report.is_empty()).map(|report| report.voter.node);
    Step::unless_found(empty.chain(survey.silent.iter().copied()).collect(), Action::Restore)
}

/// A cluster of which at least one node has answered with data.
struct Cluster<'a> {
    survey: &'a Survey,
    view: &'a ClusterView,
}

impl Cluster<'_> {
    /// A command that names an empty node as lost would race with its join. It does not join while it sees two clusters.
    fn wait_for_joins(&self) -> Option<Step> {
        let empty = nodes_of(self.survey.reports.values().filter(|report| report.is_empty()));
        let can_join = self.survey.has_majority_without(GroupId::SYSTEM, &self.survey.halted(Halt::Recovery));
        (!empty.is_empty() && can_join && self.foreign().is_empty()).then(|| Step::wait(Pending::Join(empty)))
    }

    /// A cluster that has never finished forming has no data that matters, so its nodes should join the other cluster.
    fn abandon_formation(&self) -> Option<Step> {
        (!self.view.is_complete() && !self.foreign().is_empty())
            .then(|| Step::now(Action::Start(nodes_of(self.survey.survivors()), Vacancy::Foreign)))
    }

    fn recover(&self) -> Option<Step> {
        if simulation::bug_enabled("a replacement is advised without a majority")
            && !self.survey.silent.is_empty()
        {
            return self.replace_silent();
        }

        let survey = self.survey;
        let stuck: Vec<GroupId> = self.view.groups().filter(|group| !survey.has_majority(*group)).collect();
        if !survey.has_stuck_nodes() && stuck.iter().all(|group| self.is_being_repaired(*group)) {
            return (!stuck.is_empty()).then(|| Step::wait(Pending::Repair));
        }

        // No replica has the entry that forms the cluster.
        if !self.view.is_complete() {
            return Some(without_data(survey));
        }

        let lost: BTreeSet<NodeId> =
            survey.members().into_iter().filter(|node| survey.survivor(*node).is_none()).collect();
        // A node that has rejoined with an empty disk is not lost, but its former disk would bring a majority back.
        let former = stuck.iter().flat_map(|group| survey.absent_voters(*group)).map(|voter| voter.node);
        let former = former.filter(|node| self.view.nodes.contains(node));
        let is_unseen = |node: &NodeId| match survey.reports.get(node) {
            Some(report) => report.is_empty() || survey.is_foreign(report),
            None => !simulation::bug_enabled("a silent node counts as lost"),
        };
        let unseen = lost.iter().copied().filter(is_unseen);

        let without_replica = stuck.iter().filter(|group| survey.newest(**group).is_none());
        let sources = nodes_of(stuck.iter().filter_map(|group| survey.most_complete(*group)));
        let missing_disks = unseen.chain(former).collect();
        let recovery = Recovery {
            lost_vhosts: without_replica.filter_map(|group| self.view.vhosts.get(group).cloned()).collect(),
            promoted: &sources & &self.view.standbys,
            lost,
            is_interrupted: !survey.halted(Halt::Recovery).is_empty(),
            outnumbered: survey.halted(Halt::Foreign),
        };
        Some(Step::unless_found(missing_disks, Action::Recover(recovery)))
    }

    /// A repair ends only if all voters answer. It then either succeeds, or marks the entry as lost.
    fn is_being_repaired(&self, group: GroupId) -> bool {
        self.survey.has_majority_after_repair(group)
            && self.survey.absent_voters(group).next().is_none()
            && self
                .survey
                .replicas(group)
                .all(|(report, replica)| report.halt.is_none() && replica.lost_entries == 0)
    }

    fn replace_foreign_data(&self) -> Option<Step> {
        let nodes = self.foreign();

        (!nodes.is_empty()).then(|| Step::unless_found(nodes.clone(), Action::Start(nodes, Vacancy::Foreign)))
    }

    fn wait_for_leaders(&self) -> Option<Step> {
        (!self.view.groups().all(|group| self.survey.has_leader(group)))
            .then(|| Step::wait(Pending::Election))
    }

    fn rebuild_left_behind(&self) -> Option<Step> {
        let is_left_behind =
            |report: &&NodeReport| report.halt.is_some() && self.survey.is_of_former_cluster(report);
        let node = self.survey.reports.values().find(is_left_behind)?.voter.node;

        Some(Step::now(Action::Rebuild { node, is_left_behind: true }))
    }

    fn replace_silent(&self) -> Option<Step> {
        let silent = &(&self.survey.silent & &self.view.nodes) - &self.view.stopping;

        let action = match silent.difference(&self.view.standbys).next() {
            Some(node) => Action::Replace(*node),
            None if silent.is_empty() => return None,
            None => Action::Start(silent.clone(), Vacancy::Standby),
        };
        Some(Step::unless_found(silent, action))
    }

    fn rebuild_diverged(&self) -> Option<Step> {
        let node =
            self.survey.diverged().into_iter().find(|node| self.survey.group_needing(*node).is_none())?;

        Some(Step::now(Action::Rebuild { node, is_left_behind: false }))
    }

    fn fill_vacancies(&self) -> Option<Step> {
        let nodes = &self.view.vacant & &self.survey.silent;

        (!nodes.is_empty()).then(|| Step::now(Action::Start(nodes, Vacancy::Removed)))
    }

    /// Waits for the work that the cluster does by itself, once every group has a leader.
    fn wait_for_replicas(&self) -> Option<Step> {
        let stopped = &self.survey.silent & &self.view.stopping;
        let halted = nodes_of(
            self.answers().filter(|report| report.halt.is_some_and(|cause| cause != Halt::Diverged)),
        );
        let replaced = self.view.groups().flat_map(|group| self.survey.absent_voters(group));
        let copying = &halted | &replaced.map(|voter| voter.node).collect();
        let diverged = self.survey.diverged();
        let mut replicas = self.survey.survivors().flat_map(|report| report.replicas.values());

        let pending = if !stopped.is_empty() {
            Pending::Stop(stopped)
        } else if !copying.is_empty() {
            Pending::Copy(copying)
        } else if !diverged.is_empty() {
            Pending::Voters(diverged)
        } else if replicas.any(|replica| replica.damaged_entries > 0) {
            Pending::Repair
        } else {
            return None;
        };
        Some(Step::wait(pending))
    }

    /// The nodes that run with the data of another cluster, and should not.
    fn foreign(&self) -> BTreeSet<NodeId> {
        let survey = self.survey;
        let mut nodes =
            &nodes_of(survey.reports.values().filter(|report| survey.is_foreign(report))) | &survey.strangers;

        // A removed node matters only while it keeps another node from serving or from joining.
        let is_held_up = |report: &NodeReport| report.halt == Some(Halt::Foreign) || report.is_empty();
        if !survey.reports.values().any(is_held_up) {
            nodes.retain(|node| self.view.nodes.contains(node) || self.view.vacant.contains(node));
        }
        nodes
    }

    /// The reports of the nodes that belong to the cluster, or should join it.
    fn answers(&self) -> impl Iterator<Item = &NodeReport> {
        self.view.nodes.union(&self.view.vacant).filter_map(|node| self.survey.reports.get(node))
    }
}
