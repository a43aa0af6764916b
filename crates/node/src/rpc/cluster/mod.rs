//! `quorate.v1.Cluster`: the cluster as it is, and who leads, stops and goes.

pub(crate) mod drain;
mod problems;
pub(crate) mod reports;
pub(crate) mod stats;
mod status;
mod transfer;

use crate::auth::AsNode;
use crate::cluster::state::ClusterState;
use drain::{Drain, end_drain};
use quorate_machine::Op;
use quorate_types::{GroupId, NodeId, Reason, Refusal};
use quorate_wire::v1::{self, cluster_client::ClusterClient, cluster_server::Cluster};
use quorate_wire::{PEER_BYTES_MAX, status_of};
use reports::Reporter;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// A drain takes so long at most, where nothing is said: elections and a checkpoint, and a node that is just coming back.
const DRAIN_WITHIN: Duration = Duration::from_secs(60);
/// The slot of a drain is kept so long, where nothing is said: a slow restart.
const DRAIN_LASTS: Duration = Duration::from_secs(600);

/// The service.
#[derive(Clone)]
pub(crate) struct ClusterService {
    drain: Drain,
}

impl ClusterService {
    pub(crate) fn new(drain: Drain) -> Self {
        Self { drain }
    }

    fn me(&self) -> NodeId {
        self.drain.handover.me
    }

    fn state(&self) -> &ClusterState {
        &self.drain.handover.state
    }

    fn reporter(&self) -> &Reporter {
        &self.drain.reporter
    }

    /// The same service of another node.
    fn of(&self, node: NodeId) -> Result<ClusterClient<InterceptedService<Channel, AsNode>>, Refusal> {
        let record = self.state().read(|system| system.node(node).cloned()).flatten();
        let record = record.ok_or_else(|| no_node(node))?;
        Ok(ClusterClient::with_interceptor(self.drain.gateway.channel(&record.peer_address)?, AsNode)
            .max_decoding_message_size(PEER_BYTES_MAX))
    }

    async fn remove(&self, node: NodeId) -> Result<(), Refusal> {
        let reports = self.reporter().reports().await;
        // A node that is lost already takes no vote away: two lost nodes must not prevent each other's removal.
        let is_lost = reports.of(node).is_none();
        let away = |other: &NodeId| {
            let stays = self.state().read(|system| !system.is_leaving(*other)) == Some(true);
            *other != node && !is_lost && stays && reports.of(*other).is_none()
        };
        if let Some(away) = reports.nodes().find(|other| away(other)) {
            let text = format!(
                "node {away} does not answer: with it and node {node} both gone a majority could be. Bring it back, or remove it first"
            );
            return Err(Refusal::new(Reason::QuorumAtRisk, text));
        }
        let gateway = &self.drain.gateway;
        gateway.call_of_node(GroupId::SYSTEM, Op::RemoveNode { node }, gateway.deadline()).await.map(drop)
    }
}

fn no_node(node: NodeId) -> Refusal {
    let text = format!(
        "the cluster has no node {node}, as far as is known here: `quorate cluster status` lists them"
    );
    Refusal::new(Reason::NodeNotFound, text)
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn figures(
        &self,
        request: Request<v1::FiguresRequest>,
    ) -> Result<Response<v1::FiguresResponse>, Status> {
        Ok(Response::new(self.reporter().stats(request.into_inner().limit).await))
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
        if leader != self.me() {
            return self.of(leader).map_err(|r| status_of(&r))?.transfer_leader(request).await;
        }
        let node = self.transfer(group, to).await.map_err(|r| status_of(&r))?;
        Ok(Response::new(v1::TransferLeaderResponse { node: node.get() }))
    }

    async fn rebalance(
        &self,
        _: Request<v1::RebalanceRequest>,
    ) -> Result<Response<v1::RebalanceResponse>, Status> {
        let reports = self.reporter().reports().await;
        let mut leaders = Vec::new();
        for wanted in self.state().read(|system| transfer::spread(system, &reports)).unwrap_or_default() {
            let (from, to) = (NodeId::new(wanted.from), NodeId::new(wanted.to));
            let asked = if from == self.me() {
                self.transfer(GroupId::new(wanted.group), Some(to)).await.map(drop)
            } else {
                let request = v1::TransferLeaderRequest { group: wanted.group, node: wanted.to };
                let mut client = self.of(from).map_err(|r| status_of(&r))?;
                let answer = client.transfer_leader(request).await;
                answer.map(drop).map_err(|status| quorate_wire::refusal_of(&status))
            };
            match asked {
                Ok(()) => leaders.push(wanted),
                Err(refusal) => {
                    tracing::info!(group = wanted.group, %refusal, "the leader stays where it is")
                }
            }
        }
        let (moves, next) = self.state().read(|system| transfer::moves(system, &reports)).unwrap_or_default();
        Ok(Response::new(v1::RebalanceResponse { leaders, moves, next }))
    }

    async fn drain(&self, request: Request<v1::DrainRequest>) -> Result<Response<v1::DrainResponse>, Status> {
        let request = request.into_inner();
        let me = self.me();
        if ![0, me.get()].contains(&request.node) {
            let mut other = self.of(NodeId::new(request.node)).map_err(|r| status_of(&r))?;
            return other.drain(request).await;
        }
        let or = |ms, default| if ms == 0 { default } else { Duration::from_millis(ms) };
        let (within, lasts) = (or(request.timeout_ms, DRAIN_WITHIN), or(request.lasts_ms, DRAIN_LASTS));
        let (drain, caller_gone) = (self.drain.clone(), CancellationToken::new());
        let _cancel_on_drop = caller_gone.clone().drop_guard();
        // Spawned, so that a drain is finished or undone even if the caller disconnects.
        let drained = tokio::spawn(async move { drain.start(within, lasts, &caller_gone).await }).await;
        let drained =
            drained.unwrap_or_else(|_| Err(Refusal::new(Reason::Unavailable, "the node is stopping")));
        let handed_over = drained.map_err(|r| status_of(&r))?;
        Ok(Response::new(v1::DrainResponse { node: me.get(), handed_over }))
    }

    async fn undrain(
        &self,
        request: Request<v1::UndrainRequest>,
    ) -> Result<Response<v1::UndrainResponse>, Status> {
        let me = self.me();
        let node = Some(request.into_inner().node).filter(|node| *node != 0).map_or(me, NodeId::new);
        // Any node frees the slot of one that does not answer; one that runs then finds that it serves.
        let freed =
            if node == me { self.drain.undo().await } else { end_drain(&self.drain.gateway, node).await };
        freed.map_err(|r| status_of(&r))?;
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
