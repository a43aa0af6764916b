//! Connects to hosts by name, and falls back to cached addresses while DNS is unavailable.
//!
//! A cluster must be able to replace a dead leader while DNS is down. To do so, followers must open new
//! connections to each other. All connections of a process therefore share one cache of addresses: any earlier
//! connection to the same `host:port` is enough to reach it again.

use futures::FutureExt;
use futures::future::Shared;
use parking_lot::Mutex;
use quorate_types::simulation;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// If a lookup takes longer than this, the cached addresses are used. Resolvers either answer within milliseconds or
/// fail after many seconds, and the timeout for connecting to a peer is one second.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of cached hosts. A node connects to fewer; the limit protects applications that keep connecting to
/// new hosts.
const HOSTS_MAX: usize = 1_024;

/// The result of a lookup, for all callers that wait for it.
type Lookup = Shared<oneshot::Receiver<Result<Vec<SocketAddr>, Arc<io::Error>>>>;

#[derive(Debug, Default)]
struct Host {
    /// The address of the last successful connection.
    last_reached: Option<SocketAddr>,
    /// The newest answer of the resolver, even if it arrived after the caller had stopped waiting.
    resolved: Vec<SocketAddr>,
    /// The newest lookup. Only one runs at a time, because each may block a thread for many seconds.
    lookup: Option<Lookup>,
}

impl Host {
    /// The addresses to try while the name does not resolve. `last_reached` is first if it is among `resolved`.
    /// Otherwise the host has probably moved, so it is last.
    fn fallback(&self) -> Vec<SocketAddr> {
        let mut addresses = self.resolved.clone();
        match addresses.iter().position(|address| Some(*address) == self.last_reached) {
            Some(index) => addresses.swap(0, index),
            None => addresses.extend(self.last_reached),
        }
        addresses
    }
}

/// A cache of the addresses at which hosts were last reached. Clones share the cache.
#[derive(Clone, Debug, Default)]
pub struct KnownAddresses(Arc<Mutex<BTreeMap<String, Host>>>);

