//! Deletes a quota.

use crate::op::applied::{Answer, Reply};
use crate::rows::RowKey;
use crate::shard::Context;
use crate::system::System;
use crate::system::quota::QuotaTarget;

impl System {
    /// Succeeds without effect if the quota does not exist.
    pub(crate) fn delete_quota(&mut self, target: &QuotaTarget, ctx: &mut Context<'_>) -> Reply {
        if let Some(number) = self.quota_number(target) {
            self.quotas.remove(&number);
            ctx.touch(RowKey::Quota(number));
            Self::notify_placement_changed(&mut ctx.effects);
        }
        Ok(Answer::Done)
    }
}
