//! The state of the cluster at one moment.

use super::history::{Counters, History, Key};
use crate::view::Now;
use quorate_client::{Client, v1};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// A sample *tracks* up to this many subscriptions, furthest behind first, and as many topics. The history also covers
/// up to half as many namespaces.
const TRACKED_MAX: u16 = 1_000;
/// Messages younger than this do not affect the order of subscriptions.
const NEW_MESSAGE_MS: u64 = 2_000;

/// The status and the statistics of the cluster at one moment, with the history up to that moment.
#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) started: Instant,
    /// This node's clock. 0 if this node did not answer.
    pub(crate) now: Now,
    /// Empty if this node cannot answer.
    pub(crate) status: v1::StatusResponse,
    /// The nodes that answered, without their groups.
    pub(crate) nodes: Vec<v1::NodeStats>,
    pub(crate) namespaces: BTreeMap<String, NamespaceSample>,
    pub(crate) history: History,
}

/// The statistics of a namespace, summed over the shards that have a leader. `totals.behind`, `topics_total` and
/// `subscriptions_total` are the maximum over these shards instead.
#[derive(Debug, Default)]
pub(crate) struct NamespaceSample {
    pub(crate) shards: u32,
    /// If this is not 0, the other fields are incomplete.
    pub(crate) shards_without_leader: u32,
    pub(crate) totals: v1::GroupTotals,
    pub(crate) topics_total: u64,
    pub(crate) subscriptions_total: u64,
    /// The tracked subscriptions, furthest behind first.
    pub(crate) subscriptions: Vec<v1::SubscriptionStats>,
    /// The tracked topics.
    pub(crate) topics: Vec<v1::TopicStats>,
}

/// Statistics by namespace and name, each with the number of shards that reported them.
type ByName<T> = BTreeMap<(String, String), (u32, T)>;

impl Sample {
    /// Asks the cluster. If this node cannot answer, for example because it has not joined yet, the sample is empty.
    pub(super) async fn take(client: Client, history: History) -> Self {
        let started = Instant::now();
        let (status, nodes) =
            tokio::try_join!(client.status(), client.stats(TRACKED_MAX.into())).unwrap_or_default();
        Self::new(started, status, nodes, history)
    }

    pub(crate) fn new(
        started: Instant,
        status: v1::StatusResponse,
        mut nodes: Vec<v1::NodeStats>,
        history: History,
    ) -> Self {
        nodes.retain(|node| node.reachable);
        let now = Now(nodes.iter().find(|node| node.node == status.node).map_or(0, |node| node.clock_ms));
        let mut leaders = take_leaders(&mut nodes);
        let mut sample = Self { started, now, status, nodes, namespaces: BTreeMap::new(), history };
        let (mut subscriptions, mut topics) = (ByName::new(), ByName::new());
        for group in sample.status.groups.iter().filter(|group| !group.namespace.is_empty()) {
            let namespace = sample.namespaces.entry(group.namespace.clone()).or_default();
            // A leader that has lost its followers may still call itself the leader.
            let stats = leaders.remove(&group.id).filter(|_| has_majority(group));
            namespace.add_shard(stats.as_ref());
            let stats = stats.unwrap_or_default();
            for part in stats.subscriptions {
                add(&mut subscriptions, (group.namespace.clone(), part.name.clone()), part, add_subscription);
            }
            for part in stats.topics {
                add(&mut topics, (group.namespace.clone(), part.name.clone()), part, add_topic);
            }
        }
        sample.track(subscriptions, topics);
        sample
    }

    /// Keeps the subscriptions that are furthest behind and the first topics, and adds their counters to the history.
    fn track(&mut self, subscriptions: ByName<v1::SubscriptionStats>, topics: ByName<v1::TopicStats>) {
        let mut subscriptions: Vec<_> = subscriptions.into_iter().collect();
        subscriptions.sort_by_key(|(_, (_, stats))| (sort_key(stats, self.now), stats.dead == 0));
        let mut counters = Vec::new();
        for ((namespace, name), (parts, stats)) in subscriptions.into_iter().take(TRACKED_MAX.into()) {
            let values = [stats.routed, stats.acked, stats.redelivered];
            counters.push(Counters::new(Key::Subscription(&namespace, &name), parts, values));
            self.namespaces.entry(namespace).or_default().subscriptions.push(stats);
        }
        for ((namespace, name), (parts, stats)) in topics.into_iter().take(TRACKED_MAX.into()) {
            let values = [stats.published, stats.unrouted, 0];
            counters.push(Counters::new(Key::Topic(&namespace, &name), parts, values));
            self.namespaces.entry(namespace).or_default().topics.push(stats);
        }
        let complete = self.namespaces.iter().filter(|(_, namespace)| namespace.shards_without_leader == 0);
        for (name, NamespaceSample { totals, .. }) in complete.take(usize::from(TRACKED_MAX) / 2) {
            counters.push(Counters::new(Key::Traffic(name), 1, [totals.published, totals.delivered, 0]));
            counters.push(Counters::new(Key::Amounts(name), 1, [totals.waiting, totals.dead_letters, 0]));
        }
        let of_node =
            |node: &v1::NodeStats| Counters::new(Key::Node(node.node), 1, [node.published_messages, 0, 0]);
        counters.extend(self.nodes.iter().map(of_node));
        self.history.push(self.started, self.now, counters);
    }
}

impl NamespaceSample {
    /// `stats` is the report of the shard's leader, if it has one.
    fn add_shard(&mut self, stats: Option<&v1::GroupStats>) {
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
        // Subscriptions and spread topics exist on all shards, so a sum would count them repeatedly. The maximum is a
        // lower bound.
        self.totals.behind = self.totals.behind.max(totals.behind);
        self.topics_total = self.topics_total.max(stats.topics_total);
        self.subscriptions_total = self.subscriptions_total.max(stats.subscriptions_total);
    }
}

