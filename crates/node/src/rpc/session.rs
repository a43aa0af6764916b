//! Converts session IDs to and from the form that clients see, which includes the ID of the session's group.
//!
//! Every group numbers its sessions from 1. A namespace that is deleted and recreated has new groups, which reuse the
//! same numbers. Without the group ID, a publisher from before the deletion would use up the sequence numbers of
//! another client's session.

use quorate_types::{GroupId, Reason, Refusal, SessionId};

/// Number of low bits that hold the session number; the high bits hold the group ID. At a thousand new sessions per
/// second, the session numbers last 34 years.
const SESSION_BITS: u32 = 40;
const SESSION_MASK: u64 = (1 << SESSION_BITS) - 1;

/// The session ID that a client receives. Never 0.
pub(crate) fn for_client(group: GroupId, session: SessionId) -> u64 {
    group.get() << SESSION_BITS | session.get() & SESSION_MASK
}

/// The group ID in a client's session ID. The group may not exist.
pub(crate) fn group_of(given: u64) -> GroupId {
    GroupId::new(given >> SESSION_BITS)
}

/// Converts a client's session ID to the group's own ID. 0 becomes [`SessionId::NONE`].
///
/// # Errors
/// `SESSION_NOT_FOUND` if the session belongs to another group.
pub(crate) fn from_client(group: GroupId, given: u64) -> Result<SessionId, Refusal> {
    let session = SessionId::new(given & SESSION_MASK);
    if given != 0 && given != for_client(group, session) {
        let text = format!("session {given} belongs to a namespace that was deleted: open a new session");
        return Err(Refusal::new(Reason::SessionNotFound, text));
    }
    Ok(session)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_is_valid_only_in_its_own_group() {
        let (here, there) = (GroupId::new(7), GroupId::new(8));
        let given = for_client(here, SessionId::new(3));
        assert_eq!(group_of(given), here);
        assert_eq!(from_client(here, given), Ok(SessionId::new(3)));
        assert_eq!(from_client(there, given).map_err(|r| r.reason), Err(Reason::SessionNotFound));
        assert_eq!(from_client(here, 3).map_err(|r| r.reason), Err(Reason::SessionNotFound));
        assert_eq!(from_client(here, 0), Ok(SessionId::NONE));
    }
}
