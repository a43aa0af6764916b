//! Converts a virtual host to rows and loads it from rows. The encodings of the rows are in [`crate::rows`]. Large
//! collections are split into pages: rows that each cover a fixed range of positions, offsets or numbers. The *packed*
//! pages belong to a [`PagedMap`](crate::paged::PagedMap): blocks, runs and retained entries.

use super::MoveIndex;
use super::entries::RetainedEntry;
use super::timers::TimerTask;
use super::{Closing, Consumer, ObjectId, Queue, Topic, VhostState};
use crate::codec::encode_row;
use crate::op_error::refuse_if;
use crate::paged::{RowSource, keys_in_row};
use crate::rows::group::Meta;
use crate::rows::queue::positions_per_page;
use crate::rows::{self, LoadError, RowKey};
use bytes::Bytes;
use quorate_topology::TopicConfig;
use quorate_types::{QueueId, SessionId, TopicId};
use std::collections::BTreeSet;
use std::sync::Arc;

impl VhostState {
    /// Encodes a row. `None` if the row does not exist or is not of a kind that virtual hosts have.
    pub(crate) fn row(&self, key: RowKey) -> Option<Vec<u8>> {
        match key {
            RowKey::Topic(id)
            | RowKey::Binding(id, ..)
            | RowKey::TopicBinding(id, ..)
            | RowKey::Superseded(id, _)
            | RowKey::Cancelled(id, _)
            | RowKey::Backfill(id, _)
            | RowKey::KeyIndex(id, _)
            | RowKey::MessageIds(id, _) => self.topics.get(&id)?.row(key),
            RowKey::Queue(id) | RowKey::Leases(id, _) | RowKey::QueueMessageIds(id, _) => {
                self.queues.get(&id)?.row(key)
            }
            RowKey::Consumer(id) => self.consumers.get(&id).map(encode_row),
            RowKey::TopicDeclaration(id) => self.declarations.row(ObjectId::Topic(id)),
            RowKey::QueueDeclaration(id) => self.declarations.row(ObjectId::Queue(id)),
            RowKey::VhostProperties => self.properties_row(),
            RowKey::Policy(key) => self.config.policies.get(&key).map(encode_row),
            RowKey::Link(key) => self.links.0.get(&key).map(encode_row),
            RowKey::Restore => self.restoring.as_ref().map(encode_row),
            RowKey::MqttFilter(..) | RowKey::ParkedUnder(_) | RowKey::Will(_) | RowKey::Retained(_) => {
                self.mqtt.row(key, &self.queues)
            }
            RowKey::VhostStatus if self.closing != Closing::default() => Some(encode_row(&self.closing)),
            _ => self.page(key).map(|page| page.to_vec()),
        }
    }

    /// The keys of all rows, in order.
    pub(crate) fn row_keys(&self) -> BTreeSet<RowKey> {
        let mut keys = BTreeSet::new();
        self.topics.values().for_each(|topic| topic.add_row_keys(&mut keys));
        self.queues.values().for_each(|queue| queue.add_row_keys(&mut keys));

        keys.extend(self.entries.row_keys());
        keys.extend(self.properties_row().map(|_| RowKey::VhostProperties));
        keys.extend(self.config.policies.keys().copied().map(RowKey::Policy));
        keys.extend(self.links.0.keys().copied().map(RowKey::Link));
        keys.extend(self.declarations.row_keys());
        keys.extend(self.mqtt.row_keys(&self.queues));
        keys.extend(self.consumers.values().map(Consumer::row_key));
        keys.extend((self.closing != Closing::default()).then_some(RowKey::VhostStatus));
        keys.extend(self.restoring.map(|_| RowKey::Restore));
        keys
    }

    /// The row of a packed page. `None` if it does not exist or `key` is not that of a packed page.
    pub(crate) fn page(&self, key: RowKey) -> Option<Bytes> {
        match key {
            RowKey::BlockPage(id, bound) => self.topics.get(&id)?.page(bound),
            RowKey::ReadyPage(id, _) | RowKey::DelayedPage(id, _) | RowKey::DeadLetters(id, _) => {
                self.queues.get(&id)?.page(key)
            }
            RowKey::EntryPage(bound) => self.entries.row(bound),
            _ => None,
        }
    }