/// The voters of a group that are running.
pub(crate) fn running_voters(group: &v1::Group) -> impl Iterator<Item = &v1::Replica> {
    let is_running = |replica: &&v1::Replica| {
        matches!(replica.role(), v1::Role::Leader | v1::Role::Follower | v1::Role::Candidate)
    };
    group.replicas.iter().filter(|replica| group.target_voters.contains(&replica.node)).filter(is_running)
}

pub(crate) fn has_majority(group: &v1::Group) -> bool {
    running_voters(group).count() > group.target_voters.len() / 2
}

/// Removes the groups from `nodes`, and returns the report of each group's leader. If two nodes claim to lead a group,
/// the higher term wins.
fn take_leaders(nodes: &mut [v1::NodeStats]) -> BTreeMap<u64, v1::GroupStats> {
    let groups = nodes.iter_mut().flat_map(|node| std::mem::take(&mut node.groups));
    let mut leaders: Vec<_> = groups.filter(|group| group.role() == v1::Role::Leader).collect();
    leaders.sort_by_key(|group| group.term);
    leaders.into_iter().map(|group| (group.group, group)).collect()
}

fn add<T>(all: &mut ByName<T>, name: (String, String), part: T, add_part: fn(&mut T, T)) {
    match all.get_mut(&name) {
        Some((parts, sum)) => {
            *parts += 1;
            add_part(sum, part);
        }
        None => {
            all.insert(name, (1, part));
        }
    }
}

fn add_subscription(sum: &mut v1::SubscriptionStats, part: v1::SubscriptionStats) {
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
    sum.holds_dead_letters &= part.holds_dead_letters;
    sum.pause = sum.pause.take().or(part.pause);
}

fn add_topic(sum: &mut v1::TopicStats, part: v1::TopicStats) {
    sum.published += part.published;
    sum.unrouted += part.unrouted;
    sum.messages += part.messages;
    sum.bytes += part.bytes;
}

/// A key that is lowest for the subscription that is furthest behind. It is the same for all subscriptions whose messages are
/// new, so that their rows do not change places at every update.
pub(crate) fn sort_key(stats: &v1::SubscriptionStats, now: Now) -> u64 {
    let is_old = |due: &u64| !stats.holds_dead_letters && now.0.saturating_sub(*due) >= NEW_MESSAGE_MS;
    stats.oldest_due_ms.filter(is_old).unwrap_or(u64::MAX)
}

/// Converts a subscription from a list or a description to the form that samples use.
pub(crate) fn stats_of(subscription: &v1::Subscription) -> v1::SubscriptionStats {
    let counters = subscription.counters.unwrap_or_default();
    v1::SubscriptionStats {
        name: subscription.name.clone(),
        consumers: subscription.consumers,
        routed: counters.routed,
        acked: counters.acked,
        redelivered: counters.redelivered,
        ready: counters.ready,
        leased: counters.leased,
        delayed: counters.delayed,
        dead: counters.dead,
        oldest_due_ms: subscription.oldest_due_ms,
        holds_dead_letters: subscription.holds_dead_letters,
        credit: subscription.credit,
        pause: subscription.pause.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(group: u64, term: u64, subscriptions: Vec<v1::SubscriptionStats>) -> v1::GroupStats {
        v1::GroupStats { group, term, role: v1::Role::Leader.into(), subscriptions, ..Default::default() }
    }

    fn subscription(name: &str, ready: u64, oldest_due_ms: u64) -> v1::SubscriptionStats {
        v1::SubscriptionStats {
            name: name.to_owned(),
            ready,
            oldest_due_ms: Some(oldest_due_ms),
            ..Default::default()
        }
    }

    /// A sample of the namespace `shop`, whose shards are the groups 1 and 2.
    fn shop(groups: Vec<v1::GroupStats>) -> NamespaceSample {
        let replicas = vec![v1::Replica { node: 1, role: v1::Role::Leader.into(), ..Default::default() }];
        let group = v1::Group {
            namespace: "shop".to_owned(),
            replicas,
            target_voters: vec![1],
            ..Default::default()
        };
        let group = |id| v1::Group { id, ..group.clone() };
        let status = v1::StatusResponse { groups: vec![group(1), group(2)], ..Default::default() };
        let nodes = vec![v1::NodeStats { reachable: true, clock_ms: 10_000, groups, ..Default::default() }];
        Sample::new(Instant::now(), status, nodes, History::default()).namespaces.remove("shop").unwrap()
    }

    #[tokio::test]
    async fn shards_are_summed_and_a_deposed_leader_is_ignored() {
        let shop = shop(vec![
            shard(1, 5, vec![subscription("a", 1, 30), subscription("b", 2, 20)]),
            shard(1, 4, vec![subscription("a", 100, 1)]),
            shard(2, 1, vec![subscription("a", 4, 10)]),
        ]);
        assert_eq!(shop.subscriptions, [subscription("a", 5, 10), subscription("b", 2, 20)]);
        assert_eq!((shop.shards, shop.shards_without_leader), (2, 0));
    }

    #[tokio::test]
    async fn only_the_subscriptions_furthest_behind_are_kept() {
        let many = (0..1_500).map(|n| subscription(&format!("s{n}"), 1, 2_000 - n)).collect();
        let shop = shop(vec![shard(1, 1, many)]);
        assert_eq!((shop.subscriptions.len(), shop.subscriptions[0].name.as_str()), (1_000, "s1499"));
        assert_eq!(shop.shards_without_leader, 1);
    }
}
