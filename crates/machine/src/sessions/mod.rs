//! Sessions, which make retries safe.
//!
//! A client, a producer or a node numbers its operations within a session. The state machine applies only the operation
//! with the next sequence number, and answers a retry from the session's reply cache. Fields that are marked "Derived"
//! are not stored; loading rebuilds them.

pub(crate) mod owner;
pub(crate) mod producers;
pub(crate) mod reply_cache;

use crate::LimitUse;
use crate::expected::Expected;
use crate::op::NodeFailure;
use crate::op::applied::Reply;
use crate::op_error::OpError;
use crate::rows::RowKey;
use crate::rows::dirty::DirtyRows;
use crate::timer_queue::TimerQueue;
use owner::SessionOwner;
use producers::{FencedSession, Producer, Producers};
use quorate_types::{BootId, Limits, Millis, NodeId, ProducerName, SessionId, simulation};
use reply_cache::{EncodedReply, ReplyCache, ReplyPage};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The leader proposes a tick as soon as a session expires. If the tick is later than this, the group was not running.
const TICK_DELAY_MAX: Duration = Duration::from_secs(5);

/// How many sequence numbers a session skips when it is interrupted (see [`crate::SplitPublish`]). A node has far fewer operations
/// in flight, so none of them is applied.
pub const SEQUENCES_SKIPPED: u64 = 1 << 24;

/// The kind of participant that a session belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SessionKind {
    /// A client. The session expires when it has been idle for `timeout`.
    Client {
        /// The user or address that opened the session.
        owner: SessionOwner,
        timeout: Duration,
    },
    /// One boot of a node. The session is ended by `OpenNodeSession` or `ExpireNode`.
    Node { node: NodeId, boot: BootId, failure: Option<NodeFailure> },
    /// A client that can resume the session after a restart. The session expires when it has been idle for the
    /// producer's timeout.
    Producer(Box<Producer>),
}

/// The state of one open session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) kind: SessionKind,
    /// The last sequence number that was accepted.
    pub(crate) last_sequence: u64,
    /// Whether the next operation must skip [`SEQUENCES_SKIPPED`] numbers.
    pub(crate) is_interrupted: bool,
    /// The log time of the last activity.
    pub(crate) last_active: Millis,
    /// Stored in rows of its own.
    #[serde(skip)]
    pub(crate) replies: ReplyCache,
}

impl Session {
    fn next_sequence(&self) -> u64 {
        let skipped = if self.is_interrupted { SEQUENCES_SKIPPED } else { 0 };

        self.last_sequence.saturating_add(1 + skipped)
    }

    /// The log time at which the session expires if it stays idle. `None` for a node, whose session has no idle
    /// timeout.
    fn expires_at(&self) -> Option<Millis> {
        match self.kind {
            SessionKind::Client { timeout, .. } => Some(self.last_active.after(timeout)),
            SessionKind::Producer(ref producer) => Some(self.last_active.after(producer.timeout)),
            SessionKind::Node { .. } => None,
        }
    }

    pub(crate) fn producer(&self) -> Option<&Producer> {
        match &self.kind {
            SessionKind::Producer(producer) => Some(producer),
            SessionKind::Client { .. } | SessionKind::Node { .. } => None,
        }
    }

    /// The user or address whose quotas the session counts against. `None` for a node.
    pub(crate) fn owner(&self) -> Option<SessionOwner> {
        match &self.kind {
            SessionKind::Client { owner, .. } => Some(*owner),
            SessionKind::Producer(producer) => Some(producer.owner),
            SessionKind::Node { .. } => None,
        }
    }

    /// The id under which the reply cache is stored: the session's own `id`, or for a producer its first session, so
    /// that a takeover does not rewrite the rows.
    fn reply_rows_id(&self, id: SessionId) -> SessionId {
        self.producer().map_or(id, |producer| producer.first_session)
    }