impl KnownAddresses {
    /// Connects to `address` (`host:port`), trying each socket address that `resolve` finds. If addresses of the host
    /// are cached and the lookup fails or is slow, tries the cached addresses instead. The lookup continues in the
    /// background, even if this future is dropped.
    ///
    /// # Errors
    /// The error of the last attempt, or of `resolve` if the name has never resolved.
    pub async fn connect<S, C>(
        &self,
        address: &str,
        resolve: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
        connect: impl Fn(SocketAddr) -> C,
    ) -> io::Result<S>
    where
        C: Future<Output = io::Result<S>>,
    {
        let addresses = if self.fallback(address).is_empty() {
            self.lookup(address, resolve).await?
        } else if simulation::bug_enabled("connect by name only") {
            resolve.await?
        } else {
            match timeout(RESOLVE_TIMEOUT, self.lookup(address, resolve)).await {
                Ok(Ok(addresses)) if !addresses.is_empty() => addresses,
                _ => {
                    simulation::reached("connected to a cached address");
                    tracing::debug!(
                        address,
                        "the name does not resolve: connecting to its last known addresses"
                    );
                    self.fallback(address)
                }
            }
        };
        let mut last_error = io::Error::new(io::ErrorKind::NotFound, format!("{address} has no address"));
        for socket_addr in addresses {
            match connect(socket_addr).await {
                Ok(connected) => {
                    self.update(address, |host| host.last_reached = Some(socket_addr));
                    return Ok(connected);
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    fn fallback(&self, address: &str) -> Vec<SocketAddr> {
        self.0.lock().get(address).map(Host::fallback).unwrap_or_default()
    }

    /// Waits for the lookup in progress for this host, or starts one.
    async fn lookup(
        &self,
        address: &str,
        resolve: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let (answer, lookup) = oneshot::channel();
        let lookup = lookup.shared();
        let running = self.update(address, |host| {
            // A lookup is ready once it has an answer, or once its task was dropped because its runtime shut down.
            let running = host.lookup.clone().filter(|lookup| lookup.clone().now_or_never().is_none());
            host.lookup = running.clone().or_else(|| Some(lookup.clone()));
            running
        });
        let lookup = running.flatten().unwrap_or_else(|| {
            let (cache, address) = (self.clone(), address.to_owned());
            tokio::spawn(async move {
                let result = resolve.await.map_err(Arc::new);
                if let Ok(addresses) = &result
                    && !addresses.is_empty()
                {
                    cache.update(&address, |host| host.resolved.clone_from(addresses));
                }
                // The callers may have stopped waiting.
                drop(answer.send(result));
            });
            lookup
        });
        lookup.await.map_err(io::Error::other)?.map_err(|error| io::Error::new(error.kind(), error))
    }

    /// Changes the record of a host. `None` if the host is new and the limit of hosts is reached.
    fn update<T>(&self, address: &str, change: impl FnOnce(&mut Host) -> T) -> Option<T> {
        let mut hosts = self.0.lock();
        let has_room = hosts.len() < HOSTS_MAX || hosts.contains_key(address);
        has_room.then(|| change(hosts.entry(address.to_owned()).or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    const PEER: &str = "node-2.example:7421";

    fn socket_addr(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 2], port))
    }

    async fn connect(
        known: &KnownAddresses,
        resolve: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<SocketAddr> {
        known.connect(PEER, resolve, |socket_addr| ready(Ok(socket_addr))).await
    }

    fn unresolved() -> io::Result<Vec<SocketAddr>> {
        Err(io::Error::other("the name service is down"))
    }

    #[tokio::test(start_paused = true)]
    async fn host_is_reached_again_while_its_name_does_not_resolve() {
        let known = KnownAddresses::default();
        assert!(connect(&known, ready(unresolved())).await.is_err(), "the host has no cached address yet");
        assert_eq!(connect(&known, ready(Ok(vec![socket_addr(1)]))).await.unwrap(), socket_addr(1));
        assert_eq!(connect(&known, ready(unresolved())).await.unwrap(), socket_addr(1));
        // A hanging lookup times out quickly, and only one lookup runs at a time.
        for _ in 0..3 {
            let started = tokio::time::Instant::now();
            assert_eq!(connect(&known, pending()).await.unwrap(), socket_addr(1));
            assert!(started.elapsed() <= RESOLVE_TIMEOUT + Duration::from_millis(2));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn host_that_has_moved_is_reached_at_its_new_address() {
        let known = KnownAddresses::default();
        for port in [1, 2] {
            assert_eq!(connect(&known, ready(Ok(vec![socket_addr(port)]))).await.unwrap(), socket_addr(port));
        }
        assert_eq!(connect(&known, ready(unresolved())).await.unwrap(), socket_addr(2));
    }

    const SLOW: Duration = Duration::from_secs(2);

    async fn resolve_slowly(port: u16) -> io::Result<Vec<SocketAddr>> {
        tokio::time::sleep(SLOW).await;
        Ok(vec![socket_addr(port)])
    }

    #[tokio::test(start_paused = true)]
    async fn late_answer_is_used_by_the_next_attempt() {
        let known = KnownAddresses::default();
        connect(&known, ready(Ok(vec![socket_addr(1)]))).await.unwrap();
        assert_eq!(connect(&known, resolve_slowly(2)).await.unwrap(), socket_addr(1));
        tokio::time::sleep(SLOW).await;
        assert_eq!(connect(&known, resolve_slowly(2)).await.unwrap(), socket_addr(2));
    }

    #[tokio::test(start_paused = true)]
    async fn new_host_is_reached_although_each_lookup_outlasts_an_attempt() {
        let known = KnownAddresses::default();
        let attempt = || timeout(SLOW / 2, connect(&known, resolve_slowly(1)));
        assert!(attempt().await.is_err());
        tokio::time::sleep(SLOW).await;
        assert_eq!(attempt().await.unwrap().unwrap(), socket_addr(1));
    }

    #[tokio::test]
    async fn address_that_refuses_is_not_remembered() {
        let known = KnownAddresses::default();
        let refuse = |at: SocketAddr| async move {
            if at == socket_addr(1) { Err(io::ErrorKind::ConnectionRefused.into()) } else { Ok(at) }
        };
        let reached = known.connect(PEER, ready(Ok(vec![socket_addr(1), socket_addr(2)])), refuse).await;
        assert_eq!(reached.unwrap(), socket_addr(2));
        assert_eq!(connect(&known, ready(unresolved())).await.unwrap(), socket_addr(2));
    }
}
