//! The state of the cluster at one moment.

use super::backlog::Backlog;
use super::history::{Counters, History, Key};
use super::vhost::VhostSample;
use crate::client::Client;
use crate::error::CallError;
use quorate_types::fair_shares;
use quorate_wire::v1;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// The number of tracked queues, and of tracked topics: the most that a node reports. The history also covers up
/// to half as many virtual hosts.
const TRACKED_MAX: u16 = 1_000;

/// The status and the statistics of the cluster at one moment, with the history up to that moment.
///
/// A sample *tracks* up to 1,000 queues and as many topics. Each virtual host has an equal claim to these places, and
/// fills its share with the queues that are furthest behind.
#[derive(Debug)]
pub struct ClusterSample {
    /// When the sample was requested.
    pub started: Instant,
    /// The clock of the answering node, in milliseconds since 1970. 0 if no node reported statistics.
    pub clock_ms: u64,
    /// The answering node's view of the cluster.
    pub status: v1::StatusResponse,
    /// The statistics of all nodes. Their topics and queues have been moved to `vhosts`.
    pub nodes: Vec<v1::NodeStats>,
    /// The ID of the leading node, for each group that has a leader and a majority.
    pub leaders: BTreeMap<u64, u64>,
    /// The virtual hosts by name.
    pub vhosts: BTreeMap<String, VhostSample>,
    /// The counters of this sample and of earlier ones.
    pub history: History,
}

impl ClusterSample {
    /// Asks the cluster. `history` is that of the previous sample.
    ///
    /// # Errors
    /// [`CallError`]: `PERMISSION_DENIED` without `observe` for all virtual hosts, or no answer.
    pub async fn take(client: &Client, history: &History) -> Result<Self, CallError> {
        let started = Instant::now();
        let (status, nodes) =
            futures::future::try_join(client.status(), client.stats(TRACKED_MAX.into())).await?;

        Ok(Self::new(started, status, nodes, history.clone()))
    }

    /// Builds a sample from the results of [`Client::status`] and [`Client::stats`].
    pub fn new(
        started: Instant,
        status: v1::StatusResponse,
        mut nodes: Vec<v1::NodeStats>,
        history: History,
    ) -> Self {
        let answering = nodes.iter().max_by_key(|node| (node.reachable, node.node == status.node));
        let clock_ms = answering.map_or(0, |node| node.clock_ms);

        let mut reports = leader_reports(&mut nodes);
        let mut leaders = BTreeMap::new();
        let mut vhosts = BTreeMap::new();

        for group in &status.groups {
            // A leader that has lost its followers may still call itself the leader.
            let (leader, report) = reports.remove(&group.id).filter(|_| group.has_majority()).unzip();
            leaders.extend(leader.map(|leader| (group.id, leader)));
            if group.vhost.is_empty() {
                continue;
            }

            vhosts.insert(group.vhost.clone(), report.map(VhostSample::take_from).unwrap_or_default());
        }

        let mut sample = Self { started, clock_ms, status, nodes, leaders, vhosts, history };
        let mut counters = sample.track();
        counters.extend(sample.total_counters());
        sample.history.push(started, clock_ms, counters);
        sample
    }

    /// Keeps each virtual host's share of the queues and topics, and returns their counters.
    fn track(&mut self) -> Vec<Counters> {
        let places = usize::from(TRACKED_MAX);
        let queue_shares = fair_shares(self.vhosts.values().map(|vhost| vhost.queues.len()), places);
        let topic_shares = fair_shares(self.vhosts.values().map(|vhost| vhost.topics.len()), places);

        let mut counters = Vec::new();
        for (index, (name, vhost)) in self.vhosts.iter_mut().enumerate() {
            vhost.queues.sort_by_cached_key(|stats| {
                (Backlog::sort_key(stats, self.clock_ms), Backlog::dead_letters(stats) == 0)
            });
            vhost.queues.truncate(queue_shares[index]);
            for stats in &vhost.queues {
                let counts = stats.counters();
                let values = [counts.routed, counts.acked, counts.redelivered, counts.unsettled()];
                counters.push(Counters::new(Key::Queue(name, &stats.name), values));
            }

            vhost.topics.truncate(topic_shares[index]);
            for stats in &vhost.topics {
                let values = [stats.published, stats.unrouted];
                counters.push(Counters::new(Key::Topic(name, &stats.name), values));
            }
        }

        counters
    }

