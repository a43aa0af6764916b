//! Creates, replaces and deletes roles.

use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError};
use crate::rows::RowKey;
use crate::shard::Context;
use crate::system::System;
use crate::system::users::RoleRecord;
use quorate_types::{Permission, RoleName};

/// The most roles in a cluster: enough for one per team and application.
const ROLES_MAX: usize = 1_000;
/// The most grants in a role. They are searched whenever a connection first uses a topic, and a role must fit in one
/// row.
const GRANTS_MAX: usize = 100;

impl System {
    /// Creates a role, or replaces its grants. The change applies immediately to all users with the role.
    pub(crate) fn put_role(&mut self, role: &RoleRecord, ctx: &mut Context<'_>) -> Reply {
        if role.name.as_str() == RoleName::ADMIN {
            return Err(Invalid::AdminRoleChanged.into());
        }
        if role.grants.len() > GRANTS_MAX {
            return Err(Limit::GrantsOfRole { max: GRANTS_MAX }.into());
        }
        let is_invalid =
            |permissions: &[Permission]| permissions.is_empty() || permissions.len() > Permission::ALL.len();
        if role.grants.iter().any(|grant| is_invalid(&grant.permissions)) {
            return Err(Invalid::GrantPermissions.into());
        }
        if !self.access.roles.contains_key(&role.name) && self.access.roles.len() >= ROLES_MAX {
            return Err(Limit::Roles { max: ROLES_MAX }.into());
        }
        ctx.touch(RowKey::Role(self.access.role_rows.get_or_assign(&role.name)));
        self.access.roles.insert(role.name.clone(), role.clone());
        Self::notify_placement_changed(&mut ctx.effects);
        Ok(Answer::Done)
    }

    pub(crate) fn delete_role(&mut self, name: &RoleName, ctx: &mut Context<'_>) -> Reply {
        if name.as_str() == RoleName::ADMIN {
            return Err(OpError::AdminRoleDeleted);
        }
        if let Some(user) = self.access.users.values().find(|user| user.roles.contains(name)) {
            return Err(OpError::RoleInUse { role: name.clone(), user: user.name.clone() });
        }
        if self.access.roles.remove(name).is_none() {
            return Err(OpError::RoleNotFound(name.clone()));
        }
        if let Some(number) = self.access.role_rows.remove(name) {
            ctx.touch(RowKey::Role(number));
        }
        Self::notify_placement_changed(&mut ctx.effects);
        Ok(Answer::Done)
    }
}
