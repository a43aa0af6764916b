//! Counts how many further messages fit into the backlog limit of a queue.

use crate::OpError;
use crate::vhost::{Queue, ReadyRun, Topic};
use quorate_topology::BacklogLimit;

/// The messages that count towards a backlog limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    limit: BacklogLimit,
    messages: u64,
    bytes: u64,
}

impl Room {
    pub(crate) fn of(queue: &Queue) -> Self {
        Self {
            limit: queue.config().backlog,
            messages: queue.counted_messages(),
            bytes: queue.counted_bytes(),
        }
    }

    /// Also counts the dead letters that must still arrive, so that they slow down the publishers.
    pub(super) fn for_publishes(queue: &Queue) -> Self {
        let mut room = Self::of(queue);

        if room.limit.rejects_publishes() && queue.config().dead_letter_at_least_once {
            room.messages += queue.dead_letters().owed;
            room.bytes = room.bytes.saturating_add(queue.dead_letters().owed_bytes);
        }
        room
    }

    /// Adds as many of `count` messages as fit, and returns their number.
    pub(crate) fn take(&mut self, count: u64, payload_bytes: Option<u32>) -> u64 {
        let size = u64::from(payload_bytes.unwrap_or(0));
        let by_count = self.limit.messages_max.map_or(count, |max| max.saturating_sub(self.messages));
        let free_bytes = self.limit.bytes_max.unwrap_or(u64::MAX).checked_sub(self.bytes);
        let by_size = free_bytes.map_or(0, |free| free.checked_div(size).unwrap_or(count));

        let fitting = count.min(by_count).min(by_size);
        self.messages += fitting;
        self.bytes += fitting * size;
        fitting
    }

    /// Like [`Self::take`], for messages that were not measured. Their stored sizes count instead, which are a little larger.
    pub(crate) fn take_stored(&mut self, topic: &Topic, run: &ReadyRun) -> u64 {
        let Some(max) = self.limit.bytes_max else { return self.take(run.count, None) };

        let fitting =
            self.take(topic.count_within(run.offset, run.count, max.saturating_sub(self.bytes)), None);
        self.bytes += topic.bytes_in_range(run.offset, fitting);
        fitting
    }

    /// The error for `count` further messages with `bytes` in total, which do not fit.
    pub(super) fn refusal(self, state: &Queue, count: u64, bytes: u64) -> OpError {
        let queue = state.name().clone();
        let before = Self::for_publishes(state);

        match self.limit.messages_max.filter(|max| self.messages + count > *max) {
            Some(max) => OpError::BacklogMessagesFull {
                queue,
                before: before.messages,
                after: self.messages + count,
                max,
            },
            None => OpError::BacklogBytesFull {
                queue,
                before: before.bytes,
                after: self.bytes.saturating_add(bytes),
                max: self.limit.bytes_max.unwrap_or(u64::MAX),
            },
        }
    }
}
