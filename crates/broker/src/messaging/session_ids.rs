//! Converts session IDs to and from the form that clients see, which includes the ID of the session's group.
//!
//! Every group numbers its sessions from 1. A virtual host that is deleted and recreated has a new group, which reuses the
//! same numbers. Without the group ID, a publisher from before the deletion would use up the sequence numbers of
//! another client's session.
//!
//! `quorate cluster recover` and a restore into a new cluster reuse both group IDs and session numbers. Both give the
//! cluster a new random ID, so a part of that ID is added to the session number. An older session ID then names one of 2^40
//! sessions at random, and is refused.

use quorate_machine::{KeyHash, SessionOwner};
use quorate_types::{ClusterId, GroupId, Reason, Refusal, SessionId, simulation};
use ring::digest::{SHA256, digest};

/// Number of low bits that hold the session number; the high bits hold the group ID. At a thousand new sessions per
/// second, the session numbers last 34 years.
const SESSION_BITS: u32 = 40;
const SESSION_MASK: u64 = (1 << SESSION_BITS) - 1;

/// The session ID that a client receives. Never 0.
pub(crate) fn for_client(cluster: ClusterId, group: GroupId, session: SessionId) -> u64 {
    group.get() << SESSION_BITS | session.get().wrapping_add(first_number(cluster)) & SESSION_MASK
}

/// The group ID in a client's session ID. The group may not exist.
fn group_of(given: u64) -> GroupId {
    GroupId::new(given >> SESSION_BITS)
}

/// Converts a client's session ID to the group's own ID. 0 becomes [`SessionId::NONE`].
///
/// # Errors
/// `SESSION_NOT_FOUND` if the session belongs to another group.
pub(crate) fn from_client(cluster: ClusterId, group: GroupId, given: u64) -> Result<SessionId, Refusal> {
    if given == 0 {
        return Ok(SessionId::NONE);
    }

    let session = SessionId::new(given.wrapping_sub(first_number(cluster)) & SESSION_MASK);
    if group_of(given) != group || session == SessionId::NONE {
        let text = format!(
            "session {given} belongs to a virtual host that was deleted or recovered: open a new session"
        );
        return Err(Refusal::new(Reason::SessionNotFound, text));
    }
    Ok(session)
}

/// The owner of a user's sessions.
pub(crate) fn owner_of_user(user: &str) -> SessionOwner {
    // `KeyHash` alone does not resist deliberate collisions, and some issuers let clients choose a part of their subject.
    SessionOwner::User(KeyHash::of(digest(&SHA256, user.as_bytes()).as_ref()))
}

/// The number from which the session IDs of a cluster count.
fn first_number(cluster: ClusterId) -> u64 {
    if simulation::bug_enabled("session IDs are reused after a recovery") { 0 } else { cluster.low_bits() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId::new(0x1234_5678_9abc_def0);

    #[test]
    fn session_of_a_former_cluster_is_not_a_session_of_the_recovered_one() {
        let group = GroupId::new(7);
        let given = for_client(ClusterId::new(0xfeed_f00d_cafe), group, SessionId::new(3));
        assert!(from_client(CLUSTER, group, given).unwrap().get() > 1 << 32);
    }

    #[test]
    fn session_is_valid_only_in_its_own_group() {
        let (here, there) = (GroupId::new(7), GroupId::new(8));
        let given = for_client(CLUSTER, here, SessionId::new(3));
        assert_eq!(group_of(given), here);
        assert_eq!(from_client(CLUSTER, here, given), Ok(SessionId::new(3)));
        assert_eq!(from_client(CLUSTER, there, given).map_err(|r| r.reason), Err(Reason::SessionNotFound));
        assert_eq!(from_client(CLUSTER, here, 3).map_err(|r| r.reason), Err(Reason::SessionNotFound));
        assert_eq!(from_client(CLUSTER, here, 0), Ok(SessionId::NONE));
    }
}
