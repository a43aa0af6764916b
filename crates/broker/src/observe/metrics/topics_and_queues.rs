//! Per-topic and per-queue metrics, for up to [`crate::observe::stats::REPORTED_MAX`] of each.

use super::groups;
use super::page::{Label, Page};
use crate::observe::queue_selection::AlertValues;
use crate::observe::stats::GroupStats;
use quorate_machine::{Cause, Removals};
use quorate_machine::{MessageCounters, QueueStats, TopicStats};
use std::fmt;

pub(super) fn write(page: &mut Page<'_>, groups: &[GroupStats]) -> fmt::Result {
    topics(page, groups)?;
    queues(page, groups)?;
    removals(page, groups)?;
    alert_values(page, groups)
}

/// The label of the series that combine all queues without series of their own. No queue has this name.
const UNNAMED: &str = "";

type Labels<'a> = [Label<'a>; 3];

fn labels<'a>(group: &'a GroupStats, kind: &'static str, name: &'a str) -> Labels<'a> {
    [groups::label(group), ("vhost", group.vhost.as_str().into()), (kind, name.into())]
}

/// One sample for each topic or queue that has a value.
fn samples<'a, T>(
    rows: &'a [(Labels<'a>, &'a T)],
    value: fn(&T) -> Option<u64>,
) -> impl Iterator<Item = (&'a [Label<'a>], u64)> {
    rows.iter().filter_map(move |(labels, stats)| Some((&labels[..], value(stats)?)))
}

fn topics(page: &mut Page<'_>, groups: &[GroupStats]) -> fmt::Result {
    let mut rows = Vec::new();
    for group in groups {
        rows.extend(group.stats.topics.iter().map(|t| (labels(group, "topic", t.name.as_str()), t)));
    }
    let each = |value: fn(&TopicStats) -> Option<u64>| samples(&rows, value);
    let help = "Messages published to the topic since it was created";
    page.counters("quorate_topic_published", help, each(|t| Some(t.published)))?;
    let help = "Messages published to the topic that matched no binding and were not retained";
    page.counters("quorate_topic_unrouted", help, each(|t| Some(t.unrouted)))?;
    page.gauges("quorate_topic_messages", "Messages that the topic retains", each(|t| Some(t.messages)))?;
    let help = "Bytes of the messages that the topic retains";
    page.gauges("quorate_topic_bytes", help, each(|t| Some(t.bytes)))?;
    let help = "Message IDs that the topic remembers for deduplication";
    page.gauges("quorate_topic_message_ids", help, each(|t| Some(t.message_ids)))?;
    let help = "Keys in a compacted topic";
    page.gauges("quorate_topic_keys", help, each(|t| t.compacted.map(|(keys, _)| keys)))?;
    let help = "Approximate bytes of the newest messages of all keys in a compacted topic";
    page.gauges("quorate_topic_live_bytes", help, each(|t| t.compacted.map(|(_, bytes)| bytes)))
}

fn queues(page: &mut Page<'_>, groups: &[GroupStats]) -> fmt::Result {
    let unnamed_rows: Vec<_> = groups.iter().filter_map(unnamed_row).collect();
    let mut rows = Vec::new();
    for group in groups {
        let all = group.queues.named.iter();
        rows.extend(all.map(|s| (labels(group, "queue", s.name.as_str()), s)));
    }
    let each = |value: fn(&QueueStats) -> Option<u64>| samples(&rows, value);
    let states = rows.iter().flat_map(|(labels, s)| {
        counts_by_state(&s.counters).map(|(state, count)| ((&labels[..], [("state", state)]), count))
    });

    let unnamed_states = unnamed_rows.iter().flat_map(|(labels, values)| {
        let counts =
            [("ready", values.ready), ("dead", values.dead), ("dead_lettered", values.dead_lettered)];
        counts.map(|(state, count)| ((&labels[..], [("state", state)]), count))
    });

    let help = "Messages of the queue by state: now ready, unacked, delayed or dead, or finally acked, expired, \
        dead_lettered, dropped or purged; routed is the sum of all others";
    page.gauges("quorate_queue_messages", help, states.chain(unnamed_states))?;
    let help = "Deliveries of the queue that ended with a nack or without a settlement, causing a redelivery";
    page.counters("quorate_queue_redelivered", help, each(|s| Some(s.counters.redelivered)))?;
    let help = "Messages of the work queue that have failed at least five times, and are still in it";
    page.gauges("quorate_queue_poison_messages", help, each(|s| Some(s.health.poison.messages)))?;
    let help = "Consumers attached to the queue, on any node";
    page.gauges("quorate_queue_consumers", help, each(|s| Some(s.consumers.into())))?;
    let help = "Bytes of unsettled messages in the queue; reported only if it has a byte limit";
    page.gauges("quorate_queue_backlog_bytes", help, each(|s| s.backlog_bytes))?;
    let help = "Bytes of the dead letters in the queue";
    page.gauges("quorate_queue_dead_letters_bytes", help, each(|s| Some(s.dead_letters.bytes)))
}

