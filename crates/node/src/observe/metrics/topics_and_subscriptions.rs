//! Per-topic and per-subscription metrics, for up to [`crate::observe::stats::REPORTED_MAX`] of each.

use super::page::{Label, Page};
use crate::observe::stats::GroupStats;
use quorate_machine::{MessageCounters, SubscriptionStats, TopicStats};
use std::fmt;

pub(super) fn write(page: &mut Page<'_>, groups: &[GroupStats]) -> fmt::Result {
    topics(page, groups)?;
    subscriptions(page, groups)
}

type Labels<'a> = [Label<'a>; 3];

fn labels<'a>(group: &'a GroupStats, kind: &'static str, name: &'a str) -> Labels<'a> {
    [
        ("group", group.id().to_string().into()),
        ("namespace", group.namespace.as_str().into()),
        (kind, name.into()),
    ]
}

fn topics(page: &mut Page<'_>, groups: &[GroupStats]) -> fmt::Result {
    let each = || {
        let topics = |g| {
            let topics = GroupStats::topics(g).iter();
            topics.map(move |topic: &TopicStats| (labels(g, "topic", topic.name.as_str()), topic))
        };
        groups.iter().flat_map(topics)
    };
    let help = "Messages published to the topic since it was created";
    page.counters("quorate_topic_published", help, each().map(|(labels, topic)| (labels, topic.published)))?;
    let help = "Messages published to the topic that matched no binding and were not retained";
    page.counters("quorate_topic_unrouted", help, each().map(|(labels, topic)| (labels, topic.unrouted)))?;
    let help = "Messages that the topic retains";
    page.gauges("quorate_topic_messages", help, each().map(|(labels, topic)| (labels, topic.messages)))?;
    let help = "Bytes of the messages that the topic retains";
    page.gauges("quorate_topic_bytes", help, each().map(|(labels, topic)| (labels, topic.bytes)))?;
    let help = "Message IDs that the topic remembers for deduplication";
    page.gauges(
        "quorate_topic_message_ids",
        help,
        each().map(|(labels, topic)| (labels, topic.message_ids)),
    )?;
    let compacted = || each().filter_map(|(labels, topic)| Some((labels, topic.compacted?)));
    let help = "Keys in a compacted topic";
    page.gauges("quorate_topic_keys", help, compacted().map(|(labels, (keys, _))| (labels, keys)))?;
    let help = "Approximate bytes of the newest messages of all keys in a compacted topic";
    page.gauges("quorate_topic_live_bytes", help, compacted().map(|(labels, (_, bytes))| (labels, bytes)))
}

fn subscriptions(page: &mut Page<'_>, groups: &[GroupStats]) -> fmt::Result {
    let each = || {
        let subscriptions = |g| {
            let all = GroupStats::subscriptions(g).iter();
            all.map(move |s: &SubscriptionStats| (labels(g, "subscription", s.name.as_str()), s))
        };
        groups.iter().flat_map(subscriptions)
    };
    let states = each().flat_map(|([group, namespace, name], s)| {
        let row = move |(state, count): (&'static str, u64)| {
            ([group.clone(), namespace.clone(), name.clone(), ("state", state.into())], count)
        };
        counts_by_state(&s.counters).into_iter().map(row)
    });
    let help = "Messages of the subscription by state; the state routed is the sum of all others";
    page.gauges("quorate_subscription_messages", help, states)?;
    let help =
        "Deliveries of the subscription that ended with a nack or without a settlement, causing a redelivery";
    page.counters(
        "quorate_subscription_redelivered",
        help,
        each().map(|(l, s)| (l, s.counters.redelivered)),
    )?;
    let help = "Consumers attached to the subscription, on any node";
    page.gauges("quorate_subscription_consumers", help, each().map(|(l, s)| (l, s.consumers as u64)))?;
    let backlog = each().filter_map(|(labels, s)| Some((labels, s.backlog_bytes?)));
    let help = "Bytes of unsettled messages in the subscription; reported only if it has a byte limit";
    page.gauges("quorate_subscription_backlog_bytes", help, backlog)?;
    let help = "Approximate bytes of the dead letters in the subscription";
    page.gauges(
        "quorate_subscription_dead_letters_bytes",
        help,
        each().map(|(labels, s)| (labels, s.dead_letters.bytes)),
    )?;
    let help =
        "1 while the subscription's dead letters are at their limit, so that failed messages are requeued";
    page.gauges(
        "quorate_subscription_dead_letters_full",
        help,
        each().map(|(labels, s)| (labels, u64::from(s.dead_letters.is_full))),
    )?;
    let expiries = each().filter_map(|(labels, s)| Some((labels, s.dead_letters.next_expiry?.get() / 1_000)));
    let help = "Time at which the subscription's oldest dead letter expires, in seconds since 1970";
    page.gauges("quorate_subscription_dead_letters_expiry_timestamp_seconds", help, expiries)?;
    let oldest = each().filter_map(|(labels, s)| Some((labels, s.oldest_stored?.get() / 1_000)));
    let help = "Time at which the subscription's oldest unsettled message was stored, in seconds since 1970";
    page.gauges("quorate_subscription_oldest_unsettled_timestamp_seconds", help, oldest)
}

fn counts_by_state(counters: &MessageCounters) -> [(&'static str, u64); 10] {
    [
        ("routed", counters.routed),
        ("ready", counters.ready),
        ("leased", counters.leased),
        ("delayed", counters.delayed),
        ("dead", counters.dead),
        ("acked", counters.acked),
        ("expired", counters.expired),
        ("dead_lettered", counters.dead_lettered),
        ("dropped", counters.dropped),
        ("purged", counters.purged),
    ]
}
