//! A pure function that decides, from the peers' answers, whether a node without a cluster forms one, joins one or
//! waits.
//!
//! A new cluster forms only when *every* listed node answers that its data directory is empty and that it has the same
//! peer list. A node that is down might already belong to a cluster, so no cluster forms without its answer.
//!
//! The *founders* are the incarnations that formed the cluster.

use crate::cluster::dialler::PeerList;
use quorate_machine::NodeRecord;
use quorate_types::{ClusterId, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// The state that a peer reported in its `Identify` response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerState {
    /// The peer did not answer.
    Unreachable,
    /// The peer has no cluster yet.
    Empty {
        /// The peer's ID, incarnation and addresses.
        record: NodeRecord,
        /// The peer's configured peer list.
        peers: PeerList,
    },
    /// The peer belongs to a cluster.
    Formed {
        /// The ID of the peer's cluster.
        cluster: ClusterId,
        /// The founding nodes of the cluster. Empty if the peer does not know them.
        founders: Vec<NodeRecord>,
        /// The IDs that the cluster had before it was recovered.
        former_ids: Vec<ClusterId>,
    },
}

/// The next step of a node that has no cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Ask the peers again. The text tells the operator what the node is waiting for.
    Wait(String),
    /// Form a new cluster of these nodes. Only the node with the lowest ID gets this decision.
    Form(Vec<NodeRecord>),
    /// Another node formed the cluster with this incarnation as a founder: take part as a voter from the first entry.
    Adopt {
        /// The ID of the cluster.
        cluster: ClusterId,
        /// The founding nodes.
        founders: Vec<NodeRecord>,
    },
    /// A cluster exists, and no answer lists this incarnation as a founder: join as a learner.
    Join {
        /// The ID of the cluster.
        cluster: ClusterId,
        /// The IDs that the cluster had before it was recovered. A peer that still uses one of them must not stop this node.
        former_ids: BTreeSet<ClusterId>,
    },
}

/// Decides the next step for the node `me`, whose configured peer list is `peer_list`.
///
/// `reports` has the answers of the other nodes; a listed node without an entry has not answered. If `may_form` is
/// false, the node only joins an existing cluster.
pub(crate) fn decide(
    me: &NodeRecord,
    peer_list: &PeerList,
    may_form: bool,
    reports: &BTreeMap<NodeId, PeerState>,
) -> Decision {
    let clusters = clusters(reports);
    if clusters.len() > 1 {
        let names: Vec<String> = clusters.iter().map(ToString::to_string).collect();
        return Decision::Wait(format!("peers belong to different clusters: {}", names.join(", ")));
    }
    if let Some(cluster) = clusters.first().copied() {
        return enter_existing(me, cluster, reports);
    }
    if !may_form {
        let text = "waiting to join: none of the listed nodes belongs to a cluster yet";
        return Decision::Wait(text.to_owned());
    }
    let mut records = vec![me.clone()];
    for (node, address) in peer_list.iter().filter(|(node, _)| **node != me.node) {
        match reports.get(node) {
            Some(PeerState::Empty { record, peers }) if peers == peer_list => {
                records.push(record.clone());
            }
            Some(PeerState::Empty { .. }) => {
                return Decision::Wait(format!("node {node} at {address} has a different peer list"));
            }
            _ => return Decision::Wait(format!("node {node} at {address} has not answered yet")),
        }
    }
    records.sort_by_key(|r| r.node);
    if records.first().is_some_and(|r| r.node == me.node) {
        Decision::Form(records)
    } else {
        Decision::Wait("waiting for the node with the lowest id to form the cluster".to_owned())
    }
}

/// Returns the IDs of the peers' clusters. A recovered cluster supersedes its former IDs: peers that still use one of
/// those were left out of the recovery, and are ignored.
fn clusters(reports: &BTreeMap<NodeId, PeerState>) -> BTreeSet<ClusterId> {
    let mut cluster_ids = BTreeSet::new();
    let mut superseded_ids = BTreeSet::new();
    for peer in reports.values() {
        if let PeerState::Formed { cluster, former_ids, .. } = peer {
            cluster_ids.insert(*cluster);
            superseded_ids.extend(former_ids);
        }
    }
    cluster_ids.difference(&superseded_ids).copied().collect()
}

