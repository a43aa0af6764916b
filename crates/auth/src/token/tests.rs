//! Tests of token verification: signatures, algorithms and claims.

use super::verifier::{Claims, TokenError, Verifier};
use super::{TokenKeys, TokenKeysError, parse_jwks};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use std::path::Path;

const NOW: u64 = 1_800_000_000;

fn encode_part(value: &Value) -> String {
    URL_SAFE_NO_PAD.encode(value.to_string())
}

/// A verifier with the keys of a valid JWKS, for the issuer `idp` and the audience `quorate`.
pub(crate) fn verifier(jwks: &[u8]) -> Verifier {
    Verifier::new(parse_jwks(jwks).unwrap().into_iter().flatten().collect(), "idp", "quorate")
}

fn valid_claims() -> Value {
    json!({ "sub": "ann@example.com", "exp": NOW + 60, "iss": "idp", "aud": ["shop", "quorate"], "roles": ["clerk"] })
}

fn claims_with(name: &str, value: Value) -> Value {
    let mut claims = valid_claims();
    claims[name] = value;
    claims
}

/// Signs tokens with a new key.
pub(crate) struct Issuer(Ed25519KeyPair);

impl Issuer {
    pub(crate) fn new() -> Self {
        let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        Self(Ed25519KeyPair::from_pkcs8(document.as_ref()).unwrap())
    }

    pub(crate) fn jwks(&self) -> String {
        let x = URL_SAFE_NO_PAD.encode(self.0.public_key().as_ref());
        json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": x, "kid": "1", "use": "sig" }] }).to_string()
    }

    /// Makes a token with a valid signature from any header and payload.
    pub(crate) fn sign(&self, header: &[u8], payload: &[u8]) -> String {
        let message = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(payload));
        let signature = URL_SAFE_NO_PAD.encode(self.0.sign(message.as_bytes()).as_ref());
        format!("{message}.{signature}")
    }

    pub(crate) fn issue(&self, header: &Value, claims: &Value) -> String {
        self.sign(header.to_string().as_bytes(), claims.to_string().as_bytes())
    }

    fn verify(&self, token: &str) -> Result<Claims, TokenError> {
        verifier(self.jwks().as_bytes()).verify(token, NOW)
    }

    fn verified(&self, header: &Value, claims: &Value) -> Result<Claims, TokenError> {
        self.verify(&self.issue(header, claims))
    }
}

#[test]
fn claims_of_real_issuers_are_accepted() {
    let issuer = Issuer::new();
    let accepted =
        |name, value| issuer.verified(&json!({ "alg": "EdDSA" }), &claims_with(name, value)).unwrap();

    for subject in ["system:serviceaccount:shop:packer", "repo:a/b:ref:refs/heads/main", "spiffe://a.org/b"] {
        assert_eq!(accepted("sub", json!(subject)).user, subject);
    }
    assert_eq!(accepted("exp", json!(1_800_000_060.75)).expires_at, NOW + 60);
    accepted("nbf", json!(1_799_999_999.5));
    assert_eq!(accepted("roles", json!("clerk")).roles.unwrap(), ["clerk"]);
    assert_eq!(accepted("roles", json!("shop admin")).roles, Some(Vec::new()));
}

#[test]
fn valid_token_yields_user_expiry_and_roles() {
    let issuer = Issuer::new();
    let claims = issuer.verified(&json!({ "alg": "EdDSA", "kid": "1" }), &valid_claims()).unwrap();
    let roles = Some(vec!["clerk".to_owned()]);
    assert_eq!(
        claims,
        Claims {
            user: "ann@example.com".to_owned(),
            expires_at: NOW + 60,
            roles,
            signed_by: claims.signed_by
        }
    );
    let mut without = valid_claims();
    without.as_object_mut().unwrap().remove("roles");
    assert_eq!(issuer.verified(&json!({ "alg": "EdDSA" }), &without).unwrap().roles, None);
}

