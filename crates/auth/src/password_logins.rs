//! Checks the passwords of logins, so that a storm of them is cheap while guessing stays slow.
//!
//! The result of each hash is remembered, whether the password was right or wrong. A caller that gets no immediate answer learns
//! that its password is not the remembered one, even if it does not wait for the hash. So each *guess*, which is a password
//! without a result, blocks the next logins of its user for about as long as a hash takes. An address from which the user has
//! logged in before is delayed only by its own guesses.

use super::credential_cache::{Fingerprint, Fingerprints, Recent};
use super::password::Passwords;
use super::queues::KeyedQueues;
use super::rabbitmq_hash::matches_imported_hash;

use quorate_machine::PasswordHash;
use quorate_types::{Entropy, Reason, Refusal};

use futures::FutureExt;
use tokio::time::{Instant, sleep, timeout_at};

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long a login may wait for its password check. The node does not answer pings during the first login of a
/// connection, and clients give up on a connection after 10 s of silence.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The minimum time between two guesses of one user's password: about as long as a hash takes.
pub(super) const GUESS_INTERVAL: Duration = Duration::from_millis(25);

/// The results of password checks on this node, and the logins that wait for one.
pub(super) struct PasswordLogins {
    pub(super) passwords: Passwords,
    fingerprints: Fingerprints,
    right: Recent<()>,
    /// Separate, so that guesses cannot displace the right passwords.
    wrong: Recent<()>,
    /// The right passwords, each with an address that has sent it.
    right_at_source: Recent<()>,
    by_source: KeyedQueues<(Option<IpAddr>, String)>,
    by_user: KeyedQueues<String>,
    /// Lets all logins with the same password share one hash.
    by_password: KeyedQueues<Fingerprint>,
}

/// A login with a password.
pub(super) struct Attempt<'a> {
    pub(super) user: &'a str,
    pub(super) password: &'a [u8],
    /// The stored hash. `None` if the user does not exist, or has no password.
    pub(super) hash: Option<&'a PasswordHash>,
    pub(super) source: Option<IpAddr>,
}

impl PasswordLogins {
    pub(super) fn new(entropy: Arc<dyn Entropy>) -> Self {
        Self {
            fingerprints: Fingerprints::new(&*entropy),
            passwords: Passwords::new(entropy),
            right: Recent::default(),
            wrong: Recent::default(),
            right_at_source: Recent::default(),
            by_source: KeyedQueues::default(),
            by_user: KeyedQueues::default(),
            by_password: KeyedQueues::default(),
        }
    }

    /// Identifies the question that a check answers. It includes the stored hash, so no result outlives that hash.
    pub(super) fn fingerprint(&self, attempt: &Attempt<'_>) -> Fingerprint {
        let hash = attempt.hash.map_or("", |hash| &hash.0);

        self.fingerprints.of(&[attempt.user.as_bytes(), attempt.password, hash.as_bytes()])
    }

    /// Returns whether the password is right.
    ///
    /// # Errors
    /// `OVERLOADED` if the check has waited too long, or `UNAVAILABLE` if the node is stopping.
    pub(super) async fn check(&self, attempt: &Attempt<'_>) -> Result<bool, Refusal> {
        let fingerprint = self.fingerprint(attempt);
        if self.wrong.contains(&fingerprint) {
            // This slows down a client that retries at once.
            sleep(GUESS_INTERVAL).await;
            return Ok(false);
        }

        let deadline = Instant::now() + LOGIN_TIMEOUT;
        let source_turn = self.by_source.wait_turn((attempt.source, attempt.user.to_owned()));
        let source_turn = Arc::new(wait(deadline, source_turn).await?);

        let address = attempt.source.map(|source| source.to_string()).unwrap_or_default();
        let at_source = self.fingerprints.of(&[&fingerprint, address.as_bytes()]);
        if self.right_at_source.contains(&at_source) {
            return Ok(true);
        }

        if self.is_guess(&fingerprint) {
            hold_after_guess(Arc::clone(&source_turn));
        }
        let user_turn = wait(deadline, self.by_user.wait_turn(attempt.user.to_owned())).await?;
        if self.is_guess(&fingerprint) {
            hold_after_guess(user_turn);
        } else {
            drop(user_turn);
        }

        let is_right = self.verify_once(attempt, fingerprint, deadline).await?;
        if is_right {
            self.right_at_source.insert(at_source, ());
        }
        Ok(is_right)
    }

    /// The deadline covers the queues but not the hash, so a hash that has started is not wasted by a timeout.
    async fn verify_once(
        &self,
        attempt: &Attempt<'_>,
        fingerprint: Fingerprint,
        deadline: Instant,
    ) -> Result<bool, Refusal> {
        let _turn = wait(deadline, self.by_password.wait_turn(fingerprint)).await?;
        if let Some(is_right) = self.result(&fingerprint) {
            return Ok(is_right);
        }

        // The right password for a fast hash must not wait behind the slow hashes of other users.
        let is_right =
            attempt.hash.and_then(|hash| matches_imported_hash(attempt.password, &hash.0)) == Some(true) || {
                let permit = wait(deadline, self.passwords.acquire_permit(attempt.source)).await??;
                permit.verify(attempt.password.to_vec(), attempt.hash.cloned()).await?
            };

        let results = if is_right { &self.right } else { &self.wrong };
        results.insert(fingerprint, ());
        Ok(is_right)
    }

    fn result(&self, fingerprint: &Fingerprint) -> Option<bool> {
        if self.right.contains(fingerprint) {
            Some(true)
        } else {
            self.wrong.contains(fingerprint).then_some(false)
        }
    }

    fn is_guess(&self, fingerprint: &Fingerprint) -> bool {
        !self.by_password.is_busy(fingerprint) && self.result(fingerprint).is_none()
    }
}

/// A timer holds the turn, so that cancelling a call does not allow the next guess sooner.
fn hold_after_guess(turn: impl Send + 'static) {
    tokio::spawn(sleep(GUESS_INTERVAL).map(|()| drop(turn)));
}

async fn wait<T>(deadline: Instant, turn: impl Future<Output = T>) -> Result<T, Refusal> {
    let text = "too many logins are waiting for their password check: try again in a moment";

    timeout_at(deadline, turn).await.map_err(|_| Refusal::new(Reason::Overloaded, text))
}
