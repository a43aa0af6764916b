//! The survey of a healthy cluster, and the changes that tests make to it.

use super::{ClusterView, NodeReport, ReplicaReport, Survey};
use crate::cluster::halt::Halt;
use quorate_types::{ClusterId, GroupId, Incarnation, LogId, Millis, NodeId, Voter};
use std::collections::BTreeSet;

pub(crate) const SHOP: GroupId = GroupId::new(1);

pub(crate) fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId::new).collect()
}

fn voters() -> BTreeSet<Voter> {
    [1, 2, 3].map(Voter::from).into()
}

/// Three nodes with one virtual host, led by node 1.
pub(crate) fn healthy() -> Survey {
    let cluster = Some(ClusterId::new(1));
    let view = ClusterView {
        nodes: voters().iter().map(|voter| voter.node).collect(),
        vhosts: [(SHOP, "shop".to_owned())].into(),
        first_voters: [(SHOP, voters())].into(),
        next_group: GroupId::new(2),
        ..ClusterView::default()
    };
    let report = |voter: Voter| {
        let replica = ReplicaReport {
            last: LogId { term: 1, index: 9 },
            voters: vec![voters()],
            is_leader: voter.node.get() == 1,
            ..ReplicaReport::default()
        };
        let replicas = view.groups().map(|group| (group, replica.clone())).collect();
        (voter.node, NodeReport { voter, cluster, view: view.clone(), replicas, ..NodeReport::default() })
    };

    let addresses = view.nodes.iter().map(|node| (*node, format!("node-{node}:7421"))).collect();
    Survey { cluster, addresses, reports: voters().into_iter().map(report).collect(), ..Survey::default() }
}

/// A sample of the frozen formats, with every field that release 0.1.0 has.
pub(crate) fn released_replica() -> ReplicaReport {
    ReplicaReport {
        last: LogId { term: 2, index: 9 },
        voters: vec![voters()],
        catch_up_target: Some(LogId { term: 3, index: 0 }),
        written: Millis::new(1_000),
        is_leader: true,
        damaged_entries: 4,
        lost_entries: 5,
        cut_entries: 6,
        has_lost_writes: true,
        is_diverged: true,
        is_restoring: true,
    }
}

/// A sample of the frozen formats, with every field that release 0.1.0 has.
pub(crate) fn released_report() -> NodeReport {
    NodeReport {
        voter: Voter::from(1),
        cluster: Some(ClusterId::new(2)),
        former_clusters: vec![ClusterId::new(1)],
        halt: Some(Halt::Damaged),
        is_starting: true,
        view: ClusterView {
            nodes: nodes(&[1, 2, 3]),
            standbys: nodes(&[2]),
            stopping: nodes(&[3]),
            vacant: nodes(&[4]),
            vhosts: [(SHOP, "shop".to_owned())].into(),
            open_revisions: [(SHOP, 7)].into(),
            first_voters: [(SHOP, voters())].into(),
            next_group: GroupId::new(2),
        },
        replicas: [(SHOP, released_replica())].into(),
    }
}

impl Survey {
    pub(crate) fn with(mut self, nodes: &[u64], change: impl Fn(&mut NodeReport)) -> Self {
        self.reports.values_mut().filter(|report| nodes.contains(&report.voter.node.get())).for_each(change);
        self
    }

    pub(crate) fn with_shop(self, nodes: &[u64], change: impl Fn(&mut ReplicaReport)) -> Self {
        self.with(nodes, |report| change(report.replicas.get_mut(&SHOP).unwrap()))
    }

    pub(crate) fn with_silent(mut self, nodes: &[u64]) -> Self {
        self.silent.extend(nodes.iter().copied().map(NodeId::new));
        self.reports.retain(|node, _| !self.silent.contains(node));
        self
    }

    pub(crate) fn with_other_version(mut self, nodes: &[u64]) -> Self {
        self.other_version.extend(nodes.iter().copied().map(NodeId::new));
        self.reports.retain(|node, _| !self.other_version.contains(node));
        self
    }

    pub(crate) fn with_empty(self, nodes: &[u64]) -> Self {
        self.with(nodes, |report| {
            let voter = Voter { incarnation: Incarnation::new(99), ..report.voter };
            *report = NodeReport { voter, ..NodeReport::default() };
        })
    }
}
