//! The authentication settings of a node.

use crate::config::ConfigError;
use std::fmt;
use std::path::PathBuf;

/// Authentication settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthConfig {
    /// Whether callers must authenticate. Must be the same on all nodes.
    pub enabled: bool,
    /// The token issuer's public keys, as a JWKS file (RFC 7517). Read at startup and again when it changes. If
    /// `None`, tokens are not accepted.
    pub jwks_file: Option<PathBuf>,
    /// The required issuer of a token (`iss`).
    pub jwt_issuer: Option<String>,
    /// The required audience of a token (`aud`).
    pub jwt_audience: Option<String>,
    /// A file with the password of the first user, `admin`. Read only while the cluster has no users.
    pub admin_password_file: Option<PathBuf>,
    /// The first user, if there is no `admin_password_file`. It is created even if authentication is off.
    pub default_user: Option<DefaultUser>,
}

/// A first user as RabbitMQ creates it: an administrator with all permissions in one virtual host.
#[derive(Clone, PartialEq, Eq)]
pub struct DefaultUser {
    /// The user's name.
    pub name: String,
    /// The user's password. It may be short, because applications already use it.
    pub password: String,
    /// The virtual host, which is created together with the user.
    pub virtual_host: String,
}

impl fmt::Debug for DefaultUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DefaultUser").field("name", &self.name).finish_non_exhaustive()
    }
}

impl AuthConfig {
    /// Whether the node must wait for the first user before it serves clients. A cluster that uses only tokens needs no user.
    pub(crate) fn needs_first_user(&self) -> bool {
        self.jwks_file.is_none()
            || self.default_user.is_some()
            || self.admin_password_file.as_ref().is_some_and(|file| file.exists())
    }

    /// # Errors
    /// [`ConfigError::MissingSetting`] if keys are configured without an issuer and an audience. Tokens that were
    /// issued for another service would otherwise be accepted.
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let missing = match (&self.jwks_file, &self.jwt_issuer, &self.jwt_audience) {
            (Some(_), None, _) => "auth.jwt_issuer",
            (Some(_), _, None) => "auth.jwt_audience",
            _ => return Ok(()),
        };
        Err(ConfigError::MissingSetting { given: "auth.jwks_file", missing })
    }
}
