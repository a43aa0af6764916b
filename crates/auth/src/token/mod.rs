//! Verifies JSON Web Tokens (RFC 7519) from an external issuer against the issuer's public keys, a JWKS file (RFC 7517).
//!
//! The key determines the algorithm, and the token's `alg` must match it. This rules out `alg: none` and the use of a
//! key with the wrong algorithm. Supported are EdDSA with Ed25519 (RFC 8037), ES256 and RS256 (RFC 7518).

mod key;
mod key_file;
mod ring_provider;
#[cfg(test)]
pub(super) mod tests;
mod verifier;

pub(super) use key::KeyFingerprint;
#[cfg(test)]
pub(super) use key::parse_jwks;
pub use key_file::{TokenKeys, TokenKeysError};
