//! Changes of a topic's bindings. Nothing else changes them, so that the index of subjects always agrees with them.

use super::subject_index::Target;
use super::{Binding, Topic};
use quorate_types::{Filter, Selector, SubscriptionId, TopicId};
use std::collections::BTreeMap;

impl Topic {
    /// Binds a subscription by a selector, or replaces the binding if the selector is bound already.
    pub(crate) fn bind(&mut self, subscription: SubscriptionId, selector: Selector, binding: Binding) {
        let (filter, target) = (selector.filter.clone(), target(subscription, &selector));
        let former = self.bindings.entry(subscription).or_default().insert(selector, binding);
        if former.is_none() {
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

    /// Takes all bindings to a subscription away.
    pub(crate) fn unbind_all(&mut self, subscription: SubscriptionId) -> BTreeMap<Selector, Binding> {
        let selectors = self.bindings.remove(&subscription).unwrap_or_default();
        for selector in selectors.keys() {
            self.index.remove(&selector.filter, target(subscription, selector));
        }
        selectors
    }

    /// Passes messages on to another topic by a filter. `number`: of the binding's row.
    pub(crate) fn bind_topic(&mut self, to: TopicId, filter: Filter, number: u64) {
        self.index.insert(&filter, Target::Topic(to));
        if self.onward.entry(to).or_default().insert(filter.clone(), number).is_some() {
            self.index.remove(&filter, Target::Topic(to));
        }
    }

    /// Answers the number of the binding's row.
    pub(crate) fn unbind_topic(&mut self, to: TopicId, filter: &Filter) -> Option<u64> {
        let filters = self.onward.get_mut(&to)?;
        let number = filters.remove(filter)?;
        if filters.is_empty() {
            self.onward.remove(&to);
        }
        self.index.remove(filter, Target::Topic(to));
        Some(number)
    }

    /// Passes nothing on to another topic any more. Answers what was bound.
    pub(crate) fn unbind_topic_wholly(&mut self, to: TopicId) -> BTreeMap<Filter, u64> {
        let filters = self.onward.remove(&to).unwrap_or_default();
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