#[test]
fn token_with_invalid_claims_is_refused() {
    let issuer = Issuer::new();
    let refused = |claims: Value| issuer.verified(&json!({ "alg": "EdDSA" }), &claims).unwrap_err();
    assert_eq!(refused(claims_with("exp", json!(NOW))), TokenError::Expired);
    assert!(matches!(refused(claims_with("exp", json!("9999999999"))), TokenError::Claim(_)));
    assert!(matches!(refused(claims_with("exp", Value::Null)), TokenError::Claim(_)));
    assert_eq!(refused(claims_with("nbf", json!(NOW + 61))), TokenError::NotYetValid);
    assert_eq!(refused(claims_with("iss", json!("somebody"))), TokenError::Issuer);
    assert_eq!(refused(claims_with("iss", Value::Null)), TokenError::Claim("iss".to_owned()));
    assert_eq!(refused(claims_with("aud", json!("shop"))), TokenError::Audience);
    assert_eq!(refused(claims_with("aud", Value::Null)), TokenError::Claim("aud".to_owned()));
    assert_eq!(refused(claims_with("sub", json!("a\nb"))), TokenError::Subject);
}

#[test]
fn token_with_wrong_key_or_algorithm_is_refused() {
    let (issuer, other) = (Issuer::new(), Issuer::new());
    let header = json!({ "alg": "EdDSA" });
    let foreign = other.issue(&header, &valid_claims());
    assert!(matches!(issuer.verify(&foreign), Err(TokenError::BadSignature)));
    assert_eq!(issuer.verified(&json!({ "alg": "none" }), &valid_claims()), Err(TokenError::Format));
    for header in [json!({ "alg": "HS256" }), json!({ "alg": "EdDSA", "kid": "2" })] {
        assert_eq!(issuer.verified(&header, &valid_claims()), Err(TokenError::BadSignature), "{header}");
    }
    let unknown = json!({ "alg": "EdDSA", "crit": ["exp"] });
    assert_eq!(issuer.verified(&unknown, &valid_claims()), Err(TokenError::Format));
    let unsigned = format!("{}.{}.", encode_part(&json!({ "alg": "none" })), encode_part(&valid_claims()));
    for bad in [unsigned.as_str(), "", "a", "a.b", "a.b.c", "..", "e30.e30.e30"] {
        assert!(issuer.verify(bad).is_err(), "{bad:?}");
    }
    let token = issuer.issue(&header, &valid_claims());
    let changed =
        token.replacen(&encode_part(&valid_claims()), &encode_part(&claims_with("sub", json!("admin"))), 1);
    assert!(matches!(issuer.verify(&changed), Err(TokenError::BadSignature)));
}

#[test]
fn es256_token_is_accepted() {
    let random = SystemRandom::new();
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap();
    let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
    let [x, y] = [x, y].map(|encode_part| URL_SAFE_NO_PAD.encode(encode_part));
    let unknown = json!({ "kty": "EC", "crv": "secp256k1", "alg": "ES256K", "x": x, "y": y });
    let jwks = json!({ "keys": [unknown, { "kty": "EC", "crv": "P-256", "x": x, "y": y }] }).to_string();
    let message = format!("{}.{}", encode_part(&json!({ "alg": "ES256" })), encode_part(&valid_claims()));
    let signature = URL_SAFE_NO_PAD.encode(pair.sign(&random, message.as_bytes()).unwrap().as_ref());
    verifier(jwks.as_bytes()).verify(&format!("{message}.{signature}"), NOW).unwrap();
}

#[test]
fn jwks_without_supported_key_is_refused() {
    let read_keys = |path: &Path| TokenKeys::new(path, "idp", "quorate").map(drop);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("jwks.json");
    for (text, expected) in
        [("{", "not a valid JWKS"), (r#"{"keys":[{"kty":"oct","k":"AA"}]}"#, "no key for")]
    {
        std::fs::write(&path, text).unwrap();
        assert!(read_keys(&path).unwrap_err().to_string().contains(expected), "{text}");
    }
    assert!(matches!(read_keys(Path::new("/nowhere")), Err(TokenKeysError::Unreadable { .. })));
}
