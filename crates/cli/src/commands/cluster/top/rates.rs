//! Computes the rows of `quorate top` from two samples of the cluster's statistics. All rates are per second.
//!
//! Every `f64` field of a row is a rate, except `fsync_ms`. The `stats` fields hold the newer sample. The rows are also
//! the JSON output.

use crate::commands::queue_state::format_state;
use quorate_client::stats::{Backlog, ClusterSample, Counter, Key};
use quorate_client::v1::{self, NodeStats};
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::time::Duration;

/// The rows of one update of the display.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Frame {
    pub(super) nodes: Vec<NodeRow>,
    pub(super) groups: Vec<GroupRow>,
    /// Sorted by publish rate, highest first.
    pub(super) topics: Vec<TopicRow>,
    /// The queues with a problem come first. Ties are sorted by age, dead letters, unsettled messages and activity; highest first.
    pub(super) queues: Vec<QueueRow>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct NodeRow {
    #[serde(flatten)]
    pub(super) stats: NodeStats,
    /// Number of groups that the node leads.
    pub(super) groups_led: usize,
    #[serde(rename = "published_per_second")]
    pub(super) published: f64,
    #[serde(rename = "published_bytes_per_second")]
    pub(super) published_bytes: f64,
    #[serde(rename = "refused_per_second")]
    pub(super) refused: f64,
    #[serde(rename = "delivered_per_second")]
    pub(super) delivered: f64,
    #[serde(rename = "settled_per_second")]
    pub(super) settled: f64,
    #[serde(rename = "fsyncs_per_second")]
    pub(super) fsyncs: f64,
    /// Average duration of an fsync, in milliseconds.
    pub(super) fsync_ms: f64,
}

