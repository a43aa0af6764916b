//! The status that a replica reports: its role, leader, members and progress.

use quorate_types::{GroupId, LogId, NodeId, Voter};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The leader of a group, as this replica sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The newest term that this replica knows of.
    pub term: u64,
    /// The leader of that term, once it has made contact. A dead leader stays here until this replica enters a later
    /// term.
    pub leader: Option<Voter>,
    /// Whether this replica is the leader.
    pub is_leader: bool,
}

impl Leadership {
    /// Returns whether this replica is the leader in `term`.
    pub fn is_leader_in(&self, term: u64) -> bool {
        self.is_leader && self.term == term
    }
}

/// The members of a group. During a change of voters it includes both the old and the new ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The members that vote.
    pub voters: BTreeSet<Voter>,
    /// The members that receive the log but do not vote.
    pub learners: BTreeSet<Voter>,
    /// Whether the group is in joint consensus, which needs a majority of both the old and the new voters (Raft §6).
    pub is_changing: bool,
}

impl Members {
    /// Returns the voters and the learners.
    pub fn all(&self) -> impl Iterator<Item = Voter> {
        self.voters.union(&self.learners).copied()
    }

    /// Returns whether `member` is a voter or a learner.
    pub fn contains(&self, member: Voter) -> bool {
        self.voters.contains(&member) || self.learners.contains(&member)
    }

    /// Returns the node ids of the voters.
    pub fn voting_nodes(&self) -> Vec<NodeId> {
        self.voters.iter().map(|voter| voter.node).collect()
    }
}

/// The Raft role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Receives the log without voting, or is not a member yet.
    Learner,
    /// Follows a leader.
    Follower,
    /// Campaigns in an election.
    Candidate,
    /// Leads the group.
    Leader,
    /// Has stopped.
    Stopped,
}

impl From<openraft::ServerState> for Role {
    fn from(state: openraft::ServerState) -> Self {
        match state {
            openraft::ServerState::Learner => Self::Learner,
            openraft::ServerState::Follower => Self::Follower,
            openraft::ServerState::Candidate => Self::Candidate,
            openraft::ServerState::Leader => Self::Leader,
            openraft::ServerState::Shutdown => Self::Stopped,
        }
    }
}

/// The status of one replica at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// The group.
    pub group: GroupId,
    /// This replica's role.
    pub role: Role,
    /// The leader, as this replica sees it.
    pub leadership: Leadership,
    /// The group's members.
    pub members: Members,
    /// Index of the last entry in the log.
    pub last_index: Option<u64>,
    /// The newest entry known to be committed.
    pub committed: Option<LogId>,
    /// The newest entry that was applied.
    pub applied: Option<LogId>,
    /// The last entry that the newest snapshot covers.
    pub snapshot: Option<LogId>,
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// On the leader: up to which index each member's log is known to match, `None` before the first answer.
    pub matched: BTreeMap<Voter, Option<u64>>,
    /// On the leader: the time since a majority last acknowledged its leadership.
    pub quorum_ack_age: Option<Duration>,
    /// The running hash over all applied entries. Equal on replicas that applied the same entries.
    pub state_hash: u64,
    /// The state machine version that is active in the group.
    pub machine_version: u32,
}
