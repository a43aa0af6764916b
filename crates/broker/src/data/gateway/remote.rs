//! Operations and queries for groups that have no replica on this node. They are sent to a node that has one. The
//! receiving node's side is in this file too.

use super::Gateway;
use crate::cluster::peers::await_remote;
use crate::data::forwarder::reply_from_peer;
use crate::data::group_version::check_supported;
use quorate_machine::{Answer, Envelope, NodeRecord, Op, RenderedReply, SessionOp, System, entry};
use quorate_types::{GroupId, NodeId, Reason, Refusal};
use quorate_wire::peer;
use std::time::Duration;
use tokio::time::Instant;

/// A new virtual host, or one that moves, has a running replica within this time.
pub(crate) const START_WAIT_MAX: Duration = Duration::from_secs(2);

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
                let silence =
                    self.inner.parts.liveness.last_heartbeat_at(node).map(|at| at.elapsed().as_secs() / 2);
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
    pub(crate) fn remote_node(&self, group: GroupId) -> Option<NodeRecord> {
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
            link: Some(self.inner.parts.peers.link(remote.voter())),
            group: group.get(),
            envelope: entry::encode_envelope(&envelope),
        };
        let mut client = self.inner.parts.peers.client(remote.node);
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
        if self.local_group(group).is_err() {
            self.wait_serving(group, Instant::now() + START_WAIT_MAX).await.ok();
        }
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
        let link = Some(self.inner.parts.peers.link(remote.voter()));
        let request = peer::ListRequest { link, group: group.get(), query: Some(query) };
        let mut client = self.inner.parts.peers.client(remote.node);
        let answer = await_remote(remote.node, group, self.deadline(), client.list(request)).await;

        answer.map_err(|refusal| if refusal.reason == Reason::Upgrading { unknown_query() } else { refusal })
    }
}

/// The refusal for a query between nodes of different releases.
pub(crate) fn unknown_query() -> Refusal {
    Refusal::new(
        Reason::Unavailable,
        "the nodes run different releases: use a node that stores the virtual host, or finish the upgrade",
    )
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
