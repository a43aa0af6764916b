//! Sums for each user, by which a shard divides its room for sessions and wills.

use std::collections::BTreeMap;

/// An amount for each user. Clients without a user are not counted. Derived.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UserTotals(BTreeMap<Box<str>, u64>);

impl UserTotals {
    pub(crate) fn get(&self, user: Option<&str>) -> u64 {
        user.and_then(|user| self.0.get(user)).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, user: Option<&str>, amount: u64) {
        if let Some(user) = user {
            *self.0.entry(user.into()).or_default() += amount;
        }
    }

    pub(crate) fn subtract(&mut self, user: Option<&str>, amount: u64) {
        let Some(user) = user else { return };

        match self.0.get_mut(user) {
            Some(total) if *total > amount => *total -= amount,
            _ => _ = self.0.remove(user),
        }
    }
}
