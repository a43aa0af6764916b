//! [`Plan`]: the replica from which each group continues. It is a pure function of a survey.

use crate::cluster::advice::named;
use crate::cluster::identity::Lineage;
use crate::cluster::survey::{NodeReport, ReplicaReport, Survey, nodes_of};
use quorate_machine::RecoveredCluster;
use quorate_types::{ClusterId, GroupId, NodeId, Voter, simulation};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

type Nodes = BTreeSet<NodeId>;

/// The decisions of one recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The cluster that is recovered.
    pub(crate) from: ClusterId,
    pub(crate) to: Lineage,
    pub(crate) lost: Nodes,
    pub(crate) survivors: BTreeSet<Voter>,
    /// The standbys that become ordinary nodes, because a group continues from their replica.
    pub(crate) promoted: Nodes,
    /// The survivors whose logs open only in a salvage.
    pub(crate) salvaged: Nodes,
    /// The survivors that have an unusable replica, and from which no group continues. They set all their data aside.
    pub(crate) rebuilt: Nodes,
    pub(crate) groups: BTreeMap<GroupId, GroupPlan>,
}

/// How one group continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupPlan {
    /// Empty for the system group.
    pub(crate) vhost: String,
    /// Whether the system group has forgotten the group. It then gets a new virtual host.
    pub(crate) is_unlisted: bool,
    /// The revision at which the virtual host is open. `None` if it is unlisted or being restored.
    pub(crate) open_revision: Option<u64>,
    pub(crate) outcome: Outcome,
    /// The node whose log continues.
    pub(crate) source: Voter,
    /// The replica of the source. `None` if the log begins again.
    pub(crate) replica: Option<ReplicaReport>,
    /// Higher than the term of every entry of the group on the survivors.
    pub(crate) term: u64,
    pub(crate) voters: BTreeSet<Voter>,
    /// The nodes on which the group is placed. They keep their replicas while it regains its voters.
    pub(crate) hosts: Nodes,
    /// The nodes whose replicas cannot follow the source, or may have entries that the source lacks.
    pub(crate) unusable: Nodes,
}

/// The effect of a recovery on the messages of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The group has a majority, and loses nothing.
    Kept,
    /// The group continues from its most complete replica, which may lack confirmed entries.
    TakenBack,
    /// No replica is left.
    Empty,
}

/// Why a survey allows no recovery.
#[derive(Debug, Error, PartialEq, Eq)]
pub(crate) enum PlanError {
    #[error(
        "no node that answers has a replica of the system group: start a node with its data. If all disks are lost, restore a backup into a new cluster"
    )]
    NoData,
    #[error(
        "the cluster needs no recovery, because every group has a majority: see `quorate cluster status`"
    )]
    NotNeeded,
    #[error(
        "the answer of {} comes from another version of quorate, so its data is unknown: start all nodes with the newest version that any of them runs",
        named(.0)
    )]
    OtherVersion(Nodes),
    #[error("--lost names {}, which still answers with data of this cluster: leave it out", named(.0))]
    HasData(Nodes),
    #[error("--lost names {}, which the cluster does not know: see `quorate cluster status`", named(.0))]
    Unknown(Nodes),
    #[error(
        "no data of {} has answered, and it may include newer messages: start each such node with its data. Only if that is lost for good, add the node to --lost",
        named(.0)
    )]
    Missing(Nodes),
}

impl Plan {
    /// Plans the recovery of the survey's cluster under the ID `cluster`, without the nodes that the operator has named as `lost`.
    ///
    /// # Errors
    /// [`PlanError`].
    pub(crate) fn new(survey: &Survey, lost: &Nodes, cluster: ClusterId) -> Result<Self, PlanError> {
        if !survey.other_version.is_empty() {
            return Err(PlanError::OtherVersion(survey.other_version.clone()));
        }

        let system_source = choose_source(survey, GroupId::SYSTEM).filter(|source| source.view.is_complete());
        let (system_source, from) = system_source.zip(survey.cluster).ok_or(PlanError::NoData)?;
        check_lost(survey, lost)?;

        let view = &system_source.view;
        let held = survey.survivors().flat_map(|report| report.replicas.keys().copied());
        let ids: BTreeSet<GroupId> = view.groups().chain(held.filter(|id| *id >= view.next_group)).collect();
        let mut groups: BTreeMap<GroupId, GroupPlan> =
            ids.into_iter().map(|id| (id, GroupPlan::new(survey, id, system_source))).collect();

        let sources: Nodes = groups.values().map(|group| group.source.node).collect();
        let mut unsound = nodes_of(survey.survivors().filter(|report| !report.is_sound()));
        unsound.extend(groups.values().flat_map(|group| &group.unusable));
        let rebuilt = &unsound - &sources;

        let excluded = &rebuilt | &(&view.standbys - &sources);
        for group in groups.values_mut() {
            group.hosts.retain(|node| !excluded.contains(node));
            group.voters.retain(|voter| group.hosts.contains(&voter.node));
        }

        let is_salvaged =
            |report: &&NodeReport| report.replicas.values().any(|replica| replica.has_lost_writes);
        Ok(Self {
            from,
            to: Lineage { cluster, former: [&system_source.former_clusters[..], &[from]].concat() },
            lost: lost.clone(),
            survivors: survey.survivors().map(|report| report.voter).collect(),
            promoted: &view.standbys & &sources,
            salvaged: nodes_of(survey.survivors().filter(is_salvaged)),
            rebuilt,
            groups,
        })
    }

