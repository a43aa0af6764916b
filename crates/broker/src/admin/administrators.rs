//! Keeps a user from removing the last administrator by accident.

use crate::admin::read_system;
use crate::data::gateway::Gateway;
use quorate_auth::{Caller, tags};
use quorate_machine::{AccessChange, RoleRecord, UserRecord};
use quorate_types::{Permission, Refusal, RoleName, UserName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Number of users that may administer the cluster.
pub(crate) fn count<'a>(
    users: impl IntoIterator<Item = &'a Arc<UserRecord>>,
    roles: &[Arc<RoleRecord>],
) -> usize {
    let administers = |role: &&Arc<RoleRecord>| {
        role.grants.iter().any(|grant| grant.permits_everywhere(Permission::Administer))
    };
    let admin_roles: BTreeSet<&str> =
        roles.iter().filter(administers).map(|role| role.name.as_str()).chain([RoleName::ADMIN]).collect();

    let administrators = users.into_iter().filter(|user| {
        tags::is_administrator(&user.tags)
            || user.roles.iter().any(|role| admin_roles.contains(role.as_str()))
    });
    administrators.count()
}

/// Checks that changes do not remove the last administrator. Without authentication, the cluster needs none.
///
/// # Errors
/// `INVALID_ARGUMENT`, or a retryable refusal.
pub(crate) async fn check_one_remains(
    gateway: &Gateway,
    caller: &Caller,
    changes: &[AccessChange],
) -> Result<(), Refusal> {
    if caller.user().is_none() || !changes.iter().any(may_demote) {
        return Ok(());
    }

    let (users, mut roles): (Vec<_>, Vec<_>) =
        read_system(gateway, |system| (system.users().cloned().collect(), system.roles().cloned().collect()))
            .await?;
    let had_one = count(&users, &roles) > 0;

    let mut users = BTreeMap::from_iter(users.into_iter().map(|user| (user.name.clone(), user)));
    for change in changes {
        preview(change, &mut users, &mut roles);
    }
    if had_one && count(users.values(), &roles) == 0 {
        return Err(Refusal::invalid(
            "this would remove the last administrator, and no user could manage users: add another one first, or \
             change the user with `quorate user` and --yes",
        ));
    }
    Ok(())
}

fn may_demote(change: &AccessChange) -> bool {
    match change {
        AccessChange::DeleteUser { .. } | AccessChange::PutRole { .. } => true,
        AccessChange::ChangeUser { change, .. } => change.roles.is_some() || change.tags.is_some(),
        // A role that a user has cannot be deleted.
        AccessChange::CreateUser { .. } | AccessChange::DeleteRole { .. } => false,
    }
}

/// Applies a change to copies of the users and roles.
fn preview(
    change: &AccessChange,
    users: &mut BTreeMap<UserName, Arc<UserRecord>>,
    roles: &mut Vec<Arc<RoleRecord>>,
) {
    match change {
        AccessChange::CreateUser { user, .. } => {
            users.entry(user.name.clone()).or_insert_with(|| Arc::new(user.clone()));
        }
        AccessChange::DeleteUser { user } => {
            users.remove(user);
        }
        AccessChange::ChangeUser { user, change } => {
            if let Some(stored) = users.get_mut(user) {
                *stored = Arc::new(stored.with(change));
            }
        }
        AccessChange::PutRole { role } => {
            roles.retain(|stored| stored.name != role.name);
            roles.push(Arc::new(role.clone()));
        }
        AccessChange::DeleteRole { .. } => {}
    }
}
