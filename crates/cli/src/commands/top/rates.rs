//! Computes rates from two samples of the cluster's statistics. All rates are per second.
//!
//! A *group* is a Raft group. Every `f64` field of a row is a rate, except `fsync_ms`. The `stats` fields hold the
//! newer sample.

use quorate_client::v1::{self, NodeStats, Role};
use std::collections::BTreeMap;

/// The rows of one update of the display.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Frame {
    pub(super) nodes: Vec<NodeRow>,
    pub(super) groups: Vec<GroupRow>,
    /// Sorted by publish rate, highest first.
    pub(super) topics: Vec<TopicRow>,
    /// Sorted by the rate of routed and acked messages, then by the number of unsettled messages; highest first.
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

#[derive(Clone, Debug, PartialEq)]
pub(super) struct GroupRow {
    pub(super) group: u64,
    pub(super) namespace: String,
    /// Id of the leader, or 0 if no node reports itself as the leader.
    pub(super) leader: u64,
    pub(super) term: u64,
    pub(super) entries: f64,
    /// Number of committed entries that the slowest replica has not applied.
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
    /// Age of the oldest unsettled message, in seconds.
    pub(super) age_seconds: Option<u64>,
}

impl SubscriptionRow {
    pub(super) fn unsettled(&self) -> u64 {
        self.stats.ready + self.stats.leased + self.stats.delayed
    }
}

/// Returns the rate of a counter, or 0 if the counter was reset because its node restarted or its object was recreated.
fn rate(before: Option<u64>, current: u64, seconds: f64) -> f64 {
    let increase = before.and_then(|before| current.checked_sub(before)).unwrap_or(0);
    if seconds > 0.0 { increase as f64 / seconds } else { 0.0 }
}

impl Frame {
    /// Computes the rates between two samples.
    pub(super) fn between(before: &[NodeStats], current: &[NodeStats]) -> Self {
        let previous: BTreeMap<u64, &NodeStats> =
            before.iter().filter(|node| node.reachable).map(|node| (node.node, node)).collect();
        // The leader may have changed between the samples, but a group's counters are the same on all of its replicas.
        let interval_seconds = current
            .iter()
            .map(|node| elapsed_seconds(previous.get(&node.node).copied(), node))
            .fold(0.0, f64::max);
        let mut frame = Self {
            nodes: current.iter().map(|node| node_row(previous.get(&node.node).copied(), node)).collect(),
            groups: group_rows(before, current, interval_seconds),
            ..Self::default()
        };
        let topics = topics_by_key(before);
        let subscriptions = subscriptions_by_key(before);
        for (node, group) in leader_stats(current) {
            for topic in &group.topics {
                let published = topics.get(&(group.group, topic.name.as_str())).copied();
                frame.topics.push(TopicRow {
                    group: group.group,
                    namespace: group.namespace.clone(),
                    published: rate(published, topic.published, interval_seconds),
                    stats: topic.clone(),
                });
            }
            for stats in &group.subscriptions {
                let previous = subscriptions.get(&(group.group, stats.name.as_str())).copied();
                frame.subscriptions.push(SubscriptionRow {
                    group: group.group,
                    namespace: group.namespace.clone(),
                    routed: rate(previous.map(|f| f.routed), stats.routed, interval_seconds),
                    acked: rate(previous.map(|f| f.acked), stats.acked, interval_seconds),
                    redelivered: rate(previous.map(|f| f.redelivered), stats.redelivered, interval_seconds),
                    age_seconds: (stats.oldest_stored_ms > 0)
                        .then(|| node.clock_ms.saturating_sub(stats.oldest_stored_ms) / 1_000),
                    stats: stats.clone(),
                });
            }
        }
        frame.topics.sort_by(|a, b| b.published.total_cmp(&a.published));
        let activity = |s: &SubscriptionRow| s.routed + s.acked;
        frame
            .subscriptions
            .sort_by(|a, b| activity(b).total_cmp(&activity(a)).then(b.unsettled().cmp(&a.unsettled())));
        frame
    }
}

/// Returns the seconds between two samples of a node, or 0 if the node restarted between them.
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
fn leader_stats(nodes: &[NodeStats]) -> impl Iterator<Item = (&NodeStats, &v1::GroupStats)> {
    let mut leaders: BTreeMap<u64, (&NodeStats, &v1::GroupStats)> = BTreeMap::new();
    for node in nodes {
        for group in node.groups.iter().filter(|group| group.role() == Role::Leader) {
            let leader = leaders.entry(group.group).or_insert((node, group));
            if group.term > leader.1.term {
                *leader = (node, group);
            }
        }
    }
    leaders.into_values()
}

/// Returns a row for each group. `interval_seconds` is the time between the two samples.
fn group_rows(before: &[NodeStats], current: &[NodeStats], interval_seconds: f64) -> Vec<GroupRow> {
    let committed = |nodes: &[NodeStats]| {
        let mut newest: BTreeMap<u64, u64> = BTreeMap::new();
        for group in nodes.iter().flat_map(|node| &node.groups) {
            let commit_index = newest.entry(group.group).or_default();
            *commit_index = group.commit_index.max(*commit_index);
        }
        newest
    };
    let (previous, newest) = (committed(before), committed(current));
    let leaders: BTreeMap<u64, _> =
        leader_stats(current).map(|(node, group)| (group.group, (node, group))).collect();
    let row = |(id, commit): (&u64, &u64)| {
        let replicas = || current.iter().flat_map(|node| &node.groups).filter(|group| group.group == *id);
        let leader = leaders.get(id);
        let replica =
            leader.map(|(_, group)| *group).or_else(|| replicas().max_by_key(|g| g.applied_index))?;
        Some(GroupRow {
            group: *id,
            namespace: replica.namespace.clone(),
            leader: leader.map_or(0, |(node, _)| node.node),
            term: replica.term,
            entries: rate(previous.get(id).copied(), *commit, interval_seconds),
            lag: replicas().map(|g| commit.saturating_sub(g.applied_index)).max().unwrap_or_default(),
            unsettled: replica.unsettled,
            consumers: replica.consumers,
        })
    };
    newest.iter().filter_map(row).collect()
}

fn topics_by_key(before: &[NodeStats]) -> BTreeMap<(u64, &str), u64> {
    let topics = leader_stats(before).flat_map(|(_, group)| group.topics.iter().map(|t| (group.group, t)));
    topics.map(|(group, topic)| ((group, topic.name.as_str()), topic.published)).collect()
}

fn subscriptions_by_key(before: &[NodeStats]) -> BTreeMap<(u64, &str), &v1::SubscriptionStats> {
    let all =
        leader_stats(before).flat_map(|(_, group)| group.subscriptions.iter().map(|s| (group.group, s)));
    all.map(|(group, s)| ((group, s.name.as_str()), s)).collect()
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
