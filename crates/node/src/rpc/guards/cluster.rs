//! Required permissions for the methods of `quorate.v1.Cluster`.

use super::guarded;
use crate::auth::Requirement::Global;
use crate::rpc::ClusterService;
use quorate_types::Permission::Administer;
use quorate_wire::v1::{self, cluster_server::Cluster};

guarded! {
    Cluster for ClusterService; {}
    // Clients call this to learn the layout of the cluster.
    status(StatusRequest) -> StatusResponse: |_m| [], None => status;
    // The statistics name the topics and subscriptions of all namespaces.
    stats(StatsRequest) -> StatsResponse: |_m| [Global(Administer)], None => stats;
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse: |m| [Global(Administer)], Some(format!("group {}", m.group)) => transfer_leader;
    rebalance(RebalanceRequest) -> RebalanceResponse: |_m| [Global(Administer)], Some(String::new()) => rebalance;
    drain(DrainRequest) -> DrainResponse: |m| [Global(Administer)], Some(format!("node {}", m.node)) => drain;
    undrain(UndrainRequest) -> UndrainResponse: |m| [Global(Administer)], Some(format!("node {}", m.node)) => undrain;
    remove_node(RemoveNodeRequest) -> RemoveNodeResponse: |m| [Global(Administer)], Some(format!("node {}", m.node)) => remove_node;
}
