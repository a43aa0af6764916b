//! Adding and removing a topic's *bindings*, which send matching messages to a queue or to another topic.
//!
//! Only this module adds and removes bindings, so that the topic's indexes stay consistent with the
//! bindings. A binding's [`Selector`] is its routing key filter plus an optional condition on headers.

use crate::context::Context;
use crate::rows::RowKey;
use crate::rows::topic::BindingRow;
use crate::vhost::routing::routing_key_index::Target;
use crate::vhost::{Binding, Queue, RemovedBinding, STEPS_PER_BINDING, Topic};
use quorate_types::{QueueId, Selector, TopicId, simulation};
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

impl Topic {
    /// Whether the topic has a binding to this queue.
    pub(crate) fn is_bound_to(&self, queue: QueueId) -> bool {
        self.bindings.contains_key(&queue)
    }

    /// The selectors of the bindings to a queue.
    pub(crate) fn selectors_for(&self, queue: QueueId) -> impl Iterator<Item = &Selector> {
        self.bindings.get(&queue).into_iter().flat_map(|bound| bound.keys()).map(Arc::as_ref)
    }

    /// The selectors of the bindings to another topic.
    pub(crate) fn selectors_for_topic(&self, to: TopicId) -> impl Iterator<Item = &Selector> {
        self.topic_bindings.get(&to).into_iter().flat_map(|bound| bound.keys()).map(Arc::as_ref)
    }

    /// Whether the topic has a binding with this selector to a queue or to another topic.
    pub(crate) fn has_binding(&self, target: Target, selector: &Selector) -> bool {
        match target {
            Target::Queue(id) => self.bindings.get(&id).is_some_and(|bound| bound.contains_key(selector)),
            Target::Topic(id) => {
                self.topic_bindings.get(&id).is_some_and(|bound| bound.contains_key(selector))
            }
        }
    }

    /// The queues to which the topic has a binding, in order of creation.
    pub(crate) fn bound_queues(&self) -> impl ExactSizeIterator<Item = QueueId> {
        self.bindings.keys().copied()
    }

    /// The topics to which this one has a binding, in order of creation.
    pub(crate) fn bound_topics(&self) -> impl ExactSizeIterator<Item = TopicId> {
        self.topic_bindings.keys().copied()
    }

    /// Whether the topic has a binding to this other topic.
    pub(crate) fn is_bound_to_topic(&self, to: TopicId) -> bool {
        self.topic_bindings.contains_key(&to)
    }

    /// The topics that have a binding to this one, in order of creation.
    pub(crate) fn sources(&self) -> impl Iterator<Item = TopicId> {
        self.sources.iter().copied()
    }

    /// Whether another topic has a binding to this one.
    pub(crate) fn has_sources(&self) -> bool {
        !self.sources.is_empty()
    }

    /// The target, number and selector of every binding.
    pub(crate) fn numbered_selectors(&self) -> impl Iterator<Item = (Target, u64, &Selector)> {
        self.selectors_by_row.iter().map(|(&(target, number), selector)| (target, number, selector.as_ref()))
    }

    /// Binds a queue by a selector that does not bind it yet.
    pub(crate) fn add_binding(
        &mut self,
        queue: &mut Queue,
        selector: Selector,
        binding: Binding,
        ctx: &mut Context,
    ) {
        self.bind(queue.id(), selector, binding);
        queue.record_binding(self.id);

        ctx.touch(RowKey::Binding(self.id, queue.id(), binding.number));
        ctx.rerouted_topics.insert((self.id, Some(queue.id())));
    }

    /// Removes a binding to a queue. Returns whether it existed.
    pub(crate) fn remove_binding(
        &mut self,
        queue: &mut Queue,
        selector: &Selector,
        ctx: &mut Context,
    ) -> bool {
        let Some(binding) = self.unbind(queue.id(), selector) else { return false };

        self.end_binding(queue, selector.clone(), binding, ctx);
        true
    }

    /// Removes all bindings to a queue. Returns whether there were any.
    pub(crate) fn remove_bindings(&mut self, queue: &mut Queue, ctx: &mut Context) -> bool {
        let Some(bindings) = self.bindings.remove(&queue.id()) else { return false };
        ctx.count_steps(bindings.len() as u64 * STEPS_PER_BINDING);

        for (selector, binding) in bindings {
            self.remove_from_indexes(Target::Queue(queue.id()), binding.number, &selector);
            self.end_binding(queue, Arc::unwrap_or_clone(selector), binding, ctx);
        }
        true
    }

