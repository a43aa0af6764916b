//! Cluster formation: a node asks its configured peers, then forms a new cluster with them or joins theirs. A node can
//! run Raft groups only after this step.

mod decide;
#[cfg(test)]
mod fuzz;

pub(crate) use decide::{Decision, PeerState, decide};

use crate::cluster::dialler::PeerList;
use crate::cluster::identity::{Identity, IdentityError};
use crate::cluster::peer_pool::PeerPool;
use futures::future::join_all;
use quorate_machine::NodeRecord;
use quorate_storage::Disk;
use quorate_types::{ClusterId, Entropy, Incarnation, NodeId};
use quorate_wire::peer::{IdentifyRequest, IdentifyResponse, Peer};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause between polls while the node has no cluster. Short, because an operator is waiting and polls are cheap.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A peer that does not answer within this time counts as unreachable.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);

/// The nodes with which a node without a cluster may form one.
#[derive(Clone, Copy)]
pub(crate) struct Candidates<'a> {
    /// The configured peers, with this node.
    pub(crate) peer_list: &'a PeerList,
    /// Whether the node may form a new cluster with the configured peers. Otherwise it waits to join theirs.
    pub(crate) may_form: bool,
}

/// Waits until this node belongs to a cluster, and records the cluster in the identity file (durable on return).
///
/// If the call is cancelled or fails, `identity` may name a cluster that is not on disk yet. Read the identity again
/// before another call.
///
/// # Errors
/// [`IdentityError`] if the disk fails.
pub(crate) async fn find_cluster(
    identity: &mut Identity,
    me: &NodeRecord,
    Candidates { peer_list, may_form }: Candidates<'_>,
    disk: &dyn Disk,
    pool: &PeerPool,
    entropy: &dyn Entropy,
) -> Result<ClusterId, IdentityError> {
    let mut logged_reason = String::new();
    loop {
        if let Some(cluster) = identity.cluster {
            return Ok(cluster);
        }
        // The cluster may have survived only on a node that is not listed, and has called this one.
        let reports = identify_all(me.node, pool.dialler().known_nodes(), pool).await;
        match decide(me, peer_list, may_form, &reports) {
            Decision::Wait(reason) => {
                if reason != logged_reason {
                    tracing::info!(node = %me.node, %reason, "waiting for a cluster");
                    logged_reason = reason;
                }
                sleep(POLL_INTERVAL).await;
                continue;
            }
            Decision::Form(first) => {
                let cluster = ClusterId::random(entropy);
                identity.cluster = Some(cluster);
                identity.first = first;
                tracing::info!(node = %me.node, %cluster, "forming a new cluster");
            }
            Decision::Adopt { cluster, founders } => {
                identity.cluster = Some(cluster);
                identity.first = founders;
                tracing::info!(node = %me.node, %cluster, "joining a new cluster as a founding member");
            }
            Decision::Join { cluster, former_ids } => {
                identity.cluster = Some(cluster);
                identity.former_clusters = former_ids.into_iter().collect();
                tracing::info!(node = %me.node, %cluster, "joining a cluster with an empty disk");
            }
        }
        identity.save(disk).await?;
    }
}

/// Formats the list as `id=address` strings, the form in which peers exchange it.
pub(crate) fn format_peer_list(peer_list: &PeerList) -> Vec<String> {
    peer_list.iter().map(|(node, address)| format!("{node}={address}")).collect()
}

/// Parses `id=address` strings. Malformed entries are skipped.
pub(crate) fn parse_peer_list(texts: &[String]) -> PeerList {
    let entry = |t: &String| {
        let (node, address) = t.split_once('=')?;
        Some((NodeId::new(node.parse().ok()?), address.to_owned()))
    };
    texts.iter().filter_map(entry).collect()
}

/// The result of asking the peers for their clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerCheck {
    /// All peers have answered, and none contradicts this node.
    Complete,
    /// Some peers have not answered.
    Incomplete,
    /// Either this node or that peer has the wrong data directory, and this node's cluster does not outnumber the strangers.
    Foreign { node: NodeId, cluster: ClusterId },
}

/// Asks `peers` whether they belong to the cluster of `identity`. Its predecessors and successors do not count as foreign.
pub(crate) async fn check_peers(identity: &Identity, peers: Vec<NodeId>, pool: &PeerPool) -> PeerCheck {
    let reports = identify_all(identity.node, peers, pool).await;

    judge_peers(&reports, identity.cluster, &identity.former_clusters)
}

