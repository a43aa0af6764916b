//! The connections of a virtual host on this node, and their limit.

use super::LocalGroup;
use crate::vhost::host_settings::HostSettings;
use parking_lot::Mutex;
use quorate_types::{Reason, Refusal};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// The settings of a virtual host, and this node's use of their limits.
#[derive(Default)]
pub(super) struct VhostRules {
    /// Cached, so that the patterns of policies are compiled once.
    settings: Mutex<Arc<HostSettings>>,
    /// The addresses of the clients that publish or consume.
    connections: Holders<SocketAddr>,
    /// The numbers of the open connections that can own exclusive queues.
    owners: Holders<u64>,
}

/// The number of [`Reservation`]s for each key.
type Holders<K> = Arc<Mutex<BTreeMap<K, usize>>>;

/// Counts a connection against its limit, until the last reservation for the same key is dropped.
pub(crate) struct Reservation<K: Ord> {
    holders: Holders<K>,
    key: K,
}

impl<K: Ord + Clone> Reservation<K> {
    /// Also returns what `inspect` has found among the earlier reservations.
    fn new<T>(holders: &Holders<K>, key: K, inspect: impl FnOnce(&BTreeMap<K, usize>) -> T) -> (Self, T) {
        let mut counts = holders.lock();
        let found = inspect(&counts);
        *counts.entry(key.clone()).or_default() += 1;

        (Self { holders: Arc::clone(holders), key }, found)
    }
}

impl<K: Ord> Drop for Reservation<K> {
    fn drop(&mut self) {
        let mut counts = self.holders.lock();
        match counts.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.key)),
        }
    }
}

impl LocalGroup {
    /// The settings of the virtual host on the local replica.
    pub(crate) fn settings(&self) -> Arc<HostSettings> {
        // The state machine is locked first, because only the wait for that lock lets other tasks continue.
        self.group.read(|machine| {
            let mut settings = self.rules.settings.lock();
            if let Some(updated) = machine.vhost().and_then(|vhost| settings.updated(vhost)) {
                *settings = Arc::new(updated);
            }

            Arc::clone(&settings)
        })
    }

    /// Lists a connection as open, until the result is dropped.
    pub(crate) fn register_owner(&self, connection: u64) -> Reservation<u64> {
        Reservation::new(&self.rules.owners, connection, |_| ()).0
    }

    pub(crate) fn has_owner(&self, connection: u64) -> bool {
        self.rules.owners.lock().contains_key(&connection)
    }

    /// Counts a client's connection against `max-connections`. Like a quota, this limit applies to each node separately.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED`.
    pub(crate) fn admit_connection(&self, client: SocketAddr) -> Result<Reservation<SocketAddr>, Refusal> {
        let limit = self
            .settings()
            .properties()
            .connections_max
            .and_then(|max| u64::try_from(max).ok())
            .unwrap_or(u64::MAX);
        let (reservation, has_room) = Reservation::new(&self.rules.connections, client, |open| {
            open.contains_key(&client) || (open.len() as u64) < limit
        });

        if !has_room {
            let text = format!(
                "connection limit ({limit}) is reached: close a connection, or raise max-connections"
            );
            return Err(Refusal::new(Reason::QuotaExceeded, text));
        }
        Ok(reservation)
    }
}