    /// The change of the system group's state.
    pub(crate) fn recovered_cluster(&self) -> RecoveredCluster {
        let hosts = self.groups.iter().map(|(id, group)| (*id, group.hosts.clone()));

        RecoveredCluster { survivors: self.survivors.clone(), hosts: hosts.collect() }
    }
}

impl GroupPlan {
    fn new(survey: &Survey, id: GroupId, system_source: &NodeReport) -> Self {
        let chosen = choose_source(survey, id);
        let replica = chosen.and_then(|source| source.replicas.get(&id));
        let source = chosen.unwrap_or(system_source).voter;
        let outcome = match replica {
            _ if !survey.electable(id).is_empty() => Outcome::Kept,
            Some(_) if simulation::bug_enabled("a plan hides that it takes a group back") => Outcome::Kept,
            Some(_) => Outcome::TakenBack,
            None => Outcome::Empty,
        };

        // A follower would overwrite the confirmed entries that only it has.
        let may_have_more = |other: &ReplicaReport| {
            outcome == Outcome::TakenBack
                && replica.is_some_and(|chosen| chosen.damaged_entries > 0 || chosen.last < other.last)
        };
        let can_follow = |other: &ReplicaReport| {
            other.can_vote() && !survey.lacks_restore(id, other) && !may_have_more(other)
        };
        let (usable, unusable): (Vec<_>, Vec<_>) =
            survey.replicas(id).partition(|(report, other)| report.voter == source || can_follow(other));

        let former_voters = replica.into_iter().flat_map(|replica| replica.voters.iter().flatten());
        let usable: BTreeSet<Voter> = usable.iter().map(|(report, _)| report.voter).chain([source]).collect();
        let last_term = survey.replicas(id).map(|(_, other)| other.last.term).max();

        let view = &system_source.view;
        let is_unlisted = id >= view.next_group;
        let name = if is_unlisted {
            Some(RecoveredCluster::name_of_unlisted(id))
        } else {
            view.vhosts.get(&id).cloned()
        };
        Self {
            vhost: name.unwrap_or_default(),
            is_unlisted,
            open_revision: view.open_revisions.get(&id).copied(),
            outcome,
            source,
            replica: replica.cloned(),
            term: last_term.unwrap_or_default() + 1,
            voters: former_voters.filter(|voter| usable.contains(voter)).copied().chain([source]).collect(),
            hosts: usable.iter().map(|voter| voter.node).collect(),
            unusable: nodes_of(unusable.into_iter().map(|(report, _)| report)),
        }
    }
}

/// A node that would win an election, or else the one with the most complete replica. `None` if no survivor has a usable replica.
fn choose_source(survey: &Survey, id: GroupId) -> Option<&NodeReport> {
    if simulation::bug_enabled("a recovery chooses an older replica") {
        return survey.replicas(id).min_by_key(|(_, replica)| replica.last).map(|(report, _)| report);
    }

    // A node that is no source can be rebuilt as a whole, which keeps all its data.
    let electable = survey.electable(id).into_iter().rev().filter(|report| report.replicas.contains_key(&id));
    let best = electable.max_by_key(|report| (report.is_sound(), report.replicas[&id].last));

    best.or_else(|| survey.most_complete(id))
}

/// Checks that every node either answers with its data, or is named as lost.
fn check_lost(survey: &Survey, lost: &Nodes) -> Result<(), PlanError> {
    let survivors = nodes_of(survey.survivors());
    let members = survey.members();
    let asked: Nodes = survey.reports.keys().chain(&survey.silent).copied().collect();

    let with_data = lost & &survivors;
    let unknown = &(lost - &members) - &asked;
    let missing = &(&members - &survivors) - lost;

    if !survey.needs_recovery() {
        Err(PlanError::NotNeeded)
    } else if !with_data.is_empty() {
        Err(PlanError::HasData(with_data))
    } else if !unknown.is_empty() {
        Err(PlanError::Unknown(unknown))
    } else if !missing.is_empty() {
        Err(PlanError::Missing(missing))
    } else {
        Ok(())
    }
}
