//! Applies the publishes of one publisher to several topics, in order.
//!
//! The payloads of each publish form one *fragment* of the log entry's block (see [`crate::block`]).

use crate::op::applied::{Answer, Reply};
use crate::op::publishes::Publishes;
use crate::op_error::{Invalid, Limit};
use crate::shard::{Context, Shard};
use quorate_types::simulation;

impl Shard {
    /// `fragment` is the byte position of the first publish's fragment in the entry's block; the other fragments follow
    /// it. It is `None` if the fragment lengths of the batch do not add up to its block.
    ///
    /// The initial checks refuse the entire operation. After them, each publish succeeds or fails independently.
    pub(crate) fn publish_each(
        &mut self,
        publishes: &Publishes,
        fragment: Option<u32>,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let mut fragment_start = fragment.ok_or(Invalid::FragmentMismatch)?;
        if publishes.count() == 0 {
            return Err(Invalid::NoTopics.into());
        }
        let max = ctx.limits.publish_messages_max;
        if publishes.size() > u64::from(max) {
            let topics = publishes.count();
            return Err(Limit::PublishEachMessages { topics, max }.into());
        }
        let mut outcomes = Vec::with_capacity(usize::try_from(publishes.count()).unwrap_or(0));
        for publish in publishes.iter() {
            outcomes.push(self.append(&publish, fragment_start, ctx));
            // `apply` has checked that the fragment lengths add up to the block, so this position is within it.
            fragment_start = fragment_start.saturating_add(publish.fragment_bytes);
        }
        simulation::reached("publish to several topics");
        Ok(Answer::PublishedEach { outcomes, log_id: ctx.id })
    }
}
