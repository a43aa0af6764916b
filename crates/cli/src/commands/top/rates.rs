//! Computes the rows of `quorate top` from two samples of the cluster's statistics. All rates are per second.
//!
//! A *group* is a Raft group. Every `f64` field of a row is a rate, except `fsync_ms`. The `stats` fields hold the
//! newer sample.

use quorate_client::v1::{self, NodeStats, Role};
use quorate_types::BEHIND_AFTER;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// The rows of one update of the display.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Frame {
    pub(super) nodes: Vec<NodeRow>,
    pub(super) groups: Vec<GroupRow>,
    /// Sorted by publish rate, highest first.
    pub(super) topics: Vec<TopicRow>,
    /// Furthest behind first. Ties are sorted by dead letters, unsettled messages and activity; highest first.
    pub(super) subscriptions: Vec<SubscriptionRow>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct NodeRow {
    pub(super) stats: NodeStats,
    /// Number of groups that the node leads.
    pub(super) groups_led: usize,
    pub(super) published: f64,
    pub(super) published_bytes: f64,
    pub(super) refused: f64,
    pub(super) delivered: f64,
    pub(super) settled: f64,
    pub(super) fsyncs: f64,
    /// Average duration of an fsync, in milliseconds.
    pub(super) fsync_ms: f64,
}