/// One Raft group.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct GroupRow {
    pub(super) group: u64,
    pub(super) vhost: String,
    /// Id of the leader, or 0 if the group has no leader or no majority.
    pub(super) leader: u64,
    pub(super) term: u64,
    #[serde(rename = "entries_per_second")]
    pub(super) entries: f64,
    /// Number of committed entries that the slowest reachable replica has not applied.
    pub(super) lag: u64,
    pub(super) unsettled: u64,
    pub(super) consumers: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct TopicRow {
    pub(super) vhost: String,
    #[serde(flatten)]
    pub(super) stats: v1::TopicStats,
    #[serde(rename = "published_per_second")]
    pub(super) published: f64,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct QueueRow {
    pub(super) vhost: String,
    #[serde(flatten, serialize_with = "serialize_stats")]
    pub(super) backlog: Backlog,
    pub(super) state: String,
    #[serde(rename = "routed_per_second")]
    pub(super) routed: f64,
    #[serde(rename = "acked_per_second")]
    pub(super) acked: f64,
    #[serde(rename = "redelivered_per_second")]
    pub(super) redelivered: f64,
}

fn serialize_stats<S: Serializer>(backlog: &Backlog, serializer: S) -> Result<S::Ok, S::Error> {
    backlog.stats.serialize(serializer)
}

impl QueueRow {
    pub(super) fn dead_letters(&self) -> u64 {
        Backlog::dead_letters(&self.backlog.stats)
    }

    fn urgency(&self) -> impl Ord + use<> {
        let backlog = &self.backlog;
        let has_problem = backlog.is_behind() || backlog.is_at_risk();

        (has_problem, backlog.age_ms, self.dead_letters(), backlog.unsettled())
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
    pub(super) fn between(before: &ClusterSample, current: &ClusterSample) -> Self {
        let mut frame = Self { groups: group_rows(before, current), ..Self::default() };

        for node in &current.nodes {
            let previous = before.nodes.iter().find(|other| other.reachable && other.node == node.node);
            let groups_led = current.leaders.values().filter(|leader| **leader == node.node).count();
            frame.nodes.push(node_row(previous, node, groups_led));
        }

        for (name, vhost) in &current.vhosts {
            frame.topics.extend(vhost.topics.iter().map(|stats| TopicRow {
                vhost: name.clone(),
                stats: stats.clone(),
                published: latest_rate(current, Key::Topic(name, &stats.name), Counter::Published),
            }));

            for stats in &vhost.queues {
                let key = Key::Queue(name, &stats.name);
                let backlog = Backlog::new(stats.clone(), name, current);
                frame.queues.push(QueueRow {
                    vhost: name.clone(),
                    state: format_state(&backlog),
                    backlog,
                    routed: latest_rate(current, key, Counter::Routed),
                    acked: latest_rate(current, key, Counter::Acked),
                    redelivered: latest_rate(current, key, Counter::Redelivered),
                });
            }
        }

        frame.topics.sort_by(|a, b| b.published.total_cmp(&a.published));
        frame.queues.sort_by(|a, b| {
            b.urgency().cmp(&a.urgency()).then((b.routed + b.acked).total_cmp(&(a.routed + a.acked)))
        });
        frame
    }
}

/// The rate of a topic or queue since the previous sample. 0 if it is new.
fn latest_rate(sample: &ClusterSample, key: Key<'_>, counter: Counter) -> f64 {
    sample.history.rates_over(key, Duration::ZERO).map_or(0.0, |rates| rates[counter])
}

/// Returns the increase of a node's uptime in seconds, or 0 if there is no earlier sample or a restart lowered the
/// uptime.
fn elapsed_seconds(before: Option<&NodeStats>, current: &NodeStats) -> f64 {
    let ms = before.and_then(|before| current.uptime_ms.checked_sub(before.uptime_ms)).unwrap_or(0);
    ms as f64 / 1_000.0
}

fn node_row(before: Option<&NodeStats>, current: &NodeStats, groups_led: usize) -> NodeRow {
    let seconds = elapsed_seconds(before, current);
    let rate_of = |count: fn(&NodeStats) -> u64| rate(before.map(count), count(current), seconds);
    let (fsyncs, fsync_us) = (rate_of(|n| n.fsyncs), rate_of(|n| n.fsync_us));

    // Topics and queues have their own rows.
    let mut stats = current.clone();
    for group in &mut stats.groups {
        group.topics.clear();
        group.queues.clear();
    }

    NodeRow {
        groups_led,
        published: rate_of(|n| n.published_messages),
        published_bytes: rate_of(|n| n.published_bytes),
        refused: rate_of(|n| n.publishes_refused),
        delivered: rate_of(|n| n.delivered_messages),
        settled: rate_of(|n| n.settled_messages),
        fsyncs,
        fsync_ms: if fsyncs > 0.0 { fsync_us / fsyncs / 1_000.0 } else { 0.0 },
        stats,
    }
}

fn group_rows(before: &ClusterSample, current: &ClusterSample) -> Vec<GroupRow> {
    let interval_seconds = (current.started - before.started).as_secs_f64();
    let previous = replicas_by_group(&before.nodes);

    let committed =
        |replicas: &Vec<&v1::GroupStats>| replicas.iter().map(|replica| replica.commit_index).max();
    let row = |(id, replicas): (u64, Vec<&v1::GroupStats>)| {
        let commit = committed(&replicas)?;
        let replica = replicas.iter().max_by_key(|replica| (replica.applied_index, replica.term))?;
        let applied_min = replicas.iter().map(|replica| replica.applied_index).min()?;
        Some(GroupRow {
            group: id,
            vhost: replica.vhost.clone(),
            leader: current.leaders.get(&id).copied().unwrap_or(0),
            term: replica.term,
            entries: rate(previous.get(&id).and_then(committed), commit, interval_seconds),
            lag: commit.saturating_sub(applied_min),
            unsettled: replica.unsettled,
            consumers: replica.consumers,
        })
    };
    replicas_by_group(&current.nodes).into_iter().filter_map(row).collect()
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
    use quorate_client::stats::History;
    use quorate_client::v1::Role;
    use tokio::time::Instant;

    /// The frame for two samples that are `seconds` apart.
    fn frame(before: &[NodeStats], now: &[NodeStats], seconds: u64) -> Frame {
        let group = v1::Group {
            id: 1,
            vhost: "shop".to_owned(),
            voters: vec![1],
            replicas: vec![v1::Replica { node: 1, role: Role::Leader.into(), ..Default::default() }],
            ..Default::default()
        };
        let status = v1::StatusResponse { groups: vec![group], ..Default::default() };

        let first = ClusterSample::new(Instant::now(), status.clone(), before.to_vec(), History::default());
        let later = first.started + Duration::from_secs(seconds);
        Frame::between(&first, &ClusterSample::new(later, status, now.to_vec(), first.history.clone()))
    }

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
        let frame = frame(&before, &now, 2);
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
    fn queues_are_sorted_by_their_oldest_ready_or_leased_message() {
        let queue = |name: &str, oldest_due_ms, queued_dead_letters| v1::QueueStats {
            name: name.to_owned(),
            counters: Some(v1::QueueCounters { ready: 1, ..Default::default() }),
            oldest_due_ms,
            health: Some(v1::QueueHealth { queued_dead_letters, ..Default::default() }),
            ..Default::default()
        };
        let queues = vec![
            v1::QueueStats {
                name: "scheduled".to_owned(),
                counters: Some(v1::QueueCounters { delayed: 9, ..Default::default() }),
                ..Default::default()
            },
            queue("failed", None, 1),
            queue("recent", Some(99_000), 0),
            queue("stuck", Some(5_000), 0),
        ];
        let now = [node(1, 1_000, 0, vec![v1::GroupStats { queues, ..group(Role::Leader, 1, 1, &[]) }])];
        let frame = frame(&now, &now, 1);
        let rows: Vec<_> =
            frame.queues.iter().map(|s| (s.backlog.stats.name.as_str(), s.backlog.is_behind())).collect();
        assert_eq!(rows, [("stuck", true), ("recent", false), ("failed", false), ("scheduled", false)]);
    }

    #[test]
    fn empty_queue_that_loses_messages_precedes_a_healthy_one_with_a_backlog() {
        let health = v1::QueueHealth { purpose: v1::QueuePurpose::DeadEnd.into(), ..Default::default() };
        let queues = vec![
            v1::QueueStats {
                name: "busy".to_owned(),
                counters: Some(v1::QueueCounters { ready: 9, ..Default::default() }),
                oldest_due_ms: Some(99_000),
                ..Default::default()
            },
            v1::QueueStats {
                name: "losing".to_owned(),
                counters: Some(v1::QueueCounters { routed: 1, ..Default::default() }),
                health: Some(health),
                ..Default::default()
            },
        ];
        let now = [node(1, 1_000, 0, vec![v1::GroupStats { queues, ..group(Role::Leader, 1, 1, &[]) }])];

        assert_eq!(frame(&now, &now, 1).queues[0].backlog.stats.name, "losing");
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
        let frame = frame(&before, &now, 1);
        assert_eq!(frame.nodes.iter().map(|n| n.published).collect::<Vec<_>>(), [0.0, 0.0, 0.0]);
        assert_eq!((frame.groups[0].leader, frame.groups[0].lag, frame.groups[0].entries), (2, 10, 10.0));
        assert_eq!((frame.topics.len(), frame.topics[0].published), (1, 20.0));
    }
}