    /// The rows of all packed pages, in key order.
    pub(crate) fn pages(&self) -> impl Iterator<Item = (RowKey, Bytes)> {
        let blocks = self.topics.values().flat_map(Topic::pages);
        let dead = self.queues.values().flat_map(Queue::dead_letter_pages);
        let ready = self.queues.values().flat_map(Queue::ready_pages);
        let delayed = self.queues.values().flat_map(Queue::delayed_pages);

        blocks.chain(dead).chain(ready).chain(delayed).chain(self.entries.rows())
    }

    /// Packs the page with this key. Returns `None` if `key` is not that of a page, or its owner has been removed.
    pub(crate) fn pack(&mut self, key: RowKey) -> Option<()> {
        match key {
            RowKey::BlockPage(id, bound) => self.topics.get_mut(&id)?.pack(bound),
            RowKey::ReadyPage(id, _) | RowKey::DelayedPage(id, _) | RowKey::DeadLetters(id, _) => {
                self.queues.get_mut(&id)?.pack(key);
            }
            RowKey::EntryPage(bound) => self.entries.pack(bound),
            _ => return None,
        }

        Some(())
    }

    /// Adds the counters of the virtual host to the row of its group.
    pub(crate) fn complete_meta(&self, meta: Meta) -> Meta {
        Meta {
            last_topic: self.last_topic_id,
            last_queue: self.last_queue_id,
            last_binding: self.last_binding,
            first_position: self.first_position,
            first_offset: self.first_offset,
            removals: self.removals,
            ..meta
        }
    }

    /// Loads the counters that [`Self::complete_meta`] has added.
    pub(crate) fn load_meta(&mut self, meta: &Meta) {
        self.last_topic_id = meta.last_topic;
        self.last_queue_id = meta.last_queue;
        self.last_binding = meta.last_binding;
        self.first_position = meta.first_position;
        self.first_offset = meta.first_offset;
        self.removals = meta.removals;
    }

    /// Loads a packed page after the row of its topic or queue. The page shares the memory of `row`.
    pub(crate) fn load_page(&mut self, key: RowKey, row: Bytes, source: RowSource) -> Result<(), LoadError> {
        let dangling = || LoadError::dangling(key);

        match key {
            RowKey::BlockPage(id, bound) => {
                self.topics.get_mut(&id).ok_or_else(dangling)?.load_page(bound, row, source)
            }
            RowKey::ReadyPage(id, _) | RowKey::DelayedPage(id, _) | RowKey::DeadLetters(id, _) => {
                self.queues.get_mut(&id).ok_or_else(dangling)?.load_page(key, row, source)
            }
            RowKey::EntryPage(bound) => self.entries.load(bound, row, u64::MAX, source),
            _ => Err(LoadError::Key(key.encode())),
        }
    }

    /// Loads a row that is not a packed page. Rows must be loaded in key order, so that a consumer follows its queue.
    pub(crate) fn load_row(&mut self, key: RowKey, bytes: &[u8]) -> Result<(), LoadError> {
        let invalid_row = |source| LoadError::value(key, source);
        let dangling = || LoadError::dangling(key);
        match key {
            RowKey::Topic(id) => self.load_topic(id, bytes)?,
            RowKey::Binding(topic, queue, number) => {
                let row = rows::decode(key, bytes)?;
                let topic = self.topics.get_mut(&topic).ok_or_else(dangling)?;
                refuse_if!(!topic.load_binding(queue, number, row), LoadError::contradiction(key));
            }
            RowKey::TopicBinding(from, to, number) => {
                let selector = rows::decode(key, bytes)?;
                let exists = |id| self.topics.get(&id).is_some_and(|topic| !topic.is_deleted());
                refuse_if!(!exists(from) || !exists(to), dangling());
                self.topics.get_mut(&from).ok_or_else(dangling)?.bind_topic(to, selector, number);
                self.topics.get_mut(&to).ok_or_else(dangling)?.add_source(from);
            }

            RowKey::Queue(id) => {
                let queue = Queue::decode(id, bytes).map_err(invalid_row)?;
                if !queue.is_deleting() {
                    refuse_if!(self.queue_names.contains_key(queue.name()), LoadError::contradiction(key));
                    self.queue_names.insert(queue.name().clone(), id);
                }

                self.queues.insert(id, queue);
            }
            RowKey::Leases(id, page) => self.load_leases(id, page, bytes)?,
            RowKey::Consumer(id) => {
                let consumer = Consumer { id, ..rows::decode(key, bytes)? };
                refuse_if!(!self.queues.contains_key(&consumer.queue), dangling());
                self.consumers.insert(id, consumer);
            }
            RowKey::Backfill(topic, queue) => {
                let backfill = rows::decode(key, bytes)?;
                let topic = self.topics.get_mut(&topic).ok_or_else(dangling)?;
                topic.load_backfill(queue, backfill);
            }
            RowKey::TopicDeclaration(id) => self.load_declaration(ObjectId::Topic(id), bytes)?,
            RowKey::QueueDeclaration(id) => self.load_declaration(ObjectId::Queue(id), bytes)?,
            RowKey::VhostStatus => self.closing = rows::decode(key, bytes)?,
            RowKey::Restore => self.restoring = Some(rows::decode(key, bytes)?),
            RowKey::VhostProperties => Arc::make_mut(&mut self.config).properties = rows::decode(key, bytes)?,
            RowKey::Policy(hash) => self.load_policy(hash, bytes)?,
            RowKey::Link(hash) => self.links.load(hash, bytes)?,
            RowKey::MqttFilter(..) | RowKey::ParkedUnder(_) | RowKey::Will(_) | RowKey::Retained(_) => {
                self.mqtt.load_row(key, bytes, &mut self.queues)?
            }
            _ => self.load_detail(key, bytes)?,
        }
        Ok(())
    }

