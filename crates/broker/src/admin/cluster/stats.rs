//! `Cluster.Stats`: collects the statistics of all nodes. Each node reads only its own replicas, and sends no Raft message.

use super::ClusterService;
use super::reports::{call_peer, role};
use crate::admin::millis;
use crate::admin::node_status::NodeStatus;
use crate::admin::stopped_links::StoppedLinks;
use crate::admin::topology::convert::{activity_to_proto, health_to_proto, pause_to_proto};
use crate::observe::sessions::is_mqtt_session;
use crate::observe::stats::{GroupStats, REPORTED_MAX};
use futures::future::join_all;
use prost::Message as _;
use quorate_machine::{QueueStats, QueueSummary, TopicStats, VhostState};
use quorate_types::{GroupId, Millis, Refusal, fair_shares};
use quorate_wire::{peer, v1};
use std::cmp::Reverse;

impl ClusterService {
    /// Requests the statistics of all nodes except the standbys, concurrently.
    pub(crate) async fn stats(&self, request: &v1::StatsRequest) -> Result<v1::StatsResponse, Refusal> {
        let (local, limit) = (&self.local, request.limit);
        let records = local.state.read(|system| system.serving_nodes()).unwrap_or_default();
        let pending = records.iter().map(|record| async move {
            if record.node == local.me() {
                return stats_to_proto(local, limit);
            }
            let pending = call_peer(local, record, |mut peer, link| async move {
                peer.stats(peer::StatsRequest { link, limit }).await
            });
            let stats = pending.await.ok().and_then(|response| v1::NodeStats::decode(response.stats).ok());
            stats.unwrap_or(v1::NodeStats { node: record.node.get(), ..Default::default() })
        });
        Ok(v1::StatsResponse { nodes: join_all(pending).await })
    }
}

/// This node's statistics, with at most `limit` topics and as many queues.
pub(crate) fn stats_to_proto(status: &NodeStatus, limit: u32) -> v1::NodeStats {
    let shown = usize::try_from(limit).ok().filter(|limit| (1..=REPORTED_MAX).contains(limit));
    let stats = status.stats(0);
    let mut groups: Vec<v1::GroupStats> = stats.groups.iter().map(group_to_proto).collect();
    add_leader_stats(status, &mut groups, shown.unwrap_or(REPORTED_MAX));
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
        groups,
        ..status.gateway.metrics().node_stats()
    }
}

/// Adds totals, topics and queues to the groups that this node leads. Followers have the same values, so they do
/// not report them. The groups share `limit`, so that a large virtual host cannot hide the others.
fn add_leader_stats(status: &NodeStatus, groups: &mut [v1::GroupStats], limit: usize) {
    let now = status.wall_clock();
    let led: Vec<&mut v1::GroupStats> = groups.iter_mut().filter(|g| g.role() == v1::Role::Leader).collect();

    let demand = |total: u64| usize::try_from(total).unwrap_or(usize::MAX);
    let topic_shares = fair_shares(led.iter().map(|group| demand(group.topics_total)), limit);
    let queue_shares = fair_shares(led.iter().map(|group| demand(group.queues_total)), limit);

    for (index, group) in led.into_iter().enumerate() {
        let (of_topics, topics, mut summaries) = read_vhost(status, group.group, |state| {
            let of_topics = v1::GroupTotals {
                published: state.published(),
                dead_letters: state.dead_letters_in_topics(),
                ..Default::default()
            };
            (of_topics, state.oldest_topic_stats(topic_shares[index]), state.queue_summaries(now))
        });
        group.topics = topics.iter().map(topic_to_proto).collect();
        group.totals = Some(totals(of_topics, &summaries, now));

        summaries.retain(|summary| !is_mqtt_session(summary.name.as_str()));
        keep_furthest_behind(&mut summaries, queue_shares[index], now);
        let rows: Vec<QueueStats> = read_vhost(status, group.group, |state| {
            summaries.iter().filter_map(|summary| state.queue_stats(&summary.name)).collect()
        });
        group.queues = rows.iter().map(queue_to_proto).collect();

        let stopped = StoppedLinks::new(status.gateway.links().reports_of(GroupId::new(group.group)));
        for queue in &mut group.queues {
            stopped.mark(&queue.name, queue.consumers, queue.health.as_mut());
        }
    }
}

/// Reads the local replica of a virtual host. Returns the default for group 0, and for a group that has just left this node.
fn read_vhost<R: Default>(status: &NodeStatus, group: u64, read: impl FnOnce(&VhostState) -> R) -> R {
    let replica = status.registry.group(GroupId::new(group));
    replica.and_then(|replica| replica.read(|machine| machine.vhost().map(read))).unwrap_or_default()
}

