//! Describes the consumers of one queue, and the leases that they hold.

use crate::op::ConsumerMode;
use crate::op::applied::LeaseRun;
use crate::vhost::{Consumer, ConsumerView, Consumers, Queue, Topics};
use quorate_types::{ConsumerId, Millis, SessionId};

impl Queue {
    pub(crate) fn view_consumer(&self, consumer: &Consumer) -> ConsumerView {
        ConsumerView {
            consumer: consumer.id,
            node: consumer.node,
            queue: consumer.queue,
            queue_name: self.name.clone(),
            credit: consumer.credit,
            outstanding: consumer.outstanding,
            priority: consumer.priority,
            mode: consumer.mode,
        }
    }

    /// See [`crate::VhostState::consumers_of_queue`].
    pub(crate) fn view_consumers(&self, consumers: &Consumers) -> Vec<ConsumerView> {
        let mut attached = Vec::from_iter(self.consumers.iter().filter_map(|id| consumers.get(id)));
        if self.config.kind.has_single_active_consumer() {
            attached.sort_unstable_by_key(|consumer| consumer.rank());
        }

        attached.into_iter().map(|consumer| self.view_consumer(consumer)).collect()
    }

    /// The node sessions of the consumers that are not passive, without duplicates.
    pub(crate) fn sessions_of_consumers(&self) -> Vec<SessionId> {
        let mut sessions = Vec::from_iter(self.consumers.iter().map(|consumer| consumer.session));

        sessions.dedup();
        sessions
    }

    /// See [`crate::QueueView::active`].
    pub(crate) fn working_consumer(&self, consumers: &Consumers) -> Option<ConsumerId> {
        let first = self.active_consumer()?;
        let holds_messages =
            |id: &ConsumerId| consumers.get(id).is_some_and(|consumer| consumer.outstanding > 0);

        let former = self.consumers.iter().copied().find(holds_messages);
        let former = former.filter(|_| !holds_messages(&first) && self.counters.leased > 0);
        Some(former.unwrap_or(first))
    }

    /// See [`crate::QueueView::has_exclusive_consumer`].
    pub(crate) fn has_exclusive_consumer(&self, consumers: &Consumers) -> bool {
        let mut attached = self.consumers.iter().filter_map(|id| consumers.get(id));

        self.consumers.len() == 1 && attached.any(|consumer| consumer.mode == ConsumerMode::Exclusive)
    }

    /// Number of messages that the consumers can hold together. Consumers on standby do not count.
    pub(crate) fn total_credit(&self, consumers: &Consumers) -> u64 {
        let credit = |id| consumers.get(&id).map_or(0, |consumer| u64::from(consumer.credit));

        match self.working_consumer(consumers) {
            Some(active) => credit(active),
            None => self.consumers.iter().copied().map(credit).sum(),
        }
    }

    /// Whether the queue has messages that a later entry can grant to the consumer, without a further publish or settlement.
    pub(crate) fn will_grant_more(&self, consumer: &Consumer, topics: &Topics, now: Millis) -> bool {
        if self.pause.is_some() {
            return false;
        }
        if self.counters.ready == 0 {
            return self
                .topic_ids()
                .filter_map(|id| topics.get(&id))
                .any(|topic| topic.view_backfill(self).is_some());
        }

        self.has_deferred_grants || self.grants_are_blocked(now) || consumer.available_credit() == 0
    }

    /// A consumer's leases, in order of position.
    pub(crate) fn leases_of(&self, consumer: &Consumer) -> Vec<LeaseRun> {
        let starts = consumer.lease_starts.iter();

        starts.filter_map(|position| Some(self.leases.get(position)?.to_lease_run(*position))).collect()
    }

    /// See [`crate::VhostState::still_leased`].
    pub(crate) fn still_leased(&self, consumer: &Consumer, run: &LeaseRun) -> Vec<LeaseRun> {
        if self.leases_revoked {
            return Vec::new();
        }

        let end = run.position.saturating_add(run.count);
        let previous_start = consumer.lease_starts.range(..run.position).next_back();
        let leases = previous_start.into_iter().chain(consumer.lease_starts.range(run.position..end));

        let part = |position: &u64| {
            let lease = self.leases.get(position)?;
            let (from, to) = (run.position.max(*position), end.min(position.saturating_add(lease.count)));
            let (skipped, lease_skipped) = (from - run.position, from - position);
            let is_same_grant = lease.attempt == run.attempt
                && lease.topic == run.topic
                && lease.granted_before + lease_skipped == run.granted_before + skipped;
            (from < to && is_same_grant).then(|| LeaseRun {
                position: from,
                offset: run.offset + skipped,
                count: to - from,
                granted_before: run.granted_before + skipped,
                ..*run
            })
        };
        leases.filter_map(part).collect()
    }
}