    /// Ends a binding that was just taken from the indexes. It is kept if the backfill still needs it.
    fn end_binding(&mut self, queue: &mut Queue, selector: Selector, binding: Binding, ctx: &mut Context) {
        let id = queue.id();
        let cursor = self.backfills.get(&id).map_or(self.next_offset, |backfill| backfill.cursor);
        let offsets = binding.from.max(cursor)..self.next_offset;

        if offsets.is_empty() || simulation::bug_enabled("a removed binding ends at once") {
            queue.forget_binding(ctx);
        } else {
            self.removed_bindings.insert((id, binding.number), RemovedBinding { selector, offsets });
        }
        ctx.touch(RowKey::Binding(self.id, id, binding.number));
        ctx.rerouted_topics.insert((self.id, Some(id)));
    }

    /// Adds a binding to another topic, which must then [record its source](Self::add_source).
    pub(crate) fn add_topic_binding(
        &mut self,
        to: TopicId,
        selector: Selector,
        number: u64,
        ctx: &mut Context,
    ) {
        self.bind_topic(to, selector, number);
        self.touch_topic_binding(to, number, ctx);
    }

    /// Removes a binding to another topic. Returns whether it existed.
    pub(crate) fn remove_topic_binding(
        &mut self,
        to: TopicId,
        selector: &Selector,
        ctx: &mut Context,
    ) -> bool {
        let Some(number) = self.unbind_topic(to, selector) else { return false };

        self.touch_topic_binding(to, number, ctx);
        true
    }

    /// Removes all bindings to another topic.
    pub(crate) fn remove_topic_bindings(&mut self, to: TopicId, ctx: &mut Context) {
        let selectors = self.topic_bindings.remove(&to).unwrap_or_default();
        ctx.count_steps(selectors.len() as u64 * STEPS_PER_BINDING);

        for (selector, number) in selectors {
            self.remove_from_indexes(Target::Topic(to), number, &selector);
            self.touch_topic_binding(to, number, ctx);
        }
    }

    fn touch_topic_binding(&self, to: TopicId, number: u64, ctx: &mut Context) {
        ctx.touch(RowKey::TopicBinding(self.id, to, number));
        ctx.rerouted_topics.insert((self.id, None));
    }

    /// Records that another topic has a binding to this one.
    pub(crate) fn add_source(&mut self, from: TopicId) {
        self.sources.insert(from);
    }

    /// Records that another topic no longer has a binding to this one.
    pub(crate) fn remove_source(&mut self, from: TopicId) {
        self.sources.remove(&from);
    }

    /// Binds a queue by a selector, or replaces the binding if the selector is bound already.
    pub(super) fn bind(&mut self, queue: QueueId, selector: Selector, binding: Binding) {
        self.unbind(queue, &selector);

        let selector = self.add_to_indexes(Target::Queue(queue), binding.number, selector);
        self.bindings.entry(queue).or_default().insert(selector, binding);
    }

    fn unbind(&mut self, queue: QueueId, selector: &Selector) -> Option<Binding> {
        let selectors = self.bindings.get_mut(&queue)?;
        let binding = selectors.remove(selector)?;
        if selectors.is_empty() {
            self.bindings.remove(&queue);
        }

        self.remove_from_indexes(Target::Queue(queue), binding.number, selector);
        Some(binding)
    }

    /// The selectors of a queue's current and removed bindings, each with the offsets that it selects.
    pub(crate) fn selections(&self, queue: QueueId) -> impl Iterator<Item = (&Selector, Range<u64>)> + Clone {
        let current = self.bindings.get(&queue).into_iter().flatten();
        let current = current.map(|(selector, binding)| (selector.as_ref(), binding.from..u64::MAX));

        let removed = self.removed_bindings.range(binding_keys(queue));
        current.chain(removed.map(|(_, binding)| (&binding.selector, binding.offsets.clone())))
    }

