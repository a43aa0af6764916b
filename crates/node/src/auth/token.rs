//! Verifies JSON Web Tokens (RFC 7519) from an external issuer against the issuer's public keys, a JWKS file (RFC
//! 7517).
//!
//! The key determines the algorithm, and the token's `alg` must match it. This rules out `alg: none` and the use of a
//! key with the wrong algorithm. Supported are EdDSA with Ed25519 (RFC 8037), ES256 and RS256 (RFC 7518).

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::RwLock;
use quorate_types::UserName;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use thiserror::Error;

/// How often the JWKS file is read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// How many seconds the issuer's clock may be ahead of ours when `nbf` is checked. There is no such tolerance for
/// `exp`.
const CLOCK_SKEW_MAX_S: u64 = 60;
/// The maximum number of roles taken from a token. Further roles are ignored.
const ROLES_MAX: usize = 32;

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
    /// The file has no key for a supported algorithm.
    #[error("{path} has no key for EdDSA, ES256 or RS256", path = path.display())]
    NoKey {
        /// The path of the JWKS file.
        path: PathBuf,
    },
}

/// Why a token was rejected. The reason is logged, but not returned to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum TokenError {
    #[error("the token is malformed")]
    Format,
    #[error("the token is not signed by any configured key")]
    BadSignature,
    #[error("the token has expired (exp)")]
    Expired,
    #[error("the token is not valid yet (nbf)")]
    NotYetValid,
    #[error("the token has the wrong issuer (iss)")]
    Issuer,
    #[error("the token has the wrong audience (aud)")]
    Audience,
    #[error("the token's subject (sub) is not a valid user name")]
    Subject,
}

/// The verified claims of a token.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Claims {
    pub(super) user: String,
    /// The expiry, in seconds since 1970.
    pub(super) expires_at: u64,
    pub(super) roles: Option<Vec<String>>,
}

/// The issuer's public keys, and the issuer and audience that a token must name. Cheap to clone.
#[derive(Clone)]
pub struct TokenKeys(Arc<Inner>);

struct Inner {
    path: PathBuf,
    issuer: String,
    audience: String,
    keys: RwLock<Vec<Key>>,
}

impl TokenKeys {
    /// Reads a JWKS file. A node that uses the keys reloads the file periodically.
    ///
    /// # Errors
    /// [`TokenKeysError`] if the file is unreadable or malformed, or has no supported key.
    pub fn new(path: &Path, issuer: String, audience: String) -> Result<Self, TokenKeysError> {
        let keys = RwLock::new(read_keys(path)?);
        Ok(Self(Arc::new(Inner { path: path.to_owned(), issuer, audience, keys })))
    }

    /// Returns a task that reloads the file until the keys are dropped.
    pub(crate) fn reload_periodically(&self) -> impl Future<Output = ()> + use<> {
        reload_periodically(Arc::downgrade(&self.0))
    }

    /// Verifies a token's signature and claims. `now_s` is the current time in seconds since 1970.
    ///
    /// # Errors
    /// [`TokenError`] names the check that failed.
    pub(super) fn verify(&self, token: &str, now_s: u64) -> Result<Claims, TokenError> {
        let keys = self.0.keys.read();
        let claims = verify_signature(&keys, token)?;
        claims.check(&self.0.issuer, &self.0.audience, now_s)
    }
}

