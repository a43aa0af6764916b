//! A node's in-memory copy of the users and roles. It shares its records with the replica of group 0.

use quorate_machine::{RoleRecord, System, UserRecord};
use quorate_types::{RoleName, UserName};
use std::collections::BTreeMap;
use std::sync::Arc;

/// All users and roles, as of one log entry of group 0.
#[derive(Debug, Default)]
pub(super) struct AccessView {
    pub(super) users: BTreeMap<UserName, Arc<UserRecord>>,
    pub(super) roles: BTreeMap<RoleName, Arc<RoleRecord>>,
    /// Whether the view is from the disk of a node that has not caught up with group 0 since its start.
    pub(super) is_outdated: bool,
}

/// The difference between a view and a newer state of group 0.
#[derive(Debug, Default)]
pub struct ViewChanges {
    /// The new and the changed users.
    pub(super) stored: Vec<Arc<UserRecord>>,
    pub(super) deleted: Vec<UserName>,
    /// All roles, if any has changed.
    pub(super) roles: Option<Vec<Arc<RoleRecord>>>,
    /// The new value of [`AccessView::is_outdated`].
    pub(super) is_outdated: bool,
}

impl ViewChanges {
    /// The same changes from a replica that may lack newer ones.
    pub fn outdated(self) -> Self {
        Self { is_outdated: true, ..self }
    }

    /// Whether no user and no role has changed.
    pub fn is_empty(&self) -> bool {
        self.roles.is_none() && self.user_names().next().is_none()
    }

    /// Whether a user is added or replaced.
    pub fn stores_users(&self) -> bool {
        !self.stored.is_empty()
    }

    /// The users whose logins must be checked again.
    pub(super) fn user_names(&self) -> impl Iterator<Item = &UserName> {
        self.stored.iter().map(|user| &user.name).chain(&self.deleted)
    }
}

impl AccessView {
    pub(super) fn changes_to(&self, system: &System) -> ViewChanges {
        let has_same_roles = self.roles.values().eq(system.roles());

        ViewChanges {
            roles: (!has_same_roles).then(|| system.roles().cloned().collect()),
            ..self.changes_of_users(system.users())
        }
    }

    /// Compares pointers first, so that an unchanged user costs a few nanoseconds. `users` must be sorted by name.
    fn changes_of_users<'a>(&self, users: impl Iterator<Item = &'a Arc<UserRecord>>) -> ViewChanges {
        let mut changes = ViewChanges::default();
        let mut known = self.users.values().peekable();

        for user in users {
            while let Some(deleted) = known.next_if(|old| !Arc::ptr_eq(old, user) && old.name < user.name) {
                changes.deleted.push(deleted.name.clone());
            }
            if known.next_if(|old| Arc::ptr_eq(old, user)).is_none() {
                known.next_if(|old| old.name == user.name);
                changes.stored.push(Arc::clone(user));
            }
        }

        changes.deleted.extend(known.map(|user| user.name.clone()));
        changes
    }

    pub(super) fn apply(&mut self, changes: &ViewChanges) {
        self.is_outdated = changes.is_outdated;

        for name in &changes.deleted {
            self.users.remove(name);
        }
        self.users.extend(changes.stored.iter().map(|user| (user.name.clone(), Arc::clone(user))));

        if let Some(roles) = &changes.roles {
            self.roles = roles.iter().map(|role| (role.name.clone(), Arc::clone(role))).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn changes_name_exactly_the_users_that_differ(rounds: Vec<Vec<(u8, bool)>>) {
            let mut view = AccessView::default();
            let mut users = BTreeMap::new();

            for round in rounds {
                let before = users.clone();
                for (number, exists) in round {
                    let name = UserName::parse(&(number % 16).to_string()).unwrap();
                    users.remove(&name);
                    if exists {
                        users.insert(name.clone(), Arc::new(UserRecord::new(name, None, Vec::new())));
                    }
                }

                let changes = view.changes_of_users(users.values());
                view.apply(&changes);

                prop_assert_eq!(&view.users, &users);
                for name in before.keys().chain(users.keys()) {
                    let differs = before.get(name).map(Arc::as_ptr) != users.get(name).map(Arc::as_ptr);
                    prop_assert_eq!(changes.user_names().any(|changed| changed == name), differs);
                }
            }
        }
    }
}
