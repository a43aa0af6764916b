//! A cheap look at one subscription, for requests that need only its settings and two counts.

use crate::TopicConfig;
use crate::config::SubscriptionConfig;
use crate::shard::Shard;
use crate::shard::{Subscription, Topic};
use quorate_types::{Limits, SessionId, SubscriptionId, SubscriptionName};

/// The settings of a subscription, and how much it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubscriptionState<'a> {
    /// The subscription's ID.
    pub id: SubscriptionId,
    /// The subscription's settings.
    pub config: &'a SubscriptionConfig,
    /// Number of ready messages that no unfinished purge covers.
    pub ready: u64,
    /// Number of attached consumers that are not passive.
    pub consumers: u32,
}

impl Shard {
    /// Looks up a subscription by name. Unlike [`Self::subscription`], this allocates nothing and visits no bindings.
    pub fn subscription_state(&self, name: &str) -> Option<SubscriptionState<'_>> {
        let subscription = self.find_subscription(name)?;

        Some(SubscriptionState {
            id: subscription.id,
            config: &subscription.config,
            ready: subscription.ready_after_purge(),
            consumers: u32::try_from(subscription.consumers.len()).unwrap_or(u32::MAX),
        })
    }

    /// The node sessions of a subscription's consumers that are not passive, without duplicates.
    pub fn sessions_of_consumers(&self, name: &str) -> Vec<SessionId> {
        let consumers =
            self.find_subscription(name).into_iter().flat_map(|subscription| &subscription.consumers);
        let mut sessions: Vec<SessionId> = consumers.map(|consumer| consumer.session).collect();

        sessions.dedup();
        sessions
    }

    /// The subscriptions whose deletion would leave a topic unused, and so delete it. Empty if the topic would stay.
    ///
    /// The search stops after `bindings_max` bindings, so the result can be a sample.
    pub fn subscriptions_that_keep(&self, topic: &str, bindings_max: usize) -> Vec<&SubscriptionName> {
        let mut topics = Vec::from_iter(self.find_topic(topic));
        let mut names = Vec::new();
        let mut remaining = bindings_max;

        while let Some(topic) = topics.pop() {
            if !topic.config.delete_when_unused {
                return Vec::new();
            }

            let bound = topic.bindings.keys().take(remaining);
            remaining -= bound.len();
            names.extend(bound.filter_map(|id| Some(&self.subscriptions.get(id)?.name)));

            let targets = topic.topic_bindings.keys().take(remaining);
            remaining -= targets.len();
            topics.extend(targets.filter_map(|id| self.topics.get(id)));
        }
        names
    }

    /// The settings of a subscription, even if it was deleted and only its dead letters remain.
    pub fn subscription_config(&self, id: SubscriptionId) -> Option<&SubscriptionConfig> {
        self.subscriptions.get(&id).map(|subscription| &subscription.config)
    }

    /// The settings of a subscription before its policies are applied.
    pub fn declared_subscription_config(&self, name: &str) -> Option<&SubscriptionConfig> {
        self.find_subscription(name).map(Subscription::declared)
    }

    /// The settings of a topic before its policies are applied.
    pub fn declared_topic_config(&self, name: &str) -> Option<&TopicConfig> {
        self.find_topic(name).map(Topic::declared)
    }

    /// Whether a key-shared subscription has ready messages for which its key window has no room.
    pub fn is_key_window_full(&self, name: &str, limits: &Limits) -> bool {
        self.find_subscription(name).is_some_and(|subscription| subscription.is_key_window_full(limits))
    }
}