/// One Raft group. Also serialized as the JSON output.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct GroupRow {
    pub(super) group: u64,
    pub(super) namespace: String,
    /// Id of the leader, or 0 if no node reports itself as the leader.
    pub(super) leader: u64,
    pub(super) term: u64,
    #[serde(rename = "entries_per_second")]
    pub(super) entries: f64,
    /// Number of committed entries that the slowest reachable replica has not applied.
    pub(super) lag: u64,
    pub(super) unsettled: u64,
    pub(super) consumers: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct TopicRow {
    pub(super) group: u64,
    pub(super) namespace: String,
    pub(super) stats: v1::TopicStats,
    pub(super) published: f64,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct SubscriptionRow {
    pub(super) group: u64,
    pub(super) namespace: String,
    pub(super) stats: v1::SubscriptionStats,
    pub(super) routed: f64,
    pub(super) acked: f64,
    pub(super) redelivered: f64,
    /// Age of the oldest ready or leased message. `None` without such a message, or if the subscription only collects
    /// messages from dead-letter topics (`holds_dead_letters`), which are expected to wait.
    pub(super) age_ms: Option<u64>,
}

impl SubscriptionRow {
    pub(super) fn unsettled(&self) -> u64 {
        self.stats.ready + self.stats.leased + self.stats.delayed
    }

    /// The subscription's own dead letters, plus its waiting messages if it only collects messages from dead-letter
    /// topics.
    pub(super) fn dead_letters(&self) -> u64 {
        let stats = &self.stats;
        stats.dead + if stats.holds_dead_letters { stats.ready + stats.delayed } else { 0 }
    }

    pub(super) fn is_behind(&self) -> bool {
        self.age_ms.is_some_and(|ms| Duration::from_millis(ms) > BEHIND_AFTER)
    }
}

/// Returns the rate of a counter. It is 0 if there is no earlier value, or if the counter has decreased because its
/// node restarted or its object was recreated.
fn rate(before: Option<u64>, current: u64, seconds: f64) -> f64 {
    let increase = before.and_then(|before| current.checked_sub(before)).unwrap_or(0);
    if seconds > 0.0 { increase as f64 / seconds } else { 0.0 }
}

impl Frame {
    /// Computes the rates between two samples.
    pub(super) fn between(before: &[NodeStats], current: &[NodeStats]) -> Self {
        let previous: BTreeMap<u64, &NodeStats> =
            before.iter().filter(|node| node.reachable).map(|node| (node.node, node)).collect();
        // Group, topic and subscription rates use the longest interval that any node measured. The leader's own
        // interval is 0 if it restarted or was unreachable, but its counters are replicated and remain comparable.
        let interval_seconds = current
            .iter()
            .map(|node| elapsed_seconds(previous.get(&node.node).copied(), node))
            .fold(0.0, f64::max);
        let mut frame = Self {
            nodes: current.iter().map(|node| node_row(previous.get(&node.node).copied(), node)).collect(),
            groups: group_rows(before, current, interval_seconds),
            ..Self::default()
        };
        let previous_leaders = leader_stats(before);
        for (node, group) in leader_stats(current).into_values() {
            let old_group = previous_leaders.get(&group.group).map(|(_, group)| *group);
            let topics: BTreeMap<_, _> =
                old_group.iter().flat_map(|old| &old.topics).map(|t| (&t.name, t.published)).collect();
            let subscriptions: BTreeMap<_, _> =
                old_group.iter().flat_map(|old| &old.subscriptions).map(|s| (&s.name, s)).collect();
            for topic in &group.topics {
                let published = topics.get(&topic.name).copied();
                frame.topics.push(TopicRow {
                    group: group.group,
                    namespace: group.namespace.clone(),
                    published: rate(published, topic.published, interval_seconds),
                    stats: topic.clone(),
                });
            }
            for stats in &group.subscriptions {
                let previous = subscriptions.get(&stats.name).copied();
                let due_ms = stats.oldest_due_ms.filter(|_| !stats.holds_dead_letters);
                frame.subscriptions.push(SubscriptionRow {
                    group: group.group,
                    namespace: group.namespace.clone(),
                    routed: rate(previous.map(|f| f.routed), stats.routed, interval_seconds),
                    acked: rate(previous.map(|f| f.acked), stats.acked, interval_seconds),
                    redelivered: rate(previous.map(|f| f.redelivered), stats.redelivered, interval_seconds),
                    age_ms: due_ms.map(|ms| node.clock_ms.saturating_sub(ms)),
                    stats: stats.clone(),
                });
            }
        }
        frame.topics.sort_by(|a, b| b.published.total_cmp(&a.published));
        let activity = |s: &SubscriptionRow| s.routed + s.acked;
        let urgency = |s: &SubscriptionRow| (s.age_ms, s.dead_letters(), s.unsettled());
        frame
            .subscriptions
            .sort_by(|a, b| urgency(b).cmp(&urgency(a)).then(activity(b).total_cmp(&activity(a))));
        frame
    }
}

/// Returns the increase of a node's uptime in seconds, or 0 if there is no earlier sample or a restart lowered the
/// uptime.
fn elapsed_seconds(before: Option<&NodeStats>, current: &NodeStats) -> f64 {
    let ms = before.and_then(|before| current.uptime_ms.checked_sub(before.uptime_ms)).unwrap_or(0);
    ms as f64 / 1_000.0
}

fn node_row(before: Option<&NodeStats>, current: &NodeStats) -> NodeRow {
    let seconds = elapsed_seconds(before, current);
    let rate_of = |count: fn(&NodeStats) -> u64| rate(before.map(count), count(current), seconds);
    let (fsyncs, fsync_us) = (rate_of(|n| n.fsyncs), rate_of(|n| n.fsync_us));
    NodeRow {
        groups_led: current.groups.iter().filter(|group| group.role() == Role::Leader).count(),
        published: rate_of(|n| n.published_messages),
        published_bytes: rate_of(|n| n.published_bytes),
        refused: rate_of(|n| n.publishes_refused),
        delivered: rate_of(|n| n.delivered_messages),
        settled: rate_of(|n| n.settled_messages),
        fsyncs,
        fsync_ms: if fsyncs > 0.0 { fsync_us / fsyncs / 1_000.0 } else { 0.0 },
        stats: current.clone(),
    }
}

/// Returns each group's statistics from its leader. If two nodes claim to lead, the one with the higher term wins.
fn leader_stats(nodes: &[NodeStats]) -> BTreeMap<u64, (&NodeStats, &v1::GroupStats)> {
    let replicas = nodes.iter().flat_map(|node| node.groups.iter().map(move |group| (node, group)));
    let mut leaders: Vec<_> = replicas.filter(|(_, group)| group.role() == Role::Leader).collect();
    leaders.sort_by_key(|(_, group)| group.term);
    leaders.into_iter().map(|(node, group)| (group.group, (node, group))).collect()
}

/// Returns a row for each group. `interval_seconds` is the time between the two samples.
fn group_rows(before: &[NodeStats], current: &[NodeStats], interval_seconds: f64) -> Vec<GroupRow> {
    let (leaders, previous) = (leader_stats(current), replicas_by_group(before));
    let committed =
        |replicas: &Vec<&v1::GroupStats>| replicas.iter().map(|replica| replica.commit_index).max();
    let row = |(id, replicas): (u64, Vec<&v1::GroupStats>)| {
        let commit = committed(&replicas)?;
        let leader = leaders.get(&id);
        let most_advanced = replicas.iter().max_by_key(|replica| replica.applied_index)?;
        let replica = leader.map_or(*most_advanced, |(_, group)| *group);
        let applied_min = replicas.iter().map(|replica| replica.applied_index).min()?;
        Some(GroupRow {
            group: id,
            namespace: replica.namespace.clone(),
            leader: leader.map_or(0, |(node, _)| node.node),
            term: replica.term,
            entries: rate(previous.get(&id).and_then(committed), commit, interval_seconds),
            lag: commit.saturating_sub(applied_min),
            unsettled: replica.unsettled,
            consumers: replica.consumers,
        })
    };
    replicas_by_group(current).into_iter().filter_map(row).collect()
}

fn replicas_by_group(nodes: &[NodeStats]) -> BTreeMap<u64, Vec<&v1::GroupStats>> {
    let mut groups: BTreeMap<u64, Vec<_>> = BTreeMap::new();
    for replica in nodes.iter().flat_map(|node| &node.groups) {
        groups.entry(replica.group).or_default().push(replica);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node: u64, uptime_ms: u64, published: u64, groups: Vec<v1::GroupStats>) -> NodeStats {
        NodeStats {
            node,
            reachable: true,
            uptime_ms,
            clock_ms: 100_000,
            published_messages: published,
            fsyncs: uptime_ms / 10,
            fsync_us: uptime_ms * 200,
            groups,
            ..NodeStats::default()
        }
    }

    fn group(role: Role, term: u64, commit: u64, topics: &[(&str, u64)]) -> v1::GroupStats {
        let topic = |(name, published): &(&str, u64)| v1::TopicStats {
            name: (*name).to_owned(),
            published: *published,
            ..Default::default()
        };
        v1::GroupStats {
            group: 1,
            role: role.into(),
            term,
            commit_index: commit,
            applied_index: commit,
            topics: topics.iter().map(topic).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn rates_are_computed_over_node_uptime() {
        let before = [node(1, 1_000, 100, vec![group(Role::Leader, 3, 10, &[("a", 5), ("b", 5)])])];
        let now = [node(1, 3_000, 300, vec![group(Role::Leader, 3, 30, &[("a", 5), ("b", 25), ("c", 9)])])];
        let frame = Frame::between(&before, &now);
        assert_eq!(
            (frame.nodes[0].published, frame.nodes[0].fsyncs, frame.nodes[0].fsync_ms),
            (100.0, 100.0, 2.0)
        );
        assert_eq!((frame.groups[0].entries, frame.groups[0].leader, frame.groups[0].lag), (10.0, 1, 0));
        let topics: Vec<(&str, f64)> =
            frame.topics.iter().map(|t| (t.stats.name.as_str(), t.published)).collect();
        assert_eq!(
            topics,
            [("b", 10.0), ("a", 0.0), ("c", 0.0)],
            "busiest first; a new topic has no rate yet"
        );
    }

    #[test]
    fn subscriptions_are_sorted_by_their_oldest_ready_or_leased_message() {
        let subscription = |name: &str, oldest_due_ms, holds_dead_letters| v1::SubscriptionStats {
            name: name.to_owned(),
            ready: 1,
            oldest_due_ms: Some(oldest_due_ms),
            holds_dead_letters,
            ..Default::default()
        };
        let subscriptions = vec![
            v1::SubscriptionStats { name: "scheduled".to_owned(), delayed: 9, ..Default::default() },
            subscription("failed", 1, true),
            subscription("recent", 99_000, false),
            subscription("stuck", 5_000, false),
        ];
        let now =
            [node(1, 1_000, 0, vec![v1::GroupStats { subscriptions, ..group(Role::Leader, 1, 1, &[]) }])];
        let frame = Frame::between(&now, &now);
        let rows: Vec<_> =
            frame.subscriptions.iter().map(|s| (s.stats.name.as_str(), s.is_behind())).collect();
        assert_eq!(rows, [("stuck", true), ("recent", false), ("failed", false), ("scheduled", false)]);
    }

    #[test]
    fn restarted_node_has_no_rates_and_newest_leader_wins() {
        let before = [
            node(1, 90_000, 500, vec![group(Role::Leader, 3, 50, &[("a", 50)])]),
            node(2, 90_000, 0, vec![group(Role::Follower, 3, 50, &[])]),
        ];
        let now = [
            node(1, 1_000, 7, vec![group(Role::Leader, 3, 50, &[("a", 50)])]),
            node(2, 91_000, 0, vec![group(Role::Leader, 4, 60, &[("a", 70)])]),
            NodeStats { node: 3, ..Default::default() },
        ];
        let frame = Frame::between(&before, &now);
        assert_eq!(frame.nodes.iter().map(|n| n.published).collect::<Vec<_>>(), [0.0, 0.0, 0.0]);
        assert_eq!((frame.groups[0].leader, frame.groups[0].lag, frame.groups[0].entries), (2, 10, 10.0));
        assert_eq!((frame.topics.len(), frame.topics[0].published), (1, 20.0));
    }
}
