//! Deletes old copies of the row store that were set aside, once this node's replicas are verified against other nodes.
//!
//! The *row store* is the key-value store that holds the state machines' checkpoints.

use crate::admin::cluster::reports::{Reports, collect_reports_with_standbys};
use crate::admin::node_status::NodeStatus;
use quorate_storage::OpenStore;
use quorate_types::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Time between two comparisons. Two replicas can be compared only when both have applied the same number of entries.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);

/// Deletes the copies of the row store that were set aside, as soon as they are not needed.
///
/// A set-aside copy may hold the only good version of some data. So it is retained until each replica on this node has
/// had the same state hash as a replica on another node. A cluster of one node therefore keeps its copies.
pub(super) async fn clean_up_stores(
    local: Arc<NodeStatus>,
    stores: Arc<dyn OpenStore>,
    stop: CancellationToken,
) {
    let (storage, me) = (&local.storage, local.me());
    let mut verified_groups: BTreeSet<GroupId> = BTreeSet::new();
    while stores.count_aside().await.is_ok_and(|copies| copies > 0) {
        if stop.run_until_cancelled(sleep(COMPARE_INTERVAL)).await.is_none() {
            return;
        }
        let reports = collect_reports_with_standbys(&local).await;
        let groups = storage.groups();
        verified_groups.extend(groups.iter().filter(|group| matches_another_replica(&reports, me, **group)));
        if groups.iter().all(|group| verified_groups.contains(group)) {
            match stores.remove_aside().await {
                Ok(()) => {
                    tracing::info!("all replicas are verified: deleted the old copies of the row store")
                }
                Err(error) => tracing::warn!(%error, "old copies of the row store cannot be deleted"),
            }
            return;
        }
    }
}

/// Whether another node has applied as many entries of the group as `me`, and has the same state hash.
fn matches_another_replica(reports: &Reports, me: NodeId, group: GroupId) -> bool {
    let Some(own) = reports.replica(me, group).filter(|own| own.applied_index > 0) else { return false };
    let others = reports.nodes().filter(|node| **node != me);
    others
        .filter_map(|node| reports.replica(*node, group))
        .any(|other| other.applied_index == own.applied_index && other.state_hash == own.state_hash)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_wire::peer::{ReplicaReport, ReportResponse};

    #[test]
    fn replicas_match_only_with_same_index_and_state_hash() {
        let report = |applied_index, state_hash| {
            let replica = ReplicaReport { group: 3, applied_index, state_hash, ..ReplicaReport::default() };
            Some(ReportResponse { replicas: vec![replica], ..ReportResponse::default() })
        };
        let is_equal = |other| {
            let all = [(NodeId::new(1), report(7, 70)), (NodeId::new(2), other)];
            matches_another_replica(&Reports { by_node: all.into() }, NodeId::new(1), GroupId::new(3))
        };
        assert!(is_equal(report(7, 70)));
        assert!(!is_equal(report(7, 71)) && !is_equal(report(8, 70)) && !is_equal(None));
    }
}
