//! [`Rivals`]: notices a second leader in one term.
//!
//! Raft rules that out (§5.2), unless a majority has forgotten its votes, as disks do that go back to a snapshot. The entries of
//! both leaders then have the same IDs, so a follower would mistake its own entries for the other leader's.

use crate::type_config::{LeaderId, Vote};
use parking_lot::Mutex;
use quorate_types::Voter;

/// The last leader that a replica has followed or been, and another one of the same term.
#[derive(Default)]
pub(crate) struct Rivals(Mutex<Leaders>);

#[derive(Default)]
struct Leaders {
    /// openraft forgets this at a restart if the replica itself was the leader.
    own: Option<LeaderId>,
    rival: Option<Voter>,
}

impl Rivals {
    /// Notes a vote that the replica has stored.
    pub(crate) fn record_vote(&self, vote: &Vote) {
        if vote.committed {
            self.0.lock().own = Some(vote.leader_id);
        }
    }

    /// Whether a request with this vote comes from a rival, which is then remembered.
    pub(crate) fn detect(&self, vote: &Vote) -> bool {
        let LeaderId { term, voted_for: leader } = vote.leader_id;
        let mut leaders = self.0.lock();

        let is_rival =
            vote.committed && leaders.own.is_some_and(|own| own.term == term && own.voted_for != leader);
        if is_rival {
            leaders.rival = Some(leader);
        }
        is_rival
    }

    /// The rival that has sent a request since the last call.
    pub(crate) fn take(&self) -> Option<Voter> {
        self.0.lock().rival.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_leader_of_the_same_term_is_a_rival() {
        let [one, two] = [1, 2].map(Voter::from);
        let rivals = Rivals::default();

        // The candidate of this vote has lost.
        rivals.record_vote(&Vote::new(3, one));
        assert!(!rivals.detect(&Vote::new_committed(3, two)));

        rivals.record_vote(&Vote::new_committed(3, one));
        assert!(!rivals.detect(&Vote::new_committed(3, one)) && !rivals.detect(&Vote::new_committed(4, two)));
        assert_eq!(rivals.take(), None);

        assert!(rivals.detect(&Vote::new_committed(3, two)));
        assert_eq!([rivals.take(), rivals.take()], [Some(two), None]);
    }
}
