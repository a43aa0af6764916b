//! `quorate.v1.Cluster`: cluster status and statistics, leadership transfers, and draining and removing nodes.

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
use drain::{Drain, end_drain};
use quorate_consensus::Registry;
use quorate_machine::{Op, OpError};
use quorate_types::{GroupId, NodeId, Reason, Refusal};
use quorate_wire::v1::{self, cluster_client::ClusterClient, cluster_server::Cluster};
use quorate_wire::{PEER_BYTES_MAX, refusal_of, status_of};
use reports::Reporter;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// Default timeout of a drain. Long enough for elections, a checkpoint and another node that is just restarting.
const DRAIN_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// Default time after which a drain expires. Long enough for a slow restart.
const DRAIN_DURATION_DEFAULT: Duration = Duration::from_secs(600);

/// Implements `quorate.v1.Cluster`.
#[derive(Clone)]
pub(crate) struct ClusterService {
    me: NodeId,
    gateway: Gateway,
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

    /// A client for the cluster service of another node.
    fn client_for(
        &self,
        node: NodeId,
    ) -> Result<ClusterClient<InterceptedService<Channel, AsNode>>, Refusal> {
        let record = self.state.read(|system| system.node(node).cloned()).flatten();
        let record = record.ok_or_else(|| node_not_found(node))?;
        Ok(ClusterClient::with_interceptor(self.gateway.channel(&record.peer_address)?, AsNode)
            .max_decoding_message_size(PEER_BYTES_MAX))
    }

    /// Asks the current leader of a group, which may be this node, to transfer its leadership.
    async fn move_leader(&self, leader_move: &v1::LeaderMove) -> Result<(), Refusal> {
        let from = NodeId::new(leader_move.from);
        if from == self.me {
            return self
                .transfer(GroupId::new(leader_move.group), Some(NodeId::new(leader_move.to)))
                .await
                .map(drop);
        }
        let request = v1::TransferLeaderRequest { group: leader_move.group, node: leader_move.to };
        self.client_for(from)?.transfer_leader(request).await.map(drop).map_err(|status| refusal_of(&status))
    }

    async fn remove(&self, node: NodeId) -> Result<(), Refusal> {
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
        let gateway = &self.gateway;
        gateway.call_as_node(GroupId::SYSTEM, Op::RemoveNode { node }, gateway.deadline()).await.map(drop)
    }
}

fn node_not_found(node: NodeId) -> Refusal {
    OpError::NodeNotFound(node).into()
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn stats(&self, request: Request<v1::StatsRequest>) -> Result<Response<v1::StatsResponse>, Status> {
        Ok(Response::new(self.reporter.stats(request.into_inner().limit).await))
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        Ok(Response::new(self.cluster_status().await))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderResponse>, Status> {
        let request = request.into_inner();
        let group = GroupId::new(request.group);
        let to = Some(request.node).filter(|node| *node != 0).map(NodeId::new);
        let leader = self.leader_of(group).await.map_err(|r| status_of(&r))?;
        if leader != self.me {
            return self.client_for(leader).map_err(|r| status_of(&r))?.transfer_leader(request).await;
        }
        let node = self.transfer(group, to).await.map_err(|r| status_of(&r))?;
        Ok(Response::new(v1::TransferLeaderResponse { node: node.get() }))
    }

    async fn rebalance(
        &self,
        _: Request<v1::RebalanceRequest>,
    ) -> Result<Response<v1::RebalanceResponse>, Status> {
        let reports = self.reporter.reports().await;
        let mut leaders = Vec::new();
        for leader_move in
            self.state.read(|system| transfer::plan_leader_moves(system, &reports)).unwrap_or_default()
        {
            match self.move_leader(&leader_move).await {
                Ok(()) => leaders.push(leader_move),
                Err(refusal) => {
                    tracing::info!(group = leader_move.group, %refusal, "leadership transfer failed; the leader is unchanged")
                }
            }
        }
        let (moves, next) =
            self.state.read(|system| transfer::replica_moves(system, &reports)).unwrap_or_default();
        Ok(Response::new(v1::RebalanceResponse { leaders, moves, next }))
    }

    async fn drain(&self, request: Request<v1::DrainRequest>) -> Result<Response<v1::DrainResponse>, Status> {
        let request = request.into_inner();
        let me = self.me;
        if ![0, me.get()].contains(&request.node) {
            let mut other = self.client_for(NodeId::new(request.node)).map_err(|r| status_of(&r))?;
            return other.drain(request).await;
        }
        let ms_or_default = |ms, default| if ms == 0 { default } else { Duration::from_millis(ms) };
        let (timeout, duration) = (
            ms_or_default(request.timeout_ms, DRAIN_TIMEOUT_DEFAULT),
            ms_or_default(request.duration_ms, DRAIN_DURATION_DEFAULT),
        );
        let (drain, caller_gone) = (self.drain.clone(), CancellationToken::new());
        let _cancel_on_drop = caller_gone.clone().drop_guard();
        // Spawned, so that a drain is finished or undone even if the caller disconnects.
        let drained = tokio::spawn(async move { drain.start(timeout, duration, &caller_gone).await }).await;
        let drained =
            drained.unwrap_or_else(|_| Err(Refusal::new(Reason::Unavailable, "the node is stopping")));
        let handed_over = drained.map_err(|r| status_of(&r))?;
        Ok(Response::new(v1::DrainResponse { node: me.get(), handed_over }))
    }

    async fn undrain(
        &self,
        request: Request<v1::UndrainRequest>,
    ) -> Result<Response<v1::UndrainResponse>, Status> {
        let me = self.me;
        let node = Some(request.into_inner().node).filter(|node| *node != 0).map_or(me, NodeId::new);
        // Any node can end the drain of an unreachable node. If that node is running, it notices and resumes serving.
        let result = if node == me { self.drain.undo().await } else { end_drain(&self.gateway, node).await };
        result.map_err(|r| status_of(&r))?;
        Ok(Response::new(v1::UndrainResponse {}))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::RemoveNodeResponse>, Status> {
        let node = NodeId::new(request.into_inner().node);
        self.remove(node).await.map_err(|r| status_of(&r))?;
        Ok(Response::new(v1::RemoveNodeResponse {}))
    }
}
