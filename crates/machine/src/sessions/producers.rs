//! Producers: named sessions that a client can resume after a restart.
//!
//! When another client instance opens a producer, it gets a new session and *fences* the previous one, whose operations
//! are refused from then on. The same instance keeps its session. A producer *expires* when it is idle for its timeout;
//! a deleted producer is recorded as expired too.
//!
//! Fields that are marked "Derived" are not stored; loading rebuilds them.

use crate::op::ProducerInstance;
use crate::op_error::OpError;
use crate::sessions::owner::SessionOwner;
use quorate_types::{Millis, ProducerName, SessionId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The most expired sessions, and the most fenced sessions, that are remembered. An operation in an older session is
/// refused as if the session had never existed.
const FORMER_SESSIONS_MAX: usize = 1_000;

/// The producer-specific state of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Producer {
    pub(crate) name: ProducerName,
    pub(crate) timeout: Duration,
    /// Starts at 1, and increases each time a new session fences the previous one.
    pub(crate) epoch: u64,
    /// The client instance that opened the producer last.
    pub(crate) instance: Option<ProducerInstance>,
    /// The producer's first session. The rows of the reply cache are keyed by this id, so a new session inherits them
    /// without rewriting them.
    pub(crate) first_session: SessionId,
    /// The producer's previous session, and the client instance that opened it.
    pub(crate) previous: Option<(SessionId, Option<ProducerInstance>)>,
    /// The user or address that created the producer, and whose quota it counts against.
    pub(crate) owner: SessionOwner,
}

impl Producer {
    /// A copy that has `session` as its first session and no previous session. Used by backup and restore.
    pub(crate) fn with_first_session(&self, session: SessionId) -> Self {
        Self { first_session: session, previous: None, ..self.clone() }
    }
}

/// The record of a fenced session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FencedSession {
    /// The first session of the producer, which identifies the producer.
    pub(crate) first_session: SessionId,
    /// The client instance that opened the fenced session.
    pub(crate) instance: Option<ProducerInstance>,
}

/// A read-only view of a producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerView {
    /// The name of the producer.
    pub name: ProducerName,
    /// The producer's current session.
    pub session: SessionId,
    /// Starts at 1, and increases each time a new session fences the previous one.
    pub epoch: u64,
    /// The sequence number of the producer's last operation.
    pub last_sequence: u64,
    /// The log time of the last operation, or of the last open.
    pub last_active: Millis,
    /// The producer is deleted after it has been idle for this long.
    pub timeout: Duration,
}

/// Indexes of the sessions that belong to producers, and records of their expired and fenced sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Producers {
    /// Current sessions by producer name. Derived.
    by_name: BTreeMap<ProducerName, SessionId>,
    /// Current sessions by the producer's first session. Derived.
    by_first_session: BTreeMap<SessionId, SessionId>,
    /// Current sessions by the producer's previous session. Derived.
    by_previous_session: BTreeMap<SessionId, SessionId>,
    /// The last session of each expired producer. Only the highest ids are retained.
    pub(crate) expired: BTreeSet<SessionId>,
    /// Fenced sessions that are no longer the previous session of a producer. Only the highest ids are retained.
    pub(crate) fenced: BTreeMap<SessionId, FencedSession>,
}

impl Producers {
    pub(crate) fn insert(&mut self, id: SessionId, producer: &Producer) {
        self.by_name.insert(producer.name.clone(), id);
        self.by_first_session.insert(producer.first_session, id);
        if let Some((former, _)) = producer.previous {
            self.by_previous_session.insert(former, id);
        }
    }

    pub(crate) fn remove(&mut self, producer: &Producer) {
        self.by_name.remove(&producer.name);
        self.by_first_session.remove(&producer.first_session);
        if let Some((former, _)) = producer.previous {
            self.by_previous_session.remove(&former);
        }
    }

    /// Whether all indexes map the producer to session `id`.
    pub(crate) fn is_indexed(&self, id: SessionId, producer: &Producer) -> bool {
        let is_previous_indexed =
            producer.previous.is_none_or(|(former, _)| self.by_previous_session(former) == Some(id));
        is_previous_indexed
            && self.by_name(&producer.name) == Some(id)
            && self.by_first_session(producer.first_session) == Some(id)
    }

    pub(crate) fn by_name(&self, name: &ProducerName) -> Option<SessionId> {
        self.by_name.get(name).copied()
    }

    /// The current session of the producer whose first session was `id`.
    pub(crate) fn by_first_session(&self, id: SessionId) -> Option<SessionId> {
        self.by_first_session.get(&id).copied()
    }

    /// The current session of the producer whose previous session was `id`.
    pub(crate) fn by_previous_session(&self, id: SessionId) -> Option<SessionId> {
        self.by_previous_session.get(&id).copied()
    }

    /// The current sessions of all producers, ordered by producer name.
    pub(crate) fn sessions(&self) -> impl ExactSizeIterator<Item = SessionId> {
        self.by_name.values().copied()
    }

    /// Records that the producer of session `id` has expired or was deleted.
    pub(crate) fn record_expired(&mut self, id: SessionId) {
        self.expired.insert(id);
        while self.expired.len() > FORMER_SESSIONS_MAX {
            self.expired.pop_first();
        }
    }

    /// Records a fenced session that is no longer the previous session of a producer.
    pub(crate) fn record_previous_as_fenced(&mut self, id: SessionId, fenced: FencedSession) {
        self.fenced.insert(id, fenced);
        while self.fenced.len() > FORMER_SESSIONS_MAX {
            self.fenced.pop_first();
        }
    }

    /// Whether `instance` opened this producer earlier and has been fenced since, as far as the records go back.
    pub(crate) fn was_fenced(&self, producer: &Producer, instance: ProducerInstance) -> bool {
        let fenced = FencedSession { first_session: producer.first_session, instance: Some(instance) };
        producer.previous.is_some_and(|(_, former)| former == fenced.instance)
            || self.fenced.values().any(|other| *other == fenced)
    }

    /// The refusal for an operation in session `id`, if that is a fenced or expired session of a producer.
    pub(crate) fn refusal(&self, id: SessionId) -> Option<OpError> {
        if let Some(newest) = self.by_previous_session(id) {
            return Some(OpError::ProducerReopened { session: id, newest });
        }
        if self.fenced.contains_key(&id) {
            return Some(OpError::ProducerFenced(id));
        }
        self.expired.contains(&id).then_some(OpError::ProducerExpired(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Reason;

    #[test]
    fn only_the_newest_expired_sessions_are_remembered() {
        let mut producers = Producers::default();
        (1..=FORMER_SESSIONS_MAX as u64 + 5).for_each(|id| producers.record_expired(SessionId::new(id)));
        assert_eq!(producers.expired.len(), FORMER_SESSIONS_MAX);
        let reason = |id| producers.refusal(SessionId::new(id)).map(|refusal| refusal.reason());
        assert_eq!((reason(5), reason(6)), (None, Some(Reason::ProducerExpired)));
    }

    #[test]
    fn only_the_newest_fenced_sessions_are_remembered() {
        let mut producers = Producers::default();
        let fenced = FencedSession { first_session: SessionId::new(1), instance: None };
        (1..=FORMER_SESSIONS_MAX as u64 + 5)
            .for_each(|id| producers.record_previous_as_fenced(SessionId::new(id), fenced));
        assert_eq!(producers.fenced.len(), FORMER_SESSIONS_MAX);
        let reason = |id| producers.refusal(SessionId::new(id)).map(|refusal| refusal.reason());
        assert_eq!((reason(5), reason(6)), (None, Some(Reason::ProducerFenced)));
    }
}
