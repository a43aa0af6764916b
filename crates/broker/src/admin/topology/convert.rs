//! Converts views (read-only descriptions that the state machine returns) to the messages of `quorate.v1.Admin`.

use crate::admin::millis;
use crate::admin::stalls::stall_to_proto;
use crate::messaging::session_ids;
use crate::observe::sessions::is_mqtt_session;
use bytes::Bytes;
use quorate_machine::{
    BackfillView, BindingView, ConsumerView, NodeSession, Pause, ProducerView, QueueActivity, QueueHealth,
    QueuePurpose, QueueStats, QueueView, TopicBindingView, TopicView,
};
use quorate_topology::{Declaration, Owner};
use quorate_types::message::{Header, HeaderValue};
use quorate_types::{
    ClusterId, Filter, FilterKind, GroupId, HeaderMatch, MatchRule, Millis, Selector, VhostId,
};
use quorate_wire::v1;

/// The bindings of a queue in a listing: enough for its row to show where messages come from.
const LISTED_BINDINGS_MAX: usize = 4;

pub(crate) fn producer_to_proto(cluster: ClusterId, group: GroupId, producer: &ProducerView) -> v1::Producer {
    v1::Producer {
        name: producer.name.to_string(),
        epoch: producer.epoch,
        last_sequence: producer.last_sequence,
        last_seen_ms: producer.last_active.get(),
        timeout_ms: millis(producer.timeout),
        session: session_ids::for_client(cluster, group, producer.session),
        group: group.get(),
    }
}

pub(crate) fn filter_kind_to_proto(filter: &Filter) -> v1::FilterKind {
    match filter.kind() {
        FilterKind::Pattern => v1::FilterKind::Pattern,
        FilterKind::Exact => v1::FilterKind::Exact,
        FilterKind::All => v1::FilterKind::All,
    }
}

fn header_match_to_proto(header_match: &HeaderMatch) -> v1::HeaderMatch {
    let rule = match header_match.rule() {
        MatchRule::All => v1::MatchRule::All,
        MatchRule::Any => v1::MatchRule::Any,
    };

    let mut proto = v1::HeaderMatch { rule: rule.into(), ..v1::HeaderMatch::default() };
    for Header { name, value } in header_match.headers() {
        let header = v1::Header { name: name.to_string(), value: Bytes::copy_from_slice(value.text()) };
        match value {
            HeaderValue::Any => proto.names.push(header.name),
            HeaderValue::String(_) => proto.headers.push(header),
            HeaderValue::Json(_) => proto.json_headers.push(header),
        }
    }
    proto
}

pub(crate) fn topic_binding_to_proto(
    TopicBindingView { from, to, selector }: &TopicBindingView,
) -> v1::TopicBinding {
    v1::Binding { topic: from.to_string(), ..selector_to_proto(selector) }.into_topic_binding(to.as_str())
}

pub(crate) fn vhost_to_proto(name: &str, id: VhostId, group: GroupId) -> v1::Vhost {
    v1::Vhost { name: name.to_owned(), id: id.get(), group: group.get(), ..v1::Vhost::default() }
}

pub(crate) fn topic_to_proto(group: GroupId, topic: &TopicView, declaration: &Declaration) -> v1::Topic {
    let queues = topic.bindings.chunk_by(|a, b| a.queue == b.queue).count();
    let topics = topic.topic_bindings.chunk_by(|a, b| a.to == b.to).count();

    v1::Topic {
        name: topic.name.to_string(),
        id: topic.id.get(),
        declaration: Some(declaration.into()),
        first_offset: topic.first_offset,
        next_offset: topic.next_offset,
        published: topic.published,
        skipped_offsets: topic
            .skipped_offsets
            .iter()
            .map(|skipped| v1::OffsetRange { start: skipped.start, end: skipped.end })
            .collect(),
        messages: topic.messages,
        bytes: topic.bytes,
        unrouted: topic.unrouted,
        group: group.get(),
        message_ids: topic.message_ids,
        keys: topic.keys,
        live_bytes: topic.newest_bytes,
        policies: declaration.policies.names(),
        dead_letters: topic.dead_letters,
        unacked: topic.unacked,
        bound_queues: u32::try_from(queues).unwrap_or(u32::MAX),
        bound_topics: u32::try_from(topics).unwrap_or(u32::MAX),
    }
}