/// If more of the answering nodes are in this node's cluster than in others, the strangers have the wrong directories, and only
/// they must halt.
fn judge_peers(
    reports: &BTreeMap<NodeId, PeerState>,
    own_cluster: Option<ClusterId>,
    own_former_ids: &[ClusterId],
) -> PeerCheck {
    let mut members = 1;
    let mut strangers = Vec::new();

    for (node, state) in reports {
        let PeerState::Formed { cluster, former_ids, .. } = state else { continue };
        let is_related =
            own_former_ids.contains(cluster) || own_cluster.is_some_and(|own| former_ids.contains(&own));

        if Some(*cluster) == own_cluster {
            members += 1;
        } else if !is_related {
            strangers.push(PeerCheck::Foreign { node: *node, cluster: *cluster });
        }
    }

    if strangers.len() >= members {
        strangers[0]
    } else if !reports.is_empty() && reports.values().all(|state| *state != PeerState::Unreachable) {
        PeerCheck::Complete
    } else {
        PeerCheck::Incomplete
    }
}

async fn identify_all(me: NodeId, nodes: Vec<NodeId>, pool: &PeerPool) -> BTreeMap<NodeId, PeerState> {
    let others = nodes.into_iter().filter(|node| *node != me);
    let requests = others.map(|node| async move { (node, identify(node, pool).await) });

    join_all(requests).await.into_iter().collect()
}

async fn identify(node: NodeId, pool: &PeerPool) -> PeerState {
    if let Ok(Ok(answer)) = timeout(IDENTIFY_TIMEOUT, pool.client(node).identify(IdentifyRequest {})).await {
        return parse_peer_state(answer.into_inner());
    }

    // A node of another cluster answers only the hello.
    let formed = |cluster| PeerState::Formed { cluster, founders: Vec::new(), former_ids: Vec::new() };
    pool.dialler().stranger_at(node).map_or(PeerState::Unreachable, formed)
}

fn parse_peer_state(answer: IdentifyResponse) -> PeerState {
    if let Some(cluster) = ClusterId::parse(&answer.cluster_id) {
        let founders = answer.first_members.iter().filter_map(record_from_proto).collect();
        let former_ids = answer.former_cluster_ids.iter().filter_map(|id| ClusterId::parse(id)).collect();
        return PeerState::Formed { cluster, founders, former_ids };
    }
    match answer.self_.as_ref().and_then(record_from_proto) {
        Some(record) => PeerState::Empty { record, peers: parse_peer_list(&answer.configured_peers) },
        None => PeerState::Unreachable,
    }
}

/// Converts a node record to its protobuf form.
pub(crate) fn record_to_proto(record: &NodeRecord) -> Peer {
    Peer {
        member: Some(quorate_wire::member(record.voter())),
        peer_address: record.peer_address.clone(),
        client_address: record.client_address.clone(),
    }
}

/// Converts a protobuf peer to a node record. Returns `None` if the `member` field is missing.
pub(crate) fn record_from_proto(peer: &Peer) -> Option<NodeRecord> {
    let member = peer.member.as_ref()?;
    Some(NodeRecord {
        node: NodeId::new(member.node),
        incarnation: Incarnation::new(member.incarnation),
        peer_address: peer.peer_address.clone(),
        client_address: peer.client_address.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_halts_unless_its_cluster_outnumbers_the_strangers() {
        let own = ClusterId::new(1);
        let formed = |id, former_ids| PeerState::Formed {
            cluster: ClusterId::new(id),
            founders: Vec::new(),
            former_ids,
        };
        let must_halt = |peers: Vec<PeerState>| {
            let reports = (2..).map(NodeId::new).zip(peers).collect();
            matches!(judge_peers(&reports, Some(own), &[]), PeerCheck::Foreign { .. })
        };

        assert!(!must_halt(vec![formed(1, vec![]), formed(2, vec![])]));
        assert!(!must_halt(vec![formed(1, vec![]), PeerState::Unreachable, formed(2, vec![])]));
        assert!(must_halt(vec![formed(1, vec![]), formed(2, vec![]), formed(2, vec![])]));
        assert!(must_halt(vec![PeerState::Unreachable, formed(2, vec![])]));
        assert!(!must_halt(vec![PeerState::Unreachable, formed(2, vec![own])]));
    }
}
