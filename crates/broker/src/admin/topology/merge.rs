//! Merges the responses of a virtual host's shards to an admin query into one response, and splits listings into pages.

use super::convert::FIRST_BINDINGS_MAX;
use crate::data::gateway::ShardLocation;
use prost::Message as _;
use quorate_wire::v1;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of items on one page of a listing.
pub(super) const PAGE_MAX: u32 = 1_000;

/// Number of items on a page, for the `limit` of a request.
pub(crate) fn page_size(limit: u32) -> usize {
    (if limit == 0 { PAGE_MAX } else { limit.min(PAGE_MAX) }) as usize
}

/// Returns the first `limit` items whose name sorts after `after`, and whether more follow. `items` must be sorted by
/// name.
pub(crate) fn page<T>(
    items: impl Iterator<Item = T>,
    name: impl Fn(&T) -> &str,
    after: &str,
    limit: u32,
) -> (Vec<T>, bool) {
    let mut rest = items.filter(|item| after.is_empty() || name(item) > after);
    let page = rest.by_ref().take(page_size(limit)).collect();
    (page, rest.next().is_some())
}

/// Merges one page from each shard into a single page. Also returns whether more pages follow.
///
/// Each input page is sorted by name and is paired with a flag that says whether its shard has more. The merged page
/// has at most [`page_size`] names, each with its items from all shards.
pub(crate) fn pages<T>(
    pages: Vec<(Vec<T>, bool)>,
    name: impl Fn(&T) -> String,
    limit: u32,
) -> (Vec<Vec<T>>, bool) {
    let is_truncated = pages.iter().any(|(_, more)| *more);
    // A shard with a truncated page may have any name after its last one, so leave those names for the next page.
    let last_safe_name =
        pages.iter().filter(|(_, more)| *more).filter_map(|(page, _)| page.last().map(&name)).min();
    let mut items_by_name: BTreeMap<String, Vec<T>> = BTreeMap::new();
    for item in pages.into_iter().flat_map(|(page, _)| page) {
        items_by_name.entry(name(&item)).or_default().push(item);
    }
    let count = items_by_name.len();
    let merged = items_by_name
        .into_iter()
        .take(page_size(limit))
        .take_while(|(name, _)| last_safe_name.as_ref().is_none_or(|k| name <= k));
    let merged: Vec<Vec<T>> = merged.map(|(_, items)| items).collect();
    let more = is_truncated || merged.len() < count;
    (merged, more)
}

/// Merges the shards' descriptions of a topic. If the topic is spread over all shards, its offsets and counters are
/// summed. The other fields are taken from the topic's home shard, which is derived from its name.
pub(crate) fn topic(mut parts: Vec<(ShardLocation, v1::Topic)>) -> v1::Topic {
    parts.sort_by_key(|(location, topic)| (!location.place.is_home_of(&topic.name), location.place.shard));
    let mut shards: Vec<v1::TopicShard> =
        parts.iter().map(|(location, topic)| topic_shard(*location, topic)).collect();
    shards.sort_by_key(|part| part.shard);
    let mut parts = parts.into_iter().map(|(_, topic)| topic);
    let Some(mut merged) = parts.next() else { return v1::Topic::default() };
    if !merged.config().spread_by_key {
        return merged;
    }
    for part in parts {
        merged.first_offset += part.first_offset;
        merged.next_offset += part.next_offset;
        merged.published += part.published;
        merged.skipped_offsets.extend(&part.skipped_offsets);
        merged.messages += part.messages;
        merged.bytes += part.bytes;
        merged.unrouted += part.unrouted;
        merged.dead_letters += part.dead_letters;
        merged.message_ids += part.message_ids;
        merged.keys += part.keys;
        merged.live_bytes += part.live_bytes;
    }
    merged.shards = shards;
    merged
}

fn topic_shard(location: ShardLocation, topic: &v1::Topic) -> v1::TopicShard {
    v1::TopicShard {
        shard: location.place.shard,
        group: location.group.get(),
        first_offset: topic.first_offset,
        next_offset: topic.next_offset,
        published: topic.published,
        messages: topic.messages,
        bytes: topic.bytes,
        unrouted: topic.unrouted,
    }
}

