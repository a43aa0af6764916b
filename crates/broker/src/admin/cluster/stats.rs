//! `Cluster.Stats`: collects the statistics of all nodes. Each node reads only its own replicas, and sends no Raft message.

use super::ClusterService;
use super::reports::{call_peer, role};
use crate::admin::millis;
use crate::admin::node_status::NodeStatus;
use crate::admin::stopped_links::StoppedLinks;
use crate::admin::topology::convert::queue_stats_to_proto;
use crate::observe::sessions::is_mqtt_session;
use crate::observe::stats::{GroupStats, REPORTED_MAX};
use futures::future::join_all;
use prost::Message as _;
use quorate_machine::{QueueStats, TopicStats, VhostState};
use quorate_types::{GroupId, Millis, QueueName, Refusal, fair_shares};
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
        ..status.parts.metrics.node_stats()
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
        let (topics, survey) = read_vhost(status, group.group, |state| {
            let of_topics = v1::GroupTotals {
                published: state.published(),
                dead_letters: state.dead_letters_in_topics(),
                ..Default::default()
            };
            let survey = Survey::new(of_topics, state.all_queue_stats(), now);
            (state.oldest_topic_stats(topic_shares[index]), survey)
        });
        group.topics = topics.iter().map(topic_to_proto).collect();
        group.totals = Some(survey.totals);

        let names = survey.furthest_behind(queue_shares[index]);
        group.queues = read_vhost(status, group.group, |state| {
            let describe =
                |name| Some(queue_stats_to_proto(&state.queue_stats(name)?, state.queue_activity(name)?));
            names.iter().map(QueueName::as_str).filter_map(describe).collect()
        });

        let stopped = StoppedLinks::new(status.links.services.reports_of(GroupId::new(group.group)));
        for queue in &mut group.queues {
            stopped.mark(queue);
        }
    }
}

/// Reads the local replica of a virtual host. Returns the default for group 0, and for a group that has just left this node.
fn read_vhost<R: Default>(status: &NodeStatus, group: u64, read: impl FnOnce(&VhostState) -> R) -> R {
    let replica = status.registry.group(GroupId::new(group));
    replica.and_then(|replica| replica.read(|machine| machine.vhost().map(read))).unwrap_or_default()
}

/// The result of one pass over all queues of a group.
#[derive(Default)]
struct Survey {
    totals: v1::GroupTotals,
    ranks: Vec<Rank>,
}

/// A sort key that is lowest for the queue that most needs an operator's attention.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    keeps_all: bool,
    has_no_poison: bool,
    keeps_up: bool,
    behind_key: Millis,
    amounts: Reverse<[u64; 3]>,
    name: QueueName,
}

impl Survey {
    /// Ranks the queues, and adds them to the totals of the topics.
    fn new(mut totals: v1::GroupTotals, queues: impl Iterator<Item = QueueStats>, now: Millis) -> Self {
        let mut ranks = Vec::new();

        for queue in queues {
            totals.delivered += queue.counters.delivered;
            if is_mqtt_session(queue.name.as_str()) {
                continue;
            }

            totals.waiting += queue.waiting();
            totals.dead_letters += queue.health.dead_letters();
            totals.behind += u64::from(queue.is_behind(now));

            ranks.push(Rank {
                keeps_all: !queue.has_recent_drop(now),
                has_no_poison: queue.health.poison.messages == 0,
                keeps_up: !queue.is_behind(now),
                behind_key: queue.behind_key(now),
                amounts: Reverse([
                    queue.health.dead_letters(),
                    queue.counters.unsettled(),
                    queue.counters.routed,
                ]),
                name: queue.name,
            });
        }

        Self { totals, ranks }
    }

    /// The `limit` queues with the lowest rank, in that order.
    fn furthest_behind(mut self, limit: usize) -> Vec<QueueName> {
        if self.ranks.len() > limit {
            self.ranks.select_nth_unstable(limit);
            self.ranks.truncate(limit);
        }
        self.ranks.sort_unstable();

        self.ranks.into_iter().map(|rank| rank.name).collect()
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues in the order of their rank.
    fn queues() -> Vec<QueueStats> {
        let names = ["stuck", "recent", "failed", "scheduled", "used", "a", "b"];
        let mut queues = names.map(|name| QueueStats::new(name.parse().unwrap()));
        for queue in &mut queues {
            queue.counters.delivered = 1;
        }

        let [stuck, recent, failed, scheduled, used, ..] = &mut queues;
        stuck.counters.leased = 1;
        stuck.oldest_due = Some(Millis::new(1_000));
        recent.counters.ready = 2;
        recent.health.kept_dead_letters = 1;
        recent.oldest_due = Some(Millis::new(99_000));
        failed.counters.ready = 4;
        failed.health.queued_dead_letters = 4;
        scheduled.counters.delayed = 8;
        used.counters.routed = 9;

        queues.into()
    }

    #[test]
    fn queues_furthest_behind_are_kept() {
        let expected: Vec<_> = queues().into_iter().map(|queue| queue.name).collect();
        for limit in 1..=expected.len() {
            let survey =
                Survey::new(v1::GroupTotals::default(), queues().into_iter().rev(), Millis::default());
            assert_eq!(survey.furthest_behind(limit), expected[..limit]);
        }
    }

    #[test]
    fn queue_with_a_poison_message_is_kept_before_all_that_are_behind() {
        let mut all = queues();
        all[6].health.poison.messages = 1;

        let survey = Survey::new(v1::GroupTotals::default(), all.into_iter(), Millis::new(100_000));

        assert_eq!(survey.furthest_behind(1)[0].as_str(), "b");
    }

    #[test]
    fn totals_cover_all_queues() {
        let survey = Survey::new(v1::GroupTotals::default(), queues().into_iter(), Millis::new(100_000));
        let expected =
            v1::GroupTotals { published: 0, delivered: 7, waiting: 10, dead_letters: 5, behind: 1 };
        assert_eq!(survey.totals, expected);
    }
}