fn removals(page: &mut Page<'_>, groups: &[GroupStats]) -> fmt::Result {
    let counts = groups
        .iter()
        .filter(|group| {
            group.stats.topics_total + group.stats.queues_total > 0
                || group.stats.removals != Removals::default()
        })
        .flat_map(|group| {
            Cause::ALL.map(|cause| (labels(group, "cause", cause.code()), group.stats.removals.of(cause)))
        });
    let help = "Copies of messages that have ended, by cause";
    page.counters("quorate_messages_removed", help, counts)?;

    let forbidden = groups.iter().map(|group| ([groups::label(group)], group.stats.removals.forbidden));
    let help = "Removals that no setting or request allowed, so that the messages were kept; any value but 0 is a bug";
    page.counters("quorate_group_forbidden_removals", help, forbidden)
}

fn unnamed_row(group: &GroupStats) -> Option<(Labels<'_>, AlertValues)> {
    let values = group.queues.unnamed;

    (values.queues > 0).then(|| (labels(group, "queue", UNNAMED), values))
}

/// Writes the gauges that cover every queue, with or without its name.
fn alert_values(page: &mut Page<'_>, groups: &[GroupStats]) -> fmt::Result {
    let counts = groups.iter().map(|group| ([groups::label(group)], group.queues.unnamed.queues));
    let help = "Queues of the group that this node reports together, with an empty name";
    page.gauges("quorate_group_unnamed_queues", help, counts)?;

    let mut rows = Vec::new();
    for group in groups {
        let named = group.queues.named.iter();
        rows.extend(named.map(|s| (labels(group, "queue", s.name.as_str()), AlertValues::of(s))));
        rows.extend(unnamed_row(group));
    }
    let each = |value: fn(&AlertValues) -> Option<u64>| {
        rows.iter().filter_map(move |(labels, values)| Some((&labels[..], value(values)?)))
    };

    let help = "Messages that the queue has dead-lettered, dropped or let expire, except to end a delay";
    page.gauges("quorate_queue_failed_messages", help, each(|values| Some(values.failed)))?;

    let full = each(|values| Some(values.has_full_dead_letters.into()));
    let help = "1 while the queue's dead letters are at their limit, so that it drops the oldest or refuses publishes";
    page.gauges("quorate_queue_dead_letters_full", help, full)?;

    let expiries = each(|values| Some(values.dead_letter_expiry?.get() / 1_000));
    let help = "Time at which the queue's oldest dead letter expires, in seconds since 1970";
    page.gauges("quorate_queue_dead_letters_expiry_timestamp_seconds", help, expiries)?;

    let oldest = each(|values| Some(values.oldest_due?.get() / 1_000));
    let help =
        "Time at which the work queue's oldest ready or unacked message became due, in seconds since 1970";
    page.gauges("quorate_queue_oldest_due_timestamp_seconds", help, oldest)
}

fn counts_by_state(counters: &MessageCounters) -> [(&'static str, u64); 10] {
    [
        ("routed", counters.routed),
        ("ready", counters.ready),
        ("unacked", counters.leased),
        ("delayed", counters.delayed),
        ("dead", counters.dead),
        ("acked", counters.acked),
        ("expired", counters.expired),
        ("dead_lettered", counters.dead_lettered),
        ("dropped", counters.dropped),
        ("purged", counters.purged),
    ]
}
