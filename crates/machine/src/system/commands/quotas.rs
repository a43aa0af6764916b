//! Sets and deletes quotas. The system group only stores them, one per [`QuotaTarget`]; the nodes enforce them.

use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, refuse_if};
use crate::rows::RowKey;
use crate::system::System;
use crate::system::quota::{Quota, QuotaTarget};

impl System {
    /// Creates or replaces a quota.
    ///
    /// Row keys consist of numbers, so a new quota is assigned the lowest unused number.
    pub(crate) fn put_quota(&mut self, target: &QuotaTarget, quota: Quota, ctx: &mut Context) -> Reply {
        refuse_if!(!quota.is_valid(), Invalid::EmptyQuota);
        if let QuotaTarget::User(name) = target {
            let max = QuotaTarget::USER_BYTES_MAX;
            refuse_if!(!(1..=max).contains(&name.len()), Invalid::QuotaUserName { max });
        }
        let (existing_number, max) = (self.quota_number(target), Quota::COUNT_MAX);
        refuse_if!(existing_number.is_none() && self.quotas.len() >= max, Limit::Quotas { max });
        let lowest_unused = || (1..).find(|number| !self.quotas.contains_key(number)).unwrap_or(u64::MAX);
        let number = existing_number.unwrap_or_else(lowest_unused);
        self.quotas.insert(number, (target.clone(), quota));
        ctx.touch_and_notify(RowKey::Quota(number));
        Ok(Answer::Done)
    }

    /// Deletes a quota.
    ///
    /// Succeeds without effect if the quota does not exist.
    pub(crate) fn delete_quota(&mut self, target: &QuotaTarget, ctx: &mut Context) -> Reply {
        if let Some(number) = self.quota_number(target) {
            self.quotas.remove(&number);
            ctx.touch_and_notify(RowKey::Quota(number));
        }
        Ok(Answer::Done)
    }
}
