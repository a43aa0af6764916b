//! One public key of the issuer.

use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, JwkSet, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Header};
use ring::digest::{SHA256, digest};

/// The hash of a public key. Unlike the key's `kid`, it always exists, and differs for the key's replacement.
pub(crate) type KeyFingerprint = [u8; 32];

/// A key for a supported algorithm.
pub(crate) struct Key {
    pub(super) fingerprint: KeyFingerprint,
    pub(super) algorithm: Algorithm,
    pub(super) public_key: DecodingKey,
    id: Option<String>,
}

/// Returns the keys of a JWKS, with `None` for each key that cannot verify tokens. An empty file has no keys.
pub(crate) fn parse_jwks(jwks: &[u8]) -> Result<Vec<Option<Key>>, serde_json::Error> {
    if jwks.trim_ascii().is_empty() {
        return Ok(Vec::new());
    }

    let set: JwkSet = serde_json::from_slice(jwks)?;
    Ok(set.keys.iter().map(Key::from_jwk).collect())
}

impl Key {
    fn from_jwk(jwk: &Jwk) -> Option<Self> {
        if jwk.common.public_key_use.as_ref().is_some_and(|usage| *usage != PublicKeyUse::Signature) {
            return None;
        }

        let (algorithm, distinctive_part) = match &jwk.algorithm {
            AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
                (Algorithm::EdDSA, &key.x)
            }
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => {
                (Algorithm::ES256, &key.x)
            }
            AlgorithmParameters::RSA(key) => (Algorithm::RS256, &key.n),
            _ => return None,
        };

        Some(Self {
            fingerprint: digest(&SHA256, distinctive_part.as_bytes()).as_ref().try_into().ok()?,
            algorithm,
            public_key: DecodingKey::from_jwk(jwk).ok()?,
            id: jwk.common.key_id.clone(),
        })
    }

    /// Whether this key may have signed a token with this header.
    pub(super) fn fits(&self, header: &Header) -> bool {
        let id_matches = self.id.is_none() || header.kid.is_none() || self.id == header.kid;

        id_matches && self.algorithm == header.alg
    }
}
