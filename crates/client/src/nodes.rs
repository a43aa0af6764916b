//! The nodes that a client knows, and failover between them.
//!
//! An error can contain a *leader hint*: the address of the node to try next.

use crate::channel::Channel;
use crate::error::ConnectError;
use crate::options::ClientOptions;
use crate::transport::{Requests, Transport};
use futures::future::{BoxFuture, FutureExt, Shared, WeakShared};
use quorate_types::Entropy;
use quorate_wire::ChannelOptions;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::timeout;

/// Maximum number of unlisted nodes to remember from leader hints, so that a misbehaving cluster cannot exhaust memory.
const HINTED_MAX: usize = 64;

/// A health check in progress. Resolves to `true` if the node is alive.
pub(crate) type HealthCheck = Shared<BoxFuture<'static, bool>>;

/// All nodes, with one shared connection to each that is in use.
pub(crate) struct Nodes {
    addresses: Vec<String>,
    channels: Mutex<BTreeMap<String, Channel>>,
    /// The health checks in flight. All streams to a silent node share one check.
    health_checks: Mutex<BTreeMap<String, WeakShared<BoxFuture<'static, bool>>>>,
    transport: Transport,
    entropy: Arc<dyn Entropy>,
}

/// The node that one call or stream is using. It stays with that node until the node fails.
pub(crate) struct Route {
    nodes: Arc<Nodes>,
    /// Index of the current node in the configured addresses.
    index: usize,
    /// An unlisted node from a leader hint. If set, it is used instead of `index`.
    hinted: Option<String>,
}

impl Nodes {
    pub(crate) fn new(
        addresses: &[impl AsRef<str>],
        options: &ClientOptions,
        requests: Requests,
    ) -> Result<Arc<Self>, ConnectError> {
        if addresses.is_empty() {
            return Err(ConnectError::NoNodes);
        }
        let addresses: Vec<String> = addresses.iter().map(|a| a.as_ref().to_owned()).collect();
        let transport = Transport::new(options, requests);
        let mut channels = BTreeMap::new();
        for address in &addresses {
            channels.insert(address.clone(), transport.channel(address)?);
        }
        Ok(Arc::new(Self {
            addresses,
            channels: Mutex::new(channels),
            health_checks: Mutex::default(),
            transport,
            entropy: Arc::clone(&options.entropy),
        }))
    }

    /// Creates a route that starts at a random node, so that clients spread evenly over the nodes.
    pub(crate) fn route(self: &Arc<Self>) -> Route {
        let count = self.addresses.len() as u64;
        let index = usize::try_from(self.entropy.next_u64() % count).unwrap_or(0);
        Route { nodes: Arc::clone(self), index, hinted: None }
    }

    /// Checks over a new connection whether a node responds within `check_timeout`. A node that accepts the connection
    /// and closes it is at its connection limit, and counts as alive.
    pub(crate) fn check_health(&self, address: &str, check_timeout: Duration) -> HealthCheck {
        let mut checks = self.health_checks.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(check) = checks.get(address).and_then(WeakShared::upgrade).filter(|a| a.peek().is_none())
        {
            return check;
        }
        // A hung node must fail by the check's timeout. An earlier connect error would make it look like a node that
        // refuses connections.
        let options = ChannelOptions { connect_timeout: 2 * check_timeout, ..self.transport.options.clone() };
        let channel = self.transport.connect.channel(address, &options);
        let (connect, node) = (Arc::clone(&self.transport.connect), address.to_owned());
        let is_alive = async move {
            let Ok(channel) = channel else { return false };
            quorate_wire::ping(channel).await.is_ok() || connect.probe(&node).await.is_ok()
        };
        let check = async move { timeout(check_timeout, is_alive).await.unwrap_or(false) }.boxed().shared();
        checks.extend(check.downgrade().map(|weak| (address.to_owned(), weak)));
        check
    }

    /// The addresses that the client was created with.
    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// The configured addresses as one string, for error messages.
    pub(crate) fn names(&self) -> String {
        self.addresses.join(", ")
    }

