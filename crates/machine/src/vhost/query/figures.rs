//! The figures of queues that overviews add up, and their running sum.

use crate::MessageCounters;
use crate::vhost::{Queue, VhostState};
use quorate_types::QueueId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The figures of one queue or stream, or their sums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueFigures {
    /// Number of queues.
    pub queues: u64,
    /// Number of consumers.
    pub consumers: u64,
    /// See [`MessageCounters::messages`].
    pub messages: u64,
    /// The [`MessageCounters`] `ready`, `leased`, `routed`, `delivered`, `acked` and `redelivered`.
    pub counters: [u64; 6],
}

/// The sums of a virtual host, without the queues of the broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VhostTotals {
    /// The queues.
    pub queues: QueueFigures,
    /// The streams.
    pub streams: QueueFigures,
    /// Number of topics that are no streams.
    pub exchanges: u64,
}

/// The sum of all queues at the last checkpoint. Only the queues whose rows have changed since then can differ from it, so
/// neither a message nor a reader pays for the others.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunningSum {
    sum: QueueFigures,
    parts: BTreeMap<QueueId, QueueFigures>,
}

impl QueueFigures {
    /// The figures of a queue. `unmoved` dead letters are on their way to its dead-letter topic.
    pub fn of_queue(counters: MessageCounters, unmoved: u64, consumers: u64) -> Self {
        let MessageCounters { ready, leased, routed, delivered, acked, redelivered, .. } = counters;
        let messages = counters.messages(unmoved);

        Self {
            queues: 1,
            consumers,
            messages,
            counters: [ready, leased, routed, delivered, acked, redelivered],
        }
    }

    /// The figures of a stream. Its `unacked` messages are among the retained `messages`.
    pub fn of_stream(received: u64, messages: u64, unacked: u64, consumers: u64) -> Self {
        Self { queues: 1, consumers, messages, counters: [messages, unacked, received, 0, 0, 0] }
    }

    /// Adds up each figure.
    pub fn sum(parts: impl IntoIterator<Item = Self>) -> Self {
        parts.into_iter().fold(Self::default(), |sum, part| sum.combine(part, u64::wrapping_add))
    }

    fn combine(self, other: Self, operator: fn(u64, u64) -> u64) -> Self {
        Self {
            queues: operator(self.queues, other.queues),
            consumers: operator(self.consumers, other.consumers),
            messages: operator(self.messages, other.messages),
            counters: std::array::from_fn(|index| operator(self.counters[index], other.counters[index])),
        }
    }

    fn replace(self, old: Option<Self>, new: Option<Self>) -> Self {
        Self::sum([self.combine(old.unwrap_or_default(), u64::wrapping_sub), new.unwrap_or_default()])
    }
}

impl RunningSum {
    pub(crate) fn of(vhost: &VhostState) -> Self {
        let mut running = Self::default();
        running.update(vhost, vhost.queues.keys().copied());
        running
    }

    pub(crate) fn update(&mut self, vhost: &VhostState, changed: impl Iterator<Item = QueueId>) {
        for id in changed {
            let new = part_of(vhost, id);
            let old = match new {
                Some(new) => self.parts.insert(id, new),
                None => self.parts.remove(&id),
            };
            self.sum = self.sum.replace(old, new);
        }
    }

    /// The present totals, if only the `changed` queues have changed since the last update.
    pub(crate) fn totals(&self, vhost: &VhostState, changed: impl Iterator<Item = QueueId>) -> VhostTotals {
        let correct = |sum: QueueFigures, id| sum.replace(self.parts.get(&id).copied(), part_of(vhost, id));
        let streams = vhost.topic_names.streams();

        VhostTotals {
            queues: changed.fold(self.sum, correct),
            streams: QueueFigures::sum(streams.keys().filter_map(|name| figures_of(vhost, name))),
            exchanges: (vhost.topic_names.len() - streams.len()) as u64,
        }
    }
}

/// The figures of the queue or the stream with this name.
pub fn figures_of(vhost: &VhostState, name: &str) -> Option<QueueFigures> {
    vhost.find_queue(name).map(Queue::figures).or_else(|| {
        let view = vhost.view_topic(vhost.topics.get(vhost.topic_names.streams().get(name)?)?);
        Some(QueueFigures::of_stream(view.published, view.messages, view.unacked, view.bindings.len() as u64))
    })
}

fn part_of(vhost: &VhostState, id: QueueId) -> Option<QueueFigures> {
    let queue = vhost.queues.get(&id)?;

    (!queue.is_deleting() && !queue.config().queue_type.is_internal()).then(|| queue.figures())
}
