//! Invariant: the backlog of a subscription never exceeds its limit, on any replica at any time.
//!
//! A full subscription either refuses publishes or *evicts* its oldest messages, by dropping or dead-lettering them.
//! Evicted messages are recorded individually, so that [`super::lost`] does not report them.

use super::Violation;
use super::dead_letters::MessageSet;
use super::history::History;
use quorate_consensus::Group;
use quorate_machine::{Shard, SubscriptionView};
use quorate_types::{SubscriptionId, SubscriptionName, TopicId};
use std::collections::BTreeMap;

const NAME: &str = "backlog";

/// Records that a replica evicted `count` messages, starting at `offset`.
pub(super) fn record_eviction(
    history: &mut History,
    (subscription, topic): (SubscriptionId, TopicId),
    offset: u64,
    count: u64,
) {
    history.evicted.extend((offset..offset + count).map(|offset| (subscription, topic, offset)));
}

/// Checks one replica's backlogs against their limits. Covers only subscriptions whose limit is strict: a backfill is
/// never refused, so it can exceed the limit.
pub(super) fn check_limits(history: &History, node: &str, group: &Group) -> Result<(), Violation> {
    for subscription in history.subscriptions.values().filter(|s| s.has_strict_limit) {
        let Ok(name) = SubscriptionName::parse(&subscription.name) else { continue };
        let Some(view) = group.read(|m| m.shard().and_then(|shard| shard.subscription(&name))) else {
            continue;
        };
        let SubscriptionView { counters, config, backlog_bytes, .. } = view;
        let messages = counters.ready + counters.leased + counters.delayed;
        let bytes = backlog_bytes.unwrap_or(0);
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

/// The evicted messages, with their subscription and topic IDs translated to names.
pub(super) fn evicted_messages(history: &History, shard: &Shard) -> MessageSet {
    let subscriptions: BTreeMap<SubscriptionId, String> =
        shard.subscriptions().into_iter().map(|s| (s.id, s.name.to_string())).collect();
    let named = |(subscription, topic, offset): &(SubscriptionId, TopicId, u64)| {
        Some((subscriptions.get(subscription)?.clone(), shard.topic_name(*topic)?.to_string(), *offset))
    };
    history.evicted.iter().filter_map(named).collect()
}
