//! Converts a shard to rows and loads it from rows. A *row* is a key-value record of state; the encodings are in
//! [`crate::rows`]. Large collections are split into *pages*: rows that each cover a fixed range of positions, offsets
//! or numbers.

use super::timers::TimerTask;
use super::{Binding, Block, Closing, Consumer, Shard, Subscription};
use crate::codec::encode_row;
use crate::rows::binding::BindingRow;
use crate::rows::{
    self, LoadError, RowKey, dead_letters::NUMBERS_PER_PAGE, message_page::POSITIONS_PER_PAGE,
};
use quorate_types::{SessionId, SubscriptionId, TopicId};
use std::collections::BTreeSet;

impl Shard {
    /// Encodes a row. `None` if the row does not exist or is not of a kind that shards have.
    pub(crate) fn row(&self, key: RowKey) -> Option<Vec<u8>> {
        let topic = |id| self.topics.get(&id);
        match key {
            RowKey::Topic(id) => topic(id).map(rows::topic::encode),
            RowKey::Binding(t, s, number) => {
                let selectors = topic(t)?.bindings.get(&s)?;
                let entry = selectors.iter().find(|(_, binding)| binding.number == number);
                entry.map(|(selector, binding)| rows::binding::encode(selector, binding.from))
            }
            RowKey::TopicBinding(from, to, number) => {
                let entry = topic(from)?.topic_bindings.get(&to)?.iter().find(|(_, n)| **n == number);
                entry.map(|(filter, _)| encode_row(filter))
            }
            RowKey::Block(id, first) => topic(id)?.blocks.get(&first).map(encode_row),
            RowKey::Timestamps(id, first) => {
                topic(id)?.blocks.get(&first)?.timestamps.as_deref().map(rows::timestamps::encode)
            }
            RowKey::Superseded(id, first) => topic(id)?.superseded.since(first).map(rows::superseded::encode),
            RowKey::Backfill(t, s) => topic(t)?.backfills.get(&s).map(encode_row),
            RowKey::KeyIndex(id, page) => rows::key_index::encode(&topic(id)?.key_index, page),
            RowKey::MessageIds(id, page) => rows::message_ids::encode(&topic(id)?.message_ids, page),
            RowKey::Subscription(id) => self.subscriptions.get(&id).map(rows::subscription::encode),
            RowKey::MessagePage(id, page) => rows::message_page::encode(self.subscriptions.get(&id)?, page),
            RowKey::DeadLetters(id, page) => {
                rows::dead_letters::encode(&self.subscriptions.get(&id)?.dead_letters, page)
            }
            RowKey::Consumer(id) => self.consumers.get(&id).map(rows::consumer::encode),
            RowKey::Mark(id, number) => {
                let mut marks = self.subscriptions.get(&id)?.marks.iter();
                marks
                    .find(|(_, mark)| mark.number == number)
                    .map(|(name, mark)| rows::mark::encode(name, mark))
            }
            RowKey::Restore => self.restoring.as_ref().map(encode_row),
            RowKey::ShardStatus => Some(&self.closing)
                .filter(|c| **c != Closing::default())
                .map(|c| encode_row(&(c, self.place))),
            _ => None,
        }
    }

