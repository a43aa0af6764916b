//! Tests of open calls whose token expires, is renewed, or loses its key.

use super::token::tests::Issuer;
use super::view::ViewChanges;
use super::{AccessControl, Caller, TokenKeys};
use quorate_types::{Clock, Entropy, Millis, Permission};
use quorate_wire::RENEWAL_ID_KEY;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::time::{Instant, timeout};
use tonic::codegen::http::{Extensions, HeaderMap};

const ID: &str = "0123456789abcdef";

/// Starts at 0, and follows the paused time of the test.
struct TestClock(Instant);

impl Clock for TestClock {
    fn now(&self) -> Millis {
        Millis::new(0).after(self.0.elapsed())
    }
}

struct FixedEntropy;

impl Entropy for FixedEntropy {
    fn next_u64(&self) -> u64 {
        1
    }
}

struct Node {
    access: AccessControl,
    issuer: Issuer,
    key_file: NamedTempFile,
}

impl Node {
    fn new() -> Self {
        let issuer = Issuer::new();
        let key_file = NamedTempFile::new().unwrap();
        std::fs::write(&key_file, issuer.jwks()).unwrap();

        let keys = TokenKeys::new(key_file.path(), "idp", "quorate").unwrap();
        let access =
            AccessControl::new(Some(keys), Arc::new(TestClock(Instant::now())), Arc::new(FixedEntropy));
        access.update(&ViewChanges::default());

        Self { access, issuer, key_file }
    }

    async fn call(&self, user: &str, role: &str, expiry_s: u64, renewal_id: &str) -> Option<Caller> {
        let claims = json!({ "sub": user, "exp": expiry_s, "iss": "idp", "aud": "quorate", "roles": role });
        let token = self.issuer.issue(&json!({ "alg": "EdDSA" }), &claims);

        let mut headers = HeaderMap::new();
        headers.insert("authorization", format!("Bearer {token}").parse().unwrap());
        headers.insert(RENEWAL_ID_KEY, renewal_id.parse().unwrap());

        let caller = self.access.authenticate(&headers, &Extensions::new()).await.ok()?;
        caller.allow_renewal(&headers);
        Some(caller)
    }
}

#[tokio::test(start_paused = true)]
async fn renewal_extends_only_the_calls_with_the_same_user_and_id() {
    let started = Instant::now();
    let node = Node::new();
    let own = node.call("ann", "admin", 12, ID).await.unwrap();
    let thief = node.call("ann", "admin", 12, "another-renewal-id").await.unwrap();
    let other_user = node.call("bob", "admin", 12, ID).await.unwrap();

    node.call("ann", "admin", 33, "").await.unwrap().renew_calls(ID).unwrap();

    for (caller, end_s) in [(thief, 12), (other_user, 12), (own, 33)] {
        caller.with_cache().logged_out().await;
        assert_eq!(started.elapsed().as_secs(), end_s);
    }
}

#[tokio::test(start_paused = true)]
async fn renewed_call_has_only_the_roles_of_the_new_token() {
    let node = Node::new();
    let mut stream = node.call("ann", "admin", 60, ID).await.unwrap().with_cache();
    stream.check(Permission::Consume, "", "jobs").unwrap();
    let changed = stream.changed();

    node.call("ann", "guest", 90, "").await.unwrap().renew_calls(ID).unwrap();

    timeout(Duration::from_secs(1), changed).await.unwrap();
    stream.check(Permission::Consume, "", "jobs").unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn removing_a_key_ends_its_calls_and_cached_logins() {
    // The last file has another key with the same `kid`.
    for without_key in ["", r#"{"keys":[]}"#, &Issuer::new().jwks()] {
        let node = Node::new();
        tokio::spawn(node.access.clone().follow_token_keys());
        let mut ended = node.call("ann", "admin", 3_600, ID).await.unwrap().with_cache().logged_out();

        std::fs::write(&node.key_file, "{").unwrap();
        timeout(Duration::from_secs(5), &mut ended).await.unwrap_err();

        std::fs::write(&node.key_file, without_key).unwrap();
        timeout(Duration::from_secs(5), ended).await.unwrap();
        assert!(node.call("ann", "admin", 3_600, ID).await.is_none());
        assert!(TokenKeys::new(node.key_file.path(), "idp", "quorate").is_ok(), "a restart must work too");
    }
}
