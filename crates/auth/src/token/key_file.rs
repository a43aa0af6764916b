//! Loads the issuer's keys from their file, and follows the changes of that file.

use super::key::{Key, KeyFingerprint, parse_jwks};
use super::verifier::{Claims, TokenError, Verifier};
use parking_lot::RwLock;
use quorate_wire::text_file;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;

/// How often the JWKS file is read again. A change takes effect at the second read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Why the JWKS file cannot be used.
#[derive(Debug, Error)]
pub enum TokenKeysError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}", path = path.display())]
    Unreadable {
        /// The path of the JWKS file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is not a valid JWKS.
    #[error("{path} is not a valid JWKS: {source}", path = path.display())]
    Format {
        /// The path of the JWKS file.
        path: PathBuf,
        /// The parser's error.
        source: serde_json::Error,
    },
    /// The file has keys, but none for a supported algorithm.
    #[error("{path} has no key for EdDSA, ES256 or RS256", path = path.display())]
    NoKey {
        /// The path of the JWKS file.
        path: PathBuf,
    },
}

/// The issuer's public keys, and the issuer and audience that a token must name. Cheap to clone.
#[derive(Clone)]
pub struct TokenKeys {
    path: Arc<Path>,
    verifier: Arc<RwLock<Verifier>>,
}

impl TokenKeys {
    /// Reads a JWKS file. With an empty file, no token is accepted. A node that uses the keys reloads the file periodically.
    ///
    /// # Errors
    /// [`TokenKeysError`] if the file is unreadable or malformed, or has only unsupported keys.
    pub fn new(path: &Path, issuer: &str, audience: &str) -> Result<Self, TokenKeysError> {
        let content = text_file::read(path)
            .map_err(|source| TokenKeysError::Unreadable { path: path.to_owned(), source })?;
        let keys = parse_jwks(content.as_bytes())
            .map_err(|source| TokenKeysError::Format { path: path.to_owned(), source })?;
        if !keys.is_empty() && keys.iter().all(Option::is_none) {
            return Err(TokenKeysError::NoKey { path: path.to_owned() });
        }

        let verifier = Verifier::new(keys.into_iter().flatten().collect(), issuer, audience);
        Ok(Self { path: path.into(), verifier: Arc::new(RwLock::new(verifier)) })
    }

    /// Verifies a token's signature and claims. `now_s` is the current time in seconds since 1970.
    pub(crate) fn verify(&self, token: &str, now_s: u64) -> Result<Claims, TokenError> {
        self.verifier.read().verify(token, now_s)
    }

    pub(crate) fn contains(&self, fingerprint: &KeyFingerprint) -> bool {
        self.verifier.read().keys.iter().any(|key| key.fingerprint == *fingerprint)
    }

    /// Reloads the file whenever it changes, and then calls `on_change`. Never returns.
    ///
    /// A change counts only when two reads agree. A file is empty for a moment while it is overwritten, which must not end all streams.
    pub(crate) async fn follow_file(&self, on_change: impl Fn()) {
        let mut previous = None;
        let mut handled = None;

        loop {
            let content = text_file::read_async(&self.path).await.map_err(|error| error.to_string());

            if previous.as_ref() != Some(&content) {
                previous = Some(content);
            } else if handled != previous {
                handled.clone_from(&previous);

                match content.and_then(|text| parse_jwks(text.as_bytes()).map_err(|error| error.to_string()))
                {
                    Ok(keys) => {
                        self.replace(keys.into_iter().flatten().collect());
                        on_change();
                    }
                    Err(error) => {
                        tracing::warn!(path = ?self.path, error, "cannot reload the token keys; keeping the previous keys");
                    }
                }
            }

            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    }

    fn replace(&self, keys: Vec<Key>) {
        if keys.is_empty() {
            tracing::warn!(path = ?self.path, "the file has no usable token key, so no token is accepted");
        } else {
            tracing::info!(path = ?self.path, count = keys.len(), "loaded the token keys");
        }

        self.verifier.write().keys = keys;
    }
}
