//! Saves a mark: the offsets of a subscription's oldest unsettled messages, under a name that a later seek can use.

use crate::op::applied::{Answer, Reply};
use crate::op_error::Limit;
use crate::rows::RowKey;
use crate::shard::{Context, Mark, Shard};
use quorate_types::{MarkName, SubscriptionName};

impl Shard {
    pub(crate) fn mark(
        &mut self,
        subscription: &SubscriptionName,
        name: &MarkName,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let id = self.subscription_id(subscription)?;
        let Some(state) = self.subscriptions.get(&id) else { return Ok(Answer::Done) };
        let count = u32::try_from(state.marks.len()).unwrap_or(u32::MAX);
        let number = match state.marks.get(name) {
            Some(mark) => mark.number,
            None if count >= ctx.limits.marks_max => {
                return Err(
                    Limit::Marks { subscription: subscription.clone(), max: ctx.limits.marks_max }.into()
                );
            }
            None => state.free_mark_number(),
        };
        let (at, offsets) = (ctx.now, self.oldest_offsets(state, ctx));
        if let Some(state) = self.subscriptions.get_mut(&id) {
            state.marks.insert(name.clone(), Mark { number, at, offsets });
            ctx.touch(RowKey::Mark(id, number));
        }
        Ok(Answer::Done)
    }
}