    /// The keys of all rows, in order.
    pub(crate) fn row_keys(&self) -> BTreeSet<RowKey> {
        let mut keys = BTreeSet::new();
        for topic in self.topics.values() {
            keys.insert(RowKey::Topic(topic.id));
            let bindings = topic.bindings.iter().flat_map(|(s, f)| f.values().map(move |b| (s, b)));
            keys.extend(bindings.map(|(s, binding)| RowKey::Binding(topic.id, *s, binding.number)));
            let topic_bindings =
                topic.topic_bindings.iter().flat_map(|(to, f)| f.values().map(move |number| (*to, *number)));
            keys.extend(topic_bindings.map(|(to, number)| RowKey::TopicBinding(topic.id, to, number)));
            keys.extend(topic.backfills.keys().map(|s| RowKey::Backfill(topic.id, *s)));
            keys.extend(topic.blocks.keys().map(|first| RowKey::Block(topic.id, *first)));
            let merged = topic.blocks.iter().filter(|(_, block)| block.timestamps.is_some());
            keys.extend(merged.map(|(first, _)| RowKey::Timestamps(topic.id, *first)));
            keys.extend(topic.superseded.blocks().map(|first| RowKey::Superseded(topic.id, first)));
            keys.extend(topic.key_index.pages().into_iter().map(|page| RowKey::KeyIndex(topic.id, page)));
            keys.extend(topic.message_ids.pages().map(|page| RowKey::MessageIds(topic.id, page)));
        }
        for subscription in self.subscriptions.values() {
            keys.insert(RowKey::Subscription(subscription.id));
            let positions = subscription.ready.keys().chain(subscription.leases.keys());
            let positions = positions.chain(subscription.delayed.keys());
            keys.extend(positions.map(|p| subscription.page_key(*p)));
            keys.extend(subscription.marks.values().map(|mark| RowKey::Mark(subscription.id, mark.number)));
            keys.extend(
                subscription.dead_letters.runs().map(|(number, _)| subscription.dead_letter_page_key(number)),
            );
        }
        keys.extend(self.consumers.values().map(Consumer::row_key));
        keys.extend((self.closing != Closing::default()).then_some(RowKey::ShardStatus));
        keys.extend(self.restoring.map(|_| RowKey::Restore));
        keys
    }

    /// Loads one row. Rows must be loaded in key order, so that a block follows its topic and a consumer its
    /// subscription.
    pub(crate) fn load_row(&mut self, key: RowKey, bytes: &[u8]) -> Result<(), LoadError> {
        let invalid_row = |source| LoadError::value(key, source);
        match key {
            RowKey::Topic(id) => {
                let topic = rows::topic::decode(id, bytes).map_err(invalid_row)?;
                if topic.is_deleting() {
                    self.deleting_topics.insert(id);
                } else {
                    self.topic_names.insert(topic.name.clone(), id);
                }
                self.topics.insert(id, topic);
            }
            RowKey::Binding(topic, subscription, number) => {
                let BindingRow { selector, from } = rows::binding::decode(bytes).map_err(invalid_row)?;
                let topic = self.topics.get_mut(&topic).ok_or_else(|| LoadError::dangling(key))?;
                topic.bind(subscription, selector, Binding { number, from });
            }
            RowKey::TopicBinding(from, to, number) => {
                let filter = rows::decode(key, bytes)?;
                let exists = |id| self.topics.get(&id).is_some_and(|topic| !topic.is_deleting());
                if !exists(from) || !exists(to) {
                    return Err(LoadError::dangling(key));
                }
                let topic = self.topics.get_mut(&from).ok_or_else(|| LoadError::dangling(key))?;
                topic.bind_topic(to, filter, number);
            }
            RowKey::Block(..) | RowKey::Timestamps(..) | RowKey::Superseded(..) => {
                self.load_block_row(key, bytes)?
            }
            RowKey::Subscription(id) => {
                let subscription = rows::subscription::decode(id, bytes).map_err(invalid_row)?;
                if !subscription.deleting {
                    self.subscription_names.insert(subscription.name.clone(), id);
                }
                self.subscriptions.insert(id, subscription);
            }
            RowKey::MessagePage(id, page) => self.load_message_page(key, id, page, bytes)?,
            RowKey::DeadLetters(id, page) => self.load_dead_letters(key, (id, page), bytes)?,
            RowKey::Consumer(id) => {
                let consumer = rows::consumer::decode(id, bytes).map_err(invalid_row)?;
                if !self.subscriptions.contains_key(&consumer.subscription) {
                    return Err(LoadError::dangling(key));
                }
                self.consumers.insert(id, consumer);
            }
            RowKey::Backfill(topic, subscription) => {
                let backfill = rows::decode(key, bytes)?;
                let topic = self.topics.get_mut(&topic).ok_or_else(|| LoadError::dangling(key))?;
                if topic.is_deleting() || !topic.bindings.contains_key(&subscription) {
                    return Err(LoadError::dangling(key));
                }
                topic.backfills.insert(subscription, backfill);
            }
            RowKey::Mark(id, number) => {
                let (name, mark) = rows::mark::decode(number, bytes).map_err(invalid_row)?;
                let subscription = self.subscriptions.get_mut(&id).filter(|s| !s.deleting);
                let marks = &mut subscription.ok_or_else(|| LoadError::dangling(key))?.marks;
                if marks.insert(name, mark).is_some() {
                    return Err(LoadError::contradiction(key));
                }
            }
            RowKey::KeyIndex(..) | RowKey::MessageIds(..) => self.load_index_page(key, bytes)?,
            RowKey::ShardStatus => (self.closing, self.place) = rows::decode(key, bytes)?,
            RowKey::Restore => self.restoring = Some(rows::decode(key, bytes)?),
            _ => return Err(LoadError::Key(key.encode())),
        }
        Ok(())
    }

