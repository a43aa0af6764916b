//! The password or token of a client.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::RwLock;
use std::fmt;
use std::sync::Arc;
use thiserror::Error;
use tonic::codegen::http::HeaderValue;

/// A password or token that identifies a client to the nodes.
///
/// A client sends credentials only over TLS or to loopback addresses, unless [`crate::ClientOptions::insecure`] is set. Clones
/// share their value, so that a token can be replaced before it expires. `Debug` does not print the value.
#[derive(Clone)]
pub struct Credentials(Arc<RwLock<HeaderValue>>);

/// Credentials that cannot be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CredentialsError {
    /// The user name contains a colon.
    #[error("a user name must not contain a colon")]
    User,
    /// The token contains invalid characters.
    #[error("invalid token: it must be one line of printable ASCII")]
    Token,
}

impl Credentials {
    /// Creates credentials from a user name and a password (RFC 7617).
    ///
    /// # Errors
    /// [`CredentialsError::User`].
    pub fn password(user: &str, password: &str) -> Result<Self, CredentialsError> {
        if user.contains(':') {
            return Err(CredentialsError::User);
        }
        let pair = STANDARD.encode(format!("{user}:{password}"));
        Self::from_header(&format!("Basic {pair}")).ok_or(CredentialsError::User)
    }

    /// Creates credentials from a bearer token (RFC 6750).
    ///
    /// # Errors
    /// [`CredentialsError::Token`].
    pub fn token(token: &str) -> Result<Self, CredentialsError> {
        Self::from_header(&format!("Bearer {}", token.trim())).ok_or(CredentialsError::Token)
    }

    fn from_header(header: &str) -> Option<Self> {
        let mut header = HeaderValue::from_str(header).ok()?;
        header.set_sensitive(true);
        Some(Self(Arc::new(RwLock::new(header))))
    }

    /// Replaces these credentials and all of their clones. Clients send the new value from their next call on.
    pub fn replace(&self, with: &Self) {
        let header = with.header();
        *self.0.write() = header;
    }

    pub(crate) fn header(&self) -> HeaderValue {
        self.0.read().clone()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_sent_but_not_printed() {
        let ann = Credentials::password("ann", "p:w").unwrap();
        assert_eq!(ann.header(), "Basic YW5uOnA6dw==");
        let shown = format!("{ann:?} {:?}", ann.header());
        assert!(!shown.contains("YW5u"), "{shown}");
        let clone = ann.clone();
        ann.replace(&Credentials::token("a.b.c\n").unwrap());
        assert_eq!(clone.header(), "Bearer a.b.c");
        assert_eq!(Credentials::password("a:b", "p").err(), Some(CredentialsError::User));
        assert_eq!(Credentials::token("a\nb").err(), Some(CredentialsError::Token));
    }
}
