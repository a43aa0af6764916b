//! Users, roles and the permissions that roles grant. They are stored in the system group.

use quorate_types::{NamePattern, Permission, RoleName, TopicName, UserName, VhostName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// A password hash with its algorithm and parameters, in PHC string format. The state machine neither computes nor
/// verifies hashes. The `Debug` output hides the value.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash(pub String);

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRecord {
    /// The name of the user.
    pub name: UserName,
    /// The password hash. With `None` the user can authenticate only with a certificate or a token.
    pub password: Option<PasswordHash>,
    /// The user has the permissions of all of these roles.
    pub roles: Vec<RoleName>,
    /// The user's own grants, without the grants of the roles. Each names a virtual host.
    pub grants: Vec<Grant>,
    /// Labels that the state machine does not interpret. Nodes derive permissions from the tags of RabbitMQ.
    pub tags: Vec<String>,
    /// Identifies the current password hash, by the index of the log entry that stored it. The state machine sets it.
    pub password_epoch: u64,
    /// Connections that logged in with the password of an earlier epoch are closed. The state machine sets it.
    pub oldest_open_epoch: u64,
    /// The user's own topic permissions, sorted by virtual host and topic. Each names a virtual host.
    pub topic_permissions: Vec<TopicPermission>,
}

impl UserRecord {
    /// Creates a user without grants of its own, and without tags.
    pub fn new(name: UserName, password: Option<PasswordHash>, roles: Vec<RoleName>) -> Self {
        Self {
            name,
            password,
            roles,
            grants: Vec::new(),
            tags: Vec::new(),
            password_epoch: 0,
            oldest_open_epoch: 0,
            topic_permissions: Vec::new(),
        }
    }

    /// A copy to which a change is applied. Its grants are sorted by virtual host.
    #[must_use]
    pub fn with(&self, change: &UserChange) -> Self {
        let UserChange { password, roles, tags, revoked, granted, topic_permissions: topic_changes, .. } =
            change.clone();

        let mut grants = self.grants.clone();
        grants.retain(|grant| grant.vhost.as_ref().is_none_or(|vhost| !revoked.contains(vhost)));
        grants.extend(granted);
        grants.sort_by(|a, b| a.vhost.cmp(&b.vhost));

        let mut topic_permissions = self.topic_permissions.clone();
        for change in topic_changes {
            topic_permissions.retain(|permission| !change.replaces(permission));
            if let TopicPermissionChange::Set(permission) = change {
                topic_permissions.push(permission);
            }
        }
        topic_permissions.sort();

        Self {
            name: self.name.clone(),
            password: password.unwrap_or_else(|| self.password.clone()),
            roles: roles.unwrap_or_else(|| self.roles.clone()),
            grants,
            tags: tags.unwrap_or_else(|| self.tags.clone()),
            password_epoch: self.password_epoch,
            oldest_open_epoch: self.oldest_open_epoch,
            topic_permissions,
        }
    }
}

/// A role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleRecord {
    /// The name of the role.
    pub name: RoleName,
    /// The role permits whatever any of these grants permits.
    pub grants: Vec<Grant>,
    /// These restrict all users who have the role.
    pub topic_permissions: Vec<TopicPermission>,
}

/// Restricts the routing keys that a user may use in one topic, like RabbitMQ's topic permission
/// (<https://www.rabbitmq.com/docs/access-control#topic-authorisation>). It grants nothing.
///
/// The expressions follow the rules of [`NamePattern::Regex`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TopicPermission {
    /// The virtual host of the topic. `None` means all virtual hosts.
    pub vhost: Option<VhostName>,
    /// The topic, which need not exist.
    pub topic: TopicName,
    /// The regular expression for the routing keys of published messages.
    pub write: String,
    /// The regular expression for the filters of new bindings.
    pub read: String,
}

impl TopicPermission {
    /// Whether the permission is for a topic of this virtual host.
    pub fn applies_in(&self, vhost: &str) -> bool {
        self.vhost.as_ref().is_none_or(|name| name.as_str() == vhost)
    }
}

/// A change of a user's own topic permissions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicPermissionChange {
    /// Adds a permission, in place of the one for the same topic.
    Set(TopicPermission),
    /// Removes permissions, if they exist.
    Remove {
        /// The virtual host of the permissions.
        vhost: VhostName,
        /// Their topic. `None` means all topics.
        topic: Option<TopicName>,
    },
}

impl TopicPermissionChange {
    fn replaces(&self, old: &TopicPermission) -> bool {
        match self {
            Self::Set(new) => new.vhost == old.vhost && new.topic == old.topic,
            Self::Remove { vhost, topic } => {
                old.vhost.as_ref() == Some(vhost) && topic.as_ref().is_none_or(|topic| *topic == old.topic)
            }
        }
    }
}

/// Permissions for the topics and queues whose names match a pattern.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The permissions that are granted.
    pub permissions: Vec<Permission>,
    /// The virtual host in which the grant applies. `None` means all virtual hosts, including future ones.
    pub vhost: Option<VhostName>,
    /// The pattern that the name of a topic or queue must match.
    pub names: NamePattern,
}

impl Grant {
    /// Whether the grant includes `permission` in the virtual host, regardless of its names.
    pub fn applies_in(&self, permission: Permission, vhost: &str) -> bool {
        self.includes(permission) && self.vhost.as_ref().is_none_or(|n| n.as_str() == vhost)
    }

    /// Whether the grant includes `permission` for all names in all virtual hosts.
    pub fn permits_everywhere(&self, permission: Permission) -> bool {
        self.includes(permission) && self.vhost.is_none() && self.names.matches_all()
    }

    fn includes(&self, permission: Permission) -> bool {
        self.permissions.iter().any(|granted| granted.includes(permission))
    }
}

/// Changes to a user. A field that is `None` leaves the current value unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserChange {
    /// The new password hash. `Some(None)` removes the password.
    pub password: Option<Option<PasswordHash>>,
    /// The new list of roles, which replaces the current list.
    pub roles: Option<Vec<RoleName>>,
    /// The new list of tags.
    pub tags: Option<Vec<String>>,
    /// The user loses its own grants in these virtual hosts.
    pub revoked: BTreeSet<VhostName>,
    /// The user then receives these grants.
    pub granted: Vec<Grant>,
    /// Closes the connections that have logged in with a password so far.
    pub closes_connections: bool,
    /// These are applied in order.
    pub topic_permissions: Vec<TopicPermissionChange>,
}

/// A change of users or roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Creates a user. Refused (`USER_EXISTS`) if the user already exists.
    CreateUser {
        /// The new user.
        user: UserRecord,
        /// If set, the change is also refused (`USER_EXISTS`) if any other user exists.
        only_if_first: bool,
    },
    /// Changes a user.
    ChangeUser {
        /// The user to change.
        user: UserName,
        /// The changes.
        change: UserChange,
    },
    /// Deletes a user.
    DeleteUser {
        /// The user to delete.
        user: UserName,
    },
    /// Creates a role, or replaces the grants of an existing role.
    PutRole {
        /// The role with all of its grants.
        role: RoleRecord,
    },
    /// Deletes a role. Refused (`ROLE_IN_USE`) while a user has the role.
    DeleteRole {
        /// The role to delete.
        role: RoleName,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_hides_the_password_hash() {
        let password = PasswordHash("$argon2id$…".to_owned());
        let user = UserRecord::new(UserName::parse("ann@example.com").unwrap(), Some(password), Vec::new());

        assert!(!format!("{user:?}").contains("argon"));
    }
}
