//! Checks the signature and the claims of a token.

use super::key::{Key, KeyFingerprint};
use super::ring_provider;
use jsonwebtoken::Validation;
use jsonwebtoken::errors::ErrorKind;
use quorate_types::{RoleName, UserName};
use serde::Deserialize;
use std::time::Duration;
use thiserror::Error;

/// How many seconds the issuer's clock may be ahead of ours when `nbf` is checked. There is no such tolerance for `exp`.
const CLOCK_SKEW_MAX_S: u64 = 60;
/// The maximum number of roles taken from a token: as many as a user can have. Further roles are ignored.
const ROLES_MAX: usize = 32;

/// Why a token was rejected. The reason is logged, but not returned to the client.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum TokenError {
    #[error("the token is malformed, or its header has an unsupported algorithm (alg) or extension (crit)")]
    Format,
    #[error("the token is not signed by any configured key")]
    BadSignature,
    #[error("the token has a missing or malformed claim: {0}")]
    Claim(String),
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
pub(crate) struct Claims {
    pub user: String,
    /// The expiry, in seconds since 1970.
    pub expires_at: u64,
    pub roles: Option<Vec<String>>,
    pub(crate) signed_by: KeyFingerprint,
}

/// The keys that may sign a token, and the issuer and audience that it must name.
pub(crate) struct Verifier {
    pub(super) keys: Vec<Key>,
    validation: Validation,
}

impl Verifier {
    pub(super) fn new(keys: Vec<Key>, issuer: &str, audience: &str) -> Self {
        ring_provider::install();

        // The library would check the times with the system's clock, which the simulator does not control.
        let mut validation = Validation { validate_exp: false, validate_nbf: false, ..Validation::default() };
        validation.set_issuer(&[issuer]);
        validation.set_audience(&[audience]);
        validation.set_required_spec_claims(&["iss", "aud"]);

        Self { keys, validation }
    }

    /// `now_s` is the current time in seconds since 1970.
    pub(crate) fn verify(&self, token: &str, now_s: u64) -> Result<Claims, TokenError> {
        // The parser's message is dropped, because it would copy text from an unknown sender into the log.
        let header = jsonwebtoken::decode_header(token).map_err(|_| TokenError::Format)?;

        for key in self.keys.iter().filter(|key| key.fits(&header)) {
            let validation = Validation { algorithms: vec![key.algorithm], ..self.validation.clone() };
            let error = match jsonwebtoken::decode::<Payload>(token, &key.public_key, &validation) {
                Ok(decoded) => return decoded.claims.check(key.fingerprint, now_s),
                Err(error) => error,
            };

            return Err(match error.into_kind() {
                ErrorKind::InvalidSignature => continue,
                ErrorKind::InvalidIssuer => TokenError::Issuer,
                ErrorKind::InvalidAudience => TokenError::Audience,
                ErrorKind::MissingRequiredClaim(name) => TokenError::Claim(name),
                ErrorKind::Json(error) => TokenError::Claim(error.to_string()),
                _ => TokenError::Format,
            });
        }
        Err(TokenError::BadSignature)
    }
}

#[derive(Deserialize)]
struct Payload {
    sub: String,
    exp: f64,
    nbf: Option<f64>,
    roles: Option<Roles>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "roles must be a string or a list of strings")]
enum Roles {
    /// Not split at spaces: the issuer's role "shop admin" must not become `admin`.
    One(String),
    Many(Vec<String>),
}

impl Payload {
    fn check(self, signed_by: KeyFingerprint, now_s: u64) -> Result<Claims, TokenError> {
        let expires_at = whole_seconds(self.exp);
        if expires_at <= now_s {
            return Err(TokenError::Expired);
        }
        if self.nbf.is_some_and(|from| whole_seconds(from) > now_s.saturating_add(CLOCK_SKEW_MAX_S)) {
            return Err(TokenError::NotYetValid);
        }
        UserName::parse(&self.sub).map_err(|_| TokenError::Subject)?;

        Ok(Claims { user: self.sub, expires_at, roles: self.roles.map(Roles::into_valid_names), signed_by })
    }
}

impl Roles {
    fn into_valid_names(self) -> Vec<String> {
        let names = match self {
            Self::One(name) => vec![name],
            Self::Many(names) => names,
        };

        names.iter().filter(|name| RoleName::check(name).is_ok()).take(ROLES_MAX).cloned().collect()
    }
}

/// Rounds a time down. Times may have a fraction (RFC 7519 §2).
fn whole_seconds(time: f64) -> u64 {
    Duration::try_from_secs_f64(time.max(0.0)).unwrap_or(Duration::MAX).as_secs()
}
