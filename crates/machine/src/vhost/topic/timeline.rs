//! The offsets that a topic leaves out when its virtual host begins a new timeline.

use super::Topic;
use crate::context::Context;

/// The jump if the clock is behind the offsets.
const FALLBACK_JUMP: u64 = 1 << 32;

impl Topic {
    /// Continues with offsets that the lost history has not used. The clock has chosen `first_offset`.
    pub(crate) fn begin_timeline(&mut self, first_offset: u64, ctx: &mut Context) {
        let is_clock_ahead = first_offset > self.next_offset.max(FALLBACK_JUMP);

        self.skip_offsets_to(if is_clock_ahead { first_offset } else { self.next_offset + FALLBACK_JUMP });
        ctx.touch_topic(self.id);
    }

    pub(crate) fn skip_offsets_to(&mut self, offset: u64) {
        if offset > self.next_offset {
            self.skipped_offsets.push(self.next_offset..offset);
            self.next_offset = offset;
        }
    }

    /// Number of messages that the topic has ever received.
    pub(crate) fn published(&self) -> u64 {
        let lengths = self.skipped_offsets.iter().map(|skipped| skipped.end.saturating_sub(skipped.start));
        lengths.fold(self.next_offset, u64::saturating_sub)
    }
}