    /// Loads a block, its timestamps, or the offset since which it has superseded messages.
    fn load_block_row(&mut self, key: RowKey, bytes: &[u8]) -> Result<(), LoadError> {
        let invalid_row = |source| LoadError::value(key, source);
        match key {
            RowKey::Block(topic, first) => self.load_block(key, (topic, first), rows::decode(key, bytes)?),
            RowKey::Timestamps(topic, first) => {
                let timestamps = rows::timestamps::decode(bytes).map_err(invalid_row)?;
                let topic = self.topics.get_mut(&topic).ok_or_else(|| LoadError::dangling(key))?;
                let block = topic.blocks.get_mut(&first).ok_or_else(|| LoadError::dangling(key))?;
                if block.set_timestamps(timestamps) { Ok(()) } else { Err(LoadError::contradiction(key)) }
            }
            RowKey::Superseded(topic, first) => {
                let since = rows::superseded::decode(bytes).map_err(invalid_row)?;
                let topic = self.topics.get_mut(&topic).filter(|topic| topic.blocks.contains_key(&first));
                let topic = topic.ok_or_else(|| LoadError::dangling(key))?;
                if topic.superseded.insert(first, since) {
                    Ok(())
                } else {
                    Err(LoadError::contradiction(key))
                }
            }
            _ => Ok(()),
        }
    }

    /// Loads a block. A restore may supply the blocks of a topic in any order.
    pub(crate) fn load_block(
        &mut self,
        key: RowKey,
        (topic, first): (TopicId, u64),
        block: Block,
    ) -> Result<(), LoadError> {
        let topic = self.topics.get_mut(&topic).ok_or_else(|| LoadError::dangling(key))?;
        let previous_end =
            topic.blocks.range(..=first).next_back().map_or(0, |(first, b)| first + u64::from(b.count));
        let next_start = topic.blocks.range(first..).next().map_or(topic.next_offset, |(first, _)| *first);
        let end = first.checked_add(u64::from(block.count)).filter(|end| *end <= next_start);
        let is_duplicate = topic.blocks.contains_key(&first);
        if is_duplicate || first < previous_end || end.is_none() || block.bytes_before > topic.appended_bytes
        {
            return Err(LoadError::contradiction(key));
        }
        topic.bytes += u64::from(block.bytes);
        topic.messages += u64::from(block.count);
        if block.unsettled == 0 {
            topic.settled_blocks.insert(first);
        }
        *self.blocks_per_entry.entry(block.index).or_default() += 1;
        topic.blocks.insert(first, block);
        Ok(())
    }

    fn load_index_page(&mut self, key: RowKey, bytes: &[u8]) -> Result<(), LoadError> {
        let invalid_row = |source| LoadError::value(key, source);
        let (RowKey::KeyIndex(id, page) | RowKey::MessageIds(id, page)) = key else { return Ok(()) };
        let topic = self.topics.get_mut(&id).ok_or_else(|| LoadError::dangling(key))?;
        let is_valid = match key {
            RowKey::KeyIndex(..) => {
                topic.load_key_index_page(page, rows::key_index::decode(bytes).map_err(invalid_row)?)
            }
            _ => topic.message_ids.load(page, rows::message_ids::decode(bytes).map_err(invalid_row)?),
        };
        if is_valid { Ok(()) } else { Err(LoadError::contradiction(key)) }
    }

