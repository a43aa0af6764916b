//! Adding and removing a topic's *bindings*, which send matching messages to a subscription or to another topic.
//!
//! Only this module adds and removes bindings, so that the topic's index stays consistent with the
//! bindings. A binding's [`Selector`] is its subject filter plus an optional condition on headers.

use crate::rows::topic::BindingRow;
use crate::shard::routing::subject_index::Target;
use crate::shard::{Binding, RemovedBinding, Topic};
use quorate_types::{Selector, SubscriptionId, TopicId};
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

impl Topic {
    /// Binds a subscription by a selector, or replaces the binding if the selector is bound already.
    pub(crate) fn bind(&mut self, subscription: SubscriptionId, selector: Selector, binding: Binding) {
        if self.bindings.entry(subscription).or_default().insert(selector.clone(), binding).is_none() {
            self.index.insert(&selector, Target::Subscription(subscription));
        }
    }

    pub(crate) fn unbind(&mut self, subscription: SubscriptionId, selector: &Selector) -> Option<Binding> {
        let selectors = self.bindings.get_mut(&subscription)?;
        let binding = selectors.remove(selector)?;
        if selectors.is_empty() {
            self.bindings.remove(&subscription);
        }
        self.index.remove(selector, Target::Subscription(subscription));
        Some(binding)
    }

    /// Removes and returns all bindings to a subscription.
    pub(crate) fn unbind_all(&mut self, subscription: SubscriptionId) -> BTreeMap<Selector, Binding> {
        let selectors = self.bindings.remove(&subscription).unwrap_or_default();
        for selector in selectors.keys() {
            self.index.remove(selector, Target::Subscription(subscription));
        }
        selectors
    }

    /// The selectors of a subscription's current and removed bindings, each with the offsets that it selects.
    pub(crate) fn selections(
        &self,
        subscription: SubscriptionId,
    ) -> impl Iterator<Item = (&Selector, Range<u64>)> + Clone {
        let current = self.bindings.get(&subscription).into_iter().flatten();
        let current = current.map(|(selector, binding)| (selector, binding.from..u64::MAX));

        let removed = self.removed_bindings.range(binding_keys(subscription));
        current.chain(removed.map(|(_, binding)| (&binding.selector, binding.offsets.clone())))
    }

    /// The removed bindings of a subscription, with their numbers.
    pub(crate) fn removed_bindings_mut(
        &mut self,
        subscription: SubscriptionId,
    ) -> impl Iterator<Item = (u64, &mut RemovedBinding)> {
        let bindings = self.removed_bindings.range_mut(binding_keys(subscription));
        bindings.map(|((_, number), binding)| (*number, binding))
    }

    /// Forgets the removed bindings of a subscription that select nothing from `offset` on, and returns their numbers.
    pub(crate) fn forget_removed_bindings(&mut self, subscription: SubscriptionId, offset: u64) -> Vec<u64> {
        let keys = binding_keys(subscription);
        let passed = self.removed_bindings.extract_if(keys, |_, binding| binding.offsets.end <= offset);
        passed.map(|((_, number), _)| number).collect()
    }

    /// The row of a current or removed binding.
    pub(crate) fn binding_row(&self, subscription: SubscriptionId, number: u64) -> Option<BindingRow> {
        if let Some(RemovedBinding { selector, offsets }) = self.removed_bindings.get(&(subscription, number))
        {
            return Some(BindingRow {
                selector: selector.clone(),
                from: offsets.start,
                until: Some(offsets.end),
            });
        }

        let mut bindings = self.bindings.get(&subscription)?.iter();
        let (selector, binding) = bindings.find(|(_, binding)| binding.number == number)?;
        Some(BindingRow { selector: selector.clone(), from: binding.from, until: None })
    }

    /// Loads the row of a binding. Returns `false` if the row contradicts the topic.
    pub(crate) fn load_binding(
        &mut self,
        subscription: SubscriptionId,
        number: u64,
        row: BindingRow,
    ) -> bool {
        let BindingRow { selector, from, until } = row;

        match until {
            Some(until) if until <= self.next_offset => {
                let binding = RemovedBinding { selector, offsets: from..until };
                self.removed_bindings.insert((subscription, number), binding);
            }
            None if !self.is_deleted => self.bind(subscription, selector, Binding { number, from }),
            _ => return false,
        }
        true
    }

    /// Forwards messages that match the selector to another topic. `number` identifies the binding's row.
    pub(crate) fn bind_topic(&mut self, to: TopicId, selector: Selector, number: u64) {
        if self.topic_bindings.entry(to).or_default().insert(selector.clone(), number).is_none() {
            self.index.insert(&selector, Target::Topic(to));
        }
    }

    /// Removes a binding to another topic and returns its row number.
    pub(crate) fn unbind_topic(&mut self, to: TopicId, selector: &Selector) -> Option<u64> {
        let selectors = self.topic_bindings.get_mut(&to)?;
        let number = selectors.remove(selector)?;
        if selectors.is_empty() {
            self.topic_bindings.remove(&to);
        }
        self.index.remove(selector, Target::Topic(to));
        Some(number)
    }

    /// Removes and returns all bindings to another topic.
    pub(crate) fn unbind_topic_all(&mut self, to: TopicId) -> BTreeMap<Selector, u64> {
        let selectors = self.topic_bindings.remove(&to).unwrap_or_default();
        for selector in selectors.keys() {
            self.index.remove(selector, Target::Topic(to));
        }
        selectors
    }
}

fn binding_keys(subscription: SubscriptionId) -> RangeInclusive<(SubscriptionId, u64)> {
    (subscription, 0)..=(subscription, u64::MAX)
}
