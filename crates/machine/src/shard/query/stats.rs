//! Statistics of a shard for monitoring. They are cheap to compute even for a large shard, and their size is bounded.

use crate::message::counters::MessageCounters;
use crate::shard::{DeadLettersView, Pause, Shard, Subscription, Topic};
use quorate_types::{Millis, SubscriptionName, TopicName};

/// Point-in-time statistics of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// The oldest topics, up to the requested number.
    pub topics: Vec<TopicStats>,
    /// Total number of topics.
    pub topics_total: usize,
    /// Total number of subscriptions.
    pub subscriptions_total: usize,
    /// Number of unsettled messages in all subscriptions.
    pub unsettled: u64,
    /// Number of subscriptions whose counters do not add up. Anything but 0 indicates a bug.
    pub violations: usize,
    /// Number of consumers on all nodes, including consumers of ended sessions that have not been removed yet.
    pub consumers: usize,
    /// Number of log entries whose payloads are still needed.
    pub live_blocks: usize,
    /// Bytes that compaction by key would free.
    pub compactable_bytes: u64,
}

/// Statistics of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicStats {
    /// The topic's name.
    pub name: TopicName,
    /// Total number of messages that the topic ever received: published, forwarded or dead-lettered.
    pub published: u64,
    /// Number of messages in retained blocks.
    pub messages: u64,
    /// Bytes in retained blocks.
    pub bytes: u64,
    /// See [`crate::TopicView::unrouted`].
    pub unrouted: u64,
    /// For a compacted topic: the number of keys, and the approximate bytes of their newest messages.
    pub compacted: Option<(u64, u64)>,
    /// Number of message IDs remembered for deduplication.
    pub message_ids: u64,
}

/// Statistics of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionStats {
    /// The subscription's name.
    pub name: SubscriptionName,
    /// Number of attached consumers.
    pub consumers: usize,
    /// Message counts by state and outcome.
    pub counters: MessageCounters,
    /// Bytes of all unsettled messages, if the backlog has a byte limit.
    pub backlog_bytes: Option<u64>,
    /// See [`crate::SubscriptionView::oldest_due`].
    pub oldest_due: Option<Millis>,
    /// See [`crate::SubscriptionView::holds_dead_letters`].
    pub holds_dead_letters: bool,
    /// Number of messages that the consumers can hold together. Consumers on standby do not count.
    pub credit: u64,
    /// Set while deliveries are paused.
    pub pause: Option<Pause>,
    /// The dead letters retained in the subscription.
    pub dead_letters: DeadLettersView,
}

impl Shard {
    /// Returns the shard's statistics, with details for at most `topics_max` topics.
    pub fn stats(&self, topics_max: usize) -> ShardStats {
        let mut stats = ShardStats {
            topics: self.oldest_topic_stats(topics_max),
            topics_total: self.topic_names.len(),
            subscriptions_total: self.subscription_names.len(),
            live_blocks: self.entries.len(),
            compactable_bytes: self.compactable_bytes(),
            ..ShardStats::default()
        };
        for subscription in self.live_subscriptions() {
            stats.consumers += subscription.consumers.len();
            stats.unsettled += subscription.backlog();
            stats.violations += usize::from(!subscription.counters.is_conserved());
        }
        stats
    }

    /// Statistics of every subscription, in order of creation.
    pub fn all_subscription_stats(&self) -> impl Iterator<Item = SubscriptionStats> {
        self.live_subscriptions().map(|subscription| self.stats_of(subscription))
    }

    /// Statistics of the oldest topics, at most `max` of them.
    pub fn oldest_topic_stats(&self, max: usize) -> Vec<TopicStats> {
        self.live_topics().take(max).map(topic_stats).collect()
    }

    /// The sum of [`TopicStats::published`] over all topics that are not deleted.
    pub fn published(&self) -> u64 {
        self.live_topics().map(|topic| topic.next_offset).sum()
    }

    /// Statistics of one subscription.
    pub fn subscription_stats(&self, name: &SubscriptionName) -> Option<SubscriptionStats> {
        self.find_subscription(name.as_str()).map(|subscription| self.stats_of(subscription))
    }

    fn stats_of(&self, subscription: &Subscription) -> SubscriptionStats {
        SubscriptionStats {
            name: subscription.name.clone(),
            consumers: subscription.consumers.len(),
            counters: subscription.counters,
            backlog_bytes: subscription.tracks_bytes().then_some(subscription.backlog_bytes()),
            oldest_due: self.oldest_due(subscription),
            holds_dead_letters: self.holds_dead_letters(subscription),
            credit: self.total_credit(subscription),
            pause: subscription.pause.clone(),
            dead_letters: subscription.view_dead_letters(),
        }
    }
}

fn topic_stats(topic: &Topic) -> TopicStats {
    TopicStats {
        name: topic.name.clone(),
        published: topic.next_offset,
        messages: topic.messages(),
        bytes: topic.bytes(),
        unrouted: topic.unrouted,
        compacted: topic.config.compacted.then(|| (topic.key_index.count(), topic.newest_bytes())),
        message_ids: topic.message_ids.count(),
    }
}
