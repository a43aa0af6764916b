//! Calls the other nodes of this node's cluster.

use super::peer_pool::PeerPool;
use quorate_types::{ClusterId, GroupId, NodeId, Reason, Refusal, Voter};
use quorate_wire::peer::peers_client::PeersClient;
use quorate_wire::{member, peer, refusal_of};
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};
use tonic::transport::Channel;
use tonic::{Response, Status};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Peers {
    /// This node's ID and incarnation.
    pub(crate) me: Voter,
    pub(crate) cluster: ClusterId,
    pub(crate) pool: Arc<PeerPool>,
}

impl Peers {
    pub(crate) fn client(&self, node: NodeId) -> PeersClient<Channel> {
        self.pool.client(node)
    }

    /// The header of a request, which identifies the cluster, this node and the target.
    pub(crate) fn link(&self, target: Voter) -> peer::Link {
        peer::Link {
            cluster_id: self.cluster.to_string(),
            source: Some(member(self.me)),
            target: Some(member(target)),
        }
    }
}

/// Waits until the deadline for another node's answer.
pub(crate) async fn await_remote<T>(
    node: NodeId,
    group: GroupId,
    deadline: Instant,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Refusal> {
    let Ok(answer) = timeout_at(deadline, call).await else {
        let text = format!("node {node} has not answered for group {group} in time");
        return Err(Refusal::new(Reason::NoQuorum, text));
    };
    answer.map(Response::into_inner).map_err(|status| refusal_of(&status))
}
