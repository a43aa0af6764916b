//! Derives from the status of a cluster which groups have a majority, and how many nodes can fail.

use crate::v1::{Group, Node, Replica, Role, StatusResponse};
use quorate_types::LAG_MAX;
use quorate_types::mqtt::ClientId;
use quorate_types::units::format_rounded_size;

impl StatusResponse {
    /// A sentence that names the queue or MQTT session whose messages take the most space. `None` if no message waits.
    pub fn describe_largest_backlog(&self) -> Option<String> {
        let backlogs =
            self.groups.iter().filter_map(|group| Some((&group.vhost, group.largest_backlog.as_ref()?)));
        let (vhost, backlog) = backlogs.max_by_key(|(_, backlog)| backlog.bytes)?;

        let holder = match ClientId::of_queue(&backlog.queue) {
            Some(client_id) => format!("MQTT session {client_id}"),
            None => format!("queue {}", backlog.queue),
        };
        let size = format_rounded_size(backlog.bytes);
        Some(format!(
            "the largest backlog is in {holder} of virtual host {vhost}: {} message(s), about {size}",
            backlog.messages
        ))
    }

    /// Computes [`Self::failures_tolerated`]: the fewest spare voters of any group.
    pub fn fewest_spare_voters(&self) -> usize {
        self.groups.iter().map(|group| self.spare_voters(group)).min().unwrap_or_default()
    }

    /// How many voters can fail before the group has no majority of healthy voters.
    pub fn spare_voters(&self, group: &Group) -> usize {
        self.healthy_voters(group).count().saturating_sub(group.majority())
    }

    /// The IDs of the voters that run, have caught up and have no [impairment](Node::impairment).
    pub fn healthy_voters(&self, group: &Group) -> impl Iterator<Item = u64> {
        group
            .running_voters()
            .filter(|replica| replica.lag <= LAG_MAX)
            .map(|replica| replica.node)
            .filter(|id| !self.nodes.iter().any(|node| node.id == *id && node.impairment().is_some()))
    }
}

impl Group {
    /// The IDs of the voters, or of the target voters if no replica answers. The two differ during a move and after a recovery.
    pub fn current_voters(&self) -> &[u64] {
        if self.voters.is_empty() { &self.target_voters } else { &self.voters }
    }

    /// The replicas of the current voters that are running.
    pub fn running_voters(&self) -> impl Iterator<Item = &Replica> {
        self.replicas
            .iter()
            .filter(|replica| replica.is_voting() && self.current_voters().contains(&replica.node))
    }

    /// Number of voters that are needed to elect a leader and to commit.
    pub fn majority(&self) -> usize {
        self.current_voters().len() / 2 + 1
    }

    /// Whether a majority of the voters is running.
    pub fn has_majority(&self) -> bool {
        self.running_voters().count() >= self.majority()
    }
}

impl Replica {
    /// Whether the replica answers, and reports the role of a voter.
    pub fn is_voting(&self) -> bool {
        matches!(self.role(), Role::Leader | Role::Follower | Role::Candidate)
    }
}

impl Node {
    /// Why the cluster cannot rely on the node, as the rest of a sentence that starts with the node.
    pub fn impairment(&self) -> Option<&'static str> {
        let impairments = [
            (self.draining, "is drained: restart it or undrain it first"),
            (!self.reachable, "does not answer: bring it back first"),
            (!self.fault.is_empty(), "has a fault of its disk or network: fix that first"),
            (self.damaged_entries > 0, "has damaged entries: wait until they are repaired"),
            (self.disk_low, "is low on disk space: free some first"),
            (self.memory_high, "is low on memory: fix that first"),
        ];
        impairments.into_iter().find_map(|(applies, text)| applies.then_some(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A group whose voters are the first `voters` of six nodes. The other nodes are learners.
    fn group(voters: u64) -> Group {
        let replicas = (1..=6).map(|node| {
            let role = if node <= voters { Role::Follower } else { Role::Learner };
            Replica { node, role: role.into(), ..Default::default() }
        });
        Group { replicas: replicas.collect(), voters: (1..=voters).collect(), ..Default::default() }
    }

    fn cluster(groups: Vec<Group>) -> StatusResponse {
        let nodes = (1..=6).map(|id| Node { id, reachable: true, ..Default::default() }).collect();
        StatusResponse { nodes, groups, ..Default::default() }
    }

    #[test]
    fn weakest_group_decides_how_many_failures_are_tolerated() {
        assert_eq!(cluster(vec![group(5)]).fewest_spare_voters(), 2);

        let mut status = cluster(vec![group(5), group(3)]);
        assert_eq!(status.fewest_spare_voters(), 1);

        status.groups[1].replicas[2].set_role(Role::Unknown);
        assert_eq!(status.fewest_spare_voters(), 0);
    }

    #[test]
    fn voter_that_is_impaired_or_far_behind_is_not_spare() {
        let mut status = cluster(vec![group(5)]);

        status.nodes[0].damaged_entries = 1;
        assert_eq!(status.fewest_spare_voters(), 1);

        status.groups[0].replicas[1].lag = LAG_MAX + 1;
        assert_eq!(status.fewest_spare_voters(), 0);
        assert!(status.groups[0].has_majority());
    }
}
