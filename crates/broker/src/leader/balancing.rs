//! Balances the leadership of virtual hosts across the nodes.
//!
//! Every virtual host has a preferred leader among its nodes. The preference depends only on its ID, its placement and the
//! size of the cluster, not on the current leaders, so that handovers do not trigger each other. A leader hands over when the
//! preferred node is up, has caught up and is healthy. Balancing affects only load, so it is not urgent: a new leader
//! waits first, and a node hands over one busy group at a time.

use super::LeaderTasks;
use super::handover::{Handover, is_caught_up};
use quorate_consensus::Group;
use quorate_machine::{Machine, System};
use quorate_types::{GroupId, NodeId, simulation};
use std::time::Duration;
use tokio::time::Instant;

/// Minimum time between two balancing handovers by one node. Each costs the group's publishers one or two round trips.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(1);

/// This many idle groups count as one, because no publisher waits for them.
const IDLE_HANDOVERS: u32 = 25;

impl LeaderTasks {
    /// Hands the group over if its preferred leader is another node that is able to lead. `wait_start` is the start of
    /// this term or the time of the last attempt, and is updated by an attempt.
    pub(super) async fn balance(&self, group: &Group, wait_start: &mut Instant) {
        let Handover { me, state, liveness } = &self.handover;
        // Wait after an election: consumers and publishers have only just found the new leader.
        if wait_start.elapsed() < liveness.session_timeout() / 2 {
            return;
        }
        let preferred = state.read(|system| preferred_leader(system, group.id())).flatten();
        let Some(preferred) = preferred.filter(|node| node != me && self.can_lead(group, *node)) else {
            return;
        };
        // A new leader would start the timeout of a failed node's session again.
        let has_failed_node =
            group.read(Machine::node_sessions).iter().any(|session| session.failure.is_some());
        let count = if group.leads_idle_group() { IDLE_HANDOVERS } else { 1 };
        if has_failed_node || !self.handover_cooldown.try_start_one_of(count, HANDOVER_INTERVAL) {
            return;
        }
        *wait_start = Instant::now();
        simulation::reached("leadership transferred to the preferred node");
        tracing::info!(group = %group.id(), node = %preferred, "handing over leadership to the preferred node");
        self.handover.to_matching(group, |voter| voter.node == preferred).await;
    }

    /// Returns whether a node is fit to lead: it is a live voter, is not leaving or draining, has caught up, has no
    /// shortage or fault, and has a correct clock. No node is fit while the voters are changing.
    pub(super) fn can_lead(&self, group: &Group, node: NodeId) -> bool {
        let Handover { me, state, liveness } = &self.handover;
        let status = group.status();
        let incarnations: Vec<_> = status.members.voters.iter().filter(|voter| voter.node == node).collect();
        let [voter] = incarnations[..] else { return false };
        let voters = status.members.voting_nodes();
        liveness.heard_within(node, liveness.session_timeout() / 4)
            && state.read(|system| !system.is_leaving(node)) == Some(true)
            && !state.is_draining(node)
            && !status.members.is_changing
            && is_caught_up(&status, *voter)
            && !self.parts.pressure.has_shortage(node)
            && self.parts.health.fault_of(node).is_none()
            && !self.parts.leader_clock.is_skewed(&voters, *me, node)
    }
}

/// Returns a group's preferred leader. Returns `None` for the system group, and if the group's virtual host is the only
/// one, because moving that leader balances nothing.
pub(crate) fn preferred_leader(system: &System, group: GroupId) -> Option<NodeId> {
    let vhost = system.vhost_of(group)?;
    if !system.has_several_vhosts() {
        return None;
    }

    let vhost_id = usize::try_from(vhost.id.get()).ok()?;
    choose_leader(vhost_id, system.voters_of(group)?, system.serving_nodes().len())
}

/// Chooses one of the voters of a virtual host by its ID. Other virtual hosts do not count, so that creating or deleting one
/// moves no leaders. Returns `None` if there are no voters.
fn choose_leader(vhost_id: usize, voters: &[NodeId], cluster_size: usize) -> Option<NodeId> {
    // The choice rotates among the voters. If the cluster divides into disjoint sets of voters, new groups rotate among those
    // sets too. The choice must then rotate more slowly, or the same voter of each set could always win.
    let disjoint_sets = cluster_size.checked_div(voters.len())?.max(1);
    let groups_per_round = if cluster_size.is_multiple_of(voters.len()) { disjoint_sets } else { 1 };
    let round = vhost_id / groups_per_round;

    Some(voters[round % voters.len()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    /// Places groups as a cluster without zones does, and returns how many of them its busiest node leads.
    fn most_led(cluster_size: usize, vhosts: usize) -> usize {
        let mut nodes = (1..=cluster_size as u64).map(NodeId::new).cycle();
        let mut led_counts: BTreeMap<NodeId, usize> = BTreeMap::new();

        for id in 1..=vhosts {
            let mut voters: Vec<NodeId> = nodes.by_ref().take(3).collect();
            voters.sort_unstable();

            let leader = choose_leader(id, &voters, cluster_size).unwrap();
            *led_counts.entry(leader).or_default() += 1;
        }

        led_counts.into_values().max().unwrap()
    }

    #[test]
    fn preferred_leaders_are_balanced_in_clusters_of_any_size() {
        for size in 3..=18 {
            assert_eq!(most_led(size, 3 * size), 3, "on {size} nodes");
        }
    }
}
