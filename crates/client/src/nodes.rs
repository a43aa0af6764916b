//! The nodes that a client knows, and the choice among them.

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

/// Leader hints may name nodes that the caller did not list: at most so many are kept, so that a confused cluster cannot
/// fill the memory.
const HINTED_MAX: usize = 64;

/// Whether a node is there.
pub(crate) type Asked = Shared<BoxFuture<'static, bool>>;

/// All nodes, with one shared connection to each that is in use.
pub(crate) struct Nodes {
    addresses: Vec<String>,
    channels: Mutex<BTreeMap<String, Channel>>,
    /// The health checks in flight. All streams to a silent node share one check.
    asked: Mutex<BTreeMap<String, WeakShared<BoxFuture<'static, bool>>>>,
    transport: Transport,
    entropy: Arc<dyn Entropy>,
}

/// One user's place in the list: it stays with a node while that works.
pub(crate) struct Route {
    nodes: Arc<Nodes>,
    index: usize,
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
            asked: Mutex::default(),
            transport,
            entropy: Arc::clone(&options.entropy),
        }))
    }

    /// A place to begin, at random, so that many clients spread over the nodes.
    pub(crate) fn route(self: &Arc<Self>) -> Route {
        let count = self.addresses.len() as u64;
        let index = usize::try_from(self.entropy.next_u64() % count).unwrap_or(0);
        Route { nodes: Arc::clone(self), index, hinted: None }
    }

    /// Whether a node says within `patience`, over a new connection, that it is there. One that takes the connection and hangs up has as
    /// many as it may, and is there all the same.
    pub(crate) fn ask(&self, address: &str, patience: Duration) -> Asked {
        let mut all = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(asked) = all.get(address).and_then(WeakShared::upgrade).filter(|a| a.peek().is_none()) {
            return asked;
        }
        // Of a node that hangs nothing is heard: it must not look like one that refuses.
        let options = ChannelOptions { connect_timeout: 2 * patience, ..self.transport.options.clone() };
        let channel = self.transport.connect.channel(address, &options);
        let (connect, node) = (Arc::clone(&self.transport.connect), address.to_owned());
        let answers = async move {
            let Ok(channel) = channel else { return false };
            quorate_wire::ping(channel).await.is_ok() || connect.probe(&node).await.is_ok()
        };
        let asked = async move { timeout(patience, answers).await.unwrap_or(false) }.boxed().shared();
        all.extend(asked.downgrade().map(|weak| (address.to_owned(), weak)));
        asked
    }

    /// The addresses that the client was created with.
    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// For messages: all that were listed.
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

    /// On to this node, if it was listed: one that was not may be out of reach from here.
    pub(crate) fn prefer(&mut self, address: &str) {
        if let Some(index) = self.nodes.addresses.iter().position(|a| a == address) {
            self.index = index;
            self.hinted = None;
        }
    }

    /// The one in use failed: on to the one that `leader` names, or to the next of the list.
    pub(crate) fn move_on(&mut self, leader: Option<&str>) {
        let was_hinted = self.hinted.take();
        if let Some(leader) = leader.filter(|l| !l.is_empty() && was_hinted.as_deref() != Some(l)) {
            if let Some(index) = self.nodes.addresses.iter().position(|a| a == leader)
                && index != self.index
            {
                self.index = index;
                return;
            }
            if self.adopt(leader) {
                self.hinted = Some(leader.to_owned());
                return;
            }
        }
        self.index = (self.index + 1) % self.nodes.addresses.len();
    }

    fn adopt(&self, address: &str) -> bool {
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
    async fn a_route_goes_round_and_follows_a_hint_once() {
        let nodes = Nodes::new(&["a:1", "b:2", "c:3"], &ClientOptions::default(), Requests::WithoutPasswords)
            .unwrap();
        let mut route = Route { nodes, index: 0, hinted: None };
        let at = |route: &Route| route.current().unwrap().0.to_owned();
        route.move_on(None);
        assert_eq!(at(&route), "b:2");
        route.move_on(Some("a:1"));
        assert_eq!(at(&route), "a:1");
        route.move_on(Some("new:9"));
        assert_eq!(at(&route), "new:9");
        route.move_on(Some("new:9"));
        assert_eq!(at(&route), "b:2", "a hint that failed is not followed again at once");
        route.move_on(Some("not an address"));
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
            route.move_on(Some("192.0.2.1:1"));
            assert_eq!(route.current().unwrap().0, expected);
        }
    }

    #[tokio::test]
    async fn a_list_with_no_or_bad_addresses_is_refused() {
        let none: [&str; 0] = [];
        assert_eq!(
            Nodes::new(&none, &ClientOptions::default(), Requests::WithoutPasswords).err(),
            Some(ConnectError::NoNodes)
        );
        let bad = Nodes::new(&["localhost"], &ClientOptions::default(), Requests::WithoutPasswords).err();
        assert!(matches!(bad, Some(ConnectError::Address(_))));
    }
}
