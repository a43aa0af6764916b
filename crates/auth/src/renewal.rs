//! Moves open calls to a new token (`Access.RenewToken`).
//!
//! A client marks its calls with a random *renewal ID*. If calls were selected by subject or by the previous token,
//! a renewal would also extend streams that were opened with a stolen token.

use super::caller::{AuthenticatedUser, Caller, Proof};
use parking_lot::Mutex;
use quorate_types::Refusal;
use quorate_wire::RENEWAL_ID_KEY;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tonic::codegen::http::HeaderMap;

/// The length of a renewal ID: too long to guess, and with room for a UUID or a SHA-256 hash in hexadecimal.
const ID_BYTES: RangeInclusive<usize> = 16..=64;

/// The open calls of this node that have a token and a renewal ID. A call removes itself when it ends.
#[derive(Default)]
pub(super) struct RenewableCalls {
    calls: Mutex<BTreeMap<CallKey, Weak<AuthenticatedUser>>>,
    next_number: AtomicU64,
}

/// Sorts the calls of one client next to each other.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallKey {
    user: String,
    renewal_id: Vec<u8>,
    number: u64,
}

impl RenewableCalls {
    fn insert(&self, identity: &Arc<AuthenticatedUser>, renewal_id: &[u8]) -> CallKey {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let key = CallKey { user: identity.user.clone(), renewal_id: renewal_id.to_vec(), number };

        self.calls.lock().insert(key.clone(), Arc::downgrade(identity));
        key
    }

    fn find(&self, user: &str, renewal_id: &[u8]) -> Vec<Arc<AuthenticatedUser>> {
        let first = CallKey { user: user.to_owned(), renewal_id: renewal_id.to_vec(), number: 0 };
        let last = CallKey { number: u64::MAX, ..first.clone() };

        self.calls.lock().range(first..=last).filter_map(|(_, call)| call.upgrade()).collect()
    }
}

impl AuthenticatedUser {
    fn replace_proof(&self, proof: &Proof) {
        let previous = std::mem::replace(&mut *self.proof.write(), proof.clone());

        if previous != *proof {
            self.renewals.send_modify(|count| *count += 1);
            tracing::debug!(target: "audit", user = self.user, "renewed the token of an open call");
        }
    }
}

impl Drop for AuthenticatedUser {
    fn drop(&mut self) {
        if let Some(key) = self.renewal_key.get() {
            self.access.renewable_calls().calls.lock().remove(key);
        }
    }
}

impl Caller {
    /// Continues with the token of a new login, in all clones of this caller. Returns `false` if that login is another user's,
    /// because quotas and exclusive queues belong to a user.
    pub fn renew(&self, login: &Self) -> bool {
        let Some((own, new)) = self.as_user().zip(login.as_user()).filter(|(own, new)| own.user == new.user)
        else {
            return false;
        };

        let proof = new.proof.read().clone();
        own.replace_proof(&proof);
        true
    }

    /// Makes this caller's call renewable, if it has a token and its headers have a renewal ID.
    pub(super) fn allow_renewal(&self, headers: &HeaderMap) {
        if let Some(identity) = self.as_user().filter(|_| self.has_token())
            && let Some(id) = headers.get(RENEWAL_ID_KEY).filter(|id| ID_BYTES.contains(&id.len()))
        {
            identity
                .renewal_key
                .get_or_init(|| identity.access.renewable_calls().insert(identity, id.as_bytes()));
        }
    }

    /// Gives this caller's token to the calls on this node that have the same user and this renewal ID. They check their
    /// permissions again. Does nothing while authentication is off.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the ID has the wrong length, or the caller has no token.
    pub fn renew_calls(&self, renewal_id: &str) -> Result<(), Refusal> {
        if !ID_BYTES.contains(&renewal_id.len()) {
            let text = format!("renewal_id must have {} to {} characters", ID_BYTES.start(), ID_BYTES.end());
            return Err(Refusal::invalid(text));
        }
        let Some(identity) = self.as_user() else { return Ok(()) };
        if !self.has_token() {
            return Err(Refusal::invalid("the call has no token: send the new token as its authorization"));
        }

        let proof = identity.proof.read().clone();
        for call in identity.access.renewable_calls().find(&identity.user, renewal_id.as_bytes()) {
            call.replace_proof(&proof);
        }
        Ok(())
    }
}
