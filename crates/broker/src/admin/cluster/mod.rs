//! `quorate.v1.Cluster`: cluster status and statistics, client connections, leadership transfers, and draining and
//! removing nodes.

pub(crate) mod connections;
mod definitions_problems;
pub(crate) mod drain;
mod mqtt_problems;
mod problems;
pub(crate) mod reports;
mod standby_problems;
pub(crate) mod stats;
mod status;
pub(crate) mod survey_status;
mod transfer;
mod unfinished_work;
mod version_problems;
pub(crate) mod visible_status;

use crate::admin::node_status::NodeStatus;
use crate::admin::remote_result;
use crate::cluster::survey::Surveyor;
use crate::leader::Handover;
use quorate_auth::AsNode;
use quorate_machine::{OpError, ReplicaCount, SystemOp};
use quorate_types::{GroupId, NodeId, Reason, Refusal};
use quorate_wire::v1::cluster_client::ClusterClient;
use quorate_wire::{PEER_BYTES_MAX, Traffic, v1};
use reports::collect_reports;
use std::sync::Arc;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

/// A client for the cluster service of another node.
type RemoteCluster = ClusterClient<InterceptedService<Channel, AsNode>>;

/// Serves `quorate.v1.Cluster`. A call that is passed on to another node fails with the refusal of that node.
/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClusterService {
    pub(crate) local: Arc<NodeStatus>,
    pub(crate) handover: Handover,
    pub(crate) surveyor: Surveyor,
}

impl ClusterService {
    fn client_for(&self, node: NodeId) -> Result<RemoteCluster, Refusal> {
        let record = self.local.record_of(node).ok_or(OpError::NodeNotFound(node))?;
        Ok(ClusterClient::with_interceptor(
            self.local.parts.peers.pool.channel(record.node, Traffic::Control),
            AsNode,
        )
        .max_decoding_message_size(PEER_BYTES_MAX))
    }

    /// Asks the current leader of a group, which may be this node, to transfer its leadership.
    async fn move_leader(&self, leader_move: &v1::LeaderMove) -> Result<(), Refusal> {
        let v1::LeaderMove { group, from, to } = *leader_move;
        if from == self.local.me().get() {
            return self.transfer(GroupId::new(group), Some(NodeId::new(to))).await.map(drop);
        }
        let request = v1::TransferLeaderRequest { group, node: to };
        remote_result(self.client_for(NodeId::new(from))?.transfer_leader(request).await).map(drop)
    }

    pub(crate) async fn remove_node(
        &self,
        request: &v1::RemoveNodeRequest,
    ) -> Result<v1::RemoveNodeResponse, Refusal> {
        let node = NodeId::new(request.node);
        let reports = collect_reports(&self.local).await;
        // Removing a running node while another is down could lose the majority. An unreachable node does not vote
        // anyway, so its removal is not blocked here. Otherwise two lost nodes would block each other's removal.
        // A standby has no report here, for the same reason.
        let is_lost = reports.get(node).is_none();
        let blocks_removal = |other: &NodeId| {
            let is_staying = self.local.state.read(|system| !system.is_leaving(*other)) == Some(true);
            *other != node && !is_lost && is_staying && reports.get(*other).is_none()
        };
        if let Some(away) = reports.nodes().find(|other| blocks_removal(other)) {
            let text = format!(
                "node {away} does not answer, so removing node {node} could lose the majority. Bring node {away} back, or remove it first"
            );
            return Err(Refusal::new(Reason::QuorumAtRisk, text));
        }
        let gateway = &self.local.gateway;
        gateway.call_as_node(SystemOp::RemoveNode { node }, gateway.deadline()).await?;
        Ok(v1::RemoveNodeResponse {})
    }

    pub(crate) async fn set_replicas(
        &self,
        request: &v1::SetReplicasRequest,
    ) -> Result<v1::SetReplicasResponse, Refusal> {
        let vhost = request.vhost.as_deref().map(quorate_wire::vhost).transpose()?;
        let count = ReplicaCount::new(request.replicas);
        if count.is_none() && request.replicas != 0 {
            return Err(Refusal::invalid(format!(
                "a group cannot have {} replicas: choose 3 or 5",
                request.replicas
            )));
        }

        let gateway = &self.local.gateway;
        gateway.call_as_node(SystemOp::SetReplicas { vhost, count }, gateway.deadline()).await?;
        Ok(v1::SetReplicasResponse {})
    }

    pub(crate) async fn transfer_leader(
        &self,
        request: &v1::TransferLeaderRequest,
    ) -> Result<v1::TransferLeaderResponse, Refusal> {
        let group = GroupId::new(request.group);
        let to = Some(request.node).filter(|node| *node != 0).map(NodeId::new);
        let leader = self.leader_of(group).await?;
        if leader != self.local.me() {
            return remote_result(self.client_for(leader)?.transfer_leader(*request).await);
        }
        Ok(v1::TransferLeaderResponse { node: self.transfer(group, to).await?.get() })
    }

    /// Transfers leaderships to balance them. Replica moves are only reported, not started.
    pub(crate) async fn rebalance(&self, _: &v1::RebalanceRequest) -> Result<v1::RebalanceResponse, Refusal> {
        let reports = collect_reports(&self.local).await;
        let mut leaders = Vec::new();
        let planned = self.local.state.read(|system| transfer::plan_leader_moves(system, &reports));
        for leader_move in planned.unwrap_or_default() {
            match self.move_leader(&leader_move).await {
                Ok(()) => leaders.push(leader_move),
                Err(refusal) => {
                    tracing::info!(group = leader_move.group, %refusal, "leadership transfer failed; the leader is unchanged")
                }
            }
        }
        let (moves, next) =
            self.local.state.read(|system| transfer::replica_moves(system, &reports)).unwrap_or_default();
        Ok(v1::RebalanceResponse { leaders, moves, next })
    }
}