pub(crate) fn binding_to_proto(binding: &BindingView) -> v1::Binding {
    v1::Binding {
        topic: binding.topic.to_string(),
        queue: binding.queue.to_string(),
        ..selector_to_proto(&binding.selector)
    }
}

/// A binding without its topic and its queue.
pub(super) fn selector_to_proto(selector: &Selector) -> v1::Binding {
    v1::Binding {
        filter: selector.filter.as_str().to_owned(),
        filter_kind: filter_kind_to_proto(&selector.filter).into(),
        headers: selector.headers.as_ref().map(header_match_to_proto),
        arguments: selector.arguments.to_string(),
        ..v1::Binding::default()
    }
}

/// Describes a topic and its bindings.
pub(crate) fn topic_details(
    group: GroupId,
    topic: &TopicView,
    declaration: &Declaration,
) -> v1::DescribeTopicResponse {
    v1::DescribeTopicResponse {
        topic: Some(topic_to_proto(group, topic, declaration)),
        bindings: topic
            .bindings
            .iter()
            .filter(|binding| !is_mqtt_session(binding.queue.as_str()))
            .map(binding_to_proto)
            .collect(),
        topic_bindings: topic.topic_bindings.iter().map(topic_binding_to_proto).collect(),
        unrouted_keys: topic
            .unrouted_keys
            .iter()
            .map(|key| v1::UnroutedKey { routing_key: key.routing_key.clone(), at_ms: key.at.get() })
            .collect(),
        ..v1::DescribeTopicResponse::default()
    }
}

/// Adds to [`queue_to_proto`] what a listing omits: all bindings, the consumers and the backfills.
pub(crate) fn queue_details(
    group: GroupId,
    view: &QueueView,
    consumers: &[ConsumerView],
    owner: Option<v1::QueueOwner>,
) -> v1::Queue {
    let consumer = |consumer: &ConsumerView| v1::AttachedConsumer {
        consumer: consumer.consumer.to_string(),
        node: consumer.node.get(),
        credit: consumer.credit,
        outstanding: consumer.outstanding,
        priority: consumer.priority,
        active: view.active == Some(consumer.consumer),
    };
    let backfill = |backfill: &BackfillView| v1::Backfill {
        paused: backfill.is_paused,
        topic: backfill.topic.to_string(),
        offset: backfill.offset,
        next_offset: backfill.next_offset,
    };
    v1::Queue {
        owner,
        bindings: sorted_bindings(view).map(binding_to_proto).collect(),
        consumers: consumers.iter().map(consumer).collect(),
        backfills: view.backfills.iter().map(backfill).collect(),
        ..queue_to_proto(group, view)
    }
}

/// The bindings of a queue, sorted by topic and selector.
fn sorted_bindings(view: &QueueView) -> impl Iterator<Item = &BindingView> {
    let mut bindings: Vec<&BindingView> = view.bindings.iter().collect();
    bindings.sort_by_key(|binding| (&binding.topic, &binding.selector));
    bindings.into_iter()
}

/// Names the node of an owner. `None` if the owner's session has ended, so that its queue is about to be deleted.
pub(crate) fn owner_to_proto(owner: Owner, sessions: &[NodeSession]) -> Option<v1::QueueOwner> {
    let session = sessions.iter().find(|open| open.session == owner.session)?;
    Some(v1::QueueOwner { node: session.node.get(), connection: owner.connection })
}

fn pause_to_proto(pause: &Pause) -> v1::Pause {
    v1::Pause {
        user: pause.user.as_ref().map(ToString::to_string).unwrap_or_default(),
        at_ms: pause.at.get(),
    }
}