    fn channels(&self) -> MutexGuard<'_, BTreeMap<String, Channel>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Route {
    /// The node in use and the connection to it.
    pub(crate) fn current(&self) -> Option<(&str, Channel)> {
        let address =
            self.hinted.as_deref().or_else(|| self.nodes.addresses.get(self.index).map(String::as_str))?;
        let channel = self.nodes.channels().get(address).cloned()?;
        Some((address, channel))
    }

    /// Switches to `address` if it is a configured node. Other addresses may be unreachable from this client.
    pub(crate) fn prefer(&mut self, address: &str) {
        if let Some(index) = self.nodes.addresses.iter().position(|a| a == address) {
            self.index = index;
            self.hinted = None;
        }
    }

    /// Leaves a failed node for the hinted `leader`, or otherwise for the next configured node.
    pub(crate) fn fail_over(&mut self, leader: Option<&str>) {
        let previous_hint = self.hinted.take();
        if let Some(leader) = leader.filter(|l| !l.is_empty() && previous_hint.as_deref() != Some(l)) {
            if let Some(index) = self.nodes.addresses.iter().position(|a| a == leader)
                && index != self.index
            {
                self.index = index;
                return;
            }
            if self.add_hinted_node(leader) {
                self.hinted = Some(leader.to_owned());
                return;
            }
        }
        self.index = (self.index + 1) % self.nodes.addresses.len();
    }

    /// Opens a channel to an unlisted node from a leader hint. Returns whether the hint can be followed.
    fn add_hinted_node(&self, address: &str) -> bool {
        let mut channels = self.nodes.channels();
        if self.nodes.addresses.iter().any(|a| a == address) {
            return false;
        }
        if channels.contains_key(address) {
            return true;
        }
        if channels.len() >= self.nodes.addresses.len() + HINTED_MAX {
            return false;
        }
        // A hint is ignored if it is malformed or would expose credentials. The listed nodes forward to the leader.
        let Ok(channel) = self.nodes.transport.channel(address) else { return false };
        channels.insert(address.to_owned(), channel);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn route_cycles_through_nodes_and_follows_a_hint_once() {
        let nodes = Nodes::new(&["a:1", "b:2", "c:3"], &ClientOptions::default(), Requests::WithoutPasswords)
            .unwrap();
        let mut route = Route { nodes, index: 0, hinted: None };
        let at = |route: &Route| route.current().unwrap().0.to_owned();
        route.fail_over(None);
        assert_eq!(at(&route), "b:2");
        route.fail_over(Some("a:1"));
        assert_eq!(at(&route), "a:1");
        route.fail_over(Some("new:9"));
        assert_eq!(at(&route), "new:9");
        route.fail_over(Some("new:9"));
        assert_eq!(at(&route), "b:2", "a hint that just failed must not be followed again");
        route.fail_over(Some("not an address"));
        assert_eq!(at(&route), "c:3");
        route.prefer("b:2");
        route.prefer("not listed:1");
        assert_eq!(at(&route), "b:2");
    }

    #[tokio::test]
    async fn hint_that_would_expose_credentials_is_not_followed() {
        let credentials = crate::Credentials::token("a.b.c").ok();
        for (insecure, expected) in [(false, "127.0.0.1:1"), (true, "192.0.2.1:1")] {
            let options = ClientOptions { credentials: credentials.clone(), insecure, ..Default::default() };
            let mut route =
                Nodes::new(&["127.0.0.1:1"], &options, Requests::WithoutPasswords).unwrap().route();
            route.fail_over(Some("192.0.2.1:1"));
            assert_eq!(route.current().unwrap().0, expected);
        }
    }

    #[tokio::test]
    async fn empty_or_malformed_address_list_is_rejected() {
        let none: [&str; 0] = [];
        assert_eq!(
            Nodes::new(&none, &ClientOptions::default(), Requests::WithoutPasswords).err(),
            Some(ConnectError::NoNodes)
        );
        let bad = Nodes::new(&["localhost"], &ClientOptions::default(), Requests::WithoutPasswords).err();
        assert!(matches!(bad, Some(ConnectError::Address(_))));
    }
}