    /// The row keys of this session's reply cache. `id` is this session's own id.
    pub(crate) fn reply_row_keys(&self, id: SessionId) -> impl Iterator<Item = RowKey> {
        self.replies.pages().keys().map(move |page| RowKey::ReplyPage(self.reply_rows_id(id), *page))
    }
}

/// The session that a node has with a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeSession {
    /// The id of the session.
    pub session: SessionId,
    /// The node that owns the session.
    pub node: NodeId,
    /// The boot (process start) of the node that opened the session.
    pub boot: BootId,
    /// `None` while the node is healthy.
    pub failure: Option<NodeFailure>,
}

impl NodeSession {
    /// Whether the leader has found that the process which opened the session has ended.
    pub fn has_exited(&self) -> bool {
        self.failure.is_some_and(|failure| failure.has_exited)
    }
}

/// The number of sessions and the reply cache size of one user or address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Sessions that do not belong to a producer.
    pub(crate) sessions: u32,
    pub(crate) producers: u32,
    reply_bytes: usize,
}

/// All sessions of a Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    open: BTreeMap<SessionId, Session>,
    pub(crate) last_id: u64,
    /// The session of each node. A node has only one, because a new boot ends the previous session. Derived.
    nodes: BTreeMap<NodeId, NodeSession>,
    /// The expiry times of client and producer sessions. Derived.
    expiries: TimerQueue<SessionId>,
    pub(crate) producers: Producers,
    /// Usage by user or address. Derived.
    owners: BTreeMap<SessionOwner, Usage>,
    /// Total size of the reply caches of client and producer sessions, in bytes. Derived.
    reply_bytes: usize,
}