fn health_to_proto(health: &QueueHealth) -> v1::QueueHealth {
    let purpose = match health.purpose {
        QueuePurpose::Work => v1::QueuePurpose::Unspecified,
        QueuePurpose::DeadLetters => v1::QueuePurpose::DeadLetters,
        QueuePurpose::Delay => v1::QueuePurpose::Delay,
        QueuePurpose::StreamReader => v1::QueuePurpose::StreamReader,
        QueuePurpose::Session => v1::QueuePurpose::Session,
        QueuePurpose::DeadEnd => v1::QueuePurpose::DeadEnd,
    };

    v1::QueueHealth {
        purpose: purpose.into(),
        kept_dead_letters: health.kept_dead_letters,
        queued_dead_letters: health.queued_dead_letters,
        failed: health.failed,
        next_release_ms: health.next_release.map(Millis::get),
        parked_from_ms: health.parked_from.map(Millis::get),
        poison_messages: health.poison.messages,
        poison_failures: health.poison.failures,
        // Only the leader knows the states of links: see `StoppedLinks`.
        ..v1::QueueHealth::default()
    }
}

fn activity_to_proto(activity: &QueueActivity, purpose: QueuePurpose) -> v1::QueueActivity {
    let intervals = activity.intervals.iter().map(|(start, counts)| v1::ActivityInterval {
        start_ms: start.get(),
        routed: counts.routed,
        acked: counts.acked,
        redelivered: counts.redelivered,
        failed: counts.failed(purpose),
    });

    let losses = activity.losses.iter().map(|loss| {
        let kind = match loss.cause {
            _ if loss.is_dead_letter => v1::LossKind::DeadLettered,
            cause if cause.is_drop() => v1::LossKind::Dropped,
            _ => v1::LossKind::Unspecified,
        };
        v1::QueueLoss {
            cause: loss.cause.code().to_owned(),
            kind: kind.into(),
            count: loss.count,
            last_at_ms: loss.last_at.get(),
        }
    });

    v1::QueueActivity {
        intervals: intervals.collect(),
        losses: losses.collect(),
        last_progress_ms: activity.last_progress.get(),
    }
}

/// Describes a queue as a listing shows it.
pub(crate) fn queue_to_proto(group: GroupId, view: &QueueView) -> v1::Queue {
    v1::Queue {
        id: view.id.get(),
        stats: Some(queue_stats_to_proto(&view.stats, &view.activity)),
        declaration: Some((&view.declaration).into()),
        policies: view.declaration.policies.names(),
        group: group.get(),
        oldest_unsettled: view.oldest_unsettled,
        oldest_stored_ms: view.oldest_stored.map(Millis::get),
        next_position: view.next_position,
        next_dead_letter: view.next_dead_letter,
        can_replay: view.can_replay,
        bindings: sorted_bindings(view).take(LISTED_BINDINGS_MAX).map(binding_to_proto).collect(),
        ..v1::Queue::default()
    }
}

pub(crate) fn queue_stats_to_proto(stats: &QueueStats, activity: &QueueActivity) -> v1::QueueStats {
    let QueueStats { counters, dead_letters, .. } = stats;

    v1::QueueStats {
        name: stats.name.to_string(),
        consumers: stats.consumers,
        credit: stats.credit,
        pause: stats.pause.as_ref().map(pause_to_proto),
        counters: Some(v1::QueueCounters {
            routed: counters.routed,
            ready: counters.ready,
            leased: counters.leased,
            delayed: counters.delayed,
            acked: counters.acked,
            expired: counters.expired,
            dead_lettered: counters.dead_lettered,
            dropped: counters.dropped,
            purged: counters.purged,
            redelivered: counters.redelivered,
            dead: counters.dead,
        }),
        backlog_bytes: stats.backlog_bytes,
        oldest_due_ms: stats.oldest_due.map(Millis::get),
        health: Some(health_to_proto(&stats.health)),
        dead_letters: Some(v1::DeadLetterStats {
            bytes: dead_letters.bytes,
            oldest_expires_at_ms: dead_letters.next_expiry.map(Millis::get),
            full: dead_letters.is_full,
            stall: dead_letters.stall.as_ref().map_or(0, |stall| stall_to_proto(&stats.name, stall).kind),
        }),
        activity: Some(activity_to_proto(activity, stats.health.purpose)),
    }
}
