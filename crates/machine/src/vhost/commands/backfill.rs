//! Advances the backfill of a queue with the matches that the leader has found by reading a topic's stored
//! messages.
//!
//! A backfill routes messages after the topic has stored them: old messages after a bind or a seek.
//! Its cursor is the next offset to route.

use crate::context::Context;
use crate::op::Match;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError};
use crate::vhost::{MessageRange, VhostState, are_ordered_within};
use quorate_types::{QueueId, TopicId};

impl VhostState {
    /// Routes the matches of a scan of offsets `from..to`, which used this `version` of the queue's selectors.
    /// Matches beyond the entry's work budget are left for a later operation, which continues at the cursor.
    pub(crate) fn backfill_matches(
        &mut self,
        (topic, queue): (TopicId, QueueId),
        version: u64,
        (from, to): (u64, u64),
        matches: &[Match],
        ctx: &mut Context,
    ) -> Reply {
        let scan = self.scan_for(topic, queue).ok_or(OpError::NoBackfill { queue, topic })?;
        if (scan.version, scan.from) != (version, from) {
            let (offset, version) = (scan.from, scan.version);
            return Err(OpError::StaleBackfill { queue, topic, offset, version });
        }
        let ranges = matches.iter().map(|found| MessageRange { start: found.offset, count: found.count });
        if to <= from || to > scan.to || !are_ordered_within(ranges, from..to) {
            return Err(Invalid::BackfillMatches { from, to, end: scan.to }.into());
        }
        let mut cursor = to;
        for Match { offset, count, options } in matches {
            let end = offset + count;
            let routed_end = self.route_retained((topic, queue), (*offset, end), Some(options), ctx);
            if routed_end < end {
                cursor = routed_end;
                break;
            }
        }
        self.move_backfill_cursor((topic, queue), cursor, ctx);
        self.resume_backfill((topic, queue), ctx);
        Ok(Answer::Done)
    }
}
