//! The operations of the system group. `machine/dispatch.rs` selects one for each [`crate::SystemOp`].

mod drain;
mod move_group;
mod nodes;
mod quotas;
pub(super) mod recover;
mod replicas;
mod restore_vhost;
mod users;
mod vhosts;

use super::System;
use crate::{LimitUse, Quota};

impl System {
    /// The limits at which these operations refuse further objects.
    pub(crate) fn limit_uses(&self) -> [LimitUse; 5] {
        [
            LimitUse::new("nodes", self.nodes.len(), nodes::NODES_MAX),
            LimitUse::new("virtual hosts", self.vhosts.len(), vhosts::VHOSTS_MAX),
            LimitUse::new("users", self.users.records().len(), users::USERS_MAX),
            LimitUse::new("roles", self.roles.records().len(), users::ROLES_MAX),
            LimitUse::new("quotas", self.quotas.len(), Quota::COUNT_MAX),
        ]
    }
}
