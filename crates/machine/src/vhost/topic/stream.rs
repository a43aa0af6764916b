//! Streams: topics that keep their retention limits whatever their [readers](quorate_topology::QueueType::StreamReader) do.

use super::Topic;
use crate::context::Context;
use quorate_topology::stream_name;
use quorate_types::Millis;

/// The oldest block of a stream that is within the retention.
pub(crate) struct OldestRetained {
    /// The offset after its last message.
    end: u64,
    pub(crate) until: Millis,
}

impl Topic {
    /// Whether the retention of a stream has ended for all offsets below `end`.
    pub(crate) fn has_trimmed_below(&self, end: u64) -> bool {
        end <= self.retained_from
    }

    pub(crate) fn is_stream(&self) -> bool {
        stream_name(self.name.as_str()).is_some()
    }

    /// `None` if the topic is no stream, or if only further publishes end the retention of the block.
    pub(crate) fn oldest_retained(&self) -> Option<OldestRetained> {
        if !self.is_stream() {
            return None;
        }
        let (first, block) = self.blocks.ending_after(self.retained_from).next()?;

        Some(OldestRetained {
            end: first + u64::from(block.count),
            until: self.retention_end(&self.config, first, &block)?,
        })
    }

    /// Moves a stream past its oldest block, if the retention of that block has ended and the entry's budget allows it.
    /// Returns the offset from which the stream now retains messages.
    pub(crate) fn trim_oldest(&mut self, ctx: &mut Context) -> Option<u64> {
        let oldest = self.oldest_retained().filter(|oldest| oldest.until <= ctx.now && ctx.spend())?;

        self.retained_from = oldest.end;
        ctx.touch_topic(self.id);
        Some(oldest.end)
    }
}