/// Merges the shards' descriptions of a queue, given in shard order. The counters are summed, but `consumers` is
/// the highest count of any shard.
pub(crate) fn queue(parts: Vec<(ShardLocation, v1::Queue)>) -> v1::Queue {
    if parts.len() < 2 {
        return parts.into_iter().next().map(|(_, only)| only).unwrap_or_default();
    }
    let mut merged = v1::Queue::default();

    for (location, part) in parts {
        let shard_counters = part.counters.unwrap_or_default();
        merged.counters = Some(add_counters(&merged.counters.unwrap_or_default(), &shard_counters));
        merged.backlog_bytes =
            merged.backlog_bytes.into_iter().chain(part.backlog_bytes).reduce(u64::saturating_add);
        merged.consumers = merged.consumers.max(part.consumers);
        merged.oldest_stored_ms = merged.oldest_stored_ms.into_iter().chain(part.oldest_stored_ms).min();
        merged.oldest_due_ms = merged.oldest_due_ms.into_iter().chain(part.oldest_due_ms).min();
        merged.pause = merged.pause.into_iter().chain(part.pause).min_by_key(|pause| pause.at_ms);
        merged.credit += part.credit;
        merged.can_replay |= part.can_replay;
        match &mut merged.health {
            Some(health) => health.add_shard(part.health.unwrap_or_default()),
            None => merged.health = part.health,
        }
        merged.activity.get_or_insert_default().add_shard(part.activity.unwrap_or_default());
        for binding in part.first_bindings {
            if !merged.first_bindings.contains(&binding) {
                merged.first_bindings.push(binding);
            }
        }
        let dead = part.dead_letters.unwrap_or_default();
        let dead_letters = merged.dead_letters.get_or_insert_default();
        dead_letters.bytes += dead.bytes;
        dead_letters.full |= dead.full;
        dead_letters.stall = dead_letters.stall.max(dead.stall);
        dead_letters.oldest_expires_at_ms =
            dead_letters.oldest_expires_at_ms.into_iter().chain(dead.oldest_expires_at_ms).min();
        merged.shards.push(v1::QueueShard {
            shard: location.place.shard,
            group: part.group,
            consumers: part.consumers,
            counters: Some(shard_counters),
            oldest_unsettled: part.oldest_unsettled,
            oldest_stored_ms: part.oldest_stored_ms,
        });
        if merged.name.is_empty() {
            (merged.name, merged.declaration, merged.group) = (part.name, part.declaration, part.group);
            merged.policies = part.policies;
        }
    }
    merged.first_bindings.sort_by(|a, b| (&a.topic, &a.filter).cmp(&(&b.topic, &b.filter)));
    merged.first_bindings.truncate(FIRST_BINDINGS_MAX);
    merged
}

fn add_counters(a: &v1::QueueCounters, b: &v1::QueueCounters) -> v1::QueueCounters {
    v1::QueueCounters {
        routed: a.routed + b.routed,
        ready: a.ready + b.ready,
        leased: a.leased + b.leased,
        delayed: a.delayed + b.delayed,
        acked: a.acked + b.acked,
        expired: a.expired + b.expired,
        dead_lettered: a.dead_lettered + b.dead_lettered,
        dropped: a.dropped + b.dropped,
        purged: a.purged + b.purged,
        redelivered: a.redelivered + b.redelivered,
        dead: a.dead + b.dead,
    }
}

