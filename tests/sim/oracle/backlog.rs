//! Invariant: the backlog of a queue never exceeds its limit, on any replica at any time.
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
        let Some(view) = group.read(|m| m.vhost().and_then(|vhost| vhost.queue(&name))) else {
            continue;
        };
        let QueueView { stats, config, .. } = view;
        let messages = stats.counters.unsettled();
        let bytes = stats.backlog_bytes.unwrap_or(0);
        let limit = config.backlog;
        if limit.messages_max.is_some_and(|max| messages > max)
            || limit.bytes_max.is_some_and(|max| bytes > max)
        {
            let detail =
                format!("{node}: {name} has {messages} unsettled messages ({bytes} bytes), above {limit:?}");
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
