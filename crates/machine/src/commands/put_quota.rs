//! Creates or replaces a quota.

use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit};
use crate::rows::RowKey;
use crate::shard::Context;
use crate::system::System;
use crate::system::quota::{Quota, QuotaTarget};

impl System {
    /// Row keys consist of numbers, so a new quota is assigned the lowest unused number.
    pub(crate) fn put_quota(&mut self, target: &QuotaTarget, quota: Quota, ctx: &mut Context<'_>) -> Reply {
        if !quota.is_valid() {
            return Err(Invalid::EmptyQuota.into());
        }
        if let QuotaTarget::User(name) = target
            && !(1..=QuotaTarget::USER_BYTES_MAX).contains(&name.len())
        {
            return Err(Invalid::QuotaUserName { max: QuotaTarget::USER_BYTES_MAX }.into());
        }
        let existing_number = self.quota_number(target);
        if existing_number.is_none() && self.quotas.len() >= Quota::COUNT_MAX {
            return Err(Limit::Quotas { max: Quota::COUNT_MAX }.into());
        }
        let lowest_unused = || (1..).find(|number| !self.quotas.contains_key(number)).unwrap_or(u64::MAX);
        let number = existing_number.unwrap_or_else(lowest_unused);
        self.quotas.insert(number, (target.clone(), quota));
        ctx.touch(RowKey::Quota(number));
        Self::notify_placement_changed(&mut ctx.effects);
        Ok(Answer::Done)
    }
}
