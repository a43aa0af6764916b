//! Operations and queries for groups that have no replica on this node. They are sent to a node that has one. The
//! receiving node's side is in this file too.

use super::Gateway;
use crate::data::forwarder::reply_from_peer;
use crate::data::group_version::check_supported;
use crate::vhost::links::{LinkReport, VhostLinks};
use quorate_consensus::Group;
use quorate_machine::{Answer, Envelope, NodeRecord, Op, RenderedReply, SessionOp, System, entry};
use quorate_types::{GroupId, NodeId, Reason, Refusal, Voter};
use quorate_wire::peer::query_request::Target;
use quorate_wire::{peer, refusal_of};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tonic::{Response, Status};

/// A list of links waits this long for their statuses, so that a failed leader does not hide the links themselves.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

impl Gateway {
    /// Picks another node that has a replica of `group`. Returns `None` if this node has one, or if no node does.
    pub(crate) fn node_with_replica(&self, group: GroupId) -> Option<NodeRecord> {
        self.nodes_with_replica(group, 0).into_iter().next()
    }

    /// The other nodes that have a replica of `group`, best first. Empty if this node has one.
    ///
    /// Equally healthy nodes take turns: each further `turn` puts the next of them first.
    pub(crate) fn nodes_with_replica(&self, group: GroupId, turn: u64) -> Vec<NodeRecord> {
        let Ok(system) = self.local_group(GroupId::SYSTEM) else { return Vec::new() };

        system.group.read(|machine| {
            let Some(system) = machine.system() else { return Vec::new() };
            let me = self.me().node;
            if has_replica(system, group, me) {
                return Vec::new();
            }

            let mut candidates = system.serving_nodes();
            candidates.retain(|record| has_replica(system, group, record.node));

            // Prefer a live node that is not draining.
            let rank_of = |node| {
                let silence = self.liveness().last_heartbeat_at(node).map(|at| at.elapsed().as_secs() / 2);
                let is_draining = system.drain().is_some_and(|drain| drain.node == node);
                (silence.is_none(), silence, is_draining)
            };
            let ranked = candidates.into_iter().map(|record| (rank_of(record.node), record));

            // Each node starts at another turn, so that their calls spread out too.
            best_first(ranked.collect(), turn.wrapping_add(me.get()))
        })
    }

    /// Picks a node that has a replica of `group`. Returns `None` if this node runs the group or should run it, or if
    /// the group's placement is unknown.
    pub(super) fn remote_node(&self, group: GroupId) -> Option<NodeRecord> {
        let is_local = group == GroupId::SYSTEM || self.local_group(group).is_ok();
        if is_local { None } else { self.node_with_replica(group) }
    }

