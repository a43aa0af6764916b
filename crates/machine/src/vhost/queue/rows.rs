//! Converts a queue to rows and loads it from rows. The format of its leases is in [`crate::rows::queue`].

use super::Queue;
use super::delivery::consumer::Consumer;
use super::packed_runs::MESSAGES;
use super::run::ReadyRun;
use super::tables::Consumers;
use crate::codec::{DecodeError, check_counters, decode_row, encode_row};
use crate::message::counters::MessageCounters;
use crate::op_error::refuse_if;
use crate::paged::{PagedMap, RowSource};
use crate::rows::queue::{LeasePage, encode_lease_page};
use crate::rows::topic::{IdPage, encode_id_page};
use crate::rows::{LoadError, RowKey};
use bytes::Bytes;
use quorate_types::{QueueId, SessionId, TopicId};
use std::collections::BTreeSet;

impl Queue {
    /// Encodes a row of this queue that is not a packed page. `None` if it does not exist.
    pub(crate) fn row(&self, key: RowKey) -> Option<Vec<u8>> {
        match key {
            RowKey::Queue(_) => Some(encode_row(self)),
            RowKey::Leases(_, page) => encode_lease_page(&self.leases, page),
            RowKey::QueueMessageIds(_, page) => encode_id_page(&self.message_ids, page),
            _ => None,
        }
    }

    /// Adds the keys of all rows of this queue, including its packed pages.
    pub(crate) fn add_row_keys(&self, keys: &mut BTreeSet<RowKey>) {
        keys.insert(RowKey::Queue(self.id));
        keys.extend(self.ready.row_keys().chain(self.delayed.row_keys()));
        keys.extend(self.leases.keys().map(|position| self.lease_page_key(*position)));
        keys.extend(self.message_ids.pages().map(|page| RowKey::QueueMessageIds(self.id, page)));
        keys.extend(self.dead_letters.runs().row_keys());
    }

    /// The row of a packed page of this queue. `None` if it does not exist.
    pub(crate) fn page(&self, key: RowKey) -> Option<Bytes> {
        match key {
            RowKey::ReadyPage(_, bound) => self.ready.row(bound),
            RowKey::DelayedPage(_, bound) => self.delayed.row(bound),
            RowKey::DeadLetters(_, bound) => self.dead_letters.runs().row(bound),
            _ => None,
        }
    }

    pub(crate) fn ready_pages(&self) -> impl Iterator<Item = (RowKey, Bytes)> {
        self.ready.rows()
    }

    pub(crate) fn delayed_pages(&self) -> impl Iterator<Item = (RowKey, Bytes)> {
        self.delayed.rows()
    }

    pub(crate) fn dead_letter_pages(&self) -> impl Iterator<Item = (RowKey, Bytes)> {
        self.dead_letters.runs().rows()
    }

    /// Packs the page with this key. Does nothing for other rows.
    pub(crate) fn pack(&mut self, key: RowKey) {
        match key {
            RowKey::ReadyPage(_, bound) => self.ready.pack(bound),
            RowKey::DelayedPage(_, bound) => self.delayed.pack(bound),
            RowKey::DeadLetters(_, bound) => self.dead_letters.pack(bound),
            _ => {}
        }
    }

    /// Decodes a queue without its messages and consumers.
    pub(crate) fn decode(id: QueueId, bytes: &[u8]) -> Result<Self, DecodeError> {
        let row: Self = decode_row(bytes)?;
        let MessageCounters { routed, redelivered, delivered, .. } = row.counters;

        check_counters(&[row.next_position, row.last_rewind_position, row.dead_letters.next_number])?;
        check_counters(&[row.attach_count, row.message_ids.numbers().0, routed, redelivered])?;
        check_counters(&[row.usage.pulled, row.usage.expired, delivered])?;
        check_counters(&[row.sent_below()])?;

        Ok(Self {
            id,
            ready: PagedMap::new(id.get()),
            delayed: PagedMap::new(id.get()),
            dead_letters: row.dead_letters.owned_by(id),
            ..row
        })
    }

    /// Loads a packed page and counts its messages. The page shares the memory of `row`.
    pub(crate) fn load_page(&mut self, key: RowKey, row: Bytes, source: RowSource) -> Result<(), LoadError> {
        match key {
            RowKey::ReadyPage(_, bound) => {
                self.ready.load(bound, row, self.next_position, source)?;
                self.counters.ready = self.ready.total(MESSAGES);
            }
            RowKey::DelayedPage(_, bound) => {
                self.delayed.load(bound, row, self.next_position, source)?;
                self.counters.delayed = self.delayed.total(MESSAGES);
            }
            RowKey::DeadLetters(_, bound) => {
                self.dead_letters.load(bound, row, source)?;
                self.counters.dead = self.dead_letters.runs().total(MESSAGES);
            }
            _ => return Err(LoadError::Key(key.encode())),
        }

        Ok(())
    }

    /// Loads the page of leases that begins at the position `first`. Returns `false` if it contradicts the queue.
    pub(crate) fn load_lease_page(&mut self, first: u64, page: LeasePage) -> bool {
        for (index_in_page, lease) in page {
            let position = first.saturating_add(u64::from(index_in_page));
            let is_valid = !self.leases.contains_key(&position)
                && fits(position, lease.to_ready(lease.attempt), self.next_position);
            if !is_valid {
                return false;
            }

            self.load_lease(position, lease);
        }

        true
    }

