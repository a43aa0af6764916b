//! The invariants of one queue. Each check passes a description of what it finds to `report`.

use super::Queue;
use super::delivery::consumer::Consumer;
use super::packed_runs::MESSAGES;
use super::tables::{Consumers, Topics};
use crate::message::counters::MessageCounters;
use crate::op::ConsumerMode;
use quorate_types::{ConsumerId, Limits, Millis};
use std::collections::{BTreeMap, BTreeSet};

impl Queue {
    /// Checks that the counters add up, that at most one consumer is active where the kind requires it, and that the
    /// backlog is within its limit.
    pub(crate) fn check_cheaply(&self, all_consumers: &Consumers, report: &mut impl FnMut(&str)) {
        if !self.counters.is_conserved() {
            report(&format!("message counters do not add up: {:?}", self.counters));
        }
        if self.has_several_active(all_consumers) {
            report("more than one consumer is active");
        }
        if self.excess().is_some() {
            let (messages, bytes) = (self.counted_messages(), self.counted_bytes());
            report(&format!("backlog of {messages} messages and {bytes} bytes exceeds its limit"));
        }
    }

    /// Checks the runs, consumers and indexes at log time `now` by walking them all.
    pub(crate) fn check(
        &self,
        all_consumers: &Consumers,
        topics: &Topics,
        now: Millis,
        limits: &Limits,
        report: &mut impl FnMut(&str),
    ) {
        self.check_runs(topics, report);
        self.check_consumers(all_consumers, report);
        self.check_consumer_modes(all_consumers, report);
        self.check_lifetime(report);
        self.check_backlog_bytes(report);
        if self.redeliveries != self.count_redeliveries() {
            report("the count of redelivered messages differs from the runs");
        }

        let is_blocked = self.grants_are_blocked(now) || self.has_deferred_grants;
        if self.can_grant(all_consumers, limits) && !is_blocked {
            report("messages are ready although a consumer has credit");
        }
    }

    fn check_consumers(&self, all_consumers: &Consumers, report: &mut impl FnMut(&str)) {
        let attached = self.consumers.iter().chain(&self.passive_consumers);
        let mut holders: BTreeMap<ConsumerId, u64> = attached.map(|id| (*id, 0)).collect();
        for lease in self.leases.values() {
            *holders.entry(lease.consumer).or_default() += lease.count;
        }
        for (consumer, held) in holders {
            let attached = all_consumers.get(&consumer).filter(|c| c.queue == self.id);
            if attached.map(|c| c.outstanding) != Some(held) && !(self.deleting && attached.is_none()) {
                report(&format!(
                    "consumer {consumer} holds {held} messages, which differs from its recorded count"
                ));
            }
        }
        let consumers = all_consumers.values().filter(|c| c.queue == self.id);
        let identified: Vec<_> = consumers.filter_map(|c| c.identity.map(|i| (i.token, c.id))).collect();
        if identified.len() != self.identities.len()
            || identified.iter().any(|(token, id)| self.identities.get(token) != Some(id))
        {
            report("the identity index does not match its consumers");
        }
        if self.config.kind.has_single_active_consumer() && !self.deleting {
            let attached = self.consumers.iter().filter_map(|id| all_consumers.get(id));
            if attached.map(Consumer::rank).collect::<BTreeSet<_>>() != self.standby_order {
                report("the standby order does not match its consumers");
            }
        }
    }

    /// Checks that each consumer is in the set for its mode, and that an exclusive consumer is alone.
    fn check_consumer_modes(&self, all_consumers: &Consumers, report: &mut impl FnMut(&str)) {
        let consumers: Vec<&Consumer> =
            all_consumers.values().filter(|consumer| consumer.queue == self.id).collect();
        if consumers.len() != self.attached_count() + self.closed_consumers.len() {
            report("the sets of consumers do not add up to its consumers");
        }

        for consumer in consumers {
            let set = if consumer.is_closed {
                &self.closed_consumers
            } else if consumer.is_passive() {
                &self.passive_consumers
            } else {
                &self.consumers
            };
            if !set.contains(&consumer.id) {
                report(&format!("consumer {} is not in the set for its mode", consumer.id));
            }

            let has_company = self.consumers.contains(&consumer.id) && self.consumers.len() > 1;
            if consumer.mode == ConsumerMode::Exclusive && has_company {
                report(&format!("consumer {} is exclusive, but not alone", consumer.id));
            }
        }
    }

    /// Whether several consumers hold messages of a failover queue. Passive consumers do not count.
    fn has_several_active(&self, all_consumers: &Consumers) -> bool {
        if !self.config.kind.has_single_active_consumer() || self.deleting {
            return false;
        }

        let is_passive = |id: &ConsumerId| all_consumers.get(id).is_some_and(Consumer::is_passive);
        let mut holders = self.leases.values().map(|lease| lease.consumer).filter(|id| !is_passive(id));
        holders.next().is_some_and(|first| holders.any(|other| other != first))
    }

    /// Checks that the queue has an expiry time exactly while it can expire.
    fn check_lifetime(&self, report: &mut impl FnMut(&str)) {
        let can_expire = self.expires_after().is_some();
        if !self.deleting && self.expires_at.is_some() != can_expire {
            report("its expiry time does not match its settings and consumers");
        }
    }

    /// Checks that the runs add up to the counters and do not overlap, and that the indexes equal those rebuilt from the runs.
    fn check_runs(&self, topics: &Topics, report: &mut impl FnMut(&str)) {
        let Self { id, name, config, counters, dead_letters, keys_indexed_below, .. } = self;
        if !self.ready.is_consistent() || !self.delayed.is_consistent() {
            report("the pages of its runs do not match their summaries");
        }
        if !self.has_separate_runs() {
            report("a position is in two runs, or was never routed");
        }

        let mut rebuilt = Self {
            ready: self.ready.clone(),
            delayed: self.delayed.clone(),
            keys_indexed_below: *keys_indexed_below,
            ..Self::new(*id, name.clone(), config.clone())
        };
        self.leases.iter().for_each(|(position, lease)| rebuilt.load_lease(*position, *lease));
        rebuilt.index_loaded_keys();

        let found = MessageCounters {
            ready: self.ready.total(MESSAGES),
            leased: rebuilt.counters.leased,
            delayed: self.delayed.total(MESSAGES),
            dead: dead_letters.runs().total(MESSAGES),
            ..*counters
        };
        if found != *counters {
            report(&format!("its messages add up to {found:?}, but the counters are {counters:?}"));
        }

        let has_same_indexes = self.keys == rebuilt.keys && self.lease_renewals == rebuilt.lease_renewals;
        if !has_same_indexes || !dead_letters.is_consistent(|run| run.stored_bytes(topics)) {
            report("an index does not match its messages");
        }
    }

    fn check_backlog_bytes(&self, report: &mut impl FnMut(&str)) {
        let bytes = self.runs().map(|run| run.label.bytes_of(run.count)).fold(0, u64::saturating_add);
        let recorded = self.backlog_bytes();
        if bytes != recorded {
            report(&format!("{bytes} bytes are unsettled, but the queue records {recorded}"));
        }

        let end = self.unmeasured_from.unwrap_or(u64::MAX);
        let mut passed =
            self.runs_from(0).filter(|(position, queued)| *position < end && !queued.is_leased());
        if self.tracks_bytes() && passed.any(|(_, queued)| queued.messages().label.payload_bytes.is_none()) {
            report("a waiting message will never be measured");
        }
    }
}