    fn load_topic(&mut self, id: TopicId, bytes: &[u8]) -> Result<(), LoadError> {
        let key = RowKey::Topic(id);
        let topic = Topic::decode(id, bytes).map_err(|source| LoadError::value(key, source))?;

        if topic.is_deleted() {
            refuse_if!(*topic.config() != TopicConfig::default(), LoadError::contradiction(key));
        } else if !topic.is_listed() {
            refuse_if!(self.mqtt.retained.topic.replace(id).is_some(), LoadError::contradiction(key));
        } else {
            refuse_if!(self.topic_names.get(topic.name().as_str()).is_some(), LoadError::contradiction(key));
            self.topic_names.insert(topic.name().clone(), id);
            self.alternate_users.add(topic.config().alternate_topic.as_ref(), id);
        }

        self.topics.insert(id, topic);
        Ok(())
    }

    /// Loads the declaration of a topic or queue whose own row is loaded already.
    fn load_declaration(&mut self, object: ObjectId, bytes: &[u8]) -> Result<(), LoadError> {
        refuse_if!(!self.is_live(object), LoadError::dangling(object.row_key()));

        self.declarations.load(object, bytes)
    }

    /// Loads a row that adds to blocks or indexes: the offset since which a block has superseded messages,
    /// a cancelled message, or a page of keys or message IDs. Refuses all other rows.
    fn load_detail(&mut self, key: RowKey, bytes: &[u8]) -> Result<(), LoadError> {
        let invalid_row = |source| LoadError::value(key, source);
        let dangling = || LoadError::dangling(key);
        let is_valid = match key {
            RowKey::Cancelled(topic, offset) => {
                rows::decode::<()>(key, bytes)?;
                return self.topics.get_mut(&topic).ok_or_else(dangling)?.load_cancelled(offset);
            }
            RowKey::Superseded(topic, first) => {
                let since = rows::topic::decode_superseding_offset(bytes).map_err(invalid_row)?;
                return self.topics.get_mut(&topic).ok_or_else(dangling)?.load_superseded(first, since);
            }
            RowKey::KeyIndex(topic, page) => {
                let topic = self.topics.get_mut(&topic).ok_or_else(dangling)?;
                topic.load_key_index_page(page, rows::decode(key, bytes)?)
            }
            RowKey::MessageIds(topic, page) => {
                let topic = self.topics.get_mut(&topic).ok_or_else(dangling)?;
                topic.load_id_page(page, rows::decode(key, bytes)?)
            }
            RowKey::QueueMessageIds(id, page) => {
                let queue = self.queues.get_mut(&id).ok_or_else(dangling)?;
                queue.load_id_page(page, rows::decode(key, bytes)?)
            }
            _ => return Err(LoadError::Key(key.encode())),
        };
        if is_valid { Ok(()) } else { Err(LoadError::contradiction(key)) }
    }

