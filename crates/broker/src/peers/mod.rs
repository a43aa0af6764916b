//! `quorate.peer.v1.Peers`: the internal calls between nodes other than Raft, such as registration,
//! heartbeats and forwarded operations. Most requests carry a link, which names the cluster, the sender and
//! the intended receiver.

mod deferred_service;
pub(crate) mod forward;
#[cfg(test)]
mod fuzz;
pub(crate) mod port;

use crate::admin::RpcResult;
use crate::admin::cluster::connections::list_local;
use crate::admin::cluster::reports::report;
use crate::admin::cluster::stats::stats_to_proto;
use crate::admin::node_status::NodeStatus;
use crate::admin::reader::trace::continue_search;
use crate::admin::readiness::placed_groups;
use crate::admin::topology::listing;
use crate::cluster::dialler::PeerList;
use crate::cluster::formation::{format_peer_list, record_from_proto, record_to_proto};
use crate::cluster::halt::Halt;
use crate::cluster::identity::Identity;
use crate::cluster::liveness::has_fresh_quorum;
use crate::cluster::node_version::own_version;
use crate::cluster::recovery::Coordinator;
use crate::cluster::survey::Surveyor;
use crate::data::gateway::unknown_query;
use crate::limits::pressure::Shortage;
use forward::forward;
use futures::stream::BoxStream;
use quorate_auth::Caller;
use quorate_consensus::Group;
use quorate_machine::{NodeRecord, Op, SystemOp, entry};
use quorate_types::simulation::{self, Fact};
use quorate_types::{GroupId, NodeId, Reason, Refusal, SessionId};
use quorate_wire::peer::peers_server::Peers;
use quorate_wire::{peer, status_of, voter};
use std::sync::{Arc, OnceLock};
use tonic::{Request, Response, Status, Streaming};

/// Implements `quorate.peer.v1.Peers`. Until [`Self::serve`] is called, it answers only the calls that need no running group.
#[derive(Clone)]
pub(crate) struct PeersService {
    me: NodeRecord,
    peer_list: Arc<PeerList>,
    /// [`crate::Config::join`].
    join: bool,
    /// The node's identity. It is set as soon as it names a cluster, long before the node serves, so that a peer that
    /// asks in between does not mistake this node for an empty one.
    identity: Arc<OnceLock<Identity>>,
    serving: Arc<OnceLock<Arc<NodeStatus>>>,
    pub(crate) coordinator: Arc<Coordinator>,
}

impl PeersService {
    pub(crate) fn new(
        me: NodeRecord,
        peer_list: PeerList,
        join: bool,
        coordinator: Arc<Coordinator>,
    ) -> Self {
        Self {
            me,
            peer_list: Arc::new(peer_list),
            join,
            identity: Arc::default(),
            serving: Arc::default(),
            coordinator,
        }
    }

    /// Makes the hello and `Identify` report this node's cluster, if the identity names one.
    pub(crate) fn set_identity(&self, identity: &Identity) {
        self.coordinator.dialler.set_cluster(identity);
        if identity.cluster.is_some() {
            // The cluster never changes while the node runs, so a second call has the same value.
            drop(self.identity.set(identity.clone()));
        }
    }

    /// Starts serving all calls. Called during startup, after the node has found its cluster.
    pub(crate) fn serve(&self, local: Arc<NodeStatus>) {
        // A node joins a cluster only once.
        drop(self.serving.set(local));
    }

    /// Checks that a node whose `peers` list only itself gets no partner that could confirm messages. After the loss of its disk, it
    /// would form a second cluster without asking that partner.
    fn check_may_join(
        &self,
        local: &NodeStatus,
        node: NodeId,
        request: &peer::RegisterRequest,
    ) -> Result<(), Refusal> {
        // A StatefulSet gives the same settings to all nodes, but restarts its first node only after the new ones are ready.
        let awaits_longer_list = self.join && request.is_listed;
        if self.peer_list.len() > 1
            || awaits_longer_list
            || request.standby
            || local.record_of(node).is_some()
        {
            return Ok(());
        }

        let text = format!(
            "node {node} cannot join, because the setting `peers` of node {} lists no other node: list three nodes there, and restart it",
            self.me.node
        );
        Err(Refusal::invalid(text))
    }

    fn serving(&self) -> Result<&Arc<NodeStatus>, Status> {
        let not_ready = || refuse(Reason::NotReady, "the node does not belong to a cluster yet");
        self.serving.get().ok_or_else(not_ready)
    }

    /// Checks that this node is serving, and runs [`check_link`]. Returns the components of this node, and the calling
    /// node.
    fn admit(&self, link: Option<&peer::Link>) -> Result<(&NodeStatus, NodeId), Status> {
        let local = self.serving()?;
        Ok((local, check_link(local, link).map_err(|r| status_of(&r))?))
    }
}

