//! Converts the statistics of this node to their protobuf form.

use super::reports::role;
use crate::observe::stats::{GroupStats, REPORTED_MAX};
use crate::rpc::millis;
use crate::rpc::node_status::NodeStatus;
use quorate_machine::{SubscriptionStats, TopicStats};
use quorate_wire::v1;

/// This node's statistics, with at most `limit` topics and as many subscriptions.
pub(crate) fn stats_to_proto(status: &NodeStatus, limit: u32) -> v1::NodeStats {
    let shown = usize::try_from(limit).ok().filter(|limit| (1..=REPORTED_MAX).contains(limit));
    let stats = status.stats(shown.unwrap_or(REPORTED_MAX));
    v1::NodeStats {
        node: stats.node,
        reachable: true,
        uptime_ms: millis(status.uptime()),
        clock_ms: status.wall_clock().get(),
        fsyncs: stats.storage.syncs,
        fsync_us: stats.storage.sync_us,
        memory_used_bytes: stats.memory.used_bytes,
        memory_limit_bytes: stats.memory.limit_bytes,
        memory_high: stats.memory_high,
        disk_free_bytes: stats.free_bytes,
        disk_low: stats.disk_low,
        pending_bytes: stats.pending_bytes,
        pending_bytes_max: stats.pending_bytes_max,
        log_bytes: stats.storage.log_bytes,
        log_live_bytes: stats.storage.live_bytes,
        groups: stats.groups.iter().map(group_to_proto).collect(),
        ..status.gateway.metrics().node_stats()
    }
}

fn group_to_proto(group: &GroupStats) -> v1::GroupStats {
    let (status, shard) = (&group.status, &group.shard);
    // Every replica has the same topics and subscriptions: only the leader reports them.
    let is_leader = group.is_leader();
    v1::GroupStats {
        group: group.id(),
        namespace: group.namespace.clone(),
        role: role(status.role).into(),
        term: status.leadership.term,
        commit_index: status.committed.map_or(0, |id| id.index),
        applied_index: status.applied.map_or(0, |id| id.index),
        pending_operations: group.pending_operations as u64,
        topics_total: shard.topics_total as u64,
        subscriptions_total: shard.subscriptions_total as u64,
        consumers: shard.consumers as u64,
        unsettled: shard.unsettled,
        topics: shard.topics.iter().filter(|_| is_leader).map(topic_to_proto).collect(),
        subscriptions: shard.subscriptions.iter().filter(|_| is_leader).map(subscription_to_proto).collect(),
    }
}

fn topic_to_proto(topic: &TopicStats) -> v1::TopicStats {
    v1::TopicStats {
        name: topic.name.to_string(),
        published: topic.published,
        messages: topic.messages,
        bytes: topic.bytes,
    }
}

fn subscription_to_proto(subscription: &SubscriptionStats) -> v1::SubscriptionStats {
    let counters = &subscription.counters;
    v1::SubscriptionStats {
        name: subscription.name.to_string(),
        consumers: u32::try_from(subscription.consumers).unwrap_or(u32::MAX),
        routed: counters.routed,
        acked: counters.acked,
        redelivered: counters.redelivered,
        ready: counters.ready,
        leased: counters.leased,
        delayed: counters.delayed,
        oldest_stored_ms: subscription.oldest_stored.map_or(0, |at| at.get()),
    }
}
