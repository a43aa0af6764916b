//! Adding and removing a topic's *bindings*, which send matching messages to a queue or to another topic.
//!
//! Only this module adds and removes bindings, so that the topic's indexes stay consistent with the
//! bindings. A binding's [`Selector`] is its routing key filter plus an optional condition on headers.

use crate::rows::topic::BindingRow;
use crate::vhost::routing::routing_key_index::Target;
use crate::vhost::{Binding, RemovedBinding, Topic};
use quorate_types::{QueueId, Selector, TopicId};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

impl Topic {
    /// Binds a queue by a selector, or replaces the binding if the selector is bound already.
    pub(crate) fn bind(&mut self, queue: QueueId, selector: Selector, binding: Binding) {
        self.unbind(queue, &selector);

        let selector = self.add_to_indexes(Target::Queue(queue), binding.number, selector);
        self.bindings.entry(queue).or_default().insert(selector, binding);
    }

    pub(crate) fn unbind(&mut self, queue: QueueId, selector: &Selector) -> Option<Binding> {
        let selectors = self.bindings.get_mut(&queue)?;
        let binding = selectors.remove(selector)?;
        if selectors.is_empty() {
            self.bindings.remove(&queue);
        }

        self.remove_from_indexes(Target::Queue(queue), binding.number, selector);
        Some(binding)
    }

    /// Removes and returns all bindings to a queue.
    pub(crate) fn unbind_all(&mut self, queue: QueueId) -> Vec<(Selector, Binding)> {
        let mut removed = Vec::new();

        for (selector, binding) in self.bindings.remove(&queue).unwrap_or_default() {
            self.remove_from_indexes(Target::Queue(queue), binding.number, &selector);
            removed.push((Arc::unwrap_or_clone(selector), binding));
        }
        removed
    }

    /// The selectors of a queue's current and removed bindings, each with the offsets that it selects.
    pub(crate) fn selections(&self, queue: QueueId) -> impl Iterator<Item = (&Selector, Range<u64>)> + Clone {
        let current = self.bindings.get(&queue).into_iter().flatten();
        let current = current.map(|(selector, binding)| (selector.as_ref(), binding.from..u64::MAX));

        let removed = self.removed_bindings.range(binding_keys(queue));
        current.chain(removed.map(|(_, binding)| (&binding.selector, binding.offsets.clone())))
    }

    /// The removed bindings of a queue, with their numbers.
    pub(crate) fn removed_bindings_mut(
        &mut self,
        queue: QueueId,
    ) -> impl Iterator<Item = (u64, &mut RemovedBinding)> {
        let bindings = self.removed_bindings.range_mut(binding_keys(queue));
        bindings.map(|((_, number), binding)| (*number, binding))
    }

    /// Forgets the removed bindings of a queue that select nothing from `offset` on, and returns their numbers.
    pub(crate) fn forget_removed_bindings(&mut self, queue: QueueId, offset: u64) -> Vec<u64> {
        let keys = binding_keys(queue);
        let passed = self.removed_bindings.extract_if(keys, |_, binding| binding.offsets.end <= offset);
        passed.map(|((_, number), _)| number).collect()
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
    pub(crate) fn unbind_topic(&mut self, to: TopicId, selector: &Selector) -> Option<u64> {
        let selectors = self.topic_bindings.get_mut(&to)?;
        let number = selectors.remove(selector)?;
        if selectors.is_empty() {
            self.topic_bindings.remove(&to);
        }

        self.remove_from_indexes(Target::Topic(to), number, selector);
        Some(number)
    }

    /// Removes all bindings to another topic, and returns their row numbers.
    pub(crate) fn unbind_topic_all(&mut self, to: TopicId) -> Vec<u64> {
        let selectors = self.topic_bindings.remove(&to).unwrap_or_default();

        for (selector, number) in &selectors {
            self.remove_from_indexes(Target::Topic(to), *number, selector);
        }
        selectors.into_values().collect()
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
