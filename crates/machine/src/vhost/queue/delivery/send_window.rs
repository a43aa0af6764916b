//! The bound on the messages that are leased to a consumer, but not yet sent to it.
//!
//! Credit alone is no such bound, because most clients set no prefetch limit. A client that stops reading would be leased a whole
//! backlog. Other consumers could not have those messages, and they would escape the time to live and the length limit of their queue.
//!
//! The consumer's node [sets the size](crate::VhostOp::ResizeWindow), because only it sees whether the socket makes progress.

use crate::op::WindowSize;
use crate::vhost::Topic;
use quorate_types::Limits;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The window is refilled in this many parts, so that the node can send one part while the next is granted.
const PARTS: u64 = 4;

/// A burst may have this multiple of [`Limits::unsent_bytes_max`]: 60 MiB, or 200 messages of 300 kB. RabbitMQ buffers 200 messages.
const BURST_BYTES_FACTOR: u64 = 5;

/// The unsent messages of one consumer. Messages are counted in the order in which they were granted to it.
///
/// A message counts as sent once the node has [reported it](crate::VhostOp::ReportSent), or once its lease or a later one has
/// ended. So a consumer that settles promptly needs no reports, and every message in the window is still leased.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SendWindow {
    messages_max: u64,
    /// Below [`Limits::unsent_bytes_max`] if the consumer takes no bursts.
    bytes_max: u64,
    /// Number of granted messages, counted from the first, that are no longer in the window.
    sent: u64,
    /// The messages in the window, oldest first. Each part but the last is full, so there are only a few.
    parts: VecDeque<Part>,
}

/// Consecutive granted messages. Their bytes leave the window together, when the last one is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Part {
    /// Number of messages that were granted up to the end of this part.
    end: u64,
    bytes: u64,
}

/// The room that a burst asks of a full window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stretch {
    /// Number of further messages.
    pub(super) wanted: u64,
    /// The most further messages beyond the usual number of the window. Each can be a lease of its own.
    pub(super) leases_max: u64,
}

/// The limits to which a window returns after a burst.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    messages_max: u64,
    bytes_max: u64,
}

impl SendWindow {
    /// The window of a new consumer. Before version 3, every window has the largest size.
    pub(crate) fn first(limits: &Limits, version: u32) -> Self {
        let mut window = Self::new(limits);

        if version >= 3 {
            window.resize(WindowSize::first(limits), limits);
        }
        window
    }

    fn new(limits: &Limits) -> Self {
        Self {
            messages_max: limits.unsent_messages_max.into(),
            bytes_max: limits.unsent_bytes_max.into(),
            sent: 0,
            parts: VecDeque::new(),
        }
    }

    /// The most messages that may be granted now. While any byte is free, one message of any size fits.
    pub(crate) fn free_messages(&self) -> u64 {
        if self.free_bytes() == 0 {
            return 0;
        }

        self.messages_max.saturating_sub(self.unsent())
    }

    /// Number of messages in the window.
    pub(super) fn unsent(&self) -> u64 {
        self.parts.back().map_or(0, |last| last.end.saturating_sub(self.sent))
    }

    /// Whether the window has no room now, but is not closed.
    pub(super) fn is_full(&self) -> bool {
        self.messages_max > 0 && self.free_messages() == 0
    }

    pub(crate) fn resize(&mut self, size: WindowSize, limits: &Limits) {
        let bytes_max = u64::from(limits.unsent_bytes_max);

        self.messages_max = size.messages.min(limits.unsent_messages_max).into();
        self.bytes_max = if size.takes_bursts { bytes_max } else { bytes_max.div_ceil(2) };
    }

    /// The most messages that a burst may add.
    pub(super) fn free_for_burst(&self, limits: &Limits) -> u64 {
        if self.messages_max == 0 || !self.takes_bursts(limits) {
            return self.free_messages();
        }

        u64::from(limits.unsent_messages_max).saturating_sub(self.unsent())
    }

    fn takes_bursts(&self, limits: &Limits) -> bool {
        self.bytes_max >= limits.unsent_bytes_max.into()
    }