async fn reload_periodically(weak: Weak<Inner>) {
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let Some(inner) = weak.upgrade() else { return };
        let reload = tokio::task::spawn_blocking(move || match read_keys(&inner.path) {
            Ok(keys) => {
                let mut current = inner.keys.write();
                if *current != keys {
                    tracing::info!(path = %inner.path.display(), "reloaded the token keys");
                    *current = keys;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot reload the token keys; keeping the previous keys")
            }
        });
        if reload.await.is_err() {
            return;
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Key {
    id: Option<String>,
    kind: Kind,
}

#[derive(Debug, PartialEq, Eq)]
enum Kind {
    Ed25519(Vec<u8>),
    /// The public key as an uncompressed curve point.
    P256(Vec<u8>),
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
}

#[derive(Deserialize)]
struct Jwks {
    keys: Vec<Jwk>,
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    #[serde(rename = "use")]
    usage: Option<String>,
    kid: Option<String>,
    crv: Option<String>,
    x: Option<String>,
    y: Option<String>,
    n: Option<String>,
    e: Option<String>,
}

impl Jwk {
    /// Returns `None` if the key type is unsupported or the key is not meant for signatures.
    fn key(&self) -> Option<Key> {
        if self.usage.as_deref().is_some_and(|usage| usage != "sig") {
            return None;
        }
        let bytes = |part: &Option<String>| URL_SAFE_NO_PAD.decode(part.as_ref()?).ok();
        let kind = match (self.kty.as_str(), self.crv.as_deref()) {
            ("OKP", Some("Ed25519")) => Kind::Ed25519(bytes(&self.x)?),
            ("EC", Some("P-256")) => {
                let (x, y) = (bytes(&self.x)?, bytes(&self.y)?);
                Kind::P256([&[4][..], &x, &y].concat())
            }
            ("RSA", _) => Kind::Rsa { n: bytes(&self.n)?, e: bytes(&self.e)? },
            _ => return None,
        };
        Some(Key { id: self.kid.clone(), kind })
    }
}

fn read_keys(path: &Path) -> Result<Vec<Key>, TokenKeysError> {
    let bytes =
        std::fs::read(path).map_err(|source| TokenKeysError::Unreadable { path: path.to_owned(), source })?;
    let keys =
        parse_jwks(&bytes).map_err(|source| TokenKeysError::Format { path: path.to_owned(), source })?;
    if keys.is_empty() { Err(TokenKeysError::NoKey { path: path.to_owned() }) } else { Ok(keys) }
}

/// Parses a JWKS and returns its supported keys.
pub(super) fn parse_jwks(jwks: &[u8]) -> Result<Vec<Key>, serde_json::Error> {
    let jwks: Jwks = serde_json::from_slice(jwks)?;
    Ok(jwks.keys.iter().filter_map(Jwk::key).collect())
}

impl Kind {
    fn algorithm(&self) -> &'static str {
        match self {
            Self::Ed25519(_) => "EdDSA",
            Self::P256(_) => "ES256",
            Self::Rsa { .. } => "RS256",
        }
    }

    fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Ed25519(key) => UnparsedPublicKey::new(&ED25519, key).verify(message, signature).is_ok(),
            Self::P256(key) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key).verify(message, signature).is_ok()
            }
            Self::Rsa { n, e } => {
                let key = RsaPublicKeyComponents { n, e };
                key.verify(&RSA_PKCS1_2048_8192_SHA256, message, signature).is_ok()
            }
        }
    }
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that the verifier must understand (RFC 7515 §4.1.11). We support none, so such a token is rejected.
    crit: Option<serde_json::Value>,
}

#[derive(Deserialize)]
pub(super) struct Payload {
    sub: String,
    exp: u64,
    nbf: Option<u64>,
    iss: Option<String>,
    aud: Option<Audience>,
    roles: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Many(Vec<String>),
}

/// Returns the token's payload if one of the keys signed it. Does not validate the claims.
pub(super) fn verify_signature(keys: &[Key], token: &str) -> Result<Payload, TokenError> {
    let (message, signature) = token.rsplit_once('.').ok_or(TokenError::Format)?;
    let (header, payload) = message.split_once('.').ok_or(TokenError::Format)?;
    let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Format);
    let (header, payload, signature) = (decode(header)?, decode(payload)?, decode(signature)?);
    let header: Header = serde_json::from_slice(&header).map_err(|_| TokenError::Format)?;
    if header.crit.is_some() {
        return Err(TokenError::Format);
    }
    let is_candidate = |key: &&Key| {
        let id_matches = key.id.is_none() || header.kid.is_none() || key.id == header.kid;
        id_matches && key.kind.algorithm() == header.alg
    };
    if !keys.iter().filter(is_candidate).any(|key| key.kind.verifies(message.as_bytes(), &signature)) {
        return Err(TokenError::BadSignature);
    }
    // Parse the payload only after its signature is verified.
    serde_json::from_slice(&payload).map_err(|_| TokenError::Format)
}

impl Payload {
    pub(super) fn check(self, issuer: &str, audience: &str, now_s: u64) -> Result<Claims, TokenError> {
        let audience_matches = match &self.aud {
            None => false,
            Some(Audience::One(one)) => one == audience,
            Some(Audience::Many(many)) => many.iter().any(|one| one == audience),
        };
        if self.exp <= now_s {
            return Err(TokenError::Expired);
        }
        if self.nbf.is_some_and(|from| from > now_s + CLOCK_SKEW_MAX_S) {
            return Err(TokenError::NotYetValid);
        }
        if self.iss.as_deref() != Some(issuer) {
            return Err(TokenError::Issuer);
        }
        if !audience_matches {
            return Err(TokenError::Audience);
        }
        let user = UserName::parse(&self.sub).map_err(|_| TokenError::Subject)?.to_string();
        let roles = self.roles.map(|roles| roles.into_iter().take(ROLES_MAX).collect());
        Ok(Claims { user, expires_at: self.exp, roles })
    }
}

#[cfg(test)]
#[path = "token_tests.rs"]
mod tests;
