//! The calls for nodes, groups and connections.

use super::calls;
use quorate_auth::Requirement::{self, Global, OneOfOnName};
use quorate_types::Permission::{Administer, Configure, Consume, Observe};
use quorate_wire::v1;

calls! {
    |admin, request|

    // Clients call this to learn the layout of the cluster.
    status(v1::StatusRequest) -> v1::StatusResponse {
        needs: [],
        audit: None,
        handler: admin.cluster().status(request, admin.caller()),
    }

    // The statistics name the topics and queues of all virtual hosts.
    stats(v1::StatsRequest) -> v1::StatsResponse {
        needs: [Global(Observe)],
        audit: None,
        handler: admin.cluster().stats(request),
    }

    transfer_leader(v1::TransferLeaderRequest) -> v1::TransferLeaderResponse {
        needs: [Global(Administer)],
        audit: Some(format!("group {}", request.group)),
        works_alone: true,
        handler: admin.cluster().transfer_leader(request),
    }

    rebalance(v1::RebalanceRequest) -> v1::RebalanceResponse {
        needs: [Global(Administer)],
        audit: Some(String::new()),
        handler: admin.cluster().rebalance(request),
    }

    drain(v1::DrainRequest) -> v1::DrainResponse {
        needs: [Global(Administer)],
        audit: Some(format!("node {}", request.node)),
        works_alone: true,
        handler: admin.cluster().drain(request),
    }

    undrain(v1::UndrainRequest) -> v1::UndrainResponse {
        needs: [Global(Administer)],
        audit: Some(format!("node {}", request.node)),
        handler: admin.cluster().undrain(request),
    }

    remove_node(v1::RemoveNodeRequest) -> v1::RemoveNodeResponse {
        needs: [Global(Administer)],
        audit: Some(format!("node {}", request.node)),
        handler: admin.cluster().remove_node(request),
    }

    set_replicas(v1::SetReplicasRequest) -> v1::SetReplicasResponse {
        needs: [Global(Administer)],
        audit: Some(format!("{} in {}", request.replicas, request.vhost.as_deref().unwrap_or("the cluster"))),
        handler: admin.cluster().set_replicas(request),
    }

    list_connections(v1::ListConnectionsRequest) -> v1::ListConnectionsResponse {
        needs: [to_list_connections(request)],
        audit: None,
        handler: admin.cluster().list_connections(request, &admin.client.caller),
    }

    close_connection(v1::CloseConnectionRequest) -> v1::CloseConnectionResponse {
        needs: [Global(Administer)],
        audit: Some(request.id.clone()),
        works_alone: true,
        handler: admin.cluster().close_at_server(request),
    }
}

/// A list for one queue shows the users and addresses of its consumers, which a publisher must not see. The full
/// list names the queues of all virtual hosts.
fn to_list_connections(request: &v1::ListConnectionsRequest) -> Requirement<'_> {
    match request.queue.as_str() {
        "" => Global(Observe),
        _ if request.with_publishers => Global(Observe),
        queue => OneOfOnName(&[Consume, Configure, Observe], &request.vhost, queue),
    }
}