    fn load_message_page(
        &mut self,
        key: RowKey,
        id: SubscriptionId,
        page: u64,
        bytes: &[u8],
    ) -> Result<(), LoadError> {
        let page_start = page.checked_mul(POSITIONS_PER_PAGE).ok_or_else(|| LoadError::contradiction(key))?;
        let page = rows::message_page::decode(bytes).map_err(|source| LoadError::value(key, source))?;
        let subscription = self.subscriptions.get_mut(&id).ok_or_else(|| LoadError::dangling(key))?;
        let fits = |subscription: &Subscription, position: u64, offset: u64, count: u64| {
            position.checked_add(count).is_some_and(|end| end <= subscription.next_position)
                && offset.checked_add(count).is_some()
                && count > 0
        };
        for (index_in_page, run) in page.ready {
            let position = page_start.saturating_add(u64::from(index_in_page));
            let exists = subscription.ready.contains_key(&position);
            if exists || !fits(subscription, position, run.offset, run.count) {
                return Err(LoadError::contradiction(key));
            }
            subscription.counters.ready = subscription.counters.ready.saturating_add(run.count);
            subscription.insert_run(position, run);
        }
        for (index_in_page, lease) in page.leases {
            let position = page_start.saturating_add(u64::from(index_in_page));
            let exists = subscription.leases.contains_key(&position);
            if exists || !fits(subscription, position, lease.offset, lease.count) {
                return Err(LoadError::contradiction(key));
            }
            subscription.counters.leased = subscription.counters.leased.saturating_add(lease.count);
            subscription.insert_lease(position, lease);
        }
        for (index_in_page, delayed) in page.delayed {
            let position = page_start.saturating_add(u64::from(index_in_page));
            let exists = subscription.delayed.contains_key(&position);
            if exists || !fits(subscription, position, delayed.run.offset, delayed.run.count) {
                return Err(LoadError::contradiction(key));
            }
            subscription.counters.delayed = subscription.counters.delayed.saturating_add(delayed.run.count);
            subscription.insert_delayed(position, delayed);
        }
        Ok(())
    }

    fn load_dead_letters(
        &mut self,
        key: RowKey,
        (id, page): (SubscriptionId, u64),
        bytes: &[u8],
    ) -> Result<(), LoadError> {
        let page_start = page.checked_mul(NUMBERS_PER_PAGE).ok_or_else(|| LoadError::contradiction(key))?;
        let page = rows::dead_letters::decode(bytes).map_err(|source| LoadError::value(key, source))?;
        let subscription = self.subscriptions.get_mut(&id).ok_or_else(|| LoadError::dangling(key))?;
        for (index_in_page, dead_run) in page {
            let (number, count) = (page_start.saturating_add(u64::from(index_in_page)), dead_run.run.count);
            let is_free = subscription
                .dead_letters
                .next_in(number, number.saturating_add(count.saturating_sub(1)))
                .is_none();
            let end = number.checked_add(count).filter(|end| *end <= subscription.dead_letters.next_number);
            if !is_free || end.is_none() || dead_run.run.offset.checked_add(count).is_none() || count == 0 {
                return Err(LoadError::contradiction(key));
            }
            subscription.counters.dead = subscription.counters.dead.saturating_add(count);
            subscription.dead_letters.insert(number, dead_run);
        }
        Ok(())
    }

