//! Read-only queries on a virtual host, and the point-in-time views of topics, queues and consumers that they return.

use crate::message::counters::MessageCounters;
use crate::message::provenance::Provenance;
use crate::op::ConsumerMode;
use crate::op::applied::LeaseRun;
use crate::vhost::topic::BlockPart;
use crate::vhost::{
    Consumer, DeadLettersView, Mark, MarkedOffset, Pause, Queue, QueueActivity, QueueHealth, Topic,
    UnroutedKey, VhostState,
};
use quorate_topology::{QueueConfig, QueueType, TopicConfig};
use quorate_types::{ConsumerId, MarkName, Millis, NodeId, QueueId, QueueName, Selector, TopicId, TopicName};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;

/// A binding from a topic to a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindingView {
    /// The source topic.
    pub topic: TopicName,
    /// The queue that receives the messages.
    pub queue: QueueName,
    /// Selects the messages to route.
    pub selector: Selector,
}

/// A binding that forwards messages from one topic to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicBindingView {
    /// The source topic.
    pub from: TopicName,
    /// The destination topic.
    pub to: TopicName,
    /// Selects the messages to forward.
    pub selector: Selector,
}

/// A point-in-time view of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicView {
    /// The topic's ID.
    pub id: TopicId,
    /// The topic's name.
    pub name: TopicName,
    /// The topic's settings.
    pub config: TopicConfig,
    /// The oldest retained offset, or `next_offset` if no message is retained.
    pub first_offset: u64,
    /// Offset of the next message.
    pub next_offset: u64,
    /// Number of messages that the topic has ever received.
    pub published: u64,
    /// The offsets that were left out after the virtual host had gone back in time, in order.
    pub skipped_offsets: Vec<Range<u64>>,
    /// Number of messages in retained blocks.
    pub messages: u64,
    /// Number of messages that the readers of a stream hold. 0 for other topics.
    pub unacked: u64,
    /// Bytes in retained blocks.
    pub bytes: u64,
    /// Number of messages that matched no binding, were not forwarded, and were not retained for retention or as the
    /// newest of their key.
    pub unrouted: u64,
    /// The last few routing keys of those messages, newest first.
    pub unrouted_keys: Vec<UnroutedKey>,
    /// Number of failed messages that the topic retains although it has no binding.
    pub dead_letters: u64,
    /// Number of keys whose newest message is retained.
    pub keys: u64,
    /// Approximate bytes of the newest messages of all keys.
    pub newest_bytes: u64,
    /// Number of message IDs remembered for deduplication.
    pub message_ids: u64,
    /// Bindings to queues, ordered by queue ID and selector.
    pub bindings: Vec<BindingView>,
    /// Bindings to other topics, ordered by topic ID and filter.
    pub topic_bindings: Vec<TopicBindingView>,
}

/// Progress of a backfill: routing a topic's older messages to a queue whose binding starts in the past.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackfillView {
    /// The topic's name.
    pub topic: TopicName,
    /// The next offset that the backfill will examine.
    pub offset: u64,
    /// The offset at which the backfill ends if no more messages are published.
    pub next_offset: u64,
    /// The queue has enough ready messages, so the backfill waits until consumers have taken some.
    pub is_paused: bool,
}

