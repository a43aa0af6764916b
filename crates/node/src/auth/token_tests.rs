//! Tests of token verification: signatures, algorithms and claims.
use super::*;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

const NOW: u64 = 1_800_000_000;

fn encode_part(value: &Value) -> String {
    URL_SAFE_NO_PAD.encode(value.to_string())
}

fn ed25519() -> Ed25519KeyPair {
    let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
    Ed25519KeyPair::from_pkcs8(document.as_ref()).unwrap()
}

fn valid_claims() -> Value {
    json!({ "sub": "ann@example.com", "exp": NOW + 60, "iss": "idp", "aud": ["shop", "quorate"], "roles": ["clerk"] })
}

fn claims_with(name: &str, value: Value) -> Value {
    let mut claims = valid_claims();
    claims[name] = value;
    claims
}

struct Issuer(Ed25519KeyPair);

impl Issuer {
    fn keys(&self) -> Vec<Key> {
        let x = URL_SAFE_NO_PAD.encode(self.0.public_key().as_ref());
        let jwk = json!({ "kty": "OKP", "crv": "Ed25519", "x": x, "kid": "1", "use": "sig" });
        vec![serde_json::from_value::<Jwk>(jwk).unwrap().key().unwrap()]
    }

    fn issue(&self, header: &Value, claims: &Value) -> String {
        let message = format!("{}.{}", encode_part(header), encode_part(claims));
        let signature = URL_SAFE_NO_PAD.encode(self.0.sign(message.as_bytes()).as_ref());
        format!("{message}.{signature}")
    }

    fn verified(&self, header: &Value, claims: &Value) -> Result<Claims, TokenError> {
        verify_signature(&self.keys(), &self.issue(header, claims))?.check("idp", "quorate", NOW)
    }
}

#[test]
fn valid_token_yields_user_expiry_and_roles() {
    let issuer = Issuer(ed25519());
    let claims = issuer.verified(&json!({ "alg": "EdDSA", "kid": "1" }), &valid_claims()).unwrap();
    let roles = Some(vec!["clerk".to_owned()]);
    assert_eq!(claims, Claims { user: "ann@example.com".to_owned(), expires_at: NOW + 60, roles });
    let mut without = valid_claims();
    without.as_object_mut().unwrap().remove("roles");
    assert_eq!(issuer.verified(&json!({ "alg": "EdDSA" }), &without).unwrap().roles, None);
}

#[test]
fn token_with_invalid_claims_is_refused() {
    let issuer = Issuer(ed25519());
    let refused = |claims: Value| issuer.verified(&json!({ "alg": "EdDSA" }), &claims).unwrap_err();
    assert_eq!(refused(claims_with("exp", json!(NOW))), TokenError::Expired);
    assert_eq!(refused(claims_with("exp", json!("9999999999"))), TokenError::Format);
    assert_eq!(refused(claims_with("exp", Value::Null)), TokenError::Format);
    assert_eq!(refused(claims_with("nbf", json!(NOW + 61))), TokenError::NotYetValid);
    assert_eq!(refused(claims_with("iss", json!("somebody"))), TokenError::Issuer);
    assert_eq!(refused(claims_with("iss", Value::Null)), TokenError::Issuer);
    assert_eq!(refused(claims_with("aud", json!("shop"))), TokenError::Audience);
    assert_eq!(refused(claims_with("aud", Value::Null)), TokenError::Audience);
    assert_eq!(refused(claims_with("sub", json!("a:b"))), TokenError::Subject);
}

#[test]
fn token_with_wrong_key_or_algorithm_is_refused() {
    let (issuer, other) = (Issuer(ed25519()), Issuer(ed25519()));
    let header = json!({ "alg": "EdDSA" });
    let foreign = other.issue(&header, &valid_claims());
    assert!(matches!(verify_signature(&issuer.keys(), &foreign), Err(TokenError::BadSignature)));
    for header in [json!({ "alg": "none" }), json!({ "alg": "HS256" }), json!({ "alg": "EdDSA", "kid": "2" })]
    {
        assert_eq!(issuer.verified(&header, &valid_claims()), Err(TokenError::BadSignature), "{header}");
    }
    let unknown = json!({ "alg": "EdDSA", "crit": ["exp"] });
    assert_eq!(issuer.verified(&unknown, &valid_claims()), Err(TokenError::Format));
    let unsigned = format!("{}.{}.", encode_part(&json!({ "alg": "none" })), encode_part(&valid_claims()));
    for bad in [unsigned.as_str(), "", "a", "a.b", "a.b.c", "..", "e30.e30.e30"] {
        assert!(verify_signature(&issuer.keys(), bad).is_err(), "{bad:?}");
    }
    let token = issuer.issue(&header, &valid_claims());
    let changed =
        token.replacen(&encode_part(&valid_claims()), &encode_part(&claims_with("sub", json!("admin"))), 1);
    assert!(matches!(verify_signature(&issuer.keys(), &changed), Err(TokenError::BadSignature)));
}

#[test]
fn es256_token_is_accepted() {
    let random = SystemRandom::new();
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap();
    let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
    let [x, y] = [x, y].map(|encode_part| URL_SAFE_NO_PAD.encode(encode_part));
    let jwk: Jwk = serde_json::from_value(json!({ "kty": "EC", "crv": "P-256", "x": x, "y": y })).unwrap();
    let message = format!("{}.{}", encode_part(&json!({ "alg": "ES256" })), encode_part(&valid_claims()));
    let signature = URL_SAFE_NO_PAD.encode(pair.sign(&random, message.as_bytes()).unwrap().as_ref());
    assert!(verify_signature(&[jwk.key().unwrap()], &format!("{message}.{signature}")).is_ok());
}

#[test]
fn jwks_without_supported_key_is_refused() {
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
