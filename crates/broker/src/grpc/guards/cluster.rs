//! Required permissions for the methods of `quorate.v1.Cluster`.
//! The `guarded!` macro in `mod.rs` explains how to read the entries.

use super::guarded;
use crate::admin::cluster::ClusterService;
use crate::auth::Requirement::{self, Global, OneOfOnName};
use quorate_types::Permission::{Administer, Configure, Consume, Observe};
use quorate_wire::v1;
use quorate_wire::v1::cluster_server::Cluster;

guarded! {
    Cluster using cluster; {}
    // Clients call this to learn the layout of the cluster.
    status(StatusRequest) -> StatusResponse: |_m| [], None => ClusterService::status with super::caller;
    // The statistics name the topics and subscriptions of all namespaces.
    stats(StatsRequest) -> StatsResponse: |_m| [Global(Observe)], None => ClusterService::stats;
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse: |m| [Global(Administer)], Some(format!("group {}", m.group)) => ClusterService::transfer_leader;
    rebalance(RebalanceRequest) -> RebalanceResponse: |_m| [Global(Administer)], Some(String::new()) => ClusterService::rebalance;
    drain(DrainRequest) -> DrainResponse: |m| [Global(Administer)], Some(format!("node {}", m.node)) => ClusterService::drain;
    undrain(UndrainRequest) -> UndrainResponse: |m| [Global(Administer)], Some(format!("node {}", m.node)) => ClusterService::undrain;
    remove_node(RemoveNodeRequest) -> RemoveNodeResponse: |m| [Global(Administer)], Some(format!("node {}", m.node)) => ClusterService::remove_node;
    recover_group(RecoverGroupRequest) -> RecoverGroupResponse: |m| [Global(Administer)], Some(format!("group {}", m.group)) => ClusterService::recover_group;
    list_connections(ListConnectionsRequest) -> ListConnectionsResponse: |m| [to_list_connections(m)], None => ClusterService::list_connections;
    close_connection(CloseConnectionRequest) -> CloseConnectionResponse: |m| [Global(Administer)], Some(m.id.clone()) => ClusterService::close_connection;
}

/// A list for one subscription shows the users and addresses of its consumers, which a publisher must not see. The full
/// list names the subscriptions of all namespaces.
fn to_list_connections(request: &v1::ListConnectionsRequest) -> Requirement<'_> {
    match request.subscription.as_str() {
        "" => Global(Observe),
        subscription => OneOfOnName(&[Consume, Configure, Observe], &request.namespace, subscription),
    }
}
