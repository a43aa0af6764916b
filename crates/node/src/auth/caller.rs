//! The caller of a method, and the checks of its permissions.

use super::access::Access;
use futures::future::BoxFuture;
use quorate_types::{Permission, Reason, Refusal};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// What a call needs. An empty namespace is `default`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need<'a> {
    /// This permission in the namespace for the topic or subscription.
    Of(Permission, &'a str, &'a str),
    /// This permission for any topic or subscription of the namespace.
    Somewhere(Permission, &'a str),
    /// Any permission in the namespace for the topic or subscription: to see that it is there.
    AnyOf(&'a str, &'a str),
    /// Any permission in the namespace.
    AnySomewhere(&'a str),
    /// This permission for all topics and subscriptions of the namespace.
    Throughout(Permission, &'a str),
    /// This permission for everything.
    Everywhere(Permission),
}

impl fmt::Display for Need<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ns = |namespace| quoted(super::view::namespace_or_default(namespace));
        match *self {
            Self::Of(permission, namespace, name) => {
                write!(f, "{permission} for {} in namespace {}", quoted(name), ns(namespace))
            }
            Self::Somewhere(permission, namespace) => {
                write!(f, "{permission} in namespace {}", ns(namespace))
            }
            Self::AnyOf(namespace, name) => {
                write!(f, "any permission for {} in namespace {}", quoted(name), ns(namespace))
            }
            Self::AnySomewhere(namespace) => write!(f, "any permission in namespace {}", ns(namespace)),
            Self::Throughout(permission, namespace) => {
                write!(f, "{permission} for all names (\"#\") in namespace {}", ns(namespace))
            }
            Self::Everywhere(permission) => write!(f, "{permission} for everything"),
        }
    }
}

/// No valid name is longer. Permissions are checked before names are validated, so a name here may have megabytes.
const NAME_BYTES_MAX: usize = 200;

/// A name in quotes, escaped and cut to [`NAME_BYTES_MAX`] characters.
fn quoted(name: &str) -> String {
    format!("\"{}\"", name.escape_debug().take(NAME_BYTES_MAX).collect::<String>())
}

/// How a user authenticated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Proof {
    /// With the password that has this hash.
    Password(quorate_machine::PasswordHash),
    /// With a token. `until` is its expiry in seconds since 1970, and `roles` its claim of that name.
    Token { until: u64, roles: Option<Arc<[String]>> },
    /// With a client certificate.
    Certificate,
}

/// The caller of a method. Cheap to clone.
#[derive(Clone)]
pub(crate) enum Caller {
    /// Has all permissions: another node, or any client while authentication is off.
    Unrestricted,
    /// Has no identity and no permissions.
    Nobody,
    /// An authenticated user.
    Known(Arc<Known>),
}

pub(crate) struct Known {
    pub(super) user: String,
    pub(super) remote: Option<SocketAddr>,
    pub(super) proof: Proof,
    pub(super) access: Access,
}

impl Caller {
    /// For [`Option::unwrap_or`].
    pub(crate) const NOBODY: Self = Self::Nobody;

    fn as_known(&self) -> Option<&Arc<Known>> {
        match self {
            Self::Known(known) => Some(known),
            Self::Unrestricted | Self::Nobody => None,
        }
    }

    /// The user's name, if the caller is a user.
    pub(crate) fn user(&self) -> Option<&str> {
        self.as_known().map(|known| known.user.as_str())
    }

    /// Whether the caller logged in with the password of `user`. A token is not enough: it may carry fewer roles than its user has.
    pub(crate) fn has_password_of(&self, user: &str) -> bool {
        self.as_known().is_some_and(|known| known.user == user && matches!(known.proof, Proof::Password(_)))
    }

    /// The client's address.
    pub(crate) fn remote(&self) -> Option<SocketAddr> {
        self.as_known().and_then(|known| known.remote)
    }

    /// The caller's current roles.
    pub(crate) fn roles(&self) -> Vec<String> {
        let roles = |known: &Arc<Known>| known.access.roles_of(known).ok().map(|roles| roles.to_vec());
        self.as_known().and_then(roles).unwrap_or_default()
    }

