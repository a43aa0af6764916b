//! Transfers the leadership of a Raft group to another node (a *handover*), and chooses that node.
//!
//! A *draining* node is about to be stopped. A *silent* node has sent no recent heartbeat.

use crate::cluster::liveness::Liveness;
use crate::cluster::state::ClusterState;
use quorate_consensus::{Group, GroupStatus};
use quorate_types::{NodeId, Voter};

/// A replica that lags by at most this many entries counts as caught up. It receives the rest during the change of
/// leader or voters.
const CAUGHT_UP_ENTRIES: u64 = 64;

/// Asks other voters to take over groups that this node leads. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Handover {
    /// This node's ID.
    pub(crate) me: NodeId,
    pub(crate) state: ClusterState,
    pub(crate) liveness: Liveness,
}

impl Handover {
    /// Like [`Self::to_matching`], without a filter. Does nothing if this node is the only voter.
    pub(crate) async fn to_any(&self, group: &Group) {
        self.to_matching(group, |_| true).await;
    }

    /// Whether another node has sent no recent heartbeat.
    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        node != self.me && !self.liveness.heard_within(node, self.liveness.silence_max())
    }

    /// Of the other voters that pass the filter, asks the one with the most entries to take over. A silent or draining
    /// node is chosen only if there is no other. Does not wait for the handover to finish.
    pub(crate) async fn to_matching(&self, group: &Group, is_eligible: impl Fn(&Voter) -> bool) {
        let status = group.status();
        let others = status.members.voters.iter().filter(|v| v.node != self.me && is_eligible(v));
        let is_alive = |v: &Voter| self.liveness.heard_within(v.node, self.liveness.session_timeout() / 2);
        let best = others.max_by_key(|v| {
            let is_staying = !self.state.is_draining(v.node);
            (is_alive(v) && is_staying, is_alive(v), status.matched.get(v).copied().flatten())
        });
        if let Some(voter) = best
            && let Err(error) = group.transfer_leader(*voter).await
        {
            tracing::debug!(group = %group.id(), %error, "leadership was not handed over");
        }
    }
}

/// Whether a replica has nearly all entries that the leader has.
pub(crate) fn is_caught_up(status: &GroupStatus, voter: Voter) -> bool {
    let matched = status.matched.get(&voter).copied().flatten();
    matched.is_some_and(|index| index + CAUGHT_UP_ENTRIES >= status.last_index.unwrap_or_default())
}
