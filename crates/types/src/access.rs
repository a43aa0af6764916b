//! User names and permissions, the basic types of access control.

use crate::text;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use thiserror::Error;

/// An action that a role can permit. Add new variants at the end, because the variant index is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Permission {
    /// Publish to a topic.
    Publish,
    /// Read a topic, and consume from or inspect a queue.
    Consume,
    /// Create, change and delete topics, queues and bindings; pause, purge, seek and cancel.
    Configure,
    /// Create, delete and restore virtual hosts. If granted for all virtual hosts, also take backups and administer the
    /// cluster, its users, roles and quotas.
    Administer,
    /// See the settings and counters of topics and queues, but not their messages. If granted for all virtual hosts, also
    /// see the statistics and connections of the cluster.
    Observe,
}

impl Permission {
    /// All permissions.
    pub const ALL: [Self; 5] =
        [Self::Publish, Self::Consume, Self::Configure, Self::Administer, Self::Observe];

    /// The permissions that applications use. The others are for operators.
    pub const MESSAGING: [Self; 3] = [Self::Publish, Self::Consume, Self::Configure];

    /// Whether a holder of this permission also has `other`. An administrator may observe.
    pub fn includes(self, other: Self) -> bool {
        self == other || (self == Self::Administer && other == Self::Observe)
    }

    /// Returns the name that users type.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Publish => "publish",
            Self::Consume => "consume",
            Self::Configure => "configure",
            Self::Administer => "administer",
            Self::Observe => "observe",
        }
    }

    /// Parses a name returned by [`Self::as_str`].
    pub fn from_text(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|permission| permission.as_str() == text)
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The maximum length of a user name. Enough for any email address, and for the subject claim of an identity provider.
pub const USER_BYTES_MAX: usize = 254;

/// The text is not a valid user name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "{name:?} is not a valid user name: use 1 to {USER_BYTES_MAX} bytes of text without control characters"
)]
pub struct UserNameError {
    /// The invalid name, truncated to the maximum length.
    pub name: String,
}

/// The name of a user.
///
/// 1 to 254 bytes of printable text, so that email addresses and the subjects of certificates and tokens are valid names.
/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserName(Arc<str>);

impl UserName {
    /// The first user of a cluster.
    pub const ADMIN: &'static str = "admin";

    /// Checks and wraps a name.
    ///
    /// # Errors
    /// [`UserNameError`] if the name is empty, too long, or contains an invalid character.
    pub fn parse(name: &str) -> Result<Self, UserNameError> {
        if name.is_empty() || name.len() > USER_BYTES_MAX || name.chars().any(char::is_control) {
            return Err(UserNameError { name: name.chars().take(USER_BYTES_MAX).collect() });
        }
        Ok(Self(name.into()))
    }
}

text::checked!(UserName, UserNameError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_name_allows_email_addresses_and_subjects() {
        for good in ["ann", "ann@example.com", "auth0|5f7c8", "spiffe://a/b", "1", "CN=Jürgen,O=North Pier"]
        {
            assert_eq!(UserName::parse(good).map(|n| n.to_string()), Ok(good.to_owned()));
        }
        for bad in ["", "a\n", &"x".repeat(255)] {
            assert!(UserName::parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn permission_names_round_trip() {
        for permission in Permission::ALL {
            assert_eq!(Permission::from_text(permission.as_str()), Some(permission));
        }
        assert_eq!(Permission::from_text("fly"), None);
    }
}
