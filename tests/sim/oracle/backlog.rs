//! Invariant: no publish makes the waiting messages of a queue exceed its limit, on any replica at any time.
//!
//! A full queue either refuses publishes or *evicts* its oldest messages, by dropping or dead-lettering them.
//! Evicted messages are recorded individually, so that [`super::lost`] does not report them.

use super::Violation;
use super::dead_letters::MessageSet;
use super::history::History;
use quorate_consensus::Group;
use quorate_machine::{QueueView, VhostState};
use quorate_types::{QueueId, QueueName, TopicId};
use std::collections::BTreeMap;

const NAME: &str = "backlog";

/// Records that a replica evicted `count` messages, starting at `offset`.
pub(super) fn record_eviction(
    history: &mut History,
    (queue, topic): (QueueId, TopicId),
    offset: u64,
    count: u64,
) {
    history.evicted.extend((offset..offset + count).map(|offset| (queue, topic, offset)));
}

/// Checks one replica's backlogs against their limits. Covers only queues whose limit is strict: a backfill is
/// never refused, so it can exceed the limit.
pub(super) fn check_limits(history: &History, node: &str, group: &Group) -> Result<(), Violation> {
    for queue in history.queues.values().filter(|s| s.has_strict_limit) {
        let Ok(name) = QueueName::parse(&queue.name) else { continue };
        let read = |vhost: &VhostState| vhost.queue(&name).zip(vhost.queue_bytes(name.as_str(), 1));
        let Some((QueueView { stats, config, .. }, bytes)) = group.read(|m| m.vhost().and_then(read)) else {
            continue;
        };
        let counters = stats.counters;
        let limit = config.backlog;

        // A queue that refuses publishes must take back every message whose lease ends without an ack.
        let unacked_ends = counters.delivered - counters.leased - counters.acked;
        let requeued = if limit.rejects_publishes() { unacked_ends } else { 0 };
        let messages = (counters.ready + counters.delayed).saturating_sub(requeued);
        let bytes =
            stats.backlog_bytes.filter(|_| requeued == 0).map_or(0, |all| all.saturating_sub(bytes.leased));

        if limit.exceeded_by(messages, bytes).is_some() {
            let detail =
                format!("{node}: {name} has {messages} waiting messages ({bytes} bytes), above {limit:?}");
            return Err(Violation::new(NAME, detail));
        }
    }
    Ok(())
}

/// The evicted messages, with their queue and topic IDs translated to names.
pub(super) fn evicted_messages(history: &History, vhost: &VhostState) -> MessageSet {
    let queues: BTreeMap<QueueId, String> =
        vhost.queues().into_iter().map(|s| (s.id, s.stats.name.to_string())).collect();
    let named = |(queue, topic, offset): &(QueueId, TopicId, u64)| {
        Some((queues.get(queue)?.clone(), vhost.topic_name(*topic)?.to_string(), *offset))
    };
    history.evicted.iter().filter_map(named).collect()
}
