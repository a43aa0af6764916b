//! Converts a virtual host to rows and loads it from rows. The encodings of the rows are in [`crate::rows`]. Large
//! collections are split into pages: rows that each cover a fixed range of positions, offsets or numbers.

use super::timers::TimerTask;
use super::{Closing, Consumer, Mark, ObjectId, ReadyRun, VhostState};
use crate::codec::encode_row;
use crate::op_error::refuse_if;
use crate::rows::queue::{LeasePage, MarkRow, positions_per_page};
use crate::rows::{self, LoadError, RowKey};
use quorate_topology::TopicConfig;
use quorate_types::{QueueId, SessionId, TopicId};
use std::collections::BTreeSet;
use std::sync::Arc;

impl VhostState {
    /// Encodes a row. `None` if the row does not exist or is not of a kind that virtual hosts have.
    pub(crate) fn row(&self, key: RowKey) -> Option<Vec<u8>> {
        let topic = |id| self.topics.get(&id);
        let queue = |id| self.queues.get(&id);
        match key {
            RowKey::Topic(id) => topic(id).map(rows::topic::encode),
            RowKey::Binding(t, s, number) => topic(t)?.binding_row(s, number).as_ref().map(encode_row),
            RowKey::TopicBinding(from, to, number) => {
                topic(from)?.topic_binding_row(to, number).map(encode_row)
            }
            RowKey::Superseded(id, first) => topic(id)?.superseded.since(first).as_ref().map(encode_row),
            RowKey::Cancelled(id, offset) => topic(id)?.cancelled.contains(&offset).then(|| encode_row(&())),
            RowKey::Backfill(t, s) => topic(t)?.backfills.get(&s).map(encode_row),
            RowKey::KeyIndex(id, page) => rows::topic::encode_key_page(&topic(id)?.key_index, page),
            RowKey::MessageIds(id, page) => rows::topic::encode_id_page(&topic(id)?.message_ids, page),
            RowKey::Queue(id) => queue(id).map(encode_row),
            RowKey::Leases(id, page) => rows::queue::encode_lease_page(queue(id)?, page),
            RowKey::Consumer(id) => self.consumers.get(&id).map(encode_row),
            RowKey::Mark(id, number) => {
                let name_and_mark = queue(id)?.marks.iter().find(|(_, mark)| mark.number == number);
                name_and_mark.as_ref().map(encode_row)
            }
            RowKey::TopicDeclaration(id) => self.declarations.row(ObjectId::Topic(id)),
            RowKey::QueueDeclaration(id) => self.declarations.row(ObjectId::Queue(id)),
            RowKey::QueueMessageIds(id, page) => rows::topic::encode_id_page(&queue(id)?.message_ids, page),
            RowKey::VhostProperties => self.properties_row(),
            RowKey::Policy(key) => self.config.policies.get(&key).map(encode_row),
            RowKey::Link(key) => self.links.0.get(&key).map(encode_row),
            RowKey::Restore => self.restoring.as_ref().map(encode_row),
            RowKey::MqttFilter(..) | RowKey::Will(_) | RowKey::Retained(_) => self.mqtt_row(key),
            RowKey::VhostStatus if self.closing != Closing::default() => Some(encode_row(&self.closing)),
            _ => self.page(key).map(|page| page.to_vec()),
        }
    }

