//! Creates, changes and deletes users.

use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError};
use crate::rows::RowKey;
use crate::shard::Context;
use crate::system::System;
use crate::system::users::{PasswordHash, UserChange, UserRecord};
use quorate_types::{RoleName, UserName};

/// The most users in a cluster. Every node holds two copies of all users in memory.
const USERS_MAX: usize = 10_000;
/// The most roles of one user. With more, the user's permissions would be hard to understand.
const ROLES_OF_USER_MAX: usize = 32;
/// The maximum length of a password hash. A typical hash with its parameters has about 100 bytes.
const HASH_BYTES_MAX: usize = 512;

impl System {
    /// With `only_if_first`, the user is created only if there are no users yet. This lets the operator who starts a
    /// cluster create the initial user. Later attempts are refused.
    pub(crate) fn create_user(
        &mut self,
        user: &UserRecord,
        only_if_first: bool,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let existing = self.access.users.get(&user.name).map(|existing| existing.name.clone());
        let any_user = || self.access.users.keys().next().cloned().filter(|_| only_if_first);
        if let Some(existing) = existing.or_else(any_user) {
            return Err(OpError::UserExists(existing));
        }
        if self.access.users.len() >= USERS_MAX {
            return Err(Limit::Users { max: USERS_MAX }.into());
        }
        check_hash(user.password.as_ref())?;
        self.check_roles(&user.roles)?;
        self.put_user(user.clone(), ctx);
        Ok(Answer::Done)
    }

    pub(crate) fn change_user(
        &mut self,
        name: &UserName,
        change: &UserChange,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let Some(mut user) = self.access.users.get(name).cloned() else { return Err(user_not_found(name)) };
        if let Some(password) = &change.password {
            check_hash(password.as_ref())?;
            user.password.clone_from(password);
        }
        if let Some(roles) = &change.roles {
            self.check_roles(roles)?;
            user.roles.clone_from(roles);
        }
        self.put_user(user, ctx);
        Ok(Answer::Done)
    }

    pub(crate) fn delete_user(&mut self, name: &UserName, ctx: &mut Context<'_>) -> Reply {
        if self.access.users.remove(name).is_none() {
            return Err(user_not_found(name));
        }
        if let Some(number) = self.access.user_rows.remove(name) {
            ctx.touch(RowKey::User(number));
        }
        Self::notify_placement_changed(&mut ctx.effects);
        Ok(Answer::Done)
    }

    fn put_user(&mut self, user: UserRecord, ctx: &mut Context<'_>) {
        ctx.touch(RowKey::User(self.access.user_rows.get_or_assign(&user.name)));
        self.access.users.insert(user.name.clone(), user);
        Self::notify_placement_changed(&mut ctx.effects);
    }

    fn check_roles(&self, roles: &[RoleName]) -> Result<(), OpError> {
        if roles.len() > ROLES_OF_USER_MAX {
            return Err(Limit::RolesOfUser { max: ROLES_OF_USER_MAX }.into());
        }
        let exists =
            |role: &RoleName| role.as_str() == RoleName::ADMIN || self.access.roles.contains_key(role);
        match roles.iter().find(|role| !exists(role)) {
            Some(role) => Err(OpError::RoleNotFound(role.clone())),
            None => Ok(()),
        }
    }
}

fn check_hash(password: Option<&PasswordHash>) -> Result<(), OpError> {
    match password {
        Some(PasswordHash(hash)) if hash.len() > HASH_BYTES_MAX || !hash.starts_with("$argon2id$") => {
            Err(Invalid::PasswordHash.into())
        }
        _ => Ok(()),
    }
}

fn user_not_found(name: &UserName) -> OpError {
    OpError::UserNotFound(name.clone())
}
