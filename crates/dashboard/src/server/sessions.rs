//! The sessions of signed-in users, and the tokens that their forms carry.
//!
//! Sessions are kept in the memory of one node. They hold no password, and end when the node restarts.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use quorate_broker::Login;
use quorate_client::{Entropy, OsEntropy};
use ring::hmac;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// A session lasts for a working day, however active it is.
const LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);
/// At either limit, a new session replaces the oldest. The limit per user keeps one user from signing out the others.
const SESSIONS_MAX: usize = 10_000;
const SESSIONS_PER_USER_MAX: usize = 50;

/// All sessions of this node. `L` is the proof of a login.
pub(super) struct Sessions<L = Login> {
    /// Signs session IDs, form tokens and notices. It is new in every process.
    key: hmac::Key,
    /// By the signature of the session's ID, so that the time of a lookup reveals nothing about valid IDs.
    open: Mutex<BTreeMap<Vec<u8>, Session<L>>>,
}

/// The purpose of a signature. A signature for one purpose is not valid for another.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// The CSRF token of a form: for one session, for one user who needs no session, or for the sign-in form.
    Form,
    /// The notice cookie. It is signed because pages on other ports of the same host can set cookies too.
    Notice,
}

struct Session<L> {
    user: String,
    login: L,
    started: Instant,
}

impl<L> Default for Sessions<L> {
    fn default() -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &random_bytes()), open: Mutex::default() }
    }
}

impl<L: Clone> Sessions<L> {
    /// Opens a session, and returns its secret ID.
    pub(super) fn open(&self, user: &str, login: L) -> String {
        let id = URL_SAFE_NO_PAD.encode(random_bytes());
        let mut open = self.open.lock();
        open.retain(|_, session| session.started.elapsed() < LIFETIME);
        let is_user_at_limit =
            open.values().filter(|session| session.user == user).count() >= SESSIONS_PER_USER_MAX;
        if is_user_at_limit || open.len() >= SESSIONS_MAX {
            let candidates = open.iter().filter(|(_, session)| !is_user_at_limit || session.user == user);
            let oldest = candidates.min_by_key(|(_, session)| session.started).map(|(key, _)| key.clone());
            open.remove(&oldest.unwrap_or_default());
        }
        open.insert(self.lookup_key(&id), Session { user: user.to_owned(), login, started: Instant::now() });
        id
    }

    /// Returns the login of a session, unless it has ended.
    pub(super) fn get(&self, id: &str) -> Option<L> {
        let open = self.open.lock();
        open.get(&self.lookup_key(id))
            .filter(|session| session.started.elapsed() < LIFETIME)
            .map(|session| session.login.clone())
    }

    pub(super) fn close(&self, id: &str) {
        self.open.lock().remove(&self.lookup_key(id));
    }

    /// Signs a text, so that this node can recognize it later. Other sites can neither read nor compute the signature.
    pub(super) fn sign(&self, purpose: Purpose, text: &str) -> String {
        URL_SAFE_NO_PAD.encode(hmac::sign(&self.key, format!("{purpose:?} {text}").as_bytes()))
    }

    /// Checks a signature in constant time.
    pub(super) fn verify(&self, purpose: Purpose, text: &str, signature: &str) -> bool {
        let tag = URL_SAFE_NO_PAD.decode(signature).unwrap_or_default();
        hmac::verify(&self.key, format!("{purpose:?} {text}").as_bytes(), &tag).is_ok()
    }

    fn lookup_key(&self, id: &str) -> Vec<u8> {
        hmac::sign(&self.key, format!("session {id}").as_bytes()).as_ref().to_vec()
    }
}

/// 256 bits from a cryptographically secure generator.
fn random_bytes() -> Vec<u8> {
    [(); 4].map(|()| OsEntropy.next_u64().to_le_bytes()).concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn session_ends_at_sign_out_or_after_its_lifetime() {
        let sessions = Sessions::default();
        let (first, second) = (sessions.open("ann", 1), sessions.open("ann", 2));
        sessions.close(&first);
        assert_eq!([&first, &second, ""].map(|id| sessions.get(id)), [None, Some(2), None]);
        advance(LIFETIME).await;
        assert_eq!(sessions.get(&second), None);
    }

    #[tokio::test(start_paused = true)]
    async fn user_with_many_sessions_loses_only_their_own() {
        let sessions = Sessions::default();
        let (ann, first_of_bob) = (sessions.open("ann", ()), sessions.open("bob", ()));
        advance(Duration::from_secs(1)).await;
        (0..1_000).for_each(|_| drop(sessions.open("bob", ())));
        assert_eq!((sessions.get(&ann), sessions.get(&first_of_bob)), (Some(()), None));
        assert_eq!(sessions.open.lock().len(), SESSIONS_PER_USER_MAX + 1);
    }

    #[test]
    fn form_token_is_valid_only_for_its_owner_and_its_node() {
        let (sessions, other_node) = (Sessions::<()>::default(), Sessions::<()>::default());
        let token = sessions.sign(Purpose::Form, "a");
        assert!(sessions.verify(Purpose::Form, "a", &token));
        assert!(
            !sessions.verify(Purpose::Form, "b", &token)
                && !sessions.verify(Purpose::Form, "a", "")
                && !other_node.verify(Purpose::Form, "a", &token)
        );
    }
}