/// Checks that a call is addressed to this cluster and this incarnation of the node, and is not from a removed node.
/// Returns the calling node, or node 0 if the link names none.
fn check_link(local: &NodeStatus, link: Option<&peer::Link>) -> Result<NodeId, Refusal> {
    let link = link.ok_or_else(|| Refusal::invalid("the request has no link"))?;
    let (cluster, me) = (local.gateway.cluster(), local.gateway.me());
    if link.cluster_id != cluster.to_string() {
        let text = format!("the request is for cluster {}, but this is cluster {cluster}", link.cluster_id);
        return Err(Refusal::new(Reason::WrongCluster, text));
    }
    if link.target.as_ref().map(voter) != Some(me) {
        return Err(Refusal::new(Reason::WrongIncarnation, format!("the request is not for {me}")));
    }
    let Some(source) = link.source.as_ref().map(voter) else { return Ok(NodeId::new(0)) };
    let removed = local.state.read(|system| system.removed_incarnation(source.node)).flatten();
    if removed == Some(source.incarnation) {
        let text = format!("node {} was removed from the cluster", source.node);
        return Err(Refusal::new(Reason::NodeRemoved, text));
    }
    local.parts.health.record_call(source.node);
    Ok(source.node)
}

/// Checks that each virtual host on `node` has a leader and a majority on other nodes. Otherwise it may still need that node's copy.
async fn check_can_rebuild(local: &NodeStatus, surveyor: &Surveyor, node: NodeId) -> Result<(), Refusal> {
    let survey = surveyor.collect().await;
    if survey.survivor(node).is_some_and(|report| report.halt.is_none()) {
        return Err(Refusal::invalid(format!("another process serves as node {node}")));
    }

    let absent = &survey.halted(Halt::Rebuild) | &[node].into();
    let is_safe = |group: &GroupId| survey.has_leader(*group) && survey.has_majority_without(*group, &absent);
    let groups = local.state.read(|system| placed_groups(system, node)).unwrap_or_default();
    let Some(group) = groups.into_iter().find(|group| !is_safe(group)) else { return Ok(()) };

    let text =
        format!("group {group} has no leader without node {node}, so it may still need that node's data");
    Err(Refusal::new(Reason::QuorumAtRisk, text))
}

fn refuse(reason: Reason, text: impl Into<String>) -> Status {
    status_of(&Refusal::new(reason, text))
}

#[tonic::async_trait]
impl Peers for PeersService {
    type ForwardStream = BoxStream<'static, Result<peer::ForwardResponse, Status>>;

    async fn identify(&self, _: Request<peer::IdentifyRequest>) -> RpcResult<peer::IdentifyResponse> {
        let mut response = peer::IdentifyResponse {
            self_: Some(record_to_proto(&self.me)),
            configured_peers: format_peer_list(&self.peer_list),
            machine_version: own_version(self.me.node),
            ..peer::IdentifyResponse::default()
        };
        if let Some(identity) = self.identity.get() {
            response.cluster_id = identity.cluster.map(|cluster| cluster.to_string()).unwrap_or_default();
            response.first_members = identity.first.iter().map(record_to_proto).collect();
            response.former_cluster_ids = identity.former_clusters.iter().map(ToString::to_string).collect();
        }
        Ok(Response::new(response))
    }

    async fn inspect(&self, request: Request<peer::InspectRequest>) -> RpcResult<peer::InspectResponse> {
        self.coordinator
            .surveyor
            .answer(request.get_ref())
            .await
            .map(Response::new)
            .map_err(|r| status_of(&r))
    }

    async fn order(&self, request: Request<peer::OrderRequest>) -> RpcResult<peer::OrderResponse> {
        self.coordinator.orders.receive(request.into_inner()).map_err(|r| status_of(&r))?;
        Ok(Response::new(peer::OrderResponse {}))
    }

    async fn last_plan(&self, _: Request<peer::LastPlanRequest>) -> RpcResult<peer::LastPlanResponse> {
        Ok(Response::new(self.coordinator.orders.last_plan().await))
    }

