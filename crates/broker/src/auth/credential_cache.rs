//! A cache of valid credentials, because checking a password is slow by design.

use super::caller::Proof;
use parking_lot::Mutex;
use quorate_types::Entropy;
use ring::hmac;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a verified password is cached. It is long, so that a client that has logged in keeps working during a flood
/// of wrong passwords. A changed password takes effect at once, because each call compares the entry with the user's
/// current hash.
const PASSWORD_LIFETIME: Duration = Duration::from_secs(24 * 3_600);
/// How long a verified token is cached. Each call still checks its expiry, and that its signing key exists.
const TOKEN_LIFETIME: Duration = Duration::from_secs(60);
/// The capacity of the cache: equal to the default limit on a node's client connections.
const ENTRIES_MAX: usize = 10_000;

/// A keyed hash of credentials and of the address that sent them.
pub(super) type Fingerprint = [u8; 32];

/// The valid credentials that a node has seen recently.
///
/// An entry is valid only for the address that created it, so an attacker elsewhere cannot use the cache to test
/// passwords quickly.
pub(super) struct CredentialCache {
    key: hmac::Key,
    entries: Mutex<BTreeMap<Fingerprint, Entry>>,
}

/// The fingerprint of the last valid credentials that a connection used. A call that repeats them skips the login queue
/// while they are cached. Clones share the value.
#[derive(Clone, Default)]
pub struct LastLogin(Arc<Mutex<Option<Fingerprint>>>);

impl LastLogin {
    pub(super) fn get(&self) -> Option<Fingerprint> {
        *self.0.lock()
    }

    pub(super) fn set(&self, fingerprint: Fingerprint) {
        *self.0.lock() = Some(fingerprint);
    }
}

struct Entry {
    user: String,
    proof: Proof,
    expires_at: Instant,
}

impl CredentialCache {
    pub(super) fn new(entropy: &dyn Entropy) -> Self {
        let key: Vec<u8> = (0..4).flat_map(|_| entropy.next_u64().to_le_bytes()).collect();
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &key), entries: Mutex::default() }
    }

    pub(super) fn fingerprint(&self, credentials: &[u8], source: Option<IpAddr>) -> Option<Fingerprint> {
        let mut hash = hmac::Context::with_key(&self.key);
        hash.update(&match source {
            Some(IpAddr::V4(address)) => address.to_ipv6_mapped().octets(),
            Some(IpAddr::V6(address)) => address.octets(),
            None => [0; 16],
        });
        hash.update(credentials);
        hash.sign().as_ref().try_into().ok()
    }

    pub(super) fn get(&self, fingerprint: &Fingerprint) -> Option<(String, Proof)> {
        let entries = self.entries.lock();
        let entry = entries.get(fingerprint).filter(|entry| entry.expires_at > Instant::now())?;
        Some((entry.user.clone(), entry.proof.clone()))
    }

    /// Adds an entry. A full cache drops the entry that expires first.
    pub(super) fn put(&self, fingerprint: Fingerprint, user: &str, proof: &Proof) {
        let lifetime = if matches!(proof, Proof::Password(_)) { PASSWORD_LIFETIME } else { TOKEN_LIFETIME };
        let entry =
            Entry { user: user.to_owned(), proof: proof.clone(), expires_at: Instant::now() + lifetime };
        let mut entries = self.entries.lock();
        if entries.len() >= ENTRIES_MAX
            && let Some(first) =
                entries.iter().min_by_key(|(_, entry)| entry.expires_at).map(|(hash, _)| *hash)
        {
            entries.remove(&first);
        }
        entries.insert(fingerprint, entry);
    }
}
