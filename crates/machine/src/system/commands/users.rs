//! Creates, changes and deletes users and roles.

use crate::codec::encode_row;
use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::system::System;
use crate::system::users::{PasswordHash, RoleRecord, UserChange, UserRecord};
use quorate_types::{Permission, RoleName, UserName};
use std::sync::Arc;

/// The most users in a cluster. Every node holds them in memory, at about 1 KiB each.
pub(super) const USERS_MAX: usize = 250_000;
/// The most roles of one user. With more, the user's permissions would be hard to understand.
const ROLES_OF_USER_MAX: usize = 32;
/// The maximum length of a password hash. A typical hash with its parameters has about 100 bytes.
const HASH_BYTES_MAX: usize = 512;

/// The largest row of a user. It has room for short patterns in each of 1,000 virtual hosts.
const USER_BYTES_MAX: usize = 256 << 10;

/// The most roles in a cluster: enough for one per team and application.
pub(super) const ROLES_MAX: usize = 1_000;
/// The most grants and topic permissions in a role. They are searched whenever a connection first uses a topic, and a role must fit in one
/// row.
const GRANTS_MAX: usize = 100;

impl System {
    /// Creates a user. With `only_if_first`, which is for the initial user of a cluster, this is refused if any user
    /// exists.
    pub(crate) fn create_user(&mut self, user: &UserRecord, only_if_first: bool, ctx: &mut Context) -> Reply {
        let any_user = || self.users.records().next().filter(|_| only_if_first);
        if let Some(existing) = self.users.get(&user.name).or_else(any_user) {
            return Err(OpError::UserExists(existing.name.clone()));
        }
        refuse_if!(self.users.records().len() >= USERS_MAX, Limit::Users { max: USERS_MAX });

        // The connections of a deleted user with the same name must not continue as this one.
        let epoch = ctx.id.index;
        self.put_user(UserRecord { password_epoch: epoch, oldest_open_epoch: epoch, ..user.clone() }, ctx)
    }

    pub(crate) fn change_user(&mut self, name: &UserName, change: &UserChange, ctx: &mut Context) -> Reply {
        let user = self.users.get(name).ok_or_else(|| OpError::UserNotFound(name.clone()))?;

        let mut changed = user.with(change);
        if changed.password != user.password || change.closes_connections {
            changed.password_epoch = ctx.id.index;
        }
        if change.closes_connections {
            changed.oldest_open_epoch = ctx.id.index;
        }
        self.put_user(changed, ctx)
    }

    fn put_user(&mut self, user: UserRecord, ctx: &mut Context) -> Reply {
        check_hash(user.password.as_ref())?;

        self.check_roles(&user.roles)?;
        refuse_if!(encode_row(&user).len() > USER_BYTES_MAX, Limit::UserSize { max: USER_BYTES_MAX });

        ctx.touch_and_notify(RowKey::User(self.users.put(user.name.clone(), Arc::new(user))));
        Ok(Answer::Done)
    }

    pub(crate) fn delete_user(&mut self, name: &UserName, ctx: &mut Context) -> Reply {
        let number = self.users.remove(name).ok_or_else(|| OpError::UserNotFound(name.clone()))?;
        ctx.touch_and_notify(RowKey::User(number));
        Ok(Answer::Done)
    }

    fn check_roles(&self, roles: &[RoleName]) -> Result<(), OpError> {
        refuse_if!(roles.len() > ROLES_OF_USER_MAX, Limit::RolesOfUser { max: ROLES_OF_USER_MAX });
        for role in roles.iter().filter(|role| role.as_str() != RoleName::ADMIN) {
            refuse_if!(self.roles.get(role).is_none(), OpError::RoleNotFound(role.clone()));
        }
        Ok(())
    }

    /// Creates a role, or replaces its grants. The change applies immediately to all users with the role.
    pub(crate) fn put_role(&mut self, role: &RoleRecord, ctx: &mut Context) -> Reply {
        refuse_if!(role.name.as_str() == RoleName::ADMIN, Invalid::AdminRoleChanged);
        let grants = role.grants.len() + role.topic_permissions.len();
        refuse_if!(grants > GRANTS_MAX, Limit::GrantsOfRole { max: GRANTS_MAX });
        let is_invalid =
            |permissions: &[Permission]| permissions.is_empty() || permissions.len() > Permission::ALL.len();
        refuse_if!(role.grants.iter().any(|grant| is_invalid(&grant.permissions)), Invalid::GrantPermissions);
        let is_new = self.roles.get(&role.name).is_none();
        refuse_if!(is_new && self.roles.records().len() >= ROLES_MAX, Limit::Roles { max: ROLES_MAX });
        ctx.touch_and_notify(RowKey::Role(self.roles.put(role.name.clone(), Arc::new(role.clone()))));
        Ok(Answer::Done)
    }

    pub(crate) fn delete_role(&mut self, name: &RoleName, ctx: &mut Context) -> Reply {
        refuse_if!(name.as_str() == RoleName::ADMIN, OpError::AdminRoleDeleted);
        if let Some(user) = self.users.records().find(|user| user.roles.contains(name)) {
            return Err(OpError::RoleInUse { role: name.clone(), user: user.name.clone() });
        }
        let number = self.roles.remove(name).ok_or_else(|| OpError::RoleNotFound(name.clone()))?;
        ctx.touch_and_notify(RowKey::Role(number));
        Ok(Answer::Done)
    }
}

fn check_hash(password: Option<&PasswordHash>) -> Result<(), OpError> {
    let Some(PasswordHash(hash)) = password else { return Ok(()) };
    let has_known_form = hash.starts_with("$argon2id$") || hash.starts_with("$salted-");

    refuse_if!(hash.len() > HASH_BYTES_MAX || !has_known_form, Invalid::PasswordHash);
    Ok(())
}