    async fn register(&self, request: Request<peer::RegisterRequest>) -> RpcResult<peer::RegisterResponse> {
        let request = request.into_inner();
        let local = self.serving()?;
        // Otherwise two empty nodes would wait for each other, before they ask a node with data.
        if local.state.read(|system| system.nodes().is_empty()) != Some(false) {
            return Err(refuse(Reason::NotReady, "this node has not received the system group yet"));
        }

        let cluster = local.gateway.cluster();
        if !request.cluster_id.is_empty() && request.cluster_id != cluster.to_string() {
            let text =
                format!("the node belongs to cluster {}, but this is cluster {cluster}", request.cluster_id);
            return Err(refuse(Reason::WrongCluster, text));
        }
        let record = request.node.as_ref().and_then(record_from_proto);
        let node = record.ok_or_else(|| refuse(Reason::InvalidArgument, "the request names no node"))?;
        local.gateway.check_node_version(node.node, request.machine_version).map_err(|r| status_of(&r))?;
        if request.join {
            self.check_may_join(local, node.node, &request).map_err(|r| status_of(&r))?;
        }
        if request.rebuild {
            check_can_rebuild(local, &self.coordinator.surveyor, node.node)
                .await
                .map_err(|r| status_of(&r))?;
        }

        let deadline = local.gateway.deadline();
        let zone_changed = local.state.read(|s| s.zone(node.node) != request.zone).unwrap_or_default();
        let op = if request.join || request.standby || zone_changed {
            Op::System(SystemOp::JoinNode {
                node,
                zone: request.zone,
                allow_new: request.join,
                standby: request.standby,
            })
        } else {
            Op::System(SystemOp::RegisterNode { node })
        };
        local.gateway.call_as_node(op, deadline).await.map_err(|r| status_of(&r))?;
        Ok(Response::new(peer::RegisterResponse {}))
    }

    async fn forward(
        &self,
        request: Request<Streaming<peer::ForwardRequest>>,
    ) -> RpcResult<Self::ForwardStream> {
        Ok(Response::new(forward(Arc::clone(self.serving()?), request.into_inner())))
    }

    async fn heartbeat(
        &self,
        request: Request<peer::HeartbeatRequest>,
    ) -> RpcResult<peer::HeartbeatResponse> {
        let request = request.into_inner();
        let (local, from) = self.admit(request.link.as_ref())?;
        local.parts.liveness.record_heartbeat(from);
        if local.state.is_within_region(local.me(), from) {
            local.parts.health.record_heartbeat(from, request.health.unwrap_or_default());
        }
        let shortage = Shortage {
            disk: request.disk_low,
            memory: request.memory_high,
            critical: request.shortage_critical,
        };
        local.parts.pressure.record_node(from, shortage);

        Ok(Response::new(peer::HeartbeatResponse {
            led: request.groups.iter().filter_map(|group| renew_session(local, group, from)).collect(),
            clock_ms: local.wall_clock().get(),
            health: Some(local.parts.health.own_report()),
        }))
    }

    async fn echo(&self, request: Request<peer::EchoMessage>) -> RpcResult<peer::EchoMessage> {
        Ok(Response::new(request.into_inner()))
    }

    async fn check_session(
        &self,
        request: Request<peer::CheckSessionRequest>,
    ) -> RpcResult<peer::CheckSessionResponse> {
        let peer::CheckSessionRequest { link, group, session, connection } = request.into_inner();
        let (local, _) = self.admit(link.as_ref())?;

        let is_serving =
            local.sessions.serves_session(GroupId::new(group), SessionId::new(session), connection);
        Ok(Response::new(peer::CheckSessionResponse { is_serving }))
    }

    async fn check_relays(&self, request: Request<peer::RelayList>) -> RpcResult<peer::RelayList> {
        let peer::RelayList { link, mut relays } = request.into_inner();
        let (local, from) = self.admit(link.as_ref())?;

        relays.retain(|id| !local.sessions.relays.is_open(from, *id));
        Ok(Response::new(peer::RelayList { link: None, relays }))
    }

    async fn read_index(
        &self,
        request: Request<peer::ReadIndexRequest>,
    ) -> RpcResult<peer::ReadIndexResponse> {
        let request = request.into_inner();
        let (local, from) = self.admit(request.link.as_ref())?;
        let id = GroupId::new(request.group);
        let group = local.registry.group(id);
        let group = group.ok_or_else(|| refuse(Reason::NotReady, format!("group {id} does not run here")))?;
        let index = group.read_index_for(from).await.map_err(|e| refuse(Reason::NotLeader, e.to_string()))?;
        Ok(Response::new(peer::ReadIndexResponse { index }))
    }

    async fn stats(&self, request: Request<peer::StatsRequest>) -> RpcResult<peer::StatsResponse> {
        let request = request.into_inner();
        let (local, _) = self.admit(request.link.as_ref())?;
        let stats = prost::Message::encode_to_vec(&stats_to_proto(local, request.limit));
        Ok(Response::new(peer::StatsResponse { stats: stats.into() }))
    }

    async fn list_connections(
        &self,
        request: Request<peer::ListConnectionsRequest>,
    ) -> RpcResult<peer::ListConnectionsResponse> {
        let request = request.into_inner();
        let (local, _) = self.admit(request.link.as_ref())?;
        let malformed = |_| refuse(Reason::InvalidArgument, "the request is malformed");
        let access = local.access.as_ref().filter(|_| !request.caller.is_empty());
        let caller = access.map_or(Caller::Unrestricted, |access| access.caller_from_header(&request.caller));

        let request = prost::Message::decode(request.request).map_err(malformed)?;
        let page = list_local(local, &request, caller).await.map_err(|r| status_of(&r))?;
        Ok(Response::new(peer::ListConnectionsResponse { page: prost::Message::encode_to_vec(&page).into() }))
    }

