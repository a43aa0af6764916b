//! The password or token of a client.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_wire::{TOKEN_BYTES_MAX, text_file};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};
use thiserror::Error;
use tokio::sync::watch;
use tonic::codegen::http::HeaderValue;

/// How often a token file is read again. Short, so that even a token that lasts seconds is replaced in time.
const TOKEN_FILE_INTERVAL: Duration = Duration::from_millis(500);

/// A password or token that identifies a client to the nodes.
///
/// A client sends credentials only over TLS or to loopback addresses, unless [`crate::ClientOptions::insecure`] is set. Clones
/// share their value, so that a token can be replaced before it expires. `Debug` does not print the value.
#[derive(Clone)]
pub struct Credentials(Arc<watch::Sender<HeaderValue>>);

/// Credentials that cannot be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CredentialsError {
    /// The user name contains a colon.
    #[error("a user whose name contains a colon cannot log in with a password: use a token or a certificate")]
    User,
    /// The token contains invalid characters, or is too long.
    #[error("invalid token: it must be one line of at most {TOKEN_BYTES_MAX} printable ASCII characters")]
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
        let token = token.trim();
        if token.len() > TOKEN_BYTES_MAX {
            return Err(CredentialsError::Token);
        }

        Self::from_header(&format!("Bearer {token}")).ok_or(CredentialsError::Token)
    }

    /// Reads a token from a file, and [replaces](Self::replace) it whenever the file changes. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// If the file is unreadable, or its content cannot be a token.
    pub fn token_file(path: &Path) -> io::Result<Self> {
        let credentials = Self::token(&text_file::read(path)?).map_err(io::Error::other)?;

        // A pipe can be read only once.
        if path.is_file() {
            tokio::spawn(follow_token_file(path.to_owned(), Arc::downgrade(&credentials.0)));
        }
        Ok(credentials)
    }

    fn from_header(header: &str) -> Option<Self> {
        let mut header = HeaderValue::from_str(header).ok()?;
        header.set_sensitive(true);
        Some(Self(Arc::new(watch::Sender::new(header))))
    }

    /// Replaces these credentials and all of their clones. Clients send the new value from their next call on.
    ///
    /// Open streams move to a new token of the same subject, so consumers keep their leases when the previous token expires.
    pub fn replace(&self, with: &Self) {
        let header = with.header();
        if header != self.header() {
            self.0.send_replace(header);
        }
    }

    pub(crate) fn header(&self) -> HeaderValue {
        self.0.borrow().clone()
    }

    pub(crate) fn is_token(&self) -> bool {
        self.0.borrow().as_bytes().starts_with(b"Bearer ")
    }

    /// Signals each later replacement.
    pub(crate) fn changes(&self) -> watch::Receiver<HeaderValue> {
        self.0.subscribe()
    }
}

/// Copies the token from the file until the credentials are dropped.
async fn follow_token_file(path: PathBuf, credentials: Weak<watch::Sender<HeaderValue>>) {
    loop {
        tokio::time::sleep(TOKEN_FILE_INTERVAL).await;
        let Some(credentials) = credentials.upgrade().map(Credentials) else { return };

        // While the file is being replaced, it can be missing or lack some of the three parts of a token.
        if let Ok(text) = text_file::read_async(&path).await
            && text.split('.').count() == 3
            && let Ok(token) = Credentials::token(&text)
        {
            credentials.replace(&token);
        }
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
