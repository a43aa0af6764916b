//! Fuzz targets for the parsers of credentials, tokens, keys and password hashes. See docs/development/fuzzing.md.

use super::access::AccessControl;
use super::caller::Proof;
use super::credentials::Credentials;
use super::password::{hash, matches_hash};
use super::token::parse_jwks;
use super::token::tests::{Issuer, verifier};
use crate::access_tests::FixedClockAndEntropy;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use quorate_fuzz::{Source, peak_bytes, run};
use quorate_types::UserName;
use serde_json::json;
use std::sync::{Arc, LazyLock};

/// The most memory that parsing a header of a few hundred bytes may allocate.
const PARSE_MEMORY_MAX: usize = 64 << 10;

#[test]
fn fuzz_credentials() {
    run!(|source, seen| {
        let (user, password) = (source.text().replace(':', ""), source.bytes(20));
        let encoded = STANDARD.encode([user.as_bytes(), b":", &password].concat());
        let mut header = format!("Basic {encoded}").into_bytes();
        assert!(Credentials::parse(&header) == Some(Credentials::Password { user, password }));
        seen.count_valid();
        source.damage(&mut header);
        let (read, peak) = peak_bytes(|| Credentials::parse(&header));
        assert!(peak <= PARSE_MEMORY_MAX, "{peak} bytes");
        seen.count_damaged(read.is_some());
    });
}

/// Claims are validated even if the signature is valid. A payload without a valid signature is never parsed.
#[test]
fn fuzz_token() {
    let issuer = Issuer::new();
    let keys = verifier(issuer.jwks().as_bytes());
    run!(|source, seen| {
        let mut header = json!({ "alg": "EdDSA", "kid": "1" }).to_string().into_bytes();
        let (sub, exp) = (source.text(), source.number());
        let mut claims = json!({ "sub": sub, "exp": exp, "iss": "idp", "aud": ["quorate"] });
        if source.boolean() {
            claims["nbf"] = source.number().into();
            claims["roles"] = (0..source.below(4)).map(|_| source.text()).collect();
        }
        let mut payload = claims.to_string().into_bytes();
        let token = issuer.sign(&header, &payload);
        let is_valid =
            UserName::parse(&sub).is_ok() && exp > 0 && claims["nbf"].as_u64().is_none_or(|nbf| nbf <= 60);
        assert_eq!(keys.verify(&token, 0).is_ok(), is_valid);
        seen.count_valid();
        let choice = source.byte() % 3;
        match choice {
            0 => source.damage(&mut payload),
            1 => source.damage(&mut header),
            _ => {}
        }
        let mut token = issuer.sign(&header, &payload).into_bytes();
        if choice == 2 {
            source.damage(&mut token);
        }
        let token = String::from_utf8_lossy(&token);
        let now = source.number();
        let (read, peak) = peak_bytes(|| keys.verify(&token, now));
        assert!(peak <= PARSE_MEMORY_MAX, "{peak} bytes");
        seen.count_damaged(read.is_ok());
        if let Ok(read) = read {
            assert!(read.expires_at > now && read.roles.is_none_or(|roles| roles.len() <= 32));
        }
    });
}

#[test]
fn fuzz_jwks() {
    let issuer = Issuer::new();
    let point = URL_SAFE_NO_PAD.encode([7; 32]);
    let rsa = URL_SAFE_NO_PAD.encode([9; 256]);
    let several = json!({ "keys": [
        { "kty": "EC", "crv": "P-256", "x": point, "y": point },
        { "kty": "RSA", "n": rsa, "e": "AQAB" },
        { "kty": "oct", "k": "AA" },
    ] })
    .to_string();
    let token = issuer.sign(br#"{"alg":"EdDSA"}"#, br#"{"sub":"ann","exp":9}"#);
    run!(|source, seen| {
        let mut jwks = if source.boolean() { issuer.jwks() } else { several.clone() }.into_bytes();
        assert!(!parse_jwks(&jwks).unwrap().is_empty());
        seen.count_valid();
        source.damage(&mut jwks);
        let (keys, peak) = peak_bytes(|| parse_jwks(&jwks));
        assert!(peak <= PARSE_MEMORY_MAX, "{peak} bytes");
        seen.count_damaged(keys.is_ok());
        if keys.is_ok() {
            // Verifying with malformed keys must not panic.
            let _ = verifier(&jwks).verify(&token, 0);
        }
    });
}

/// Fuzzes the header in which one node forwards a caller's identity to another.
#[test]
fn fuzz_passed_caller() {
    run!(|source, seen| {
        let access = AccessControl::new(None, Arc::new(FixedClockAndEntropy), Arc::new(FixedClockAndEntropy));
        let proof = if source.boolean() {
            Proof::Certificate
        } else {
            let roles = source.boolean().then(|| (0..source.below(3)).map(|_| source.text()).collect());
            Proof::Token { until: source.number(), roles, signed_by: [source.byte(); 32] }
        };
        let remote = source.boolean().then(|| ([127, 0, 0, source.byte()], u16::from(source.byte())).into());
        let user = source.text();
        let header = access.caller(user.clone(), proof, remote).to_header().unwrap();
        assert_eq!(access.caller_from_header(header.as_bytes()).user(), Some(&*user));
        seen.count_valid();
        let mut json = STANDARD.decode(header.as_bytes()).unwrap();
        source.damage(&mut json);
        let mut header = STANDARD.encode(&json).into_bytes();
        if source.one_in(4) {
            source.damage(&mut header);
        }
        let (read, peak) = peak_bytes(|| access.caller_from_header(&header));
        assert!(peak <= PARSE_MEMORY_MAX, "{peak} bytes");
        seen.count_damaged(read.user().is_some());
    });
}

static HASH: LazyLock<String> = LazyLock::new(|| hash(b"correct horse", [7; 16], &mut Vec::new()).unwrap());

fn mutated_hash(source: &mut Source<'_>) -> String {
    let good = &*HASH;
    let mut bytes = good.clone().into_bytes();
    match source.byte() % 4 {
        0 => good.replacen("m=19456", &format!("m={}", source.number()), 1),
        1 => good.replacen("t=2", &format!("t={}", source.number()), 1),
        2 => good.replacen("p=1", &format!("p={}", source.number()), 1),
        _ => {
            source.damage(&mut bytes);
            String::from_utf8_lossy(&bytes).into_owned()
        }
    }
}

/// A stored hash contains its own cost parameters. Verifying it must not use more memory than a hash that the node
/// created.
#[test]
fn fuzz_password_hash() {
    run!(|source, seen| {
        let hash = mutated_hash(source);
        seen.count_valid();
        let (same, peak) = peak_bytes(|| matches_hash(b"correct horse", &hash, &mut Vec::new()));
        assert!(peak <= 20 << 20, "{peak} bytes for {hash}");
        seen.count_damaged(same);
    });
}