    /// # Errors
    /// `PERMISSION_DENIED` names the missing permission. `UNAUTHENTICATED` if the credentials are no longer valid.
    pub(crate) fn check(&self, need: Need<'_>) -> Result<(), Refusal> {
        match self {
            Self::Unrestricted => Ok(()),
            Self::Nobody => Err(unauthenticated()),
            Self::Known(known) => known.access.check(known, need),
        }
    }

    /// A caller for a stream, which caches the results of its checks.
    pub(crate) fn checked(&self) -> Checked {
        Checked { caller: self.clone(), revision: self.revision(), permitted: HashSet::new() }
    }

    fn revision(&self) -> u64 {
        self.as_known().map_or(0, |known| known.access.revision())
    }
}

/// A caller whose permissions are cached until users or roles change.
pub(crate) struct Checked {
    caller: Caller,
    revision: u64,
    /// Never iterated, so its order does not matter.
    permitted: HashSet<(Permission, String, String)>,
}

/// Bounds the cache of a client that keeps naming new topics.
const PERMITTED_MAX: usize = 1_024;

impl Checked {
    /// # Errors
    /// As [`Caller::check`]; `INVALID_ARGUMENT` for a name that is too long to be valid.
    pub(crate) fn check(
        &mut self,
        permission: Permission,
        namespace: &str,
        name: &str,
    ) -> Result<(), Refusal> {
        let Caller::Known(known) = &self.caller else {
            return self.caller.check(Need::Of(permission, namespace, name));
        };
        if namespace.len().max(name.len()) > NAME_BYTES_MAX {
            let text = format!("a name in the request is longer than {NAME_BYTES_MAX} bytes");
            return Err(Refusal::new(Reason::InvalidArgument, text));
        }
        known.access.check_time(known)?;
        let revision = known.access.revision();
        if revision != self.revision || self.permitted.len() >= PERMITTED_MAX {
            self.permitted.clear();
            self.revision = revision;
        }
        // The lookup clones the names once per request, not per message.
        let key = (permission, namespace.to_owned(), name.to_owned());
        if self.permitted.contains(&key) {
            return Ok(());
        }
        self.caller.check(Need::Of(permission, namespace, name))?;
        self.permitted.insert(key);
        Ok(())
    }

    /// Checks that the credentials are still valid: the password may have changed, or the token may have expired.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if they are not.
    pub(crate) fn check_known(&self) -> Result<(), Refusal> {
        match &self.caller {
            Caller::Unrestricted => Ok(()),
            Caller::Nobody => Err(unauthenticated()),
            Caller::Known(known) => known.access.roles_of(known).map(drop),
        }
    }

    /// Checks that the caller has at least one permission in a namespace.
    ///
    /// # Errors
    /// As [`Caller::check`].
    pub(crate) fn check_namespace(&self, namespace: &str) -> Result<(), Refusal> {
        self.caller.check(Need::AnySomewhere(namespace))
    }

    /// The user's name, if the caller is a user.
    pub(crate) fn user(&self) -> Option<&str> {
        self.caller.user()
    }

    /// Whether the caller has all permissions without being a user.
    pub(crate) fn is_unrestricted(&self) -> bool {
        matches!(self.caller, Caller::Unrestricted)
    }

    /// Completes when the caller must be checked again: users or roles have changed, or its token has expired.
    pub(crate) fn changed(&self) -> BoxFuture<'static, ()> {
        let (caller, revision) = (self.caller.clone(), self.revision);
        Box::pin(async move {
            match caller {
                Caller::Known(known) => known.access.changed(&known, revision).await,
                Caller::Unrestricted | Caller::Nobody => std::future::pending().await,
            }
        })
    }
}

/// The refusal for all authentication failures. It does not reveal which check failed.
pub(super) fn unauthenticated() -> Refusal {
    let text = "the credentials are missing, wrong or expired: log in with a user and password, a token or a certificate";
    Refusal::new(Reason::Unauthenticated, text)
}