    /// Submits one operation through `remote`, a node that has a replica of the group.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub(super) async fn call_remote(
        &self,
        remote: NodeRecord,
        group: GroupId,
        envelope: Envelope,
        deadline: Instant,
    ) -> Result<Answer, Refusal> {
        // The other node may run an older release, which could not decode the operation.
        check_supported(&envelope.op, self.cluster_version())?;

        let request = peer::ProposeRequest {
            link: Some(self.link(remote.voter())),
            group: group.get(),
            envelope: entry::encode_envelope(&envelope),
        };
        let mut client = self.peer(remote.node);
        reply_from_peer(&await_remote(remote.node, group, deadline, client.propose(request)).await?.reply)?
    }

    /// Serves another node's [`Self::call_remote`]. It is never forwarded again, so nodes with different views of the
    /// placement cannot pass it around in a loop.
    ///
    /// # Errors
    /// A retryable refusal if the outcome is unknown; `INVALID_ARGUMENT` for an operation that may not be delegated.
    pub(crate) async fn propose_for_peer(
        &self,
        group: GroupId,
        envelope: &[u8],
    ) -> Result<RenderedReply, Refusal> {
        let envelope = entry::decode_envelope(envelope)
            .map_err(|error| Refusal::invalid(format!("cannot decode a peer's operation: {error}")))?;
        let op = &envelope.op;
        if group == GroupId::SYSTEM
            || op.fragment_bytes() > 0
            || matches!(
                op,
                Op::Tick | Op::Session(SessionOp::ExpireNode { .. } | SessionOp::SetNodeFailure { .. })
            )
        {
            let text = format!("node {} does not accept this operation from another node", self.me().node);
            return Err(Refusal::invalid(text));
        }
        let deadline = self.deadline();
        self.serving_group(group)?;
        match self.call_local(group, envelope, deadline).await {
            Err(refusal) if refusal.is_retryable() => Err(refusal),
            reply => Ok(reply),
        }
    }

    /// Reads topics or queues for a listing from `remote`, a node that has a replica of the group.
    ///
    /// # Errors
    /// A retryable refusal if the node does not answer in time or cannot bring its replica up to date.
    pub(crate) async fn list_remote(
        &self,
        remote: &NodeRecord,
        group: GroupId,
        query: peer::ListQuery,
    ) -> Result<peer::ListResponse, Refusal> {
        let link = Some(self.link(remote.voter()));
        let request = peer::ListRequest { link, group: group.get(), query: Some(query) };
        let mut client = self.peer(remote.node);
        await_remote(remote.node, group, self.deadline(), client.list(request)).await
    }

    /// Reads the links of a virtual host, on this node or on another. The rows reflect every change that was confirmed before the
    /// call. They have no statuses if the leader does not answer.
    pub(crate) async fn query_links(&self, group: GroupId) -> Result<VhostLinks, Refusal> {
        match self.remote_node(group) {
            Some(remote) => {
                self.ask_for_links(remote.voter(), group, Target::Links(true), self.deadline()).await
            }
            None => self.local_links(group).await,
        }
    }

    /// Answers the query of another node.
    pub(crate) async fn links_for_peer(
        &self,
        group: GroupId,
        target: Target,
    ) -> Result<peer::QueryResponse, Refusal> {
        let links = match target {
            Target::Links(_) => self.local_links(group).await?,
            Target::LinkStatuses(_) => {
                VhostLinks { reports: self.links().reports_of(group), ..VhostLinks::default() }
            }
        };

        Ok(peer::QueryResponse { links: serde_json::to_vec(&links).map_err(Refusal::invalid)?.into() })
    }

    async fn local_links(&self, group: GroupId) -> Result<VhostLinks, Refusal> {
        let replica = self.caught_up_replica(group, self.deadline()).await?;
        let links = replica
            .read(|machine| machine.vhost().map(|vhost| Arc::clone(vhost.links())))
            .unwrap_or_default();
        let is_cleaning_up = links.deleted().next().is_some();

        let reports = self.link_reports(&replica).await.unwrap_or_default();
        Ok(VhostLinks { rows: links.iter().cloned().collect(), reports, is_cleaning_up })
    }

    /// The statuses of a virtual host's links. Empty if its leader does not answer. If the local replica has no link, this
    /// asks no other node.
    pub(crate) async fn query_link_reports(&self, group: GroupId) -> Vec<LinkReport> {
        if self.node_with_replica(group).is_some() {
            return self.query_links(group).await.map(|links| links.reports).unwrap_or_default();
        }

        let Ok(replica) = self.local_group(group).map(|local| local.group) else { return Vec::new() };
        if replica.read(|machine| machine.vhost().is_none_or(|vhost| vhost.links().is_empty())) {
            return Vec::new();
        }
        self.link_reports(&replica).await.unwrap_or_default()
    }

    async fn link_reports(&self, replica: &Group) -> Option<Vec<LinkReport>> {
        let group = replica.id();
        let leadership = replica.leadership().borrow().clone();
        if leadership.is_leader {
            return Some(self.links().reports_of(group));
        }

        let deadline = Instant::now() + STATUS_TIMEOUT;
        let links = self.ask_for_links(leadership.leader?, group, Target::LinkStatuses(true), deadline).await;
        Some(links.ok()?.reports)
    }

    async fn ask_for_links(
        &self,
        node: Voter,
        group: GroupId,
        target: Target,
        deadline: Instant,
    ) -> Result<VhostLinks, Refusal> {
        let request =
            peer::QueryRequest { link: Some(self.link(node)), group: group.get(), target: Some(target) };
        let response = await_remote(node.node, group, deadline, self.peer(node.node).query(request)).await?;

        serde_json::from_slice(&response.links)
            .map_err(|_| Refusal::new(Reason::Upgrading, "cannot read the links of another node"))
    }
}

/// Sorts items by their rank, lowest first. `turn` selects which of those with the lowest rank comes first.
fn best_first<Rank: Ord + Copy, T>(mut ranked: Vec<(Rank, T)>, turn: u64) -> Vec<T> {
    ranked.sort_by_key(|(rank, _)| *rank);

    if let Some(best) = ranked.chunk_by_mut(|one, next| one.0 == next.0).next() {
        let first = turn % best.len() as u64;
        best.rotate_left(usize::try_from(first).unwrap_or_default());
    }
    ranked.into_iter().map(|(_, item)| item).collect()
}

/// Waits until the deadline for another node's answer.
async fn await_remote<T>(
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

/// Returns whether a node has a serving replica. The target of a move does not count, because its replica is still
/// being built.
fn has_replica(system: &System, group: GroupId, node: NodeId) -> bool {
    group == GroupId::SYSTEM
        || system.placement(group).is_some_and(|placement| placement.nodes.contains(&node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_best_nodes_take_turns() {
        let orders = [0, 1, 2].map(|turn| best_first(vec![(1, 'a'), (0, 'b'), (0, 'c')], turn));

        assert_eq!(orders, [['b', 'c', 'a'], ['c', 'b', 'a'], ['b', 'c', 'a']]);
    }
}