/// A point-in-time view of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueView {
    /// The queue's ID.
    pub id: QueueId,
    /// The queue's name.
    pub name: QueueName,
    /// The queue's settings.
    pub config: QueueConfig,
    /// Set while deliveries are paused.
    pub pause: Option<Pause>,
    /// Number of attached consumers that are not passive.
    pub consumers: u32,
    /// The active consumer, if the queue's kind has one: the highest-ranked consumer, or the previously active
    /// one while that is attached and still holds messages.
    pub active: Option<ConsumerId>,
    /// Message counts by state and outcome.
    pub counters: MessageCounters,
    /// Bytes of all unsettled messages, if the backlog has a byte limit.
    pub backlog_bytes: Option<u64>,
    /// Position of the oldest message that is not settled.
    pub oldest_unsettled: Option<u64>,
    /// Log time at which the oldest unsettled message was stored.
    pub oldest_stored: Option<Millis>,
    /// Log time at which the oldest ready or leased message became due: when it was stored, reached its scheduled time, or
    /// was redriven. A retry does not reset it, and priorities do not affect it. `None` in a queue that delays messages
    /// or holds only dead letters. For the reader of a stream, it is the time since which the reader has had no credit.
    ///
    /// Only the front of the queue is examined. A replayed message, or a message behind many scheduled messages, may be
    /// older than this time. Among consecutive messages with different delays, the time can be too late by the longest
    /// of the delays.
    pub oldest_due: Option<Millis>,
    /// The purpose of the queue, and its failed messages.
    pub health: QueueHealth,
    /// The events of the last minute.
    pub activity: QueueActivity,
    /// Whether a bound topic retains settled messages, which a seek can deliver again.
    pub can_replay: bool,
    /// Number of messages that the consumers can hold together. Consumers on standby do not count.
    pub credit: u64,
    /// Position of the next message that is routed to the queue.
    pub next_position: u64,
    /// Number of the next dead letter.
    pub next_dead_letter: u64,
    /// The dead letters retained in the queue.
    pub dead_letters: DeadLettersView,
    /// The queue's bindings, ordered by topic ID and selector.
    pub bindings: Vec<BindingView>,
    /// Backfills that have not reached the end of their topic.
    pub backfills: Vec<BackfillView>,
    /// The queue's marks, ordered by name.
    pub marks: Vec<MarkView>,
}

/// A mark: a saved point to which a queue can seek.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkView {
    /// The mark's name.
    pub name: MarkName,
    /// Log time at which the mark was created.
    pub at: Millis,
    /// For each topic that was bound at that time and still exists, the offset at which a seek resumes. It is at or
    /// before the oldest message that was unsettled or not yet routed.
    pub offsets: Vec<(TopicName, u64)>,
}

/// A point-in-time view of a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerView {
    /// The consumer's ID.
    pub consumer: ConsumerId,
    /// The node to which the consumer is attached.
    pub node: NodeId,
    /// The consumer's queue.
    pub queue: QueueId,
    /// The queue's name.
    pub queue_name: QueueName,
    /// The most messages that the consumer may hold at once.
    pub credit: u32,
    /// Number of messages that the consumer holds.
    pub outstanding: u64,
    /// Consumers with a higher priority are served first.
    pub priority: i32,
    /// Whether the consumer is exclusive or passive.
    pub mode: ConsumerMode,
}

/// The location of consecutive messages of a topic in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockSlice {
    /// Index of the log entry.
    pub index: u64,
    /// Byte position of the first message in the entry's payloads.
    pub start: u32,
    /// The stored size of the messages.
    pub bytes: u32,
    /// Offset of the first message.
    pub offset: u64,
    /// Number of messages.
    pub count: u32,
    /// Log time at which the topic stored the messages.
    pub timestamp: Millis,
    /// For dead-lettered or forwarded messages: where they came from and why. Its offset is that of the first message.
    pub provenance: Option<Box<Provenance>>,
}

impl BlockSlice {
    /// The place of the messages in the entry's payloads.
    pub fn byte_range(&self) -> Range<usize> {
        self.start as usize..self.start as usize + self.bytes as usize
    }
}

impl VhostState {
    /// Whether a topic exists.
    pub fn has_topic(&self, name: &TopicName) -> bool {
        self.topic_names.get(name.as_str()).is_some()
    }

    /// Looks up a topic by name.
    pub fn topic(&self, name: &TopicName) -> Option<TopicView> {
        self.find_topic(name.as_str()).map(|topic| self.view_topic(topic))
    }

    /// The settings of a topic. Unlike [`Self::topic`], it takes no time for the topic's bindings.
    pub fn topic_config(&self, name: &str) -> Option<&TopicConfig> {
        self.find_topic(name).map(|topic| &topic.config)
    }

    /// The name of a topic, even if it was deleted and only its unsettled messages remain.
    pub fn topic_name(&self, id: TopicId) -> Option<&TopicName> {
        self.topics.get(&id).map(|t| &t.name)
    }

    /// All topics, ordered by name.
    pub fn topics(&self) -> Vec<TopicView> {
        self.topic_names
            .ids()
            .filter_map(|id| self.topics.get(&id))
            .map(|topic| self.view_topic(topic))
            .collect()
    }

