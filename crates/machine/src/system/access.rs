//! The cluster's users and roles, as stored in the system group.

use super::System;
use super::users::{AccessChange, RoleRecord, UserRecord};
use crate::op::applied::Reply;
use crate::shard::Context;
use quorate_types::{RoleName, UserName};
use std::collections::BTreeMap;

/// Users and roles, by name, with the numbers of their rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Access {
    pub(crate) users: BTreeMap<UserName, UserRecord>,
    pub(crate) roles: BTreeMap<RoleName, RoleRecord>,
    pub(crate) user_rows: RowNumbers<UserName>,
    pub(crate) role_rows: RowNumbers<RoleName>,
}

/// Maps names to row numbers and back, because row keys are numeric.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RowNumbers<N> {
    by_name: BTreeMap<N, u64>,
    by_number: BTreeMap<u64, N>,
}

impl<N> Default for RowNumbers<N> {
    fn default() -> Self {
        Self { by_name: BTreeMap::new(), by_number: BTreeMap::new() }
    }
}

impl<N: Ord + Clone> RowNumbers<N> {
    /// Returns the row number of a name. A new name is assigned the highest number plus one.
    pub(crate) fn get_or_assign(&mut self, name: &N) -> u64 {
        if let Some(number) = self.by_name.get(name) {
            return *number;
        }
        let number = self.by_number.last_key_value().map_or(1, |(last, _)| last + 1);
        self.insert(number, name.clone());
        number
    }

    pub(crate) fn insert(&mut self, number: u64, name: N) {
        self.by_name.insert(name.clone(), number);
        self.by_number.insert(number, name);
    }

    /// Removes a name and returns its row number.
    pub(crate) fn remove(&mut self, name: &N) -> Option<u64> {
        let number = self.by_name.remove(name)?;
        self.by_number.remove(&number);
        Some(number)
    }

    pub(crate) fn name(&self, number: u64) -> Option<&N> {
        self.by_number.get(&number)
    }

    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.by_number.keys().copied()
    }
}

impl System {
    pub(crate) fn change_access(&mut self, change: &AccessChange, ctx: &mut Context<'_>) -> Reply {
        match change {
            AccessChange::CreateUser { user, only_if_first } => self.create_user(user, *only_if_first, ctx),
            AccessChange::ChangeUser { user, change } => self.change_user(user, change, ctx),
            AccessChange::DeleteUser { user } => self.delete_user(user, ctx),
            AccessChange::PutRole { role } => self.put_role(role, ctx),
            AccessChange::DeleteRole { role } => self.delete_role(role, ctx),
        }
    }

    /// All users, ordered by name.
    #[must_use]
    pub fn users(&self) -> Vec<UserRecord> {
        self.access.users.values().cloned().collect()
    }

    /// All roles except the built-in `admin`, ordered by name.
    #[must_use]
    pub fn roles(&self) -> Vec<RoleRecord> {
        self.access.roles.values().cloned().collect()
    }

    /// Whether any user exists.
    #[must_use]
    pub fn has_users(&self) -> bool {
        !self.access.users.is_empty()
    }
}
