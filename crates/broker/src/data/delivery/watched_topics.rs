//! Keeps the latest routing events of the topics that `quorate tail` watches.
//!
//! All watchers of a group share one buffer of a fixed size, and poll it. So applying an entry wakes none of them, and takes the same
//! time for any number of them. The buffer holds no payloads.

use parking_lot::{Mutex, RwLock};
use quorate_machine::{EventKind, MessageEvent};
use quorate_types::{GroupId, TopicName};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The size of a buffer, in events of about 200 bytes. It lasts for 0.1 s if each of 150,000 publishes per second has one message.
const WEIGHT_MAX: usize = 32 << 10;

/// A watcher holds the lock of the buffer only while it takes this many routings.
const TAKEN_MAX: usize = 64;

/// The arrival of consecutive messages in a topic, followed by their arrivals in further topics and in queues.
pub(crate) type Routing = Arc<[MessageEvent]>;

/// The watched topics of all groups on this node.
#[derive(Default)]
pub(crate) struct WatchedTopics {
    groups: RwLock<BTreeMap<GroupId, Arc<Mutex<Buffer>>>>,
}

#[derive(Default)]
struct Buffer {
    /// The number of watchers of each topic.
    watchers: BTreeMap<TopicName, usize>,
    routings: VecDeque<Routing>,
    /// Number of routings that have left the buffer.
    evicted: usize,
    weight: usize,
}

/// Reads the routings of a group in order. Its topic is watched until it is dropped.
pub(crate) struct Watcher {
    topics: Arc<WatchedTopics>,
    group: GroupId,
    topic: TopicName,
    buffer: Arc<Mutex<Buffer>>,
    /// The number of the next routing, counted from the creation of the buffer.
    next: usize,
}

impl WatchedTopics {
    /// Starts at the next entry that the group applies. The topic need not exist.
    pub(crate) fn watch(self: &Arc<Self>, group: GroupId, topic: TopicName) -> Watcher {
        let mut groups = self.groups.write();
        let shared = groups.entry(group).or_default();

        let mut buffer = shared.lock();
        *buffer.watchers.entry(topic.clone()).or_default() += 1;
        let next = buffer.evicted + buffer.routings.len();

        Watcher { topics: Arc::clone(self), group, topic, buffer: Arc::clone(shared), next }
    }

    /// Keeps the routings of an applied entry that reach a watched topic.
    pub(super) fn record(&self, group: GroupId, events: &[MessageEvent]) {
        let Some(buffer) = self.groups.read().get(&group).cloned() else { return };
        let mut buffer = buffer.lock();

        for routing in events.chunk_by(|_, next| !begins_routing(next)) {
            let mut arrivals = routing.iter().filter(|event| event.arrival.is_some());

            if arrivals.any(|event| buffer.watchers.contains_key(event.place.name())) {
                buffer.push(routing.iter().filter(|event| is_part_of_routing(event)).cloned().collect());
            }
        }
    }
}

impl Buffer {
    /// The newest routing stays, whatever its size.
    fn push(&mut self, routing: Routing) {
        self.weight += weight_of(&routing);

        while self.weight > WEIGHT_MAX
            && let Some(oldest) = self.routings.pop_front()
        {
            self.weight -= weight_of(&oldest);
            self.evicted += 1;
        }
        self.routings.push_back(routing);
    }
}

impl Watcher {
    /// The next few routings, which can also belong to other topics. An entry that has left the buffer is skipped silently.
    pub(crate) fn take(&mut self) -> Vec<Routing> {
        let buffer = self.buffer.lock();
        let start = self.next.saturating_sub(buffer.evicted);

        let taken = Vec::from_iter(buffer.routings.range(start..).take(TAKEN_MAX).cloned());
        self.next = buffer.evicted + start + taken.len();
        taken
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let mut groups = self.topics.groups.write();
        let watchers = &mut self.buffer.lock().watchers;

        match watchers.get_mut(&self.topic) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(watchers.remove(&self.topic)),
        }
        if watchers.is_empty() {
            groups.remove(&self.group);
        }
    }
}

fn begins_routing(event: &MessageEvent) -> bool {
    event.arrival.as_ref().is_some_and(|arrival| !arrival.continues_routing)
}

fn is_part_of_routing(event: &MessageEvent) -> bool {
    event.arrival.is_some()
        || matches!(event.kind, EventKind::Enqueued | EventKind::Declined(_) | EventKind::Unrouted(_))
}

/// The record of a death takes about as much memory as an event.
fn weight_of(routing: &[MessageEvent]) -> usize {
    let origins = routing.iter().filter_map(|event| event.arrival.as_ref()?.slice.provenance.as_ref());

    routing.len() + origins.map(|origin| origin.deaths.len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::{BlockSlice, MessageRef, Place, TopicArrival};
    use quorate_types::{ClientLabel, Millis, TopicId};

    const GROUP: GroupId = GroupId::new(1);

    fn name(text: &str) -> TopicName {
        TopicName::parse(text).unwrap()
    }

    fn publish(topic: &str, offset: u64) -> MessageEvent {
        let slice = BlockSlice {
            index: 1,
            start: 0,
            bytes: 4,
            offset,
            count: 1,
            timestamp: Millis::default(),
            provenance: None,
        };
        let arrival = TopicArrival { slice, publisher: ClientLabel::default(), continues_routing: false };

        MessageEvent {
            first: MessageRef { topic: TopicId::new(1), offset },
            count: 1,
            place: Place::Topic(TopicId::new(1), name(topic)),
            kind: EventKind::Published { fragment: 0, is_duplicate: false },
            arrival: Some(Box::new(arrival)),
        }
    }

    fn offsets(watcher: &mut Watcher) -> Vec<u64> {
        let batches = std::iter::repeat_with(|| watcher.take()).take_while(|taken| !taken.is_empty());
        batches.flatten().map(|routing| routing[0].first.offset).collect()
    }

    #[test]
    fn slow_watcher_loses_the_oldest_routings_and_others_lose_none() {
        let topics = Arc::new(WatchedTopics::default());
        let mut slow = topics.watch(GROUP, name("orders"));
        let mut fast = topics.watch(GROUP, name("orders"));
        let total = 2 * WEIGHT_MAX as u64;

        for offset in 0..total {
            topics.record(GROUP, &[publish("other", 7), publish("orders", offset)]);
            assert_eq!(offsets(&mut fast), [offset]);
        }

        assert_eq!(offsets(&mut slow), Vec::from_iter(total / 2..total));
    }

    #[test]
    fn last_watcher_frees_the_buffer() {
        let topics = Arc::new(WatchedTopics::default());
        let mut watchers = Vec::from(["a", "a", "b"].map(|topic| topics.watch(GROUP, name(topic))));

        watchers.truncate(1);
        topics.record(GROUP, &[publish("a", 1), publish("b", 2)]);
        assert_eq!(offsets(&mut watchers[0]), [1]);

        watchers.clear();
        assert!(topics.groups.read().is_empty());
    }
}