impl Sessions {
    /// Roughly the memory of a session without its replies.
    pub(crate) const BYTES_EACH: u64 = 1 << 10;

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.open.len() as u64 * Self::BYTES_EACH + self.reply_bytes as u64
    }

    pub(crate) fn open(&mut self, kind: SessionKind, now: Millis, dirty: &mut DirtyRows) -> SessionId {
        let replies = ReplyCache::default();

        self.add(Session { kind, last_sequence: 0, is_interrupted: false, last_active: now, replies }, dirty)
    }

    /// Inserts a session under the next id.
    fn add(&mut self, session: Session, dirty: &mut DirtyRows) -> SessionId {
        let id = self.next_id();
        self.last_id = id.get();
        self.insert(id, session);
        dirty.insert(RowKey::Session(id));
        id
    }

    /// The id that the next new session will have.
    pub(crate) fn next_id(&self) -> SessionId {
        SessionId::new(self.last_id + 1)
    }

    /// Replaces a producer's session with a new one, which inherits the last sequence number and the reply cache.
    /// Returns the new id. If `former` is not open, does nothing and returns `former`.
    pub(crate) fn take_over(
        &mut self,
        former: SessionId,
        producer: Producer,
        now: Millis,
        dirty: &mut DirtyRows,
    ) -> SessionId {
        let Some(session) = self.take(former) else { return former };
        dirty.insert(RowKey::Session(former));
        self.record_previous_as_fenced(&session, dirty);
        let kind = SessionKind::Producer(Box::new(producer));
        self.add(Session { kind, last_active: now, ..session }, dirty)
    }

    /// Restarts the idle timeout of a session, as an operation would.
    pub(crate) fn renew(&mut self, id: SessionId, now: Millis, dirty: &mut DirtyRows) {
        let Some(session) = self.open.get_mut(&id) else { return };
        session.last_active = now;
        self.expiries.set(id, session.expires_at());
        dirty.insert(RowKey::Session(id));
    }

    /// Inserts a session and updates the derived indexes.
    pub(crate) fn insert(&mut self, id: SessionId, session: Session) {
        self.expiries.set(id, session.expires_at());
        if let Some(owner) = session.owner() {
            let usage = self.owners.entry(owner).or_default();
            usage.sessions += u32::from(session.producer().is_none());
            usage.producers += u32::from(session.producer().is_some());
            usage.reply_bytes += session.replies.bytes();
            self.reply_bytes += session.replies.bytes();
        }
        match &session.kind {
            SessionKind::Client { .. } => {}
            &SessionKind::Node { node, boot, failure } => {
                _ = self.nodes.insert(node, NodeSession { session: id, node, boot, failure })
            }
            SessionKind::Producer(producer) => self.producers.insert(id, producer),
        }
        self.open.insert(id, session);
    }

    fn take(&mut self, id: SessionId) -> Option<Session> {
        let session = self.open.remove(&id)?;
        self.expiries.set(id, None);
        if let Some(owner) = session.owner()
            && let Some(usage) = self.owners.get_mut(&owner)
        {
            usage.sessions -= u32::from(session.producer().is_none());
            usage.producers -= u32::from(session.producer().is_some());
            usage.reply_bytes -= session.replies.bytes();
            self.reply_bytes -= session.replies.bytes();
            if *usage == Usage::default() {
                self.owners.remove(&owner);
            }
        }
        match &session.kind {
            SessionKind::Client { .. } => {}
            SessionKind::Node { node, .. } => _ = self.nodes.remove(node),
            SessionKind::Producer(producer) => self.producers.remove(producer),
        }
        Some(session)
    }

    /// Records the predecessor of `session`, which is ending or being replaced, as fenced. [`Producer::previous`] will
    /// no longer identify the predecessor, but its operations must still be refused as fenced.
    fn record_previous_as_fenced(&mut self, session: &Session, dirty: &mut DirtyRows) {
        if let Some(&Producer { first_session, previous: Some((former, instance)), .. }) = session.producer()
        {
            self.producers.record_previous_as_fenced(former, FencedSession { first_session, instance });
            dirty.insert(RowKey::FencedProducers);
        }
    }

    /// Ends a session, if it is open.
    pub(crate) fn end(&mut self, id: SessionId, dirty: &mut DirtyRows) {
        let Some(session) = self.take(id) else { return };
        if session.producer().is_some() {
            self.producers.record_expired(id);
            dirty.insert(RowKey::ExpiredProducers);
            self.record_previous_as_fenced(&session, dirty);
        }
        dirty.insert(RowKey::Session(id));
        dirty.extend(session.reply_row_keys(id));
    }

    /// Looks up a producer and its current session by name.
    pub(crate) fn producer(&self, name: &ProducerName) -> Option<(SessionId, &Producer)> {
        let id = self.producers.by_name(name)?;
        Some((id, self.open.get(&id)?.producer()?))
    }

    /// Checks an operation's sequence number, without changing anything. For a retry or a refusal, returns the reply to
    /// send instead of applying the operation. `None` means that the operation is next: apply it, then call
    /// [`Self::record_reply`]. `window` is the number of most recent operations whose replies a retry can receive.
    pub(crate) fn early_reply(&self, id: SessionId, sequence: u64, window: u32) -> Option<Reply> {
        let Some(session) = self.open.get(&self.effective_session(id)) else {
            if let Some(refusal) = self.producers.refusal(id) {
                simulation::reached("fenced producer session refused");
                return Some(Err(refusal));
            }
            simulation::reached("session not found");
            return Some(Err(OpError::SessionNotFound(id)));
        };
        let next = session.next_sequence();
        if sequence == next {
            return None;
        }
        if sequence > session.last_sequence {
            simulation::reached("sequence gap refused");
            return Some(Err(OpError::SequenceGap { session: id, sequence, next }));
        }
        simulation::reached("retry answered from the reply cache");
        Some(session.replies.get(sequence, session.last_sequence, window))
    }

    /// The session in which an operation is admitted. This is always `id`, unless the simulator injects a bug.
    fn effective_session(&self, id: SessionId) -> SessionId {
        if simulation::bug_enabled("accept a fenced producer") {
            return self.producers.by_previous_session(id).unwrap_or(id);
        }
        id
    }

    /// Caches the reply to the operation that was admitted, and advances the session's sequence number. Does nothing if
    /// the operation ended its own session.
    ///
    /// All caches share the budget [`Limits::reply_cache_bytes_max`]. An owner (a user or an address) may use as many
    /// bytes as remain free, so at most half of the budget. While the owner uses more, this call trims the session's
    /// cache to `budget / sessions_max`. Node sessions carry the operations of all users and are exempt.
    pub(crate) fn record_reply(
        &mut self,
        id: SessionId,
        reply: EncodedReply<'_>,
        now: Millis,
        limits: &Limits,
        dirty: &mut DirtyRows,
    ) {
        let Some(session) = self.open.get_mut(&id) else { return };
        let usage = session.owner().and_then(|owner| self.owners.get_mut(&owner));
        let budget = limits.reply_cache_bytes_max as usize;
        let share_bytes = match &usage {
            // The shares of the maximum number of sessions add up to the budget, so the total stays within twice the
            // budget.
            Some(usage) if usage.reply_bytes + self.reply_bytes > budget => {
                budget / limits.sessions_max.max(1) as usize
            }
            _ => usize::MAX,
        };
        session.last_sequence = session.next_sequence();
        session.is_interrupted = false;
        session.last_active = now;
        dirty.insert(RowKey::Session(id));
        let (rows_id, old_bytes) = (session.reply_rows_id(id), session.replies.bytes());
        let cache_limits = (limits.reply_cache_entries_max, share_bytes);
        let touch = |page| dirty.insert(RowKey::ReplyPage(rows_id, page));
        session.replies.push(session.last_sequence, reply, cache_limits, touch);
        if let Some(usage) = usage {
            usage.reply_bytes = usage.reply_bytes - old_bytes + session.replies.bytes();
            self.reply_bytes = self.reply_bytes - old_bytes + session.replies.bytes();
        }
        self.expiries.set(id, session.expires_at());
    }

    /// Refuses the operations that a node has sent behind its last one. Call this after [`Self::record_reply`].
    pub(crate) fn interrupt(&mut self, id: SessionId) {
        if let Some(session) = self.open.get_mut(&id) {
            session.is_interrupted = matches!(session.kind, SessionKind::Node { .. });
        }
    }

    pub(crate) fn get(&self, id: SessionId) -> Option<&Session> {
        self.open.get(&id)
    }

    pub(crate) fn is_producer(&self, id: SessionId) -> bool {
        self.open.get(&id).is_some_and(|session| session.producer().is_some())
    }

    /// Inserts a page of the reply cache that was loaded from its row.
    pub(crate) fn insert_reply_page(&mut self, id: SessionId, first: u64, page: ReplyPage) {
        if let Some(mut session) = self.take(id) {
            session.replies.insert(first, page);
            self.insert(id, session);
        }
    }

    pub(crate) fn usage_of(&self, owner: SessionOwner) -> Usage {
        self.owners.get(&owner).copied().unwrap_or_default()
    }

    /// The limits on sessions and producers. A limit for each owner shows the highest use.
    pub(crate) fn limit_uses(&self, limits: &Limits) -> [LimitUse; 4] {
        let most = |count: fn(&Usage) -> u32| self.owners.values().map(count).max().unwrap_or(0);

        [
            LimitUse::new("sessions of publishers", self.len(), limits.sessions_max),
            LimitUse::new(
                "sessions of one user",
                most(|usage| usage.sessions),
                limits.sessions_per_owner_max,
            ),
            LimitUse::new("producers", self.producers.sessions().len(), limits.producers_max),
            LimitUse::new(
                "producers of one user",
                most(|usage| usage.producers),
                limits.producers_per_owner_max,
            ),
        ]
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&SessionId, &Session)> {
        self.open.iter()
    }

    /// Number of open sessions of all kinds.
    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Producer sessions that contradict the indexes: they are missing from an index, are indexed but not open, or are
    /// open but recorded as expired or fenced.
    pub(crate) fn inconsistent_producers(&self) -> impl Iterator<Item = SessionId> {
        let producers = self.open.iter().filter_map(|(id, session)| Some((*id, session.producer()?)));
        let unindexed =
            producers.filter(|&(id, producer)| !self.producers.is_indexed(id, producer)).map(|(id, _)| id);
        let recorded = self.producers.sessions().chain(self.producers.expired.iter().copied());
        let mismatched = recorded.filter(|id| {
            let is_open = self.open.get(id).is_some_and(|session| session.producer().is_some());
            is_open == self.producers.expired.contains(id)
        });
        let fenced_but_open = self.producers.fenced.keys().copied().filter(|id| self.open.contains_key(id));
        unindexed.chain(mismatched).chain(fenced_but_open)
    }

    /// The sessions of all nodes, ordered by node id.
    pub(crate) fn node_sessions(&self) -> impl Iterator<Item = NodeSession> {
        self.nodes.values().copied()
    }

    /// The session of a node.
    pub(crate) fn node_session(&self, node: NodeId) -> Option<NodeSession> {
        self.nodes.get(&node).copied()
    }

    /// Replaces the failure in the session of a node.
    pub(crate) fn set_node_failure(
        &mut self,
        node: NodeId,
        failure: Option<NodeFailure>,
        dirty: &mut DirtyRows,
    ) {
        let Some(listed) = self.nodes.get_mut(&node).expected() else { return };
        let Some(session) = self.open.get_mut(&listed.session).expected() else { return };

        listed.failure = failure;
        session.kind = SessionKind::Node { node, boot: listed.boot, failure };
        dirty.insert(RowKey::Session(listed.session));
    }

    /// The node that owns a session; `None` if it is not an open node session.
    pub(crate) fn node(&self, id: SessionId) -> Option<NodeId> {
        match self.open.get(&id)?.kind {
            SessionKind::Node { node, .. } => Some(node),
            SessionKind::Client { .. } | SessionKind::Producer(_) => None,
        }
    }

    /// The earliest expiry time of any client or producer session.
    pub(crate) fn next_expiry(&self) -> Option<Millis> {
        self.expiries.next_deadline()
    }

    /// Whether the session is a producer whose idle timeout ended during an outage, or while it was in a backup. It could not
    /// publish then, so it must not lose its sequence numbers.
    pub(crate) fn is_overdue_producer(&self, id: SessionId, now: Millis) -> bool {
        let producer = self.get(id).filter(|session| session.producer().is_some());
        producer.and_then(Session::expires_at).is_some_and(|expiry| expiry.after(TICK_DELAY_MAX) < now)
    }

    /// A client or producer session that has expired by `now`, if there is one.
    pub(crate) fn first_expired(&self, now: Millis) -> Option<SessionId> {
        self.expiries.first_due(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::message::options::KeyHash;
    use crate::op::applied::Answer;
    use quorate_types::Reason;

    const NOW: Millis = Millis::new(5);

    fn client() -> (Sessions, SessionId) {
        let mut sessions = Sessions::default();
        let kind = SessionKind::Client {
            owner: SessionOwner::User(KeyHash::of(b"anna")),
            timeout: Duration::from_secs(1),
        };
        let id = sessions.open(kind, NOW, &mut DirtyRows::default());
        (sessions, id)
    }

    fn record_reply(sessions: &mut Sessions, id: SessionId, reply: &Reply, now: Millis, max: u32) {
        let mut bytes = Vec::new();
        codec::append(&mut bytes, reply);
        let limits = Limits { reply_cache_entries_max: max, ..Limits::default() };
        sessions.record_reply(
            id,
            EncodedReply { reply, bytes: &bytes },
            now,
            &limits,
            &mut DirtyRows::default(),
        );
    }

    fn reason(admission: Option<Reply>) -> Option<Reason> {
        match admission {
            Some(Err(refusal)) => Some(refusal.reason()),
            _ => None,
        }
    }

    #[test]
    fn only_the_next_sequence_is_admitted_and_a_retry_gets_the_original_result() {
        let (mut sessions, id) = client();
        assert_eq!(reason(sessions.early_reply(id, 2, 10)), Some(Reason::SequenceGap));
        assert_eq!(reason(sessions.early_reply(id, u64::MAX, 10)), Some(Reason::SequenceGap));
        assert_eq!(sessions.early_reply(id, 1, 10), None);
        let refused = Err(OpError::TopicNotFound("x".to_owned()));
        record_reply(&mut sessions, id, &refused, NOW, 10);
        assert_eq!(sessions.early_reply(id, 1, 10), Some(refused));
        assert_eq!(sessions.early_reply(id, 2, 10), None);
    }

    #[test]
    fn retry_older_than_the_reply_cache_is_a_duplicate() {
        let (mut sessions, id) = client();
        (0..3).for_each(|_| record_reply(&mut sessions, id, &Ok(Answer::Done), NOW, 2));
        assert_eq!(reason(sessions.early_reply(id, 1, 2)), Some(Reason::Duplicate));
        assert_eq!(reason(sessions.early_reply(id, 0, 2)), Some(Reason::Duplicate));
        assert_eq!(sessions.early_reply(id, 2, 2), Some(Ok(Answer::Done)));
    }

    #[test]
    fn session_expires_one_timeout_after_its_last_operation() {
        let (mut sessions, id) = client();
        assert_eq!(sessions.next_expiry(), Some(Millis::new(1_005)));
        record_reply(&mut sessions, id, &Ok(Answer::Done), Millis::new(500), 2);
        assert_eq!(sessions.first_expired(Millis::new(1_499)), None);
        assert_eq!(sessions.first_expired(Millis::new(1_500)), Some(id));
        sessions.end(id, &mut DirtyRows::default());
        assert_eq!(sessions.next_expiry(), None);
    }

    #[test]
    fn reply_caches_stay_within_twice_their_budget() {
        let mut sessions = Sessions::default();
        let limits = Limits { reply_cache_bytes_max: 20_000, sessions_max: 50, ..Limits::default() };
        let reply = Err(OpError::TopicNotFound("x".repeat(100)));
        let mut bytes = Vec::new();
        codec::append(&mut bytes, &reply);
        let kind = SessionKind::Client {
            owner: SessionOwner::Address(KeyHash::NONE),
            timeout: Duration::from_secs(1),
        };
        for _ in 0..50 {
            let id = sessions.open(kind.clone(), NOW, &mut DirtyRows::default());
            for _ in 0..500 {
                let reply = EncodedReply { reply: &reply, bytes: &bytes };
                sessions.record_reply(id, reply, NOW, &limits, &mut DirtyRows::default());
            }
        }
        let kept: usize = sessions.open.values().map(|session| session.replies.bytes()).sum();
        assert_eq!(kept, sessions.reply_bytes);
        assert!(kept > 0 && kept <= 40_000 + 2 * bytes.len(), "{kept}");
        assert_eq!(sessions.usage_of(SessionOwner::Address(KeyHash::NONE)).sessions, 50);
        for id in sessions.open.keys().copied().collect::<Vec<_>>() {
            sessions.end(id, &mut DirtyRows::default());
        }
        assert_eq!((sessions.reply_bytes, sessions.owners.len()), (0, 0));
    }

    #[test]
    fn unknown_session_is_refused() {
        let (sessions, id) = client();
        let other = SessionId::new(id.get() + 1);
        assert_eq!(reason(sessions.early_reply(other, 1, 10)), Some(Reason::SessionNotFound));
    }
}
