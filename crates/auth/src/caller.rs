//! The caller of a method, and the checks of its permissions.

use super::access::AccessControl;
use super::account::{unlimited_grant, vhost_or_default};
use super::renewal::CallKey;
use super::tags;
use super::token::KeyFingerprint;
use super::{Dialect, Rules};
use futures::future::BoxFuture;
use parking_lot::RwLock;
use quorate_machine::{Grant, MqttUser, PermissionsChecksum};
use quorate_types::mqtt::ClientId;
use quorate_types::{DEFAULT_EXCHANGE, NAME_BYTES_MAX, Permission, Reason, Refusal};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// The permission that a call requires. The string fields are the virtual host and, if present, the name of a topic or
/// queue. An empty virtual host means `/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement<'a> {
    /// The permission for the named topic or queue.
    OnName(Permission, &'a str, &'a str),
    /// The permission for at least one topic or queue of the virtual host.
    OnSomeName(Permission, &'a str),
    /// Any permission for the named topic or queue. This is enough to see that it exists.
    AnyOnName(&'a str, &'a str),
    /// At least one of these permissions for the named topic or queue.
    OneOfOnName(&'static [Permission], &'a str, &'a str),
    /// Any permission in the virtual host.
    AnyInVhost(&'a str),
    /// One of [`Permission::MESSAGING`] in the virtual host. An observer lacks these, and so cannot use up sessions or quotas.
    MessagingIn(&'a str),
    /// The permission for all topics and queues of the virtual host.
    OnAllNames(Permission, &'a str),
    /// The permission for all names in all virtual hosts.
    Global(Permission),
    /// Publishing messages that name another user as their publisher.
    Impersonate,
    /// Changing the policies of the virtual host, except for operator policies.
    ChangePolicies(&'a str),
    /// Logging in to the management API.
    UseManagementApi,
    /// The caller's topic permissions for the named topic accept the routing key in the last field. Grants are not considered.
    OnRoutingKey(Permission, &'a str, &'a str, &'a str),
    /// They let the caller read through a binding with the pattern in the last field.
    OnPattern(&'a str, &'a str, &'a str),
    /// A grant to consume from the queue of a shared MQTT subscription. Unlike other consumers, a member needs only some routing keys.
    Membership(&'a str, &'a str),
    /// The caller's topic permissions for the named topic accept every routing key. Grants are not considered.
    AllRoutingKeys(Permission, &'a str, &'a str),
    /// No topic permission restricts the caller in the virtual host.
    Unrestricted(&'a str),
}

impl<'a> Requirement<'a> {
    /// The topic or queue that the requirement names.
    pub fn object(self) -> Option<&'a str> {
        match self {
            Self::OnName(_, _, name)
            | Self::AnyOnName(_, name)
            | Self::OneOfOnName(_, _, name)
            | Self::OnRoutingKey(_, _, name, _)
            | Self::OnPattern(_, name, _)
            | Self::Membership(_, name)
            | Self::AllRoutingKeys(_, _, name) => Some(name),
            _ => None,
        }
    }

    pub(super) fn is_for_routing_keys(self) -> bool {
        matches!(
            self,
            Self::OnRoutingKey(..) | Self::OnPattern(..) | Self::AllRoutingKeys(..) | Self::Unrestricted(_)
        )
    }

    /// The topic of AMQP's default exchange holds the messages of all queues. Reading or changing it therefore needs the
    /// permission for all names. Patterns that were written for RabbitMQ often include `amq.default` by accident.
    pub(super) fn widened(self) -> Self {
        match self {
            Self::OnName(
                permission @ (Permission::Consume | Permission::Configure),
                vhost,
                DEFAULT_EXCHANGE,
            ) => Self::OnAllNames(permission, vhost),
            other => other,
        }
    }

    /// The requirements to receive the messages of a topic or queue. The default exchange also feeds exclusive queues.
    pub fn to_receive(vhost: &'a str, name: &'a str) -> impl Iterator<Item = Self> {
        let administer =
            (name == DEFAULT_EXCHANGE).then_some(Self::OnAllNames(Permission::Administer, vhost));

        [Self::OnName(Permission::Consume, vhost, name)].into_iter().chain(administer)
    }

    /// The requirements to read a topic, which shows the messages of all routing keys.
    pub fn to_read(vhost: &'a str, topic: &'a str) -> impl Iterator<Item = Self> {
        Self::to_receive(vhost, topic).chain([Self::AllRoutingKeys(Permission::Consume, vhost, topic)])
    }
}

impl fmt::Display for Requirement<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ns = |vhost| quoted(vhost_or_default(vhost));
        match self.widened() {
            Self::OnName(permission, vhost, name) => {
                write!(f, "{permission} for {} in virtual host {}", quoted(name), ns(vhost))
            }
            Self::OnSomeName(permission, vhost) => {
                write!(f, "{permission} in virtual host {}", ns(vhost))
            }
            Self::AnyOnName(vhost, name) => {
                write!(f, "any permission for {} in virtual host {}", quoted(name), ns(vhost))
            }
            Self::OneOfOnName(permissions, vhost, name) => {
                let permissions: Vec<&str> = permissions.iter().copied().map(Permission::as_str).collect();
                write!(f, "{} for {} in virtual host {}", permissions.join(" or "), quoted(name), ns(vhost))
            }
            Self::MessagingIn(vhost) => {
                write!(f, "publish, consume or configure in virtual host {}", ns(vhost))
            }
            Self::AnyInVhost(vhost) => write!(f, "any permission in virtual host {}", ns(vhost)),
            Self::OnAllNames(permission, vhost) => {
                write!(f, "{permission} for all names (\"#\") in virtual host {}", ns(vhost))
            }
            Self::Membership(vhost, queue) => Self::OnName(Permission::Consume, vhost, queue).fmt(f),
            Self::OnPattern(vhost, topic, pattern) => {
                Self::OnRoutingKey(Permission::Consume, vhost, topic, pattern).fmt(f)
            }
            Self::Global(permission) => write!(f, "{permission} for everything"),
            Self::Impersonate => write!(f, "the tag {}", tags::IMPERSONATOR),
            Self::ChangePolicies(vhost) => write!(
                f,
                "administer, or the tag {} and a permission, in virtual host {}, and no restricting topic permission",
                tags::POLICYMAKER,
                ns(vhost)
            ),
            Self::UseManagementApi => write!(f, "observe in a virtual host, or the tag {}", tags::MANAGEMENT),
            Self::OnRoutingKey(permission, vhost, topic, routing_key) => {
                write!(
                    f,
                    "{permission} for {} in topic {} of virtual host {}",
                    quoted(routing_key),
                    quoted(topic),
                    ns(vhost)
                )
            }
            Self::AllRoutingKeys(permission, vhost, topic) => {
                write!(
                    f,
                    "{permission} for all routing keys in topic {} of virtual host {}",
                    quoted(topic),
                    ns(vhost)
                )
            }
            Self::Unrestricted(vhost) => {
                write!(f, "all routing keys of all topics in virtual host {}", ns(vhost))
            }
        }
    }
}

/// A name in quotes, escaped and cut to [`NAME_BYTES_MAX`] characters. Permissions are checked before names are
/// validated, so a name that arrives here can be megabytes long.
fn quoted(name: &str) -> String {
    format!("\"{}\"", name.escape_debug().take(NAME_BYTES_MAX).collect::<String>())
}

/// How a user authenticated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Proof {
    /// With the password of this [epoch](quorate_machine::UserRecord::password_epoch).
    Password(u64),
    /// With a token. `until` is its expiry in seconds since 1970, and `roles` is its `roles` claim.
    Token { until: u64, roles: Option<Arc<[String]>>, signed_by: KeyFingerprint },
    /// With a client certificate.
    Certificate,
    /// With an earlier token that named these roles. A will or an MQTT session can outlive that token.
    FormerToken(Arc<[String]>),
}

/// The caller of a method. Cheap to clone.
#[derive(Clone)]
pub enum Caller {
    /// Has all permissions: another node, the program that runs this node, or any client while authentication is off.
    Unrestricted,
    /// Has no identity and no permissions.
    Anonymous,
    /// An authenticated user.
    User(Arc<AuthenticatedUser>),
}

/// An authenticated user, and how it authenticated.
pub struct AuthenticatedUser {
    pub(super) user: String,
    /// The value of `{client_id}` in permissions.
    pub(super) client_id: Option<String>,
    /// Selects the counter of changes that this user shares with others.
    pub(super) revision_index: usize,
    pub(super) remote: Option<SocketAddr>,
    /// Changes only when a token is renewed.
    pub(super) proof: RwLock<Proof>,
    /// Counts the changes of `proof`.
    pub(super) renewals: watch::Sender<u64>,
    /// Set if the call can be renewed.
    pub(super) renewal_key: OnceLock<CallKey>,
    /// Set if a link acts as this user, and collects its messages in the queue with this name.
    pub(super) link_queue: OnceLock<String>,
    pub(super) access: AccessControl,
}

impl AuthenticatedUser {
    /// Increases whenever earlier permission checks of this user may have become wrong.
    pub(super) fn revision(&self) -> u64 {
        self.access.revision(self) + *self.renewals.borrow()
    }
}

impl Proof {
    /// The roles that a token names. The login then has only those roles.
    pub(super) fn claimed_roles(&self) -> Option<&[String]> {
        match self {
            Self::Token { roles, .. } => roles.as_deref(),
            Self::FormerToken(roles) => Some(roles),
            Self::Password(_) | Self::Certificate => None,
        }
    }
}

impl Caller {
    pub(super) fn as_user(&self) -> Option<&Arc<AuthenticatedUser>> {
        match self {
            Self::User(identity) => Some(identity),
            Self::Unrestricted | Self::Anonymous => None,
        }
    }

    /// The same caller as an MQTT client, whose ID replaces `{client_id}` in permissions.
    #[must_use]
    pub fn with_client_id(&self, client_id: &str) -> Self {
        let Self::User(identity) = self else { return self.clone() };
        let proof = identity.proof.read().clone();

        identity.access.caller_with_client_id(
            identity.user.clone(),
            proof,
            identity.remote,
            Some(client_id.to_owned()),
        )
    }

    /// The user as an MQTT session stores it.
    pub fn mqtt_user(&self) -> Option<MqttUser> {
        let identity = self.as_user()?;
        Some(MqttUser {
            name: identity.user.clone(),
            roles: identity.proof.read().claimed_roles().map(<[String]>::to_vec),
        })
    }

    /// Whether the caller is neither a stored user, nor has a role with a grant.
    pub fn is_deleted(&self) -> bool {
        self.as_user().is_some_and(|identity| {
            !identity.access.is_stored_user(self) && self.grants().unwrap_or_default().is_empty()
        })
    }

    /// The ID of the caller, if it is an MQTT client with a user.
    pub fn client_id(&self) -> Option<ClientId> {
        ClientId::parse(self.as_user()?.client_id.as_deref()?).ok()
    }

    /// Checks an action in the native dialect.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn authorize(
        &self,
        vhost: &str,
        action: impl FnOnce(&Rules<'_, Refusal>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        action(&Rules {
            vhost,
            dialect: Dialect::Native,
            client_id: self.client_id().as_ref(),
            check: &|need| self.check(need),
        })
    }

    /// The user's name, if the caller is a user.
    pub fn user(&self) -> Option<&str> {
        self.as_user().map(|identity| identity.user.as_str())
    }

    /// Whether the caller logged in with the password of `user`. A token is not enough: it may carry fewer roles than its user has.
    pub fn logged_in_with_password_of(&self, user: &str) -> bool {
        self.as_user().is_some_and(|identity| {
            identity.user == user && matches!(*identity.proof.read(), Proof::Password(_))
        })
    }

    /// Whether the caller has some permission for every topic and queue of the virtual host.
    pub fn sees_all_names(&self, vhost: &str) -> bool {
        Permission::ALL.into_iter().any(|permission| self.may(Requirement::OnAllNames(permission, vhost)))
    }

    /// Whether the caller logged in with a token, which expires.
    pub fn has_token(&self) -> bool {
        self.as_user().is_some_and(|identity| matches!(*identity.proof.read(), Proof::Token { .. }))
    }

    /// The client's address, if the caller is a user.
    pub fn remote(&self) -> Option<SocketAddr> {
        self.as_user().and_then(|identity| identity.remote)
    }

    /// The caller's current roles. Empty if it is not a user, or if its credentials are no longer valid.
    pub fn roles(&self) -> Vec<String> {
        self.as_user().and_then(|identity| identity.access.roles_of(identity).ok()).unwrap_or_default()
    }

    /// The caller's current [tags](super::tags). Empty if it is not a user.
    pub(super) fn tags(&self) -> Vec<String> {
        let user = self.as_user().and_then(|identity| identity.access.account_of(identity).ok()?.user);
        user.map(|user| user.tags.clone()).unwrap_or_default()
    }

    /// The checksum of the caller's current permissions in a virtual host.
    pub fn permissions_checksum(&self, vhost: &str) -> PermissionsChecksum {
        let account = self.as_user().and_then(|identity| identity.access.account_of(identity).ok());

        account.map(|account| account.checksum(vhost)).unwrap_or_default()
    }

    /// Whether the caller currently has the required permission.
    pub fn may(&self, required: Requirement<'_>) -> bool {
        self.check(required).is_ok()
    }

    /// The grants of the caller's current roles, and its personal grants.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the credentials are no longer valid, or as [`Self::check_users_are_current`].
    pub fn grants(&self) -> Result<Vec<Grant>, Refusal> {
        self.check_users_are_current()?;

        match self {
            Self::Unrestricted => Ok(vec![unlimited_grant()]),
            Self::Anonymous => Err(unauthenticated()),
            Self::User(identity) => Ok(identity.access.account_of(identity)?.grants()),
        }
    }

    /// Checks that the caller currently has the required permission.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` names the missing permission. `UNAUTHENTICATED` if the credentials are no longer valid.
    /// Otherwise as [`Self::check_users_are_current`].
    pub fn check(&self, required: Requirement<'_>) -> Result<(), Refusal> {
        match self {
            Self::Unrestricted => Ok(()),
            Self::Anonymous => Err(unauthenticated()),
            Self::User(identity) => identity.access.check(identity, required),
        }
    }

    /// Checks that this node may give a user more than the status of the cluster.
    ///
    /// # Errors
    /// `NOT_READY` if the caller is a user, and the node has not caught up with the system group since its start.
    pub fn check_users_are_current(&self) -> Result<(), Refusal> {
        self.as_user().map_or(Ok(()), |identity| identity.access.check_ready())
    }

    /// Wraps the caller for a long-lived stream, so that the results of permission checks are cached.
    pub fn with_cache(&self) -> CachedCaller {
        CachedCaller {
            caller: self.clone(),
            revision: self.revision(),
            permitted: HashSet::new(),
            writable: BTreeMap::new(),
        }
    }

    fn revision(&self) -> u64 {
        self.as_user().map_or(0, |identity| identity.revision())
    }
}

/// A caller whose permissions are cached until users or roles change.
pub struct CachedCaller {
    caller: Caller,
    revision: u64,
    /// Never iterated, so its order does not matter.
    permitted: HashSet<(Permission, String, String)>,
    /// The routing keys that the caller may publish, by topic. All topics are in one virtual host.
    writable: BTreeMap<String, RoutingKeys>,
}

enum RoutingKeys {
    All,
    /// The routing keys that were recently found to be permitted.
    Recent(BTreeSet<String>),
}

/// Enough for the topic names of a device. A gateway with more needs one match for each message, which takes a microsecond.
const CACHED_ROUTING_KEYS_MAX: usize = 32;

/// Bounds the cache of a client that keeps naming new topics.
const CACHED_PERMISSIONS_MAX: usize = 1_024;

impl CachedCaller {
    /// Checks that the caller has a permission for a topic or queue. Successful checks are cached.
    ///
    /// # Errors
    /// As [`Caller::check`]; `INVALID_ARGUMENT` for a name that is too long to be valid.
    pub fn check(&mut self, permission: Permission, vhost: &str, name: &str) -> Result<(), Refusal> {
        let Caller::User(identity) = &self.caller else {
            return self.caller.check(Requirement::OnName(permission, vhost, name));
        };
        if vhost.len().max(name.len()) > NAME_BYTES_MAX {
            let text = format!("a name in the request is longer than {NAME_BYTES_MAX} bytes");
            return Err(Refusal::invalid(text));
        }
        identity.access.check_not_expired(identity)?;
        if identity.revision() != self.revision || self.permitted.len() >= CACHED_PERMISSIONS_MAX {
            self.clear_cache();
        }
        // The lookup clones the names once per request, not per message.
        let key = (permission, vhost.to_owned(), name.to_owned());
        if self.permitted.contains(&key) {
            return Ok(());
        }
        self.caller.check(Requirement::OnName(permission, vhost, name))?;
        self.permitted.insert(key);
        Ok(())
    }

    /// Like [`Caller::check`], but caches the results that each message needs. Always pass the same virtual host.
    pub fn require(&mut self, required: Requirement<'_>) -> Result<(), Refusal> {
        let (vhost, topic, routing_key) = match required {
            _ if self.caller.user().is_none() => return self.caller.check(required),
            Requirement::OnName(permission, vhost, name) => return self.check(permission, vhost, name),
            Requirement::OnRoutingKey(Permission::Publish, vhost, topic, key) => (vhost, topic, Some(key)),
            Requirement::AllRoutingKeys(Permission::Publish, vhost, topic) => (vhost, topic, None),
            _ => return self.caller.check(required),
        };

        if self.caller.revision() != self.revision || self.writable.len() >= CACHED_PERMISSIONS_MAX {
            self.clear_cache();
        }
        if !self.writable.contains_key(topic) {
            let has_all = self.caller.may(Requirement::AllRoutingKeys(Permission::Publish, vhost, topic));
            self.writable.insert(
                topic.to_owned(),
                if has_all { RoutingKeys::All } else { RoutingKeys::Recent(BTreeSet::new()) },
            );
        }

        let Some(RoutingKeys::Recent(recent)) = self.writable.get_mut(topic) else { return Ok(()) };
        if routing_key.is_none_or(|key| !recent.contains(key)) {
            self.caller.check(required)?;
            if recent.len() >= CACHED_ROUTING_KEYS_MAX {
                recent.clear();
            }
            recent.extend(routing_key.map(str::to_owned));
        }
        Ok(())
    }

    /// Forgets the results of earlier checks.
    pub(super) fn clear_cache(&mut self) {
        self.writable.clear();
        self.permitted.clear();
        self.revision = self.caller.revision();
    }

    /// Checks that the credentials are still valid: the user may have been deleted or locked out, or the token may have expired.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if they are not.
    pub fn check_authenticated(&self) -> Result<(), Refusal> {
        match &self.caller {
            Caller::Unrestricted => Ok(()),
            Caller::Anonymous => Err(unauthenticated()),
            Caller::User(identity) => identity.access.account_of(identity).map(drop),
        }
    }

    /// Completes when the credentials are no longer valid.
    pub fn logged_out(&self) -> BoxFuture<'static, Refusal> {
        let mut caller = self.caller.with_cache();

        Box::pin(async move {
            loop {
                if let Err(refusal) = caller.check_authenticated() {
                    return refusal;
                }
                caller.changed().await;
                caller.clear_cache();
            }
        })
    }

    /// Completes when the caller must be checked again: users, roles or token keys have changed since the last [`Self::check`]
    /// (or since this value was created), or its token was renewed or has expired.
    pub fn changed(&self) -> BoxFuture<'static, ()> {
        let (caller, revision) = (self.caller.clone(), self.revision);
        Box::pin(async move {
            match caller {
                Caller::User(identity) => identity.access.changed(&identity, revision).await,
                Caller::Unrestricted | Caller::Anonymous => std::future::pending().await,
            }
        })
    }
}

/// The refusal for all authentication failures. It does not reveal which check failed.
pub(super) fn unauthenticated() -> Refusal {
    let text = "the credentials are missing, wrong or expired: log in with a user and password, a token or a certificate";
    Refusal::new(Reason::Unauthenticated, text)
}
