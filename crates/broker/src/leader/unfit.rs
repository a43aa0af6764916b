//! Hands a group over while this node has a fault or a shortage, which would otherwise affect the clients of all nodes.
//!
//! Balancing never picks such a node, so the group does not return before the node has recovered.

use super::LeaderTasks;
use super::tasks::next_maintenance;
use crate::cluster::health::Fault;
use quorate_consensus::Group;
use quorate_types::{NodeId, Voter, simulation};
use tokio::time::{sleep, timeout_at};

impl LeaderTasks {
    /// Never returns. It proposes nothing, because a proposal may hang on such a node.
    pub(super) async fn hand_over_when_unfit(&self, group: &Group) {
        let mut news = self.parts.health.news();

        loop {
            drop(timeout_at(next_maintenance(group, self.tick_schedule), news.changed()).await);

            if self.hand_over_on_fault(group).await || self.hand_over_on_shortage(group).await {
                sleep(self.config.consensus.election_timeout_min).await;
            }
        }
    }

    /// Returns whether a handover has started.
    async fn hand_over_on_fault(&self, group: &Group) -> bool {
        // That fault concerns a group that this node follows.
        let fault = self.parts.health.fault_of(self.handover.me).filter(|fault| *fault != Fault::CannotApply);
        let Some((fault, successor)) = fault.and_then(|fault| Some((fault, self.successor(group, fault)?)))
        else {
            return false;
        };
        if simulation::bug_enabled("a sick leader keeps leading") {
            return false;
        }

        simulation::reached("leader handed over for a fault");
        tracing::warn!(group = %group.id(), fault = fault.code(), node = %successor.node, "this node has a fault: handing over leadership");
        group.resign(successor).await;
        true
    }

    /// The best voter to take over. `None` unless the voters without this fault are a majority, because a fault that they
    /// share would pass the leadership around.
    fn successor(&self, group: &Group, fault: Fault) -> Option<Voter> {
        let health = &self.parts.health;
        let status = group.status();

        // A node that has recently been sick is still better than one that is sick now.
        let is_urgent = !health.own_report().is_recovering;
        let mut others = Vec::new();
        for voter in &status.members.voters {
            if let Some(report) = health.report_of(voter.node) {
                others.push((
                    *voter,
                    Fault::from_code(&report.fault).filter(|_| !(is_urgent && report.is_recovering)),
                ));
            }
        }

        others.retain(|(_, theirs)| *theirs != Some(fault));
        if 2 * others.len() <= status.members.voters.len() {
            return None;
        }

        others.retain(|(_, theirs)| theirs.is_none_or(|fault| fault == Fault::CannotApply));
        others.into_iter().map(|(voter, _)| voter).max_by_key(|voter| {
            (status.matched.get(voter).copied().flatten(), health.fault_of(voter.node).is_none())
        })
    }

    async fn hand_over_on_shortage(&self, group: &Group) -> bool {
        let me = self.handover.me;
        let shortage = self.parts.pressure.of_node(me);
        let can_lead = |node: NodeId| node != me && self.can_lead(group, node);

        if !shortage.is_any()
            || simulation::bug_enabled("a leader short of disk or memory keeps leading")
            || !group.voting_nodes().into_iter().any(can_lead)
        {
            return false;
        }

        simulation::reached("leader handed over for a shortage");
        tracing::warn!(group = %group.id(), ?shortage, "this node has a resource shortage: handing over leadership");
        self.handover.to_matching(group, |voter| can_lead(voter.node)).await;
        true
    }
}
