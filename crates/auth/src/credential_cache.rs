//! Remembers credentials by their fingerprints, because checking a password or a token is slow.

use quorate_types::Entropy;

use parking_lot::Mutex;
use ring::hmac;

use lru::LruCache;
use std::sync::Arc;

/// Twice the default limit on a node's client connections.
const ENTRIES_MAX: usize = 20_000;

/// A keyed hash of credentials.
pub(super) type Fingerprint = [u8; 32];

/// Computes fingerprints, with a key that only this process knows.
pub(super) struct Fingerprints(hmac::Key);

impl Fingerprints {
    pub(super) fn new(entropy: &dyn Entropy) -> Self {
        let key: Vec<u8> = (0..4).flat_map(|_| entropy.next_u64().to_le_bytes()).collect();
        Self(hmac::Key::new(hmac::HMAC_SHA256, &key))
    }

    pub(super) fn of(&self, parts: &[&[u8]]) -> Fingerprint {
        let mut hash = hmac::Context::with_key(&self.0);
        for part in parts {
            hash.update(&part.len().to_le_bytes());
            hash.update(part);
        }

        let mut fingerprint = Fingerprint::default();
        fingerprint.copy_from_slice(hash.sign().as_ref());
        fingerprint
    }
}

/// A map that keeps its most recently used entries.
pub(super) struct Recent<V>(Mutex<LruCache<Fingerprint, V>>);

impl<V> Default for Recent<V> {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl<V: Clone> Recent<V> {
    pub(super) fn get(&self, fingerprint: &Fingerprint) -> Option<V> {
        self.0.lock().get(fingerprint).cloned()
    }

    pub(super) fn contains(&self, fingerprint: &Fingerprint) -> bool {
        self.get(fingerprint).is_some()
    }

    pub(super) fn insert(&self, fingerprint: Fingerprint, value: V) {
        let mut cache = self.0.lock();
        cache.put(fingerprint, value);
        if cache.len() > ENTRIES_MAX {
            cache.pop_lru();
        }
    }
}

/// The fingerprint of the last right password that a connection used. A call that repeats it waits in no queue. Clones share
/// the value.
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