/// Decides how to enter an existing cluster: as a founder if it was formed with this incarnation, otherwise as a
/// learner.
fn enter_existing(me: &NodeRecord, cluster: ClusterId, reports: &BTreeMap<NodeId, PeerState>) -> Decision {
    let mut former_ids = BTreeSet::new();

    for peer in reports.values() {
        if let PeerState::Formed { founders, cluster: peer_cluster, former_ids: peer_former_ids } = peer
            && *peer_cluster == cluster
        {
            if founders.iter().any(|founder| founder.voter() == me.voter()) {
                return Decision::Adopt { cluster, founders: founders.clone() };
            }
            former_ids.extend(peer_former_ids);
        }
    }

    Decision::Join { cluster, former_ids }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Incarnation;

    fn record(node: u64, incarnation: u64) -> NodeRecord {
        NodeRecord {
            node: NodeId::new(node),
            incarnation: Incarnation::new(incarnation),
            peer_address: format!("n{node}:1"),
            client_address: format!("n{node}:2"),
        }
    }

    fn list() -> PeerList {
        (1..=3).map(|n| (NodeId::new(n), format!("n{n}:1"))).collect()
    }

    fn empty(node: u64) -> (NodeId, PeerState) {
        (NodeId::new(node), PeerState::Empty { record: record(node, 10 + node), peers: list() })
    }

    #[test]
    fn lowest_node_forms_cluster_only_when_all_peers_are_empty() {
        let all = BTreeMap::from([empty(2), empty(3)]);
        let records = vec![record(1, 11), record(2, 12), record(3, 13)];
        assert_eq!(decide(&record(1, 11), &list(), true, &all), Decision::Form(records));
        let all = BTreeMap::from([empty(1), empty(3)]);
        assert!(matches!(decide(&record(2, 12), &list(), true, &all), Decision::Wait(_)));
        let silent = BTreeMap::from([empty(2), (NodeId::new(3), PeerState::Unreachable)]);
        assert!(matches!(decide(&record(1, 11), &list(), true, &silent), Decision::Wait(_)));
        assert!(matches!(
            decide(&record(1, 11), &list(), true, &BTreeMap::from([empty(2)])),
            Decision::Wait(_)
        ));
    }

    #[test]
    fn different_peer_lists_prevent_formation() {
        let mut other = list();
        other.remove(&NodeId::new(3));
        let reports = BTreeMap::from([
            empty(2),
            (NodeId::new(3), PeerState::Empty { record: record(3, 13), peers: other }),
        ]);
        assert!(matches!(decide(&record(1, 11), &list(), true, &reports), Decision::Wait(_)));
    }

    #[test]
    fn single_node_forms_its_own_cluster() {
        let list = BTreeMap::from([(NodeId::new(1), "n1:1".to_owned())]);
        assert_eq!(
            decide(&record(1, 11), &list, true, &BTreeMap::new()),
            Decision::Form(vec![record(1, 11)])
        );
    }

    #[test]
    fn founder_adopts_cluster_and_wiped_node_joins_as_learner() {
        let cluster = ClusterId::new(9);
        let founders = vec![record(1, 11), record(2, 12), record(3, 13)];
        let formed = PeerState::Formed { cluster, founders: founders.clone(), former_ids: Vec::new() };
        let reports = BTreeMap::from([(NodeId::new(2), formed), empty(3)]);
        assert_eq!(decide(&record(1, 11), &list(), true, &reports), Decision::Adopt { cluster, founders });
        assert_eq!(
            decide(&record(1, 99), &list(), true, &reports),
            Decision::Join { cluster, former_ids: BTreeSet::new() }
        );
    }

    #[test]
    fn node_waits_if_peers_belong_to_different_clusters() {
        let reports = BTreeMap::from([(NodeId::new(2), formed(1, &[])), (NodeId::new(3), formed(2, &[]))]);
        assert!(matches!(decide(&record(1, 11), &list(), true, &reports), Decision::Wait(_)));
    }

    fn formed(cluster: u128, former_ids: &[u128]) -> PeerState {
        let former_ids = former_ids.iter().copied().map(ClusterId::new).collect();
        PeerState::Formed { cluster: ClusterId::new(cluster), founders: Vec::new(), former_ids }
    }

    #[test]
    fn empty_node_joins_recovered_cluster_not_the_former_one() {
        let reports = BTreeMap::from([(NodeId::new(2), formed(1, &[])), (NodeId::new(3), formed(2, &[1]))]);
        let joined =
            Decision::Join { cluster: ClusterId::new(2), former_ids: BTreeSet::from([ClusterId::new(1)]) };
        assert_eq!(decide(&record(1, 11), &list(), true, &reports), joined);
    }

    #[test]
    fn joining_node_never_forms_a_cluster() {
        let all = BTreeMap::from([empty(2), empty(3)]);
        assert!(matches!(decide(&record(1, 11), &list(), false, &all), Decision::Wait(_)));
        let cluster = ClusterId::new(9);
        let reports = BTreeMap::from([(NodeId::new(2), formed(9, &[])), empty(3)]);
        assert_eq!(
            decide(&record(4, 14), &list(), false, &reports),
            Decision::Join { cluster, former_ids: BTreeSet::new() }
        );
    }
}