    /// The topics with these names, in the same order. Unknown names are skipped.
    pub fn topics_named<'a>(&self, names: impl Iterator<Item = &'a str>) -> Vec<TopicView> {
        names.filter_map(|name| self.find_topic(name)).map(|topic| self.view_topic(topic)).collect()
    }

    /// The names of all topics, in order of creation.
    pub fn topic_names(&self) -> impl Iterator<Item = &TopicName> {
        self.live_topics().map(|topic| &topic.name)
    }

    /// The names of the queues that users have declared, in order of creation.
    pub fn declared_queue_names(&self) -> impl Iterator<Item = &QueueName> {
        self.live_queues().filter(|queue| !queue.config.queue_type.is_internal()).map(|queue| &queue.name)
    }

    /// The topics that were created after the one with this ID, in order of creation.
    pub fn topics_after(&self, id: TopicId) -> impl Iterator<Item = (TopicId, &TopicName)> {
        let later = self.topics.range((Excluded(id), Unbounded));

        later.filter(|(_, topic)| topic.is_listed()).map(|(id, topic)| (*id, &topic.name))
    }

    /// The queues that were created after the one with this ID, in order of creation.
    pub fn queues_after(&self, id: QueueId) -> impl Iterator<Item = (QueueId, &QueueName)> {
        let later = self.queues.range((Excluded(id), Unbounded));

        later.filter(|(_, one)| !one.deleting).map(|(id, one)| (*id, &one.name))
    }

    /// Looks up a queue by name.
    pub fn queue(&self, name: &QueueName) -> Option<QueueView> {
        self.find_queue(name.as_str()).map(|s| self.view_queue(s))
    }

    /// All queues, ordered by name.
    pub fn queues(&self) -> Vec<QueueView> {
        let queues = self.queue_names.values().filter_map(|id| self.queues.get(id));
        queues.map(|s| self.view_queue(s)).collect()
    }

    /// Locations of the retained messages in `offset..offset + count`, in order of offset.
    pub fn locate(&self, topic: TopicId, offset: u64, count: u64) -> Vec<BlockSlice> {
        let Some(topic) = self.topics.get(&topic) else { return Vec::new() };
        let slice = |part: BlockPart<'_>| {
            let block = &part.block;
            let skipped = u32::try_from(part.skipped).ok()?;
            let origin = block.origin.as_deref().map(|origin| origin.skip(skipped));
            Some(BlockSlice {
                index: block.index,
                start: block.start.saturating_add(block.bytes_up_to(part.skipped)),
                bytes: part.bytes().try_into().ok()?,
                offset: part.offset(),
                count: u32::try_from(part.count).ok()?,
                timestamp: block.timestamp,
                provenance: origin.map(|origin| Box::new(origin.provenance)),
            })
        };
        topic.split_by_block(offset, count).filter_map(slice).collect()
    }

    /// The first retained offset with a timestamp at or after `time`, or the next offset if there is none.
    pub fn offset_at(&self, topic: TopicId, time: Millis) -> u64 {
        self.topics.get(&topic).map_or(0, |topic| topic.offset_at(time))
    }

    /// The first offset from `from` on at which a topic stores a message.
    pub fn next_stored_offset(&self, topic: TopicId, from: u64) -> Option<u64> {
        Some(self.topics.get(&topic)?.blocks.ending_after(from).next()?.0.max(from))
    }

    /// Offset of the oldest of a topic's newest `count` retained messages. Searches at most 10,000 blocks.
    pub fn offset_of_newest(&self, topic: TopicId, count: u64) -> u64 {
        self.topics.get(&topic).map_or(0, |topic| topic.offset_of_newest(count))
    }

    /// Whether a node has any consumer, including consumers of ended sessions that still hold leases.
    pub fn has_consumers_on_node(&self, node: NodeId) -> bool {
        self.consumers.values().any(|consumer| consumer.node == node)
    }

    /// Whether any consumer is attached.
    pub fn has_consumers(&self) -> bool {
        !self.consumers.is_empty()
    }

    /// The consumers that are attached to a node, ordered by ID. Excludes consumers of ended sessions.
    pub fn consumers_on_node(&self, node: NodeId) -> Vec<ConsumerView> {
        let on_node = self.consumers.values().filter(|c| c.node == node);
        let view = |c: &Consumer| {
            let queue = self.queues.get(&c.queue)?;
            queue.is_attached(c.id).then(|| view_consumer(c, queue))
        };
        on_node.filter_map(view).collect()
    }

    /// The consumers that are attached to a queue: ordered by rank if only one is active at a time, otherwise by
    /// ID. Excludes passive consumers.
    pub fn consumers_of_queue(&self, name: &QueueName) -> Vec<ConsumerView> {
        let Some(queue) = self.find_queue(name.as_str()) else { return Vec::new() };
        let consumers = queue.consumers.iter().filter_map(|id| self.consumers.get(id));
        let mut consumers: Vec<&Consumer> = consumers.collect();
        if queue.config.kind.has_single_active_consumer() {
            consumers.sort_unstable_by_key(|c| c.rank());
        }
        consumers.into_iter().map(|c| view_consumer(c, queue)).collect()
    }

    pub(super) fn active_consumer(&self, queue: &Queue) -> Option<ConsumerId> {
        let first = queue.active_consumer()?;
        let holds_messages = |id: &&ConsumerId| self.consumers.get(*id).is_some_and(|c| c.outstanding > 0);
        let is_idle = self.consumers.get(&first).is_none_or(|c| c.outstanding == 0);
        let former = queue.consumers.iter().find(holds_messages);
        let former = former.filter(|_| is_idle && queue.counters.leased > 0);
        Some(former.copied().unwrap_or(first))
    }

    /// A consumer's leases, in order of position.
    pub fn leases_of(&self, consumer: ConsumerId) -> Vec<LeaseRun> {
        let Some(consumer) = self.consumers.get(&consumer) else { return Vec::new() };
        let Some(queue) = self.queues.get(&consumer.queue) else { return Vec::new() };
        let lease = |p: &u64| queue.leases.get(p).map(|l| l.to_lease_run(*p));
        consumer.lease_starts.iter().filter_map(lease).collect()
    }

    /// The parts of a granted run that the consumer still holds in the same attempt, in order of position. Empty if a
    /// seek has revoked the leases.
    pub fn still_leased(&self, consumer: ConsumerId, run: &LeaseRun) -> Vec<LeaseRun> {
        let Some(state) = self.consumers.get(&consumer) else { return Vec::new() };
        let queue = self.queues.get(&state.queue).filter(|s| !s.leases_revoked);
        let Some(queue) = queue else { return Vec::new() };
        let end = run.position.saturating_add(run.count);
        let previous_start = state.lease_starts.range(..run.position).next_back();
        let leases = previous_start.into_iter().chain(state.lease_starts.range(run.position..end));
        let part = |position: &u64| {
            let lease = queue.leases.get(position)?;
            let (from, to) = (run.position.max(*position), end.min(position.saturating_add(lease.count)));
            let (skipped, lease_skipped) = (from - run.position, from - position);
            let is_same_grant = lease.attempt == run.attempt
                && lease.topic == run.topic
                && lease.granted_before + lease_skipped == run.granted_before + skipped;
            (from < to && is_same_grant).then(|| LeaseRun {
                position: from,
                offset: run.offset + skipped,
                count: to - from,
                granted_before: run.granted_before + skipped,
                ..*run
            })
        };
        leases.filter_map(part).collect()
    }

    /// The lease timeout of a consumer's queue. `None` if it has none, or if the consumer is not attached.
    pub fn lease_timeout(&self, consumer: ConsumerId) -> Option<std::time::Duration> {
        let queue = self.queues.get(&self.consumers.get(&consumer)?.queue)?;
        queue.config.lease_timeout
    }

    /// The number of messages that a consumer holds. 0 if the consumer does not exist.
    pub fn outstanding_of(&self, consumer: ConsumerId) -> u64 {
        self.consumers.get(&consumer).map_or(0, |consumer| consumer.outstanding)
    }

    /// Whether a node that has sent the first `sent` messages of a consumer must now submit [`crate::VhostOp::ReportSent`].
    /// `reported` is the number in its last report, which need not be applied yet.
    pub fn needs_sent_report(&self, consumer: ConsumerId, reported: u64, sent: u64) -> bool {
        self.consumers
            .get(&consumer)
            .is_some_and(|consumer| consumer.send_window.needs_report(reported, sent))
    }

    fn view_topic(&self, topic: &Topic) -> TopicView {
        let queues = topic.bindings.keys().filter_map(|id| self.queues.get(id));
        let readers = queues.clone().filter(|queue| queue.config.queue_type == QueueType::StreamReader);
        let selectors = topic
            .topic_bindings
            .iter()
            .flat_map(|(id, all)| all.keys().map(move |selector| (id, selector.as_ref())));
        let topic_binding = |(id, selector): (&TopicId, &Selector)| {
            let to = self.topics.get(id)?.name.clone();
            Some(TopicBindingView { from: topic.name.clone(), to, selector: selector.clone() })
        };
        TopicView {
            id: topic.id,
            name: topic.name.clone(),
            config: topic.config.clone(),
            first_offset: topic.first_offset(),
            next_offset: topic.next_offset,
            published: topic.published(),
            skipped_offsets: topic.skipped_offsets.clone(),
            messages: topic.messages(),
            unacked: readers.map(|reader| reader.counters.leased).sum(),
            bytes: topic.bytes(),
            unrouted: topic.unrouted,
            unrouted_keys: topic.unrouted_keys.clone(),
            dead_letters: self.dead_letters_in_topic(topic),
            keys: topic.key_index.count(),
            newest_bytes: topic.newest_bytes(),
            message_ids: topic.message_ids.count(),
            bindings: queues.flat_map(|queue| view_bindings(topic, queue)).collect(),
            topic_bindings: selectors.filter_map(topic_binding).collect(),
        }
    }

    fn view_queue(&self, queue: &Queue) -> QueueView {
        let topics = self.bound_topics(queue);
        let health = self.health_of(queue);
        let backfills = queue.topics.iter().filter_map(|id| {
            let topic = self.topics.get(id)?;
            // A backfill that selects by headers never ends, so report it only while it is behind.
            let backfill = topic.backfills.get(&queue.id).filter(|at| at.cursor < topic.next_offset)?;

            Some(BackfillView {
                topic: topic.name.clone(),
                offset: backfill.cursor,
                next_offset: topic.next_offset,
                is_paused: backfill.is_paused(queue),
            })
        });
        QueueView {
            id: queue.id,
            name: queue.name.clone(),
            config: queue.config.clone(),
            pause: queue.pause.clone(),
            consumers: u32::try_from(queue.consumers.len()).unwrap_or(u32::MAX),
            active: self.active_consumer(queue),
            counters: queue.counters,
            backlog_bytes: queue.tracks_bytes().then_some(queue.backlog_bytes()),
            oldest_unsettled: queue.first_run().map(|(position, _)| position),
            oldest_stored: queue.first_run().and_then(|(_, run)| self.stored_at(&run.messages())),
            oldest_due: self.oldest_due(queue, health.purpose),
            health,
            activity: queue.activity.clone(),
            can_replay: topics.iter().any(|topic| topic.has_retention() || topic.config.compacted),
            credit: self.total_credit(queue),
            next_position: queue.next_position,
            next_dead_letter: queue.dead_letters.next_number,
            dead_letters: self.view_dead_letters(queue),
            bindings: topics.iter().flat_map(|topic| view_bindings(topic, queue)).collect(),
            backfills: backfills.collect(),
            marks: queue.marks.iter().map(|(name, mark)| self.view_mark(name, mark)).collect(),
        }
    }

    fn view_mark(&self, name: &MarkName, mark: &Mark) -> MarkView {
        let if_exists = |marked: &MarkedOffset| {
            let topic = self.topics.get(&marked.topic).filter(|topic| !topic.is_deleted)?;
            Some((topic.name.clone(), marked.offset))
        };
        let offsets = mark.offsets.iter().filter_map(if_exists).collect();
        MarkView { name: name.clone(), at: mark.at, offsets }
    }
}

fn view_bindings(topic: &Topic, queue: &Queue) -> impl Iterator<Item = BindingView> {
    let selectors = topic.bindings.get(&queue.id).into_iter().flat_map(BTreeMap::keys);
    selectors.map(|selector| BindingView {
        topic: topic.name.clone(),
        queue: queue.name.clone(),
        selector: Selector::clone(selector),
    })
}

fn view_consumer(consumer: &Consumer, queue: &Queue) -> ConsumerView {
    ConsumerView {
        consumer: consumer.id,
        node: consumer.node,
        queue: consumer.queue,
        queue_name: queue.name.clone(),
        credit: consumer.credit,
        outstanding: consumer.outstanding,
        priority: consumer.priority,
        mode: consumer.mode,
    }
}