    /// The keys of all rows, in order.
    pub(crate) fn row_keys(&self) -> BTreeSet<RowKey> {
        let mut keys = BTreeSet::new();
        for topic in self.topics.values() {
            keys.insert(RowKey::Topic(topic.id));
            let bindings = topic.bindings.iter().flat_map(|(s, f)| f.values().map(move |b| (s, b)));
            keys.extend(bindings.map(|(s, binding)| RowKey::Binding(topic.id, *s, binding.number)));
            keys.extend(
                topic.removed_bindings.keys().map(|(s, number)| RowKey::Binding(topic.id, *s, *number)),
            );
            let topic_bindings =
                topic.topic_bindings.iter().flat_map(|(to, f)| f.values().map(move |number| (*to, *number)));
            keys.extend(topic_bindings.map(|(to, number)| RowKey::TopicBinding(topic.id, to, number)));
            keys.extend(topic.backfills.keys().map(|s| RowKey::Backfill(topic.id, *s)));
            keys.extend(topic.blocks.row_keys());
            keys.extend(topic.cancelled.iter().map(|offset| RowKey::Cancelled(topic.id, *offset)));
            keys.extend(topic.superseded.blocks().map(|first| RowKey::Superseded(topic.id, first)));
            keys.extend(topic.key_index.pages().into_iter().map(|page| RowKey::KeyIndex(topic.id, page)));
            keys.extend(topic.message_ids.pages().map(|page| RowKey::MessageIds(topic.id, page)));
        }
        for queue in self.queues.values() {
            keys.insert(RowKey::Queue(queue.id));
            keys.extend(queue.ready.row_keys().chain(queue.delayed.row_keys()));
            keys.extend(queue.leases.keys().map(|position| queue.lease_page_key(*position)));
            keys.extend(queue.marks.values().map(|mark| RowKey::Mark(queue.id, mark.number)));
            keys.extend(queue.message_ids.pages().map(|page| RowKey::QueueMessageIds(queue.id, page)));
            keys.extend(queue.dead_letters.runs().row_keys());
        }
        keys.extend(self.entries.row_keys());
        keys.extend(self.properties_row().map(|_| RowKey::VhostProperties));
        keys.extend(self.config.policies.keys().copied().map(RowKey::Policy));
        keys.extend(self.links.0.keys().copied().map(RowKey::Link));
        keys.extend(self.declarations.row_keys());
        keys.extend(self.mqtt_row_keys());
        keys.extend(self.consumers.values().map(Consumer::row_key));
        keys.extend((self.closing != Closing::default()).then_some(RowKey::VhostStatus));
        keys.extend(self.restoring.map(|_| RowKey::Restore));
        keys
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
                let exists = |id| self.topics.get(&id).is_some_and(|topic| !topic.is_deleted);
                refuse_if!(!exists(from) || !exists(to), dangling());
                self.topics.get_mut(&from).ok_or_else(dangling)?.bind_topic(to, selector, number);
                self.topics.get_mut(&to).ok_or_else(dangling)?.sources.insert(from);
            }

