//! `quorate.v1.Cluster`: cluster status and statistics, client connections, leadership transfers, and draining and
//! removing nodes.

pub(crate) mod connections;
pub(crate) mod drain;
mod problems;
pub(crate) mod reports;
pub(crate) mod stats;
mod status;
mod transfer;

use crate::auth::AsNode;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use crate::leader::Handover;
use crate::rpc::remote_result;
use drain::{Drain, end_drain};
use quorate_consensus::Registry;
use quorate_machine::{Op, OpError};
use quorate_types::{GroupId, NodeId, Reason, Refusal};
use quorate_wire::PEER_BYTES_MAX;
use quorate_wire::v1::{self, cluster_client::ClusterClient};
use reports::Reporter;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

/// Default timeout of a drain. Long enough for elections, a checkpoint and another node that is just restarting.
const DRAIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// Default time after which a drain expires. Long enough for a slow restart.
const DRAIN_DURATION_DEFAULT: Duration = Duration::from_secs(600);

/// A client for the cluster service of another node.
type RemoteCluster = ClusterClient<InterceptedService<Channel, AsNode>>;

/// Serves `quorate.v1.Cluster`. A call that is passed on to another node fails with the refusal of that node.
pub(crate) struct ClusterService {
    me: NodeId,
    pub(super) gateway: Gateway,
    registry: Registry,
    state: ClusterState,
    handover: Handover,
    reporter: Reporter,
    drain: Drain,
}

impl ClusterService {
    pub(crate) fn new(drain: Drain) -> Self {
        let Drain { gateway, registry, handover, reporter } = drain.clone();
        Self { me: handover.me, gateway, registry, state: handover.state.clone(), handover, reporter, drain }
    }

    fn client_for(&self, node: NodeId) -> Result<RemoteCluster, Refusal> {
        let record = self.state.read(|system| system.node(node).cloned()).flatten();
        let record = record.ok_or(OpError::NodeNotFound(node))?;
        Ok(ClusterClient::with_interceptor(self.gateway.channel(&record.peer_address)?, AsNode)
            .max_decoding_message_size(PEER_BYTES_MAX))
    }

    /// Asks the current leader of a group, which may be this node, to transfer its leadership.
    async fn move_leader(&self, leader_move: &v1::LeaderMove) -> Result<(), Refusal> {
        let v1::LeaderMove { group, from, to } = *leader_move;
        if from == self.me.get() {
            return self.transfer(GroupId::new(group), Some(NodeId::new(to))).await.map(drop);
        }
        let request = v1::TransferLeaderRequest { group, node: to };
        remote_result(self.client_for(NodeId::new(from))?.transfer_leader(request).await).map(drop)
    }

    pub(super) async fn remove_node(
        &self,
        request: &v1::RemoveNodeRequest,
    ) -> Result<v1::RemoveNodeResponse, Refusal> {
        let node = NodeId::new(request.node);
        let reports = self.reporter.reports().await;
        // Removing an unreachable node costs no vote. Two lost nodes must not block each other's removal.
        let is_lost = reports.get(node).is_none();
        let blocks_removal = |other: &NodeId| {
            let is_staying = self.state.read(|system| !system.is_leaving(*other)) == Some(true);
            *other != node && !is_lost && is_staying && reports.get(*other).is_none()
        };
        if let Some(away) = reports.nodes().find(|other| blocks_removal(other)) {
            let text = format!(
                "node {away} does not answer, so removing node {node} could lose the majority. Bring node {away} back, or remove it first"
            );
            return Err(Refusal::new(Reason::QuorumAtRisk, text));
        }
        self.gateway.call_as_node(GroupId::SYSTEM, Op::RemoveNode { node }, self.gateway.deadline()).await?;
        Ok(v1::RemoveNodeResponse {})
    }

    pub(super) async fn stats(&self, request: &v1::StatsRequest) -> Result<v1::StatsResponse, Refusal> {
        Ok(self.reporter.stats(request.limit).await)
    }

    pub(super) async fn transfer_leader(
        &self,
        request: &v1::TransferLeaderRequest,
    ) -> Result<v1::TransferLeaderResponse, Refusal> {
        let group = GroupId::new(request.group);
        let to = Some(request.node).filter(|node| *node != 0).map(NodeId::new);
        let leader = self.leader_of(group).await?;
        if leader != self.me {
            return remote_result(self.client_for(leader)?.transfer_leader(*request).await);
        }
        Ok(v1::TransferLeaderResponse { node: self.transfer(group, to).await?.get() })
    }

    pub(super) async fn rebalance(&self, _: &v1::RebalanceRequest) -> Result<v1::RebalanceResponse, Refusal> {
        let reports = self.reporter.reports().await;
        let mut leaders = Vec::new();
        let planned = self.state.read(|system| transfer::plan_leader_moves(system, &reports));
        for leader_move in planned.unwrap_or_default() {
            match self.move_leader(&leader_move).await {
                Ok(()) => leaders.push(leader_move),
                Err(refusal) => {
                    tracing::info!(group = leader_move.group, %refusal, "leadership transfer failed; the leader is unchanged")
                }
            }
        }
        let (moves, next) =
            self.state.read(|system| transfer::replica_moves(system, &reports)).unwrap_or_default();
        Ok(v1::RebalanceResponse { leaders, moves, next })
    }

    pub(super) async fn drain(&self, request: &v1::DrainRequest) -> Result<v1::DrainResponse, Refusal> {
        let me = self.me;
        if ![0, me.get()].contains(&request.node) {
            return remote_result(self.client_for(NodeId::new(request.node))?.drain(*request).await);
        }
        let ms_or_default = |ms, default| if ms == 0 { default } else { Duration::from_millis(ms) };
        let timeout = ms_or_default(request.timeout_ms, DRAIN_TIMEOUT_DEFAULT);
        let duration = ms_or_default(request.duration_ms, DRAIN_DURATION_DEFAULT);
        let (drain, caller_gone) = (self.drain.clone(), CancellationToken::new());
        let _cancel_on_drop = caller_gone.clone().drop_guard();
        // Spawned, so that a drain is finished or undone even if the caller disconnects.
        let drained = tokio::spawn(async move { drain.start(timeout, duration, &caller_gone).await }).await;
        let handed_over =
            drained.map_err(|_| Refusal::new(Reason::Unavailable, "the node is stopping"))??;
        Ok(v1::DrainResponse { node: me.get(), handed_over })
    }

    pub(super) async fn undrain(&self, request: &v1::UndrainRequest) -> Result<v1::UndrainResponse, Refusal> {
        let me = self.me;
        let node = Some(request.node).filter(|node| *node != 0).map_or(me, NodeId::new);
        // Any node can end the drain of an unreachable node. If that node is running, it notices and resumes serving.
        let result = if node == me { self.drain.undo().await } else { end_drain(&self.gateway, node).await };
        result.map(|()| v1::UndrainResponse {})
    }
}