/// Merges the shards' descriptions of a queue with its bindings, consumers and marks, given in shard order.
pub(crate) fn queue_details(
    parts: Vec<(ShardLocation, v1::DescribeQueueResponse)>,
) -> v1::DescribeQueueResponse {
    let mut merged = v1::DescribeQueueResponse::default();
    let mut queues = Vec::new();
    let mut encoded_bindings = BTreeSet::new();
    let mut marks: BTreeMap<String, v1::Mark> = BTreeMap::new();
    for (location, part) in parts {
        queues.push((location, part.queue.unwrap_or_default()));
        merged.bindings.extend(
            part.bindings.into_iter().filter(|binding| encoded_bindings.insert(binding.encode_to_vec())),
        );
        merged.owner = merged.owner.or(part.owner);
        merged.key_window_full |= part.key_window_full;
        merged.consumers.extend(part.consumers);
        merged.backfills.extend(part.backfills);
        for mark in part.marks {
            match marks.get_mut(&mark.name) {
                Some(merged_mark) => merged_mark.topics.extend(mark.topics),
                None => drop(marks.insert(mark.name.clone(), mark)),
            }
        }
    }
    merged.bindings.sort_by(|a, b| (&a.topic, &a.filter).cmp(&(&b.topic, &b.filter)));
    merged.queue = Some(queue(queues));
    merged.marks = marks.into_values().collect();
    merged
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_topology::Declaration;
    use quorate_topology::Settings;
    use quorate_types::{GroupId, ShardPlace, Shards};

    fn location(shard: u32) -> ShardLocation {
        let place = ShardPlace { shard, shards: Shards::new(3).unwrap() };
        ShardLocation { group: GroupId::new(u64::from(shard) + 10), place }
    }

    #[test]
    fn merged_page_is_no_larger_than_the_page_of_one_shard() {
        let page = |first: u32| ((first..first + PAGE_MAX - 1).collect::<Vec<_>>(), false);
        for limit in [0, 2 * PAGE_MAX] {
            let (merged, has_more) = pages(vec![page(0), page(PAGE_MAX)], u32::to_string, limit);
            assert_eq!((merged.len(), has_more), (PAGE_MAX as usize, true));
        }
    }

    #[test]
    fn merged_page_skips_no_names() {
        let page = |names: &[&'static str], more| (names.to_vec(), more);
        let all = |pages, limit| super::pages(pages, |name: &&str| (*name).to_owned(), limit);
        let merged = vec![page(&["a", "c"], false), page(&["a", "b"], false)];
        assert_eq!(all(merged.clone(), 0), (vec![vec!["a", "a"], vec!["b"], vec!["c"]], false));
        assert_eq!(all(merged, 2), (vec![vec!["a", "a"], vec!["b"]], true));
        // The second shard has more names after `b`, possibly including `c`.
        let cut = vec![page(&["a", "c"], false), page(&["a", "b"], true)];
        assert_eq!(all(cut, 9), (vec![vec!["a", "a"], vec!["b"]], true));
    }

    #[test]
    fn only_spread_topics_are_summed_over_shards() {
        let part = |messages, spread_by_key| v1::Topic {
            name: "orders".to_owned(),
            declaration: Some((&Declaration::new(&Settings::new().spread(spread_by_key))).into()),
            messages,
            next_offset: 10 * messages,
            ..Default::default()
        };
        let merged = topic(vec![
            (location(2), part(1, true)),
            (location(0), part(2, true)),
            (location(1), part(4, true)),
        ]);
        assert_eq!((merged.messages, merged.next_offset), (7, 70));
        let shards: Vec<_> = merged.shards.iter().map(|s| (s.shard, s.group, s.messages)).collect();
        assert_eq!(shards, [(0, 10, 2), (1, 11, 4), (2, 12, 1)]);
        assert_eq!(topic(vec![(location(2), part(1, false))]), part(1, false));
    }

    #[test]
    fn queue_counters_are_summed_over_shards() {
        let part = |routed, acked, consumers, stored| v1::Queue {
            name: "s".to_owned(),
            consumers,
            counters: Some(v1::QueueCounters { routed, acked, ready: routed - acked, ..Default::default() }),
            oldest_unsettled: Some(3),
            oldest_stored_ms: stored,
            ..Default::default()
        };
        let merged = queue(vec![(location(0), part(5, 2, 1, Some(9))), (location(1), part(7, 7, 2, None))]);
        let counters = merged.counters.unwrap();
        assert_eq!((counters.routed, counters.ready, counters.acked), (12, 3, 9));
        assert_eq!((merged.consumers, merged.oldest_stored_ms, merged.oldest_unsettled), (2, Some(9), None));
        assert_eq!(merged.shards.iter().map(|s| s.oldest_unsettled).collect::<Vec<_>>(), [Some(3); 2]);
        assert_eq!(queue(vec![(location(0), part(5, 2, 1, None))]), part(5, 2, 1, None));
    }

    #[test]
    fn queue_state_is_merged_over_shards() {
        let bindings = |topics: &[&str]| -> Vec<v1::Binding> {
            topics
                .iter()
                .map(|&topic| v1::Binding { topic: topic.to_owned(), ..Default::default() })
                .collect()
        };
        let pause = Some(v1::Pause { user: "ops".to_owned(), at_ms: 3 });
        let first = v1::Queue {
            name: "s".to_owned(),
            oldest_due_ms: Some(9),
            health: Some(v1::QueueHealth { queued_dead_letters: 2, ..Default::default() }),
            credit: 10,
            next_position: Some(5),
            first_bindings: bindings(&["a", "c", "e"]),
            ..Default::default()
        };
        let second = v1::Queue {
            oldest_due_ms: Some(7),
            pause: pause.clone(),
            first_bindings: bindings(&["a", "b", "d"]),
            ..first.clone()
        };
        let merged = queue(vec![(location(0), first), (location(1), second)]);
        assert_eq!(
            (merged.oldest_due_ms, merged.health.unwrap().dead_letters(), merged.credit),
            (Some(7), 4, 20)
        );
        assert_eq!((merged.pause, merged.next_position), (pause, None));
        assert_eq!(merged.first_bindings, bindings(&["a", "b", "c", "d"]));
    }

    #[test]
    fn sizes_are_summed_over_shards() {
        let declaration = Some((&Declaration::new(&Settings::new().spread(true))).into());
        let part = v1::Topic { declaration, message_ids: 1, keys: 2, live_bytes: 3, ..Default::default() };
        let merged = topic(vec![(location(0), part.clone()), (location(1), part)]);
        assert_eq!((merged.message_ids, merged.keys, merged.live_bytes), (2, 4, 6));

        let backlog_bytes = |backlog_bytes| {
            let part = v1::Queue { backlog_bytes, ..Default::default() };
            queue(vec![(location(0), part.clone()), (location(1), part)]).backlog_bytes
        };
        assert_eq!((backlog_bytes(Some(5)), backlog_bytes(None)), (Some(10), None));
    }

    #[test]
    fn queue_bindings_and_marks_are_merged() {
        let binding = |topic: &str| v1::Binding { topic: topic.to_owned(), ..Default::default() };
        let mark = |shard| v1::Mark {
            name: "m".to_owned(),
            topics: vec![v1::MarkedTopic { shard, ..Default::default() }],
            ..Default::default()
        };
        let part = |shard: u32, topics: &[&str]| {
            let counters = Some(v1::QueueCounters { routed: 2, ready: 2, ..Default::default() });
            let queue = Some(v1::Queue { name: "s".to_owned(), counters, ..Default::default() });
            let bindings = topics.iter().map(|topic| binding(topic)).collect();
            let marks = vec![mark(shard)];
            (location(shard), v1::DescribeQueueResponse { queue, bindings, marks, ..Default::default() })
        };
        let merged = queue_details(vec![part(0, &["b", "c"]), part(1, &["a", "b"])]);
        assert_eq!(merged.bindings, [binding("a"), binding("b"), binding("c")]);
        assert_eq!(merged.marks[0].topics.iter().map(|topic| topic.shard).collect::<Vec<_>>(), [0, 1]);
        assert_eq!(merged.queue.and_then(|s| s.counters).map(|l| l.routed), Some(4));
    }

    #[test]
    fn consecutive_pages_have_no_gaps() {
        let names = ["a", "b", "c", "d"];
        let all = |after: &str, limit| page(names.into_iter(), |n| n, after, limit);
        assert_eq!(all("", 2), (vec!["a", "b"], true));
        assert_eq!(all("b", 2), (vec!["c", "d"], false));
        assert_eq!(all("", 0), (names.to_vec(), false));
        assert_eq!(all("d", 2), (vec![], false));
    }
}
