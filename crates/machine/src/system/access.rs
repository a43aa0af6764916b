//! The cluster's users and roles, as stored in the system group.

use super::System;
use super::users::{AccessChange, RoleRecord, UserRecord};
use crate::context::Context;
use crate::op::applied::Reply;
use quorate_types::UserName;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Records by name. Each also has a row number, because row keys are numeric.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedRows<N, R> {
    by_name: BTreeMap<N, (u64, R)>,
    by_number: BTreeMap<u64, N>,
}

impl<N, R> Default for NamedRows<N, R> {
    fn default() -> Self {
        Self { by_name: BTreeMap::new(), by_number: BTreeMap::new() }
    }
}

impl<N: Ord + Clone, R> NamedRows<N, R> {
    /// Inserts or replaces a record, and returns its row number. A new name is assigned the highest number plus one.
    pub(crate) fn put(&mut self, name: N, record: R) -> u64 {
        let next_number = || self.by_number.last_key_value().map_or(1, |(last, _)| last + 1);
        let number = self.by_name.get(&name).map_or_else(next_number, |(number, _)| *number);
        self.insert(number, name, record);
        number
    }

    pub(super) fn insert(&mut self, number: u64, name: N, record: R) {
        self.by_name.insert(name.clone(), (number, record));
        self.by_number.insert(number, name);
    }

    /// Removes a record and returns its row number.
    pub(crate) fn remove(&mut self, name: &N) -> Option<u64> {
        let (number, _) = self.by_name.remove(name)?;
        self.by_number.remove(&number);
        Some(number)
    }

    pub(crate) fn get(&self, name: &N) -> Option<&R> {
        self.by_name.get(name).map(|(_, record)| record)
    }

    /// All records, ordered by name.
    pub(crate) fn records(&self) -> impl ExactSizeIterator<Item = &R> {
        self.by_name.values().map(|(_, record)| record)
    }

    pub(super) fn row(&self, number: u64) -> Option<&R> {
        self.get(self.by_number.get(&number)?)
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.by_number.keys().copied()
    }
}

impl System {
    pub(crate) fn change_access(&mut self, change: &AccessChange, ctx: &mut Context) -> Reply {
        match change {
            AccessChange::CreateUser { user, only_if_first } => self.create_user(user, *only_if_first, ctx),
            AccessChange::ChangeUser { user, change } => self.change_user(user, change, ctx),
            AccessChange::DeleteUser { user } => self.delete_user(user, ctx),
            AccessChange::PutRole { role } => self.put_role(role, ctx),
            AccessChange::DeleteRole { role } => self.delete_role(role, ctx),
        }
    }

    /// Looks up a user by name.
    pub fn user(&self, name: &UserName) -> Option<&UserRecord> {
        self.users.get(name).map(Arc::as_ref)
    }

    /// All users, ordered by name. A change replaces a record, so [`Arc::ptr_eq`] finds the unchanged ones without reading them.
    pub fn users(&self) -> impl ExactSizeIterator<Item = &Arc<UserRecord>> {
        self.users.records()
    }

    /// All roles except the built-in `admin`, ordered by name.
    pub fn roles(&self) -> impl ExactSizeIterator<Item = &Arc<RoleRecord>> {
        self.roles.records()
    }

    /// Whether any user exists.
    pub fn has_users(&self) -> bool {
        self.users.records().next().is_some()
    }
}