    fn load_leases(&mut self, id: QueueId, page: u64, bytes: &[u8]) -> Result<(), LoadError> {
        let key = RowKey::Leases(id, page);
        let page_start =
            page.checked_mul(positions_per_page()).ok_or_else(|| LoadError::contradiction(key))?;
        let page = rows::decode(key, bytes)?;
        let queue = self.queues.get_mut(&id).ok_or_else(|| LoadError::dangling(key))?;

        refuse_if!(!queue.load_lease_page(page_start, page), LoadError::contradiction(key));
        Ok(())
    }

    /// Validates the loaded rows and rebuilds the derived state that depends on several kinds of rows. `is_open` tells
    /// whether the node session of a consumer or an owner is still open.
    pub(crate) fn finish_loading(&mut self, is_open: impl Fn(SessionId) -> bool) -> Result<(), LoadError> {
        refuse_if!(self.is_closed() && self.holds_messages(), LoadError::contradiction(RowKey::VhostStatus));
        if let Some(topic) = self.topics.values().find(|topic| !topic.message_ids().is_complete()) {
            return Err(LoadError::contradiction(RowKey::Topic(topic.id())));
        }
        for topic in self.topics.values() {
            topic.link_loaded_queues(&mut self.queues)?;
        }

        for queue in self.queues.values_mut() {
            if !queue.is_deleting() {
                self.config_counts.add(queue.id(), queue.config());
            }
            queue.finish_loading(&mut self.consumers, &is_open)?;
        }
        self.link_consumers(is_open)?;

        self.compaction = self.rebuild_compaction_index();
        self.lifetimes = self.rebuild_lifetime_index();
        self.moves = MoveIndex::of(&self.queues);
        self.schedule_all();
        Ok(())
    }

    /// Checks what depends on the records of several pages. This decodes all pages, so it is only for rows from a backup
    /// or another node.
    pub(crate) fn check_foreign_rows(&self) -> Result<(), LoadError> {
        if let Some(queue) = self.queues.values().find(|s| !s.has_separate_runs()) {
            return Err(LoadError::contradiction(RowKey::Queue(queue.id())));
        }
        if let Some(topic) = self.topics.values().find(|topic| !topic.key_index_matches_blocks()) {
            return Err(LoadError::contradiction(RowKey::Topic(topic.id())));
        }

        let inconsistent = self.mqtt.inconsistent_row(&self.queues, &self.queue_names, &self.topics);
        inconsistent.map_or(Ok(()), |key| Err(LoadError::contradiction(key)))
    }

    /// Records the consumers and their identity tokens in their queues, and finds the ended sessions.
    fn link_consumers(&mut self, is_open: impl Fn(SessionId) -> bool) -> Result<(), LoadError> {
        for consumer in self.consumers.values() {
            // `load_row` has checked that the queue exists.
            let Some(queue) = self.queues.get_mut(&consumer.queue) else { continue };
            let is_orphaned = !consumer.is_closed && !is_open(consumer.id.session);
            refuse_if!(
                is_orphaned || !queue.link_loaded_consumer(consumer),
                LoadError::contradiction(consumer.row_key())
            );

            if consumer.is_closed {
                self.ending_sessions.insert(consumer.id.session);
            }
        }
        Ok(())
    }

    fn schedule_all(&mut self) {
        self.schedule(TimerTask::ExpireRetained);
        let queues: Vec<QueueId> = self.queues.keys().copied().collect();
        queues.into_iter().for_each(|id| self.schedule_queue(id));
        let topics: Vec<TopicId> = self.topics.keys().copied().collect();
        topics.into_iter().for_each(|id| self.schedule_topic(id));
        let sessions: Vec<SessionId> = self.ending_sessions.iter().copied().collect();
        sessions.into_iter().for_each(|id| self.schedule(TimerTask::RequeueSessionLeases(id)));
        let backfills =
            self.topics.values().flat_map(|t| t.backfilled_queues().map(|s| TimerTask::Backfill(t.id(), s)));
        backfills.collect::<Vec<_>>().into_iter().for_each(|task| self.schedule(task));
    }
}

/// The indexes of the log entries whose payloads a row marks as needed, in ascending order. The rows of a state name each
/// of its [live blocks](crate::Machine::live_blocks) once.
pub fn entries_in_row(key: &[u8], value: &Bytes) -> Vec<u64> {
    match RowKey::decode(key) {
        Some(RowKey::EntryPage(_)) => keys_in_row::<RetainedEntry>(value),
        _ => Vec::new(),
    }
}
