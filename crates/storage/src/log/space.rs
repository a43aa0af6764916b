//! Decides when to copy the live entries out of a segment, so that its file can be deleted.

use super::Log;
use super::state::{Op, QueuedRecord, Segment, State};

/// A sealed segment is usually relocated when less than this part of it is live. That writes one byte to free three.
const LIVE_PERCENT_MIN: u64 = 25;
/// The same limit while disk space is scarce. That writes up to seven bytes to free one.
const SCARCE_LIVE_PERCENT_MIN: u64 = 88;
/// This many of the newest sealed segments are usually not relocated, because Raft will soon purge their entries.
const NEWEST_SEGMENTS: usize = 2;
/// The active segment is abandoned only to free at least the size of a segment divided by this number.
const ABANDON_GAIN_DIVISOR: u64 = 16;

impl Log {
    /// Waits until the log has started a new segment since the last call, so that the free space should be measured again. Only
    /// one task may call it. Cancel safe.
    pub async fn segment_started(&self) {
        self.segment_started.notified().await;
    }

    /// Tells the log how many bytes are free on a disk that is low on space, or `None` if the disk has enough. Call it after
    /// each measurement. The log then deletes its spare files, and frees all space that it can in the background.
    pub fn set_scarce_free_bytes(&self, free_bytes: Option<u64>) {
        let Ok(mut state) = self.lock_if_usable() else { return };
        state.scarce_free_bytes = free_bytes;
        let Some(free_bytes) = free_bytes else { return };

        // A new segment would be filled with zeros again.
        let file_bytes = state
            .prefill
            .filled_to
            .saturating_sub(self.options.zero_ahead_bytes + self.options.zero_step_bytes());
        if let Some(active) = state.segments.values_mut().next_back()
            && !active.is_abandoned
            && active.end > 0
            && active.can_be_copied(free_bytes)
            && active.end.max(file_bytes).saturating_sub(active.live_bytes)
                > self.options.segment_bytes / ABANDON_GAIN_DIVISOR
        {
            active.is_abandoned = true;
            state.enqueue(Op::Record(QueuedRecord { starts_segment: true, ..QueuedRecord::noop() }));
            self.wake_writer.notify_one();
        }

        self.wake_maintenance.notify_one();
    }
}

impl State {
    /// The oldest sealed segment whose live entries should be copied to the end of the log.
    pub(super) fn segment_to_relocate(&self) -> Option<&Segment> {
        let sealed = self.segments.values().filter(|segment| segment.is_sealed);
        let old_count = sealed.clone().count().saturating_sub(NEWEST_SEGMENTS);

        for (rank, segment) in sealed.enumerate().filter(|(_, segment)| !segment.relocation_failed) {
            let is_due =
                rank < old_count && (segment.is_damaged || segment.is_less_live_than(LIVE_PERCENT_MIN));
            let eases_shortage = segment.live_bytes > 0
                && self.scarce_free_bytes.is_some_and(|free_bytes| segment.can_be_copied(free_bytes))
                && (segment.is_abandoned || segment.is_less_live_than(SCARCE_LIVE_PERCENT_MIN));

            if is_due || eases_shortage {
                return Some(segment);
            }
        }
        None
    }
}

impl Segment {
    fn is_less_live_than(&self, percent: u64) -> bool {
        self.live_bytes * 100 < self.end * percent
    }

    /// A failed write would stop the node, so the copy may take only half of the free space.
    fn can_be_copied(&self, free_bytes: u64) -> bool {
        self.live_bytes <= free_bytes / 2
    }
}
