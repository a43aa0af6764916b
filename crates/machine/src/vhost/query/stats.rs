//! Statistics of a virtual host for monitoring. They are cheap to compute even for a large virtual host, and their size is
//! bounded.

use crate::message::cause::Removals;
use crate::vhost::{Queue, QueueActivity, QueueLength, QueueStats, Topic, VhostState};
use quorate_topology::{STANDARD_EXCHANGES, is_standard_exchange};
use quorate_types::{QueueName, TopicName};

/// Point-in-time statistics of a virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VhostStats {
    /// The oldest topics, up to the requested number.
    pub topics: Vec<TopicStats>,
    /// Total number of topics. A standard exchange counts from its first message.
    pub topics_total: usize,
    /// Total number of queues.
    pub queues_total: usize,
    /// Number of unsettled messages in all queues.
    pub unsettled: u64,
    /// The copies of messages that have ended, by cause.
    pub removals: Removals,
    /// Number of queues whose counters do not add up, or that withhold messages. Anything but 0 indicates a bug.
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

/// Every virtual host has the standard exchanges. Unused ones would take the places of other topics in the metrics.
fn is_reported(topic: &Topic) -> bool {
    topic.published() > 0 || !is_standard_exchange(topic.name().as_str())
}

impl VhostState {
    /// Returns the virtual host's statistics, with details for at most `topics_max` topics.
    pub fn stats(&self, topics_max: usize) -> VhostStats {
        let standard = STANDARD_EXCHANGES.iter().filter_map(|(name, _)| self.find_topic(name));
        let unused = standard.filter(|topic| !is_reported(topic));

        let mut stats = VhostStats {
            topics: self.oldest_topic_stats(topics_max),
            topics_total: self.topic_names.len() - unused.count(),
            queues_total: self.queue_names.len(),
            live_blocks: self.entries.len(),
            removals: self.removals,
            compactable_bytes: self.compactable_bytes(),
            ..VhostStats::default()
        };
        for queue in self.live_queues() {
            stats.consumers += queue.consumer_count();
            stats.unsettled += queue.backlog();
            stats.violations += usize::from(queue.shows_violation());
        }
        stats
    }

    /// Statistics of every queue, in order of creation.
    pub fn all_queue_stats(&self) -> impl Iterator<Item = QueueStats> {
        self.live_queues().map(|queue| self.stats_of(queue))
    }

    /// Statistics of the oldest topics, at most `max` of them.
    pub fn oldest_topic_stats(&self, max: usize) -> Vec<TopicStats> {
        self.live_topics().filter(|topic| is_reported(topic)).take(max).map(Topic::stats).collect()
    }

    /// Statistics of one topic. It takes no time for the topic's bindings.
    pub fn topic_stats(&self, name: &str) -> Option<TopicStats> {
        self.find_topic(name).map(Topic::stats)
    }

    /// The sum of [`TopicStats::published`] over all topics that are not deleted.
    pub fn published(&self) -> u64 {
        self.live_topics().map(|topic| topic.published()).sum()
    }

    /// Statistics of one queue.
    pub fn queue_stats(&self, name: &str) -> Option<QueueStats> {
        self.find_queue(name).map(|queue| self.stats_of(queue))
    }

    /// The events of a queue in the last minute.
    pub fn queue_activity(&self, name: &str) -> Option<&QueueActivity> {
        self.find_queue(name).map(Queue::activity)
    }

    /// The lengths of all queues except the internal ones, in order of creation.
    pub fn queue_lengths(&self, needs_ages: bool) -> impl Iterator<Item = (&QueueName, QueueLength)> {
        let declared = self.live_queues().filter(|queue| !queue.config().queue_type.is_internal());

        declared.map(move |queue| (queue.name(), queue.length(needs_ages, &self.topics)))
    }

    /// Number of queues that were ever created, including internal ones.
    pub fn queues_created(&self) -> u64 {
        self.last_queue_id
    }

    /// Number of queues that were ever deleted, including internal ones.
    pub fn queues_deleted(&self) -> u64 {
        self.last_queue_id.saturating_sub(self.queue_names.len() as u64)
    }

    pub(super) fn stats_of(&self, queue: &Queue) -> QueueStats {
        queue.stats(
            self.health_of(queue),
            queue.view_dead_letters(&self.queues),
            &self.topics,
            &self.consumers,
        )
    }
}
