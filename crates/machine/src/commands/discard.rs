//! Deletes dead letters of a subscription. If the log entry's work budget runs out, the reply says which remain.
//!
//! Dead letters are numbered per subscription, and stored in *runs* of consecutive numbers.

use super::redrive::validate_ranges;
use crate::message::finished::Outcome;
use crate::op::DeadLetterRange;
use crate::op::applied::{Answer, Reply};
use crate::shard::{Context, Shard};
use quorate_types::SubscriptionName;

impl Shard {
    pub(crate) fn discard(
        &mut self,
        name: &SubscriptionName,
        ranges: &[DeadLetterRange],
        ctx: &mut Context<'_>,
    ) -> Reply {
        let id = self.subscription_id(name)?;
        validate_ranges(ranges)?;
        let mut messages = 0;
        for DeadLetterRange { first, last } in ranges {
            while let Some((number, dead_run)) = self.dead_letters_in(id, (*first, *last)) {
                let count = dead_run.run.count;
                let discarded = self.drop_dead_letters(id, (number, count), |_| Outcome::Purged, ctx);
                messages += discarded;
                if discarded < count {
                    return Ok(Answer::DeadLetters {
                        messages,
                        remaining: self.remaining_dead_letters(id, number + discarded, *last),
                    });
                }
            }
        }
        Ok(Answer::DeadLetters { messages, remaining: None })
    }
}
