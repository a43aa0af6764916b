//! The content of all queues and topics, as a client can read it.

use super::message::number_of;
use crate::common::Driver;
use quorate_machine::{Death, PeekStates, PeekedState, QueueView, TopicView, block};
use quorate_types::{ConsumerId, Millis, QueueId, TopicId};

#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) queues: Vec<QueueContent>,
    pub(super) topics: Vec<TopicContent>,
}

pub(super) struct QueueContent {
    pub(super) view: QueueView,
    pub(super) copies: Vec<QueuedCopy>,
    /// The attached consumers. A closed one can still hold messages, which return over several entries.
    pub(super) consumers: Vec<ConsumerId>,
}

pub(super) struct TopicContent {
    pub(super) view: TopicView,
    pub(super) messages: Vec<Stored>,
}

/// A message in a topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Stored {
    pub(super) number: usize,
    pub(super) topic: TopicId,
    pub(super) offset: u64,
    pub(super) at: Millis,
    pub(super) deaths: Vec<Death>,
    pub(super) is_after_delay: bool,
}

/// A message in a queue.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct QueuedCopy {
    pub(super) stored: Stored,
    /// The number, if it is a dead letter.
    pub(super) position: u64,
    pub(super) attempts: u32,
    pub(super) state: PeekedState,
}

impl Snapshot {
    pub(super) fn of(driver: &Driver) -> Self {
        let queues = driver.state().queues().into_iter().map(|view| QueueContent::of(driver, view));
        let topics = driver.state().topics().into_iter().map(|view| {
            let messages = read(driver, view.id, view.first_offset, view.next_offset - view.first_offset);
            TopicContent { view, messages }
        });

        Self { queues: queues.collect(), topics: topics.collect() }
    }

    pub(super) fn queue(&self, id: QueueId) -> Option<&QueueContent> {
        self.queues.iter().find(|queue| queue.view.id == id)
    }

    pub(super) fn queue_named(&self, name: &str) -> Option<&QueueContent> {
        self.queues.iter().find(|queue| queue.view.stats.name.as_str() == name)
    }

    pub(super) fn topic(&self, id: TopicId) -> Option<&TopicContent> {
        self.topics.iter().find(|topic| topic.view.id == id)
    }

    pub(super) fn topic_named(&self, name: &str) -> Option<&TopicView> {
        self.topics.iter().map(|topic| &topic.view).find(|view| view.name.as_str() == name)
    }

    pub(super) fn copies(&self) -> impl Iterator<Item = &QueuedCopy> {
        self.queues.iter().flat_map(|queue| &queue.copies)
    }
}

impl QueueContent {
    fn of(driver: &Driver, view: QueueView) -> Self {
        let mut copies = Vec::new();

        for states in [PeekStates::ALL, PeekStates::DEAD] {
            for run in driver.state().peek(&view.stats.name, 0, u64::MAX, states).unwrap().runs {
                let messages = read(driver, run.topic, run.offset, run.count);
                assert_eq!(messages.len() as u64, run.count, "a queued message is not stored");

                for (position, stored) in (run.position..).zip(messages) {
                    copies.push(QueuedCopy { stored, position, attempts: run.attempts, state: run.state });
                }
            }
        }
        let attached = driver.state().consumers_of_queue(&view.stats.name);
        Self { view, copies, consumers: attached.iter().map(|one| one.consumer).collect() }
    }
}

impl Stored {
    pub(super) fn place(&self) -> (TopicId, u64) {
        (self.topic, self.offset)
    }

    /// The routing key that a queue has given to its dead letter.
    pub(super) fn new_routing_key(&self) -> Option<&str> {
        Some(self.deaths.first()?.next_address.routing_key.as_ref()?.as_str())
    }
}

impl QueuedCopy {
    pub(super) fn is_dead(&self) -> bool {
        matches!(self.state, PeekedState::Dead { .. })
    }

    pub(super) fn awaits_move(&self) -> bool {
        matches!(self.state, PeekedState::Dead { until: None, .. })
    }

    pub(super) fn is_leased(&self) -> bool {
        matches!(self.state, PeekedState::Leased { .. })
    }
}

/// Reads the stored messages among these from the log.
pub(super) fn read(driver: &Driver, topic: TopicId, offset: u64, count: u64) -> Vec<Stored> {
    let mut messages = Vec::new();

    for slice in driver.state().locate(topic, offset, count) {
        assert!(!driver.dropped.contains(&slice.index), "the log entry of a message was deleted");
        let (_, batch) = &driver.log[usize::try_from(slice.index).unwrap()];
        let bodies = block::bodies(&batch.block, slice.start, slice.count).unwrap();
        let is_after_delay = slice.provenance.as_ref().is_some_and(|provenance| provenance.is_after_delay);
        let deaths = slice.provenance.map(|provenance| provenance.deaths).unwrap_or_default();

        for (offset, body) in (slice.offset..).zip(bodies) {
            messages.push(Stored {
                number: number_of(&body),
                topic,
                offset,
                at: slice.timestamp,
                deaths: deaths.clone(),
                is_after_delay,
            });
        }
    }
    messages
}