    /// The counters of whole virtual hosts and nodes.
    fn total_counters(&self) -> Vec<Counters> {
        let mut counters = Vec::new();

        let with_leader = self.vhosts.iter().filter(|(_, vhost)| vhost.has_leader);
        for (name, VhostSample { totals, .. }) in with_leader.take(usize::from(TRACKED_MAX) / 2) {
            counters.push(Counters::new(Key::Traffic(name), [totals.published, totals.delivered]));
            counters.push(Counters::new(Key::Amounts(name), [totals.waiting, totals.dead_letters]));
        }

        for node in self.nodes.iter().filter(|node| node.reachable) {
            counters.push(Counters::new(Key::Node(node.node), [node.published_messages]));
        }

        counters
    }
}

/// The leading node and its report, by group. If two nodes claim to lead a group, the higher term wins.
fn leader_reports(nodes: &mut [v1::NodeStats]) -> BTreeMap<u64, (u64, &mut v1::GroupStats)> {
    let mut claims = Vec::new();
    for node in nodes {
        for group in node.groups.iter_mut().filter(|group| group.role() == v1::Role::Leader) {
            claims.push((node.node, group));
        }
    }

    claims.sort_by_key(|(_, group)| group.term);
    claims.into_iter().map(|(node, group)| (group.group, (node, group))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(group: u64, term: u64, queues: Vec<v1::QueueStats>) -> v1::GroupStats {
        v1::GroupStats { group, term, role: v1::Role::Leader.into(), queues, ..Default::default() }
    }

    fn queue(name: &str, ready: u64, oldest_due_ms: u64) -> v1::QueueStats {
        v1::QueueStats {
            name: name.to_owned(),
            counters: Some(v1::QueueCounters { ready, ..Default::default() }),
            oldest_due_ms: Some(oldest_due_ms),
            ..Default::default()
        }
    }

    fn shop(groups: Vec<v1::GroupStats>) -> VhostSample {
        sample(groups).vhosts.remove("shop").unwrap()
    }

    /// Group 1 is that of the virtual host `shop`, and group 2 is that of `web`.
    fn sample(groups: Vec<v1::GroupStats>) -> ClusterSample {
        let replicas = vec![v1::Replica { node: 1, role: v1::Role::Leader.into(), ..Default::default() }];
        let group = |id, vhost: &str| v1::Group {
            id,
            vhost: vhost.to_owned(),
            replicas: replicas.clone(),
            target_voters: vec![1],
            ..Default::default()
        };
        let status =
            v1::StatusResponse { groups: vec![group(1, "shop"), group(2, "web")], ..Default::default() };
        let nodes = vec![v1::NodeStats { reachable: true, clock_ms: 10_000, groups, ..Default::default() }];
        ClusterSample::new(Instant::now(), status, nodes, History::default())
    }

    #[tokio::test]
    async fn large_vhost_leaves_places_for_the_others() {
        let filled = |group, count, due_ms| v1::GroupStats {
            topics: (0..count)
                .map(|n| v1::TopicStats { name: format!("t{n}"), ..Default::default() })
                .collect(),
            ..report(group, 1, (0..count).map(|n| queue(&format!("s{n}"), 1, due_ms)).collect())
        };

        let sample = sample(vec![filled(1, 1_000, 1), filled(2, 10, 9_999)]);

        let tracked = sample.vhosts.values().map(|found| (found.topics.len(), found.queues.len()));
        assert_eq!(tracked.collect::<Vec<_>>(), [(990, 990), (10, 10)]);
    }

    #[tokio::test]
    async fn deposed_leader_is_ignored() {
        let shop = shop(vec![
            report(1, 5, vec![queue("a", 1, 30), queue("b", 2, 20)]),
            report(1, 4, vec![queue("a", 100, 1)]),
        ]);
        assert_eq!(shop.queues, [queue("b", 2, 20), queue("a", 1, 30)]);
        assert!(shop.has_leader);
    }

    #[tokio::test]
    async fn only_the_queues_furthest_behind_are_kept() {
        let many = (0..1_500).map(|n| queue(&format!("s{n}"), 1, 2_000 - n)).collect();
        let shop = shop(vec![report(1, 1, many)]);
        assert_eq!((shop.queues.len(), shop.queues[0].name.as_str()), (1_000, "s1499"));
    }

    #[tokio::test]
    async fn vhost_without_a_report_has_no_leader() {
        assert!(!shop(vec![report(2, 1, Vec::new())]).has_leader);
    }
}
