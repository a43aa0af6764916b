//! Advances the backfill of a subscription with the matches that the leader has found by reading a topic's stored
//! messages.
//!
//! A backfill routes messages that the topic stored before a bind or a seek of the subscription. Its cursor is the next
//! offset to route.

use crate::op::Match;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError};
use crate::shard::{Context, Shard};
use quorate_types::{SubscriptionId, TopicId};

impl Shard {
    /// Routes the matches of a scan of offsets `from..to`, which used this `version` of the subscription's selectors.
    /// Matches beyond the entry's work budget are left for a later operation, which continues at the cursor.
    pub(crate) fn backfill_matches(
        &mut self,
        (topic, subscription): (TopicId, SubscriptionId),
        version: u64,
        (from, to): (u64, u64),
        matches: &[Match],
        ctx: &mut Context<'_>,
    ) -> Reply {
        let scan = self.scan_for(topic, subscription).ok_or(OpError::NoBackfill { subscription, topic })?;
        if (scan.version, scan.from) != (version, from) {
            let (offset, version) = (scan.from, scan.version);
            return Err(OpError::StaleBackfill { subscription, topic, offset, version });
        }
        if to <= from || to > scan.to || !are_ordered_within(matches, (from, to)) {
            return Err(Invalid::BackfillMatches { from, to, end: scan.to }.into());
        }
        let mut cursor = to;
        for Match { offset, count, options } in matches {
            let end = offset + count;
            let routed_end = self.route_retained((topic, subscription), (*offset, end), Some(options), ctx);
            if routed_end < end {
                cursor = routed_end;
                break;
            }
        }
        self.move_backfill_cursor((topic, subscription), cursor, ctx);
        self.resume_backfill((topic, subscription), ctx);
        Ok(Answer::Done)
    }
}

/// Whether the matches are non-empty, ascending, non-overlapping, and within `from..to`.
fn are_ordered_within(matches: &[Match], (from, to): (u64, u64)) -> bool {
    let mut previous_end = from;
    for Match { offset, count, .. } in matches {
        match offset.checked_add(*count) {
            Some(end) if *offset >= previous_end && *count > 0 && end <= to => previous_end = end,
            _ => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::options::MessageOptions;

    fn to_match((offset, count): (u64, u64)) -> Match {
        Match { offset, count, options: MessageOptions::default() }
    }

    #[test]
    fn matches_must_be_ordered_and_within_the_scanned_range() {
        let of = |ranges: &[(u64, u64)]| {
            let matches: Vec<Match> =
                ranges.iter().map(|(offset, count)| (*offset, *count)).map(to_match).collect();
            are_ordered_within(&matches, (10, 20))
        };
        assert!(of(&[]) && of(&[(10, 10)]) && of(&[(10, 1), (11, 3), (19, 1)]));
        assert!(!of(&[(9, 1)]) && !of(&[(10, 11)]) && !of(&[(10, 0)]));
        assert!(!of(&[(12, 3), (14, 1)]) && !of(&[(12, 1), (11, 1)]) && !of(&[(u64::MAX, 2)]));
    }
}