    /// Makes room for a burst, until [`Self::relax`]. `None` if the consumer takes no bursts.
    pub(super) fn stretch(&mut self, stretch: Stretch, limits: &Limits) -> Option<Bounds> {
        if !self.takes_bursts(limits) {
            return None;
        }

        let bounds = Bounds { messages_max: self.messages_max, bytes_max: self.bytes_max };
        let unsent = self.unsent();
        let allowed = unsent.saturating_add(stretch.leases_max).min(limits.unsent_messages_max.into());
        self.messages_max = allowed.max(bounds.messages_max).min(unsent.saturating_add(stretch.wanted));
        self.bytes_max = bounds.bytes_max * BURST_BYTES_FACTOR;
        Some(bounds)
    }

    pub(super) fn relax(&mut self, bounds: Bounds) {
        self.messages_max = bounds.messages_max;
        self.bytes_max = bounds.bytes_max;
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.parts.iter().fold(self.bytes_max, |free, part| free.saturating_sub(part.bytes))
    }

    /// How many of the `count` messages from `offset` on may form one lease. At least 1.
    pub(super) fn lease_length(&self, topic: &Topic, offset: u64, count: u64) -> u64 {
        let bytes_max = self.free_bytes().min(self.part_bytes());

        if count == 1 || topic.bytes_in_range(offset, count) <= bytes_max {
            count
        } else {
            topic.count_within(offset, count, bytes_max).max(1)
        }
    }

    /// Adds a lease with `bytes`, after which `granted` messages were granted in total.
    pub(super) fn record_granted(&mut self, granted: u64, bytes: u64) {
        let part_bytes = self.part_bytes();

        match self.parts.back_mut().filter(|last| last.bytes < part_bytes) {
            Some(last) => *last = Part { end: granted, bytes: last.bytes + bytes },
            None => self.parts.push_back(Part { end: granted, bytes }),
        }
    }

    /// Removes the first `sent` granted messages. Returns whether any of them was still in the window.
    pub(crate) fn record_sent(&mut self, sent: u64) -> bool {
        if sent <= self.sent {
            return false;
        }

        self.sent = sent;
        self.parts.retain(|part| part.end > sent);
        true
    }

    /// Whether a report of `sent` messages would free a part of the window, beyond an earlier report of `reported`.
    /// The node has last asked for a window of `messages_max`, which need not be applied yet.
    ///
    /// This is always true if the window is full and all of its messages are sent, so a consumer never waits forever.
    pub(crate) fn needs_report(&self, reported: u64, sent: u64, messages_max: u64) -> bool {
        let known = self.sent.max(reported);
        let is_freed = |part: &Part| known < part.end && part.end <= sent && part.bytes >= self.part_bytes();
        let part_messages = self.messages_max.min(messages_max).div_ceil(PARTS).max(1);

        sent.saturating_sub(known) >= part_messages || self.parts.iter().any(is_freed)
    }

    fn part_bytes(&self) -> u64 {
        self.bytes_max.div_ceil(PARTS)
    }
}

impl Default for SendWindow {
    fn default() -> Self {
        Self::new(&Limits::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// The node sends `batch` messages at a time, and reports only when the window asks for it.
        #[test]
        fn window_stays_bounded_and_never_stops_a_node_that_sends(
            sizes in prop::collection::vec(prop_oneof![0..20_u64, 0..300_u64, 0..3_000_u64], 1..200),
            batch in 1..30_usize,
        ) {
            let limits = Limits { unsent_messages_max: 20, unsent_bytes_max: 1_000, ..Limits::default() };
            let mut window = SendWindow::new(&limits);
            let mut granted = 0;
            let mut sent = 0;
            let mut reported = 0;

            while sent < sizes.len() {
                while granted < sizes.len() && window.free_messages() > 0 {
                    prop_assert!(granted - sent < 20 && sizes[sent..granted].iter().sum::<u64>() < 1_000);
                    window.record_granted(granted as u64 + 1, sizes[granted]);
                    granted += 1;
                }
                prop_assert!(granted > sent, "the window is closed although everything is sent");
                prop_assert!(window.parts.len() as u64 <= PARTS + 1);

                sent = granted.min(sent + batch);
                if window.needs_report(reported, sent as u64, u64::MAX) {
                    reported = sent as u64;
                    window.record_sent(reported);
                }
            }
        }
    }
}