    /// Loads a page of message IDs. Returns `false` if it contradicts the queue.
    pub(crate) fn load_id_page(&mut self, page: u64, row: IdPage) -> bool {
        self.message_ids.load(page, row)
    }

    /// Records that a loaded topic routes messages to this queue, by this many further bindings. A backfill needs none.
    pub(crate) fn link_loaded_topic(&mut self, topic: TopicId, bindings: u32) {
        self.topics.insert(topic);
        self.binding_count += bindings;
    }

    /// Records a loaded consumer and its identity token. Returns `false` if another consumer has that token.
    pub(crate) fn link_loaded_consumer(&mut self, consumer: &Consumer) -> bool {
        let previous = consumer.identity.and_then(|i| self.identities.insert(i.token, consumer.id));
        if previous.is_some() {
            return false;
        }

        if consumer.is_closed {
            self.closed_consumers.insert(consumer.id);
        } else {
            self.add_consumer(consumer);
        }
        true
    }

    /// Validates the loaded rows, indexes the keys, and records each lease in its consumer. `is_open` tells whether the
    /// node session of the queue's owner is still open.
    pub(crate) fn finish_loading(
        &mut self,
        consumers: &mut Consumers,
        is_open: impl Fn(SessionId) -> bool,
    ) -> Result<(), LoadError> {
        let key = RowKey::Queue(self.id);
        refuse_if!(!self.counters.is_conserved(), LoadError::contradiction(key));
        refuse_if!(!self.message_ids.is_complete(), LoadError::contradiction(key));
        let lacks_owner = self.owning_session().is_some_and(|session| !is_open(session));
        refuse_if!(lacks_owner, LoadError::dangling(key));

        self.index_loaded_keys();
        self.redeliveries = self.count_redeliveries();

        for (position, lease) in &self.leases {
            match consumers.get_mut(&lease.consumer) {
                Some(holder) if holder.queue == self.id => {
                    holder.outstanding = holder.outstanding.saturating_add(lease.count);
                    holder.lease_starts.insert(*position);
                }
                _ if self.deleting => {}
                _ => return Err(LoadError::dangling(self.lease_page_key(*position))),
            }
        }
        Ok(())
    }
}

/// Whether a loaded run that starts at the position `first` is not empty and ends no later than `next`.
fn fits(first: u64, run: ReadyRun, next: u64) -> bool {
    let end = first.checked_add(run.count);
    run.count > 0 && end.is_some_and(|end| end <= next) && run.offset.checked_add(run.count).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vhost::{Abandonment, Pause};
    use quorate_topology::{QueueConfig, QueueKind};
    use quorate_types::{ConsumerId, Millis, QueueName, UserName};

    /// Sample values for the golden encodings.
    impl Queue {
        pub(crate) fn with_sample_progress(mut self, last_served: ConsumerId) -> Self {
            self.attach_count = 1 << 40;
            self.unmeasured_from = Some(1 << 50);
            self.counters = MessageCounters {
                routed: 1_000,
                acked: 301,
                expired: 302,
                dead_lettered: 303,
                dropped: 4,
                purged: 90,
                redelivered: 7,
                delivered: 308,
                ..MessageCounters::default()
            };
            (self.next_position, self.deleting, self.purge_below) = (1_000, true, 5);
            (self.leases_revoked, self.last_rewind_position) = (true, 300);
            self.dead_letters.next_number = 70_000;
            self.last_served = Some(last_served);
            self.usage.was_published_to = true;
            self.usage.pulled = 5;
            self.usage.expired = 310;
            self.record_activity(Millis::new(1 << 41));
            self
        }

        pub(crate) fn with_sample_options(self) -> Self {
            Self {
                pause: Some(Pause { user: UserName::parse("ann").ok(), at: Millis::new(1 << 41) }),
                abandonment: Some(Abandonment::OwnerEnded),
                expires_at: Some(Millis::new(1 << 42)),
                keys_indexed_below: 300,
                ..self
            }
        }
    }

    #[test]
    fn queue_round_trip() {
        let name = QueueName::parse("billing").unwrap();
        let config = QueueConfig { kind: QueueKind::Failover, ..QueueConfig::default() };
        let mut queue = Queue::new(QueueId::new(4), name, config);
        queue.attach_count = 1 << 40;
        queue.unmeasured_from = Some(1 << 50);
        queue.counters = MessageCounters { routed: 10, acked: 10, ..MessageCounters::default() };
        (queue.next_position, queue.deleting, queue.purge_below) = (10, true, 5);
        (queue.leases_revoked, queue.last_rewind_position) = (true, 300);
        queue.dead_letters.next_number = 17;
        queue.has_deferred_grants = true;
        queue.pause = Some(Pause { user: UserName::parse("ops").ok(), at: Millis::new(9) });
        queue.last_served = Some(ConsumerId { session: SessionId::new(1), number: 2 });
        assert_eq!(Queue::decode(queue.id, &encode_row(&queue)), Ok(queue));
    }
}