    /// Makes the bindings of a queue select from `from` on, even if they started later.
    pub(crate) fn move_binding_starts(&mut self, queue: QueueId, from: u64, ctx: &mut Context) {
        let bindings = self.bindings.get_mut(&queue).into_iter().flat_map(BTreeMap::values_mut);

        for binding in bindings.filter(|binding| binding.from != from) {
            ctx.spend();
            binding.from = from;
            ctx.touch(RowKey::Binding(self.id, queue, binding.number));
        }
    }

    /// Makes the removed bindings of a queue select nothing below `offset`.
    pub(super) fn limit_removed_bindings(&mut self, queue: QueueId, offset: u64, ctx: &mut Context) {
        for ((_, number), binding) in self.removed_bindings.range_mut(binding_keys(queue)) {
            binding.offsets.start = binding.offsets.start.max(offset);
            ctx.touch(RowKey::Binding(self.id, queue, *number));
        }
    }

    /// Forgets the removed bindings of a queue that select nothing from `offset` on.
    pub(super) fn forget_removed_bindings(&mut self, queue: &mut Queue, offset: u64, ctx: &mut Context) {
        let keys = binding_keys(queue.id());
        let passed = self.removed_bindings.extract_if(keys, |_, binding| binding.offsets.end <= offset);

        for ((id, number), _) in passed {
            queue.forget_binding(ctx);
            ctx.touch(RowKey::Binding(self.id, id, number));
        }
    }

    /// The row of a current or removed binding.
    pub(crate) fn binding_row(&self, queue: QueueId, number: u64) -> Option<BindingRow> {
        if let Some(RemovedBinding { selector, offsets }) = self.removed_bindings.get(&(queue, number)) {
            return Some(BindingRow {
                selector: selector.clone(),
                from: offsets.start,
                until: Some(offsets.end),
            });
        }

        let selector = self.selectors_by_row.get(&(Target::Queue(queue), number))?;
        let binding = self.bindings.get(&queue)?.get(selector)?;
        Some(BindingRow { selector: Selector::clone(selector), from: binding.from, until: None })
    }

    /// Loads the row of a binding. Returns `false` if the row contradicts the topic.
    pub(crate) fn load_binding(&mut self, queue: QueueId, number: u64, row: BindingRow) -> bool {
        let BindingRow { selector, from, until } = row;

        match until {
            Some(until) if until <= self.next_offset => {
                let binding = RemovedBinding { selector, offsets: from..until };
                self.removed_bindings.insert((queue, number), binding);
            }
            None if !self.is_deleted => self.bind(queue, selector, Binding { number, from }),
            _ => return false,
        }
        true
    }

    /// Forwards messages that match the selector to another topic. `number` identifies the binding's row.
    pub(crate) fn bind_topic(&mut self, to: TopicId, selector: Selector, number: u64) {
        self.unbind_topic(to, &selector);

        let selector = self.add_to_indexes(Target::Topic(to), number, selector);
        self.topic_bindings.entry(to).or_default().insert(selector, number);
    }

    /// Removes a binding to another topic and returns its row number.
    fn unbind_topic(&mut self, to: TopicId, selector: &Selector) -> Option<u64> {
        let selectors = self.topic_bindings.get_mut(&to)?;
        let number = selectors.remove(selector)?;
        if selectors.is_empty() {
            self.topic_bindings.remove(&to);
        }

        self.remove_from_indexes(Target::Topic(to), number, selector);
        Some(number)
    }

    /// The row of a binding to another topic.
    pub(crate) fn topic_binding_row(&self, to: TopicId, number: u64) -> Option<&Selector> {
        self.selectors_by_row.get(&(Target::Topic(to), number)).map(Arc::as_ref)
    }

    fn add_to_indexes(&mut self, target: Target, number: u64, selector: Selector) -> Arc<Selector> {
        let selector = Arc::new(selector);

        self.index.insert(&selector, target);
        self.selectors_by_row.insert((target, number), Arc::clone(&selector));
        selector
    }

    fn remove_from_indexes(&mut self, target: Target, number: u64, selector: &Selector) {
        self.index.remove(selector, target);
        self.selectors_by_row.remove(&(target, number));
    }
}

fn binding_keys(queue: QueueId) -> RangeInclusive<(QueueId, u64)> {
    (queue, 0)..=(queue, u64::MAX)
}