/// Adds the queues to the totals of the topics.
fn totals(mut totals: v1::GroupTotals, summaries: &[QueueSummary], now: Millis) -> v1::GroupTotals {
    for summary in summaries {
        totals.delivered += summary.delivered;
        if is_mqtt_session(summary.name.as_str()) {
            continue;
        }

        totals.waiting += summary.waiting;
        totals.dead_letters += summary.dead_letters;
        totals.behind += u64::from(summary.is_behind(now));
    }
    totals
}

/// Keeps the `limit` queues with the lowest [`rank`], in that order.
fn keep_furthest_behind(summaries: &mut Vec<QueueSummary>, limit: usize, now: Millis) {
    if summaries.len() > limit {
        summaries.select_nth_unstable_by(limit, |a, b| rank(a, now).cmp(&rank(b, now)));
        summaries.truncate(limit);
    }

    summaries.sort_unstable_by(|a, b| rank(a, now).cmp(&rank(b, now)));
}

/// A sort key that is lowest for the queue that most needs an operator's attention.
fn rank(summary: &QueueSummary, now: Millis) -> impl Ord {
    let amounts = (summary.dead_letters, summary.unsettled(), summary.routed);
    (
        !(summary.is_behind(now) || summary.has_recent_drop),
        summary.behind_key(),
        Reverse(amounts),
        &summary.name,
    )
}

fn group_to_proto(group: &GroupStats) -> v1::GroupStats {
    let GroupStats { status, stats, .. } = group;

    v1::GroupStats {
        group: group.id(),
        vhost: group.vhost.clone(),
        role: role(status.role).into(),
        term: status.leadership.term,
        commit_index: status.committed.map_or(0, |id| id.index),
        applied_index: status.applied.map_or(0, |id| id.index),
        pending_operations: group.pending_operations as u64,
        topics_total: stats.topics_total as u64,
        queues_total: stats.queues_total as u64,
        mqtt_sessions: group.mqtt.sessions,
        consumers: stats.consumers as u64,
        unsettled: stats.unsettled,
        ..Default::default()
    }
}

fn topic_to_proto(topic: &TopicStats) -> v1::TopicStats {
    v1::TopicStats {
        name: topic.name.to_string(),
        published: topic.published,
        messages: topic.messages,
        bytes: topic.bytes,
        unrouted: topic.unrouted,
    }
}

fn queue_to_proto(queue: &QueueStats) -> v1::QueueStats {
    let counters = &queue.counters;
    v1::QueueStats {
        name: queue.name.to_string(),
        consumers: u32::try_from(queue.consumers).unwrap_or(u32::MAX),
        routed: counters.routed,
        acked: counters.acked,
        redelivered: counters.redelivered,
        ready: counters.ready,
        leased: counters.leased,
        delayed: counters.delayed,
        dead: counters.dead,
        oldest_due_ms: queue.oldest_due.map(Millis::get),
        health: Some(health_to_proto(&queue.health)),
        activity: Some(activity_to_proto(&queue.activity, queue.health.purpose)),
        credit: queue.credit,
        pause: queue.pause.as_ref().map(pause_to_proto),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues in the order of their rank.
    fn summaries() -> Vec<QueueSummary> {
        let idle = |name: &str| QueueSummary {
            name: quorate_wire::queue(name).unwrap(),
            routed: 0,
            delivered: 1,
            unleased: 0,
            leased: 0,
            dead: 0,
            oldest_due: None,
            waiting: 0,
            dead_letters: 0,
            has_consumers: true,
            is_paused: false,
            has_recent_drop: false,
        };
        let due = |ms| Some(Millis::new(ms));
        vec![
            QueueSummary { leased: 1, oldest_due: due(1_000), ..idle("stuck") },
            QueueSummary {
                unleased: 2,
                waiting: 2,
                dead_letters: 1,
                oldest_due: due(99_000),
                ..idle("recent")
            },
            QueueSummary { unleased: 4, dead_letters: 4, ..idle("failed") },
            QueueSummary { unleased: 8, waiting: 8, ..idle("scheduled") },
            QueueSummary { routed: 9, ..idle("used") },
            idle("a"),
            idle("b"),
        ]
    }

    #[test]
    fn queues_furthest_behind_are_kept() {
        let expected = summaries();
        for limit in 1..=expected.len() {
            let mut kept: Vec<_> = summaries().into_iter().rev().collect();
            keep_furthest_behind(&mut kept, limit, Millis::default());
            assert_eq!(kept, expected[..limit]);
        }
    }

    #[test]
    fn totals_cover_all_queues() {
        let expected =
            v1::GroupTotals { published: 0, delivered: 7, waiting: 10, dead_letters: 5, behind: 1 };
        assert_eq!(totals(v1::GroupTotals::default(), &summaries(), Millis::new(100_000)), expected);
    }
}