    async fn close_connection(
        &self,
        request: Request<peer::CloseConnectionRequest>,
    ) -> RpcResult<peer::CloseConnectionResponse> {
        let request = request.into_inner();
        let (local, _) = self.admit(request.link.as_ref())?;
        local.connections.close(&request.id, &request.reason).map_err(|r| status_of(&r))?;
        Ok(Response::new(peer::CloseConnectionResponse {}))
    }

    async fn propose(&self, request: Request<peer::ProposeRequest>) -> RpcResult<peer::ProposeResponse> {
        let request = request.into_inner();
        let (local, _) = self.admit(request.link.as_ref())?;
        let reply = local.gateway.propose_for_peer(GroupId::new(request.group), &request.envelope).await;
        let reply = reply.map_err(|r| status_of(&r))?;
        Ok(Response::new(peer::ProposeResponse { reply: entry::encode_reply(&reply) }))
    }

    async fn query(&self, request: Request<peer::QueryRequest>) -> RpcResult<peer::QueryResponse> {
        let request = request.into_inner();
        let (local, _) = self.admit(request.link.as_ref())?;
        let target = request.target.ok_or_else(|| status_of(&unknown_query()))?;
        let response = local.links.answer_peer(GroupId::new(request.group), target).await;
        response.map(Response::new).map_err(|r| status_of(&r))
    }

    async fn list(&self, request: Request<peer::ListRequest>) -> RpcResult<peer::ListResponse> {
        let peer::ListRequest { link, group, query } = request.into_inner();
        let (local, _) = self.admit(link.as_ref())?;
        let replica = local.gateway.caught_up_replica(GroupId::new(group), local.gateway.deadline()).await;
        let query = query.unwrap_or_default();
        let response = replica.and_then(|replica| listing::source::answer(&replica, &query));
        response.map(Response::new).map_err(|r| status_of(&r))
    }

    async fn state_hashes(
        &self,
        request: Request<peer::StateHashesRequest>,
    ) -> RpcResult<peer::StateHashesResponse> {
        let request = request.into_inner();
        let (local, _) = self.admit(request.link.as_ref())?;

        let with_hash = |entry: peer::StateHash| {
            let state = local.registry.group(GroupId::new(entry.group))?.hash_at(entry.index)?;
            Some(peer::StateHash { hash: state.hash, ..entry })
        };
        Ok(Response::new(peer::StateHashesResponse {
            entries: request.entries.into_iter().filter_map(with_hash).collect(),
        }))
    }

    async fn search_journal(&self, request: Request<peer::JournalSearch>) -> RpcResult<peer::JournalSearch> {
        let (local, _) = self.admit(request.get_ref().link.as_ref())?;
        continue_search(local, request.get_ref()).await.map(Response::new).map_err(|r| status_of(&r))
    }

    async fn report(&self, request: Request<peer::ReportRequest>) -> RpcResult<peer::ReportResponse> {
        let (local, _) = self.admit(request.into_inner().link.as_ref())?;
        Ok(Response::new(report(local)))
    }
}

/// Answers a heartbeat for one group, and starts the timeout of the sender's session again if it can serve that group.
fn renew_session(local: &NodeStatus, request: &peer::HeartbeatGroup, node: NodeId) -> Option<peer::LedGroup> {
    let group = GroupId::new(request.group);
    let answer = led_group(local, &local.registry.group(group)?, node)?;

    if !request.is_stalled {
        local.parts.liveness.record_renewal(group, node);
        simulation::record(|| Fact::HeartbeatReceived { by: local.me(), group, node });
    }
    Some(answer)
}

/// The heartbeat response for one group. `None` if this node is not its leader, or cannot be sure that it still is,
/// or if `from` is not a member of the group.
fn led_group(local: &NodeStatus, group: &Group, from: NodeId) -> Option<peer::LedGroup> {
    // A node that is no longer a member receives no entries, so it would deliver from stale state.
    if !group.has_member(from) {
        return None;
    }
    let shortage = local.parts.pressure.shortage_as_leader(local.gateway.me().node, group);
    has_fresh_quorum(group, local.parts.liveness.session_timeout()).then(|| peer::LedGroup {
        group: group.id().get(),
        applied_index: *group.applied().borrow(),
        has_session: group.read(|m| m.node_sessions().iter().any(|s| s.node == from && !s.has_exited())),
        disk_low: shortage.disk,
        memory_high: shortage.memory,
        shortage_critical: shortage.critical,
    })
}
