//! Adding and removing a topic's *bindings*, which send matching messages to a subscription or to another topic.
//!
//! Only this module adds and removes bindings, so that the topic's index of subject filters stays consistent with the
//! bindings. A binding's [`Selector`] is its subject filter plus an optional condition on headers.

use crate::shard::routing::subject_index::Target;
use crate::shard::{Binding, Topic};
use quorate_types::{Filter, Selector, SubscriptionId, TopicId};
use std::collections::BTreeMap;

impl Topic {
    /// Binds a subscription by a selector, or replaces the binding if the selector is bound already.
    pub(crate) fn bind(&mut self, subscription: SubscriptionId, selector: Selector, binding: Binding) {
        let (filter, target) = (selector.filter.clone(), target(subscription, &selector));
        let previous = self.bindings.entry(subscription).or_default().insert(selector, binding);
        if previous.is_none() {
            self.index.insert(&filter, target);
        }
    }

    pub(crate) fn unbind(&mut self, subscription: SubscriptionId, selector: &Selector) -> Option<Binding> {
        let selectors = self.bindings.get_mut(&subscription)?;
        let binding = selectors.remove(selector)?;
        if selectors.is_empty() {
            self.bindings.remove(&subscription);
        }
        self.index.remove(&selector.filter, target(subscription, selector));
        Some(binding)
    }

    /// Removes and returns all bindings to a subscription.
    pub(crate) fn unbind_all(&mut self, subscription: SubscriptionId) -> BTreeMap<Selector, Binding> {
        let selectors = self.bindings.remove(&subscription).unwrap_or_default();
        for selector in selectors.keys() {
            self.index.remove(&selector.filter, target(subscription, selector));
        }
        selectors
    }

    /// Forwards messages that match the filter to another topic. `number` identifies the binding's row.
    pub(crate) fn bind_topic(&mut self, to: TopicId, filter: Filter, number: u64) {
        self.index.insert(&filter, Target::Topic(to));
        // If the binding already existed, undo the second insertion into the index.
        if self.topic_bindings.entry(to).or_default().insert(filter.clone(), number).is_some() {
            self.index.remove(&filter, Target::Topic(to));
        }
    }

    /// Removes a binding to another topic and returns its row number.
    pub(crate) fn unbind_topic(&mut self, to: TopicId, filter: &Filter) -> Option<u64> {
        let filters = self.topic_bindings.get_mut(&to)?;
        let number = filters.remove(filter)?;
        if filters.is_empty() {
            self.topic_bindings.remove(&to);
        }
        self.index.remove(filter, Target::Topic(to));
        Some(number)
    }

    /// Removes and returns all bindings to another topic.
    pub(crate) fn unbind_topic_all(&mut self, to: TopicId) -> BTreeMap<Filter, u64> {
        let filters = self.topic_bindings.remove(&to).unwrap_or_default();
        for filter in filters.keys() {
            self.index.remove(filter, Target::Topic(to));
        }
        filters
    }
}

fn target(subscription: SubscriptionId, selector: &Selector) -> Target {
    match selector.headers {
        None => Target::Subscription(subscription),
        Some(_) => Target::Candidate(subscription),
    }
}
