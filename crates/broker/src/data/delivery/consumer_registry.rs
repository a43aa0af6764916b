//! Tracks the consumers of one group that are connected to this node, routes granted leases to them, and reconciles
//! them with the replicated state. Does no I/O.
//!
//! A consumer is identified by the node's session with the group and a number that the node assigns.

use super::ConsumerChannel;
use quorate_machine::LeaseRun;
use quorate_types::{ConsumerId, Reason, Refusal, SessionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::Instant;

/// A connected consumer, or a disconnected one that the replicated state may still list.
struct Entry {
    /// The node's session in which the consumer attached. `None` until the attach is answered.
    session: Option<SessionId>,
    /// When the attach was answered.
    attached_at: Option<Instant>,
    channel: Arc<ConsumerChannel>,
    /// Number of granted messages that were queued in `channel`, or skipped because they were no longer leased. The next
    /// run is expected to have this `granted_before`.
    granted_count: u64,
    /// True once the local replica has listed the consumer. If it is missing after that, it was removed; before that,
    /// the replica may just be lagging.
    seen_in_state: bool,
    /// The state machine has removed the consumer by itself, for example with its queue.
    is_removed: bool,
    /// Set when the connection has ended: the number of messages that were written to it.
    written_at_disconnect: Option<u64>,
}

/// This node's consumers in one group, by consumer number.
#[derive(Default)]
pub(super) struct ConsumerRegistry {
    entries: BTreeMap<u64, Entry>,
    /// Number of entries whose connection has not ended.
    connected_count: usize,
    /// The consumers that were granted messages since they were last [idle](ConsumerChannel::is_idle).
    active: BTreeSet<u64>,
    /// The node's current session with the group. Consumers of other sessions are stale.
    session: Option<SessionId>,
}

impl ConsumerRegistry {
    /// Registers a consumer that is about to attach.
    pub(super) fn register(&mut self, number: u64) -> Arc<ConsumerChannel> {
        let channel = Arc::<ConsumerChannel>::default();
        let entry = Entry {
            session: None,
            attached_at: None,
            channel: Arc::clone(&channel),
            granted_count: 0,
            seen_in_state: false,
            is_removed: false,
            written_at_disconnect: None,
        };

        self.entries.insert(number, entry);
        self.connected_count += 1;
        channel
    }

    /// Records that the consumer's attach succeeded.
    pub(super) fn record_attach(&mut self, consumer: ConsumerId) {
        if let Some(entry) = self.entries.get_mut(&consumer.number) {
            entry.session = Some(consumer.session);
            entry.attached_at = Some(Instant::now());
            if self.session != Some(consumer.session) {
                entry.channel.close(&session_ended());
            }
        }
    }

    /// Records that the connection ended after `written` messages. The entry stays until the state no longer lists the
    /// consumer.
    pub(super) fn record_disconnect(&mut self, number: u64, written: u64) {
        let Some(entry) = self.entries.get_mut(&number) else { return };
        if entry.written_at_disconnect.replace(written).is_none() {
            self.connected_count -= 1;
        }

        // Free the unread runs now, because the entry stays until the next reconciliation.
        drop(entry.channel.take_runs());
    }

    /// Removes a consumer that the state does not list, because its attach was refused or it was removed.
    pub(super) fn forget(&mut self, number: u64) {
        if self.entries.remove(&number).is_some_and(|entry| entry.written_at_disconnect.is_none()) {
            self.connected_count -= 1;
        }
    }

    /// Returns the number of connected consumers.
    pub(super) fn connected_count(&self) -> usize {
        self.connected_count
    }

    /// Queues granted leases for a consumer. Returns true if the caller must reconcile, because an earlier grant was
    /// missed, a run could not be queued, or the consumer is not registered.
    pub(super) fn deliver(&mut self, consumer: ConsumerId, runs: &[LeaseRun]) -> bool {
        if self.session != Some(consumer.session) {
            return false;
        }
        // A consumer without an entry has no connection. Reconciling detaches it.
        let Some(entry) = self.entries.get_mut(&consumer.number) else { return true };
        entry.seen_in_state = true;
        self.active.insert(consumer.number);
        entry.written_at_disconnect.is_none() && runs.iter().any(|run| !entry.queue(*run, false))
    }

    /// The connected consumers whose send windows may need a new size. Takes no time for idle ones.
    pub(super) fn active_consumers(&mut self) -> Vec<(ConsumerId, Arc<ConsumerChannel>)> {
        let mut consumers = Vec::new();

        self.active.retain(|&number| {
            let Some(entry) = self.entries.get(&number) else { return false };
            if entry.written_at_disconnect.is_some() || entry.channel.is_idle() {
                return false;
            }

            let id = entry.session.map(|session| ConsumerId { session, number });
            consumers.extend(id.map(|id| (id, Arc::clone(&entry.channel))));
            true
        });
        consumers
    }

    /// Records that a commit has acked messages of a consumer.
    pub(super) fn record_ack(&self, consumer: ConsumerId) {
        if let Some(channel) = self.channel_of(consumer) {
            channel.last_ack.record();
        }
    }

    /// Passes [`quorate_machine::MqttOp::RequestFlush`] to a connection.
    pub(super) fn request_flush(&self, consumer: ConsumerId) {
        if let Some(channel) = self.channel_of(consumer) {
            channel.request_flush();
        }
    }

    /// `None` also for a consumer of an earlier session.
    fn channel_of(&self, consumer: ConsumerId) -> Option<&ConsumerChannel> {
        let entry = self.entries.get(&consumer.number).filter(|_| self.session == Some(consumer.session))?;

        Some(&entry.channel)
    }

    /// Closes a consumer that the state machine has removed.
    pub(super) fn close(&mut self, consumer: ConsumerId, refusal: &Refusal) {
        let is_current_session = self.session == Some(consumer.session);
        if let Some(entry) = self.entries.get_mut(&consumer.number).filter(|_| is_current_session) {
            entry.seen_in_state = true;
            entry.is_removed = true;
            entry.channel.close(refusal);
        }
    }

    /// Whether [`Self::close`] was called for the consumer.
    pub(super) fn is_removed(&self, number: u64) -> bool {
        self.entries.get(&number).is_some_and(|entry| entry.is_removed)
    }

    /// Whether the broker has ended the connection of a consumer.
    pub(super) fn is_lost(&self, number: u64) -> bool {
        self.entries.get(&number).is_some_and(|entry| entry.channel.is_lost.load(Relaxed))
    }

    /// Closes all consumers.
    pub(super) fn close_all(&mut self, refusal: &Refusal) {
        for entry in self.entries.values_mut() {
            entry.channel.is_lost.store(true, Relaxed);
            entry.channel.close(refusal);
        }
    }

    /// Sets the node's session with the group, and closes the consumers of earlier sessions.
    pub(super) fn session_changed(&mut self, session: Option<SessionId>) {
        if self.session == session {
            return;
        }
        self.session = session;
        for entry in self.entries.values_mut().filter(|p| p.session.is_some() && p.session != session) {
            entry.channel.close(&session_ended());
        }
        self.entries.retain(|_, p| p.written_at_disconnect.is_none() || p.session == session);
    }

    /// Reconciles the connected consumers with `listed_consumers`, the consumers in the replicated state. Queues missed
    /// leases, closes consumers that the state no longer lists, and returns the current session's listed consumers that
    /// have no connection, each with the number of messages written to it. They must be detached.
    ///
    /// The state includes every operation confirmed before `current_as_of`. So a consumer that attached before then and
    /// is not listed has been removed, even if this replica never saw it: an installed snapshot may cover both its
    /// attach and its removal.
    pub(super) fn reconcile(
        &mut self,
        listed_consumers: &[ConsumerId],
        current_as_of: Option<Instant>,
        leases: impl Fn(ConsumerId) -> Vec<LeaseRun>,
    ) -> Vec<(ConsumerId, u64)> {
        let Some(session) = self.session else { return Vec::new() };
        let current_consumers = || listed_consumers.iter().filter(|c| c.session == session);
        let mut unconnected = Vec::new();
        for &consumer in current_consumers() {
            match self.entries.get_mut(&consumer.number) {
                None => unconnected.push((consumer, 0)),
                Some(Entry { written_at_disconnect: Some(written), .. }) => {
                    unconnected.push((consumer, *written))
                }
                Some(entry) => {
                    entry.seen_in_state = true;
                    let granted_before = entry.granted_count;
                    leases(consumer).into_iter().all(|run| entry.queue(run, true));
                    self.active.extend((entry.granted_count > granted_before).then_some(consumer.number));
                }
            }
        }
        let listed_numbers: BTreeSet<u64> = current_consumers().map(|c| c.number).collect();
        let is_listed = |number: u64| listed_numbers.contains(&number);
        let must_be_listed =
            |p: &Entry| p.session.is_some() && (p.seen_in_state || p.attached_at < current_as_of);
        for (_, entry) in self.entries.iter_mut().filter(|(n, p)| must_be_listed(p) && !is_listed(**n)) {
            let text = "the cluster no longer has this consumer: attach again";
            entry.channel.close(&Refusal::new(Reason::ConsumerNotFound, text));
        }
        self.entries.retain(|number, entry| entry.written_at_disconnect.is_none() || is_listed(*number));
        unconnected
    }
}

impl Entry {
    /// Queues the part of a run that was not queued before. Returns false if the channel is full, or an earlier grant
    /// is missing. With `allow_gap`, missing grants are known to be no longer leased and are skipped.
    fn queue(&mut self, mut run: LeaseRun, allow_gap: bool) -> bool {
        let end = run.granted_before.saturating_add(run.count);
        if end <= self.granted_count {
            return true;
        }
        if run.granted_before > self.granted_count && !allow_gap {
            return false;
        }
        let already_queued = self.granted_count.saturating_sub(run.granted_before);
        run.position += already_queued;
        run.offset += already_queued;
        run.count -= already_queued;
        run.granted_before += already_queued;
        let is_queued = self.channel.push(run);
        if is_queued {
            self.granted_count = end;
        }
        is_queued
    }
}

fn session_ended() -> Refusal {
    Refusal::new(Reason::Unavailable, "the node's session with the group ended: attach again")
}

#[cfg(test)]
#[path = "consumer_registry_tests.rs"]
mod tests;