            RowKey::Queue(id) => {
                let queue = rows::queue::decode(id, bytes).map_err(invalid_row)?;
                if !queue.deleting {
                    refuse_if!(self.queue_names.contains_key(&queue.name), LoadError::contradiction(key));
                    self.queue_names.insert(queue.name.clone(), id);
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
                topic.backfills.insert(queue, backfill);
            }
            RowKey::Mark(id, number) => {
                let (name, mark): MarkRow = rows::decode(key, bytes)?;
                let queue = self.queues.get_mut(&id).filter(|s| !s.deleting);
                let marks = &mut queue.ok_or_else(dangling)?.marks;
                let previous = marks.insert(name, Mark { number, ..mark });
                refuse_if!(previous.is_some(), LoadError::contradiction(key));
            }
            RowKey::TopicDeclaration(id) => self.load_declaration(ObjectId::Topic(id), bytes)?,
            RowKey::QueueDeclaration(id) => self.load_declaration(ObjectId::Queue(id), bytes)?,
            RowKey::VhostStatus => self.closing = rows::decode(key, bytes)?,
            RowKey::Restore => self.restoring = Some(rows::decode(key, bytes)?),
            RowKey::VhostProperties => Arc::make_mut(&mut self.config).properties = rows::decode(key, bytes)?,
            RowKey::Policy(hash) => self.load_policy(hash, bytes)?,
            RowKey::Link(hash) => self.load_link(hash, bytes)?,
            RowKey::MqttFilter(..) | RowKey::Will(_) | RowKey::Retained(_) => {
                self.load_mqtt_row(key, bytes)?
            }
            _ => self.load_detail(key, bytes)?,
        }
        Ok(())
    }

    fn load_topic(&mut self, id: TopicId, bytes: &[u8]) -> Result<(), LoadError> {
        let key = RowKey::Topic(id);
        let topic = rows::topic::decode(id, bytes).map_err(|source| LoadError::value(key, source))?;

        if topic.is_deleted {
            refuse_if!(topic.config != TopicConfig::default(), LoadError::contradiction(key));
        } else if !topic.is_listed() {
            refuse_if!(self.mqtt.retained.topic.replace(id).is_some(), LoadError::contradiction(key));
        } else {
            refuse_if!(self.topic_names.get(topic.name.as_str()).is_some(), LoadError::contradiction(key));
            self.topic_names.insert(topic.name.clone(), id);
            self.alternate_users.add(topic.config.alternate_topic.as_ref(), id);
        }

        self.topics.insert(id, topic);
        Ok(())
    }

    /// Loads a row that adds to blocks or indexes: the offset since which a block has superseded messages,
    /// a cancelled message, or a page of keys or message IDs. Refuses all other rows.
    fn load_detail(&mut self, key: RowKey, bytes: &[u8]) -> Result<(), LoadError> {
        let invalid_row = |source| LoadError::value(key, source);
        let dangling = || LoadError::dangling(key);
        let is_valid = match key {
            RowKey::Cancelled(topic, offset) => {
                rows::decode::<()>(key, bytes)?;
                let topic = self.topics.get_mut(&topic).filter(|topic| topic.block_at(offset).is_some());
                topic.ok_or_else(dangling)?.cancelled.insert(offset)
            }
            RowKey::Superseded(topic, first) => {
                let since = rows::topic::decode_superseding_offset(bytes).map_err(invalid_row)?;
                let topic = self.topics.get_mut(&topic).filter(|topic| topic.blocks.get(first).is_some());
                topic.ok_or_else(dangling)?.superseded.insert(first, since)
            }
            RowKey::KeyIndex(topic, page) => {
                let topic = self.topics.get_mut(&topic).ok_or_else(dangling)?;
                topic.load_key_index_page(page, rows::decode(key, bytes)?)
            }
            RowKey::MessageIds(topic, page) => {
                let topic = self.topics.get_mut(&topic).ok_or_else(dangling)?;
                topic.message_ids.load(page, rows::decode(key, bytes)?)
            }
            RowKey::QueueMessageIds(id, page) => {
                let queue = self.queues.get_mut(&id).ok_or_else(dangling)?;
                queue.message_ids.load(page, rows::decode(key, bytes)?)
            }
            _ => return Err(LoadError::Key(key.encode())),
        };
        if is_valid { Ok(()) } else { Err(LoadError::contradiction(key)) }
    }

    fn load_leases(&mut self, id: QueueId, page: u64, bytes: &[u8]) -> Result<(), LoadError> {
        let key = RowKey::Leases(id, page);
        let page_start =
            page.checked_mul(positions_per_page()).ok_or_else(|| LoadError::contradiction(key))?;
        let page: LeasePage = rows::decode(key, bytes)?;
        let queue = self.queues.get_mut(&id).ok_or_else(|| LoadError::dangling(key))?;

        for (index_in_page, lease) in page {
            let position = page_start.saturating_add(u64::from(index_in_page));
            let is_valid = !queue.leases.contains_key(&position)
                && fits(position, lease.to_ready(lease.attempt), queue.next_position);
            refuse_if!(!is_valid, LoadError::contradiction(key));

            queue.load_lease(position, lease);
        }

        Ok(())
    }

    /// Validates the loaded rows and rebuilds the derived state that depends on several kinds of rows. `is_open` tells
    /// whether the node session of a consumer or an owner is still open.
    pub(crate) fn finish_loading(&mut self, is_open: impl Fn(SessionId) -> bool) -> Result<(), LoadError> {
        refuse_if!(self.is_closed() && self.holds_messages(), LoadError::contradiction(RowKey::VhostStatus));
        if let Some(topic) = self.topics.values().find(|topic| !topic.message_ids.is_complete()) {
            return Err(LoadError::contradiction(RowKey::Topic(topic.id)));
        }
        self.link_bindings()?;

        for queue in self.queues.values_mut() {
            if !queue.deleting {
                self.config_counts.add(queue.id, &queue.config);
            }
            let key = RowKey::Queue(queue.id);
            refuse_if!(!queue.counters.is_conserved(), LoadError::contradiction(key));
            refuse_if!(!queue.message_ids.is_complete(), LoadError::contradiction(key));
            let lacks_owner = queue.owning_session().is_some_and(|session| !is_open(session));
            refuse_if!(lacks_owner, LoadError::dangling(key));
            queue.index_loaded_keys();

            for (position, lease) in &queue.leases {
                match self.consumers.get_mut(&lease.consumer) {
                    Some(holder) if holder.queue == queue.id => {
                        holder.outstanding = holder.outstanding.saturating_add(lease.count);
                        holder.lease_starts.insert(*position);
                    }
                    _ if queue.deleting => {}
                    _ => return Err(LoadError::dangling(queue.lease_page_key(*position))),
                }
            }
        }
        self.link_consumers(is_open)?;
        self.compaction = self.rebuild_compaction_index();
        self.lifetimes = self.rebuild_lifetime_index();
        self.moves = self.rebuild_move_index();
        self.schedule_all();
        Ok(())
    }

    /// Checks what depends on the records of several pages. This decodes all pages, so it is only for rows from a backup
    /// or another node.
    pub(crate) fn check_foreign_rows(&self) -> Result<(), LoadError> {
        if let Some(queue) = self.queues.values().find(|s| !s.has_separate_runs()) {
            return Err(LoadError::contradiction(RowKey::Queue(queue.id)));
        }
        if let Some(topic) = self.topics.values().find(|topic| !topic.key_index_matches_blocks()) {
            return Err(LoadError::contradiction(RowKey::Topic(topic.id)));
        }

        self.inconsistent_mqtt_row().map_or(Ok(()), |key| Err(LoadError::contradiction(key)))
    }

    /// Records in each queue which topics route messages to it, and by how many bindings.
    fn link_bindings(&mut self) -> Result<(), LoadError> {
        for topic in self.topics.values() {
            for (id, filters) in &topic.bindings {
                let dangling = || LoadError::dangling(RowKey::Topic(topic.id));
                let queue = self.queues.get_mut(id).ok_or_else(dangling)?;
                queue.topics.insert(topic.id);
                queue.binding_count += u32::try_from(filters.len()).unwrap_or(u32::MAX);
            }

            for id in topic.backfills.keys() {
                let dangling = || LoadError::dangling(RowKey::Backfill(topic.id, *id));
                let queue = self.queues.get_mut(id).filter(|s| !s.deleting).ok_or_else(dangling)?;
                queue.topics.insert(topic.id);
            }

            for ((id, number), binding) in &topic.removed_bindings {
                let is_needed = topic.backfills.get(id).is_some_and(|b| b.cursor < binding.offsets.end);
                let dangling = || LoadError::dangling(RowKey::Binding(topic.id, *id, *number));
                self.queues.get_mut(id).filter(|_| is_needed).ok_or_else(dangling)?.binding_count += 1;
            }
        }
        Ok(())
    }

    /// Records the consumers and their identity tokens in their queues, and finds the ended sessions.
    fn link_consumers(&mut self, is_open: impl Fn(SessionId) -> bool) -> Result<(), LoadError> {
        for consumer in self.consumers.values() {
            // `load_row` has checked that the queue exists.
            let Some(queue) = self.queues.get_mut(&consumer.queue) else { continue };
            let previous = consumer.identity.and_then(|i| queue.identities.insert(i.token, consumer.id));
            refuse_if!(previous.is_some(), LoadError::contradiction(consumer.row_key()));

            if consumer.is_closed {
                queue.closed_consumers.insert(consumer.id);
                self.ending_sessions.insert(consumer.id.session);
            } else {
                refuse_if!(!is_open(consumer.id.session), LoadError::contradiction(consumer.row_key()));
                queue.add_consumer(consumer);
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
            self.topics.values().flat_map(|t| t.backfills.keys().map(|s| TimerTask::Backfill(t.id, *s)));
        backfills.collect::<Vec<_>>().into_iter().for_each(|task| self.schedule(task));
    }
}

/// Whether a loaded run that starts at the position `first` is not empty and ends no later than `next`.
fn fits(first: u64, run: ReadyRun, next: u64) -> bool {
    let end = first.checked_add(run.count);
    run.count > 0 && end.is_some_and(|end| end <= next) && run.offset.checked_add(run.count).is_some()
}
