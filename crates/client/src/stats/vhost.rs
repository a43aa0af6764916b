//! The statistics of a virtual host, summed over its shards.

use quorate_wire::v1;
use std::collections::BTreeMap;

/// The statistics of a virtual host, summed over the shards that have a leader.
#[derive(Debug, Default)]
pub struct VhostSample {
    /// Number of shards.
    pub shards: u32,
    /// If this is not 0, the other fields are incomplete.
    pub shards_without_leader: u32,
    /// Sums over all topics and queues. `behind` is the maximum over the shards.
    pub totals: v1::GroupTotals,
    /// The highest number of topics in one shard.
    pub topics_total: u64,
    /// The highest number of queues in one shard.
    pub queues_total: u64,
    /// Number of MQTT sessions, which do not count as queues.
    pub mqtt_sessions: u64,
    /// The tracked queues, furthest behind first.
    pub queues: Vec<v1::QueueStats>,
    /// The tracked topics, by name.
    pub topics: Vec<v1::TopicStats>,
}

impl VhostSample {
    /// `stats` is the report of the shard's leader, if it has one.
    pub(super) fn add_shard(&mut self, stats: Option<&v1::GroupStats>) {
        self.shards += 1;
        let Some(stats) = stats else {
            self.shards_without_leader += 1;
            return;
        };
        let totals = stats.totals.unwrap_or_default();
        self.totals.published += totals.published;
        self.totals.delivered += totals.delivered;
        self.totals.waiting += totals.waiting;
        self.totals.dead_letters += totals.dead_letters;
        // Queues and spread topics exist on all shards, so a sum would count them repeatedly. The maximum is a
        // lower bound.
        self.totals.behind = self.totals.behind.max(totals.behind);
        self.topics_total = self.topics_total.max(stats.topics_total);
        self.queues_total = self.queues_total.max(stats.queues_total);
        self.mqtt_sessions += stats.mqtt_sessions;
    }
}

/// The topics and queues that the shards of one virtual host have reported, by name.
#[derive(Default)]
pub(super) struct Reported {
    pub(super) queues: BTreeMap<String, Sum<v1::QueueStats>>,
    pub(super) topics: BTreeMap<String, Sum<v1::TopicStats>>,
}

/// Statistics that are summed over shards.
pub(super) struct Sum<T> {
    pub(super) stats: T,
    pub(super) shards: u32,
}

impl Reported {
    /// Moves the topics and queues out of the report of a shard's leader.
    pub(super) fn take_from(&mut self, shard: &mut v1::GroupStats) {
        for part in std::mem::take(&mut shard.queues) {
            add(&mut self.queues, part.name.clone(), part, add_queue);
        }
        for part in std::mem::take(&mut shard.topics) {
            add(&mut self.topics, part.name.clone(), part, add_topic);
        }
    }
}

fn add<T>(sums: &mut BTreeMap<String, Sum<T>>, name: String, part: T, add_part: fn(&mut T, T)) {
    if let Some(sum) = sums.get_mut(&name) {
        sum.shards += 1;
        add_part(&mut sum.stats, part);
    } else {
        sums.insert(name, Sum { stats: part, shards: 1 });
    }
}

fn add_queue(sum: &mut v1::QueueStats, part: v1::QueueStats) {
    sum.routed += part.routed;
    sum.acked += part.acked;
    sum.redelivered += part.redelivered;
    sum.ready += part.ready;
    sum.leased += part.leased;
    sum.delayed += part.delayed;
    sum.dead += part.dead;
    sum.credit += part.credit;
    sum.consumers = sum.consumers.max(part.consumers);
    sum.oldest_due_ms = sum.oldest_due_ms.into_iter().chain(part.oldest_due_ms).min();
    if let Some(health) = part.health {
        sum.health.get_or_insert_default().add_shard(health);
    }
    if let Some(activity) = part.activity {
        sum.activity.get_or_insert_default().add_shard(activity);
    }
    sum.pause = sum.pause.take().or(part.pause);
}

fn add_topic(sum: &mut v1::TopicStats, part: v1::TopicStats) {
    sum.published += part.published;
    sum.unrouted += part.unrouted;
    sum.messages += part.messages;
    sum.bytes += part.bytes;
}

/// Converts a queue from a list or a description to the form that samples use.
pub fn stats_of(queue: &v1::Queue) -> v1::QueueStats {
    let counters = queue.counters.unwrap_or_default();
    v1::QueueStats {
        name: queue.name.clone(),
        consumers: queue.consumers,
        routed: counters.routed,
        acked: counters.acked,
        redelivered: counters.redelivered,
        ready: counters.ready,
        leased: counters.leased,
        delayed: counters.delayed,
        dead: counters.dead,
        oldest_due_ms: queue.oldest_due_ms,
        health: queue.health,
        activity: queue.activity.clone(),
        credit: queue.credit,
        pause: queue.pause.clone(),
    }
}