    /// Validates the loaded rows and rebuilds the derived state that depends on several kinds of rows. `is_open` tells
    /// whether a session is open.
    pub(crate) fn finish_loading(&mut self, is_open: impl Fn(SessionId) -> bool) -> Result<(), LoadError> {
        if self.is_closed() && !(self.topics.is_empty() && self.subscriptions.is_empty()) {
            return Err(LoadError::contradiction(RowKey::ShardStatus));
        }
        let incomplete = self.topics.values().find(|topic| !topic.message_ids.is_complete());
        if let Some(topic) = incomplete {
            return Err(LoadError::contradiction(RowKey::Topic(topic.id)));
        }
        self.link_bindings()?;
        self.check_forwarding_targets()?;
        for subscription in self.subscriptions.values_mut() {
            if !subscription.deleting {
                self.backlog_limits.add(&subscription.config);
            }
            if !subscription.counters.is_conserved() {
                return Err(LoadError::contradiction(RowKey::Subscription(subscription.id)));
            }
            if subscription.missing_dead_letter_topic(&self.topic_names).is_some() {
                return Err(LoadError::dangling(RowKey::Subscription(subscription.id)));
            }
            for (position, lease) in &subscription.leases {
                match self.consumers.get_mut(&lease.consumer) {
                    Some(holder) if holder.subscription == subscription.id => {
                        holder.outstanding = holder.outstanding.saturating_add(lease.count);
                        holder.lease_starts.insert(*position);
                    }
                    _ if subscription.deleting => {}
                    _ => return Err(LoadError::dangling(subscription.page_key(*position))),
                }
            }
        }
        self.link_identities()?;
        for consumer in self.consumers.values() {
            if !is_open(consumer.id.session) {
                self.ending_sessions.insert(consumer.id.session);
                continue;
            }
            if let Some(subscription) = self.subscriptions.get_mut(&consumer.subscription) {
                subscription.add_consumer(consumer);
            }
        }
        self.compaction = self.rebuild_compaction_index();
        self.schedule_all();
        Ok(())
    }

    /// Records in each subscription which topics are bound to it, and by how many bindings.
    fn link_bindings(&mut self) -> Result<(), LoadError> {
        for topic in self.topics.values() {
            if let Some(id) = topic.missing_cursor() {
                return Err(LoadError::dangling(RowKey::Backfill(topic.id, id)));
            }
            for (id, filters) in &topic.bindings {
                let subscription = self.subscriptions.get_mut(id);
                let subscription =
                    subscription.ok_or_else(|| LoadError::dangling(RowKey::Topic(topic.id)))?;
                subscription.topics.insert(topic.id);
                subscription.binding_count += u32::try_from(filters.len()).unwrap_or(u32::MAX);
            }
        }
        Ok(())
    }

    /// Checks that no topic forwards in a loop or to a topic that does not exist.
    fn check_forwarding_targets(&self) -> Result<(), LoadError> {
        let invalid_topic = self.missing_alternate().or_else(|| self.find_invalid_forwarding());
        invalid_topic.map_or(Ok(()), |topic| Err(LoadError::contradiction(RowKey::Topic(topic))))
    }

    /// Rebuilds each subscription's index of consumers by identity token.
    fn link_identities(&mut self) -> Result<(), LoadError> {
        for consumer in self.consumers.values() {
            let subscription = self.subscriptions.get_mut(&consumer.subscription);
            let (Some(subscription), Some(identity)) = (subscription, consumer.identity) else { continue };
            if subscription.identities.insert(identity.token, consumer.id).is_some() {
                return Err(LoadError::contradiction(consumer.row_key()));
            }
        }
        Ok(())
    }

    fn schedule_all(&mut self) {
        let subscriptions: Vec<SubscriptionId> = self.subscriptions.keys().copied().collect();
        subscriptions.into_iter().for_each(|id| self.schedule_subscription(id));
        let topics: Vec<TopicId> = self.topics.keys().copied().collect();
        topics.into_iter().for_each(|id| self.schedule_topic(id));
        let sessions: Vec<SessionId> = self.ending_sessions.iter().copied().collect();
        sessions.into_iter().for_each(|id| self.schedule(TimerTask::RequeueSessionLeases(id)));
        let backfills =
            self.topics.values().flat_map(|t| t.backfills.keys().map(|s| TimerTask::Backfill(t.id, *s)));
        backfills.collect::<Vec<_>>().into_iter().for_each(|task| self.schedule(task));
    }
}
