//! The nodes that a client knows, and failover between them.

use crate::backoff::Backoff;
use crate::channel::Channel;
use crate::error::{CallError, ConnectError};
use crate::options::ClientOptions;
use crate::transport::{Requests, Transport};
use futures::future::{BoxFuture, FutureExt, Shared, WeakShared};
use parking_lot::Mutex;
use quorate_types::{Entropy, Kind, Reason, Refusal};
use quorate_wire::{ChannelOptions, InProcess, refusal_of};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

/// Stands for the address of a node in this process, in error messages.
const IN_PROCESS_NAME: &str = "this node";

/// A health check in progress. Resolves to `true` if the node is alive.
pub(crate) type HealthCheck = Shared<BoxFuture<'static, bool>>;

/// All nodes, with one shared connection to each that is in use.
pub(crate) struct Nodes {
    /// The addresses that the client was created with.
    pub(crate) addresses: Vec<String>,
    /// The connection to each of these addresses.
    channels: BTreeMap<String, Channel>,
    /// The health checks in flight. All streams to a silent node share one check.
    health_checks: Mutex<BTreeMap<String, WeakShared<BoxFuture<'static, bool>>>>,
    /// `None` if the only node runs in this process.
    transport: Option<Transport>,
    entropy: Arc<dyn Entropy>,
}

/// The node that one call or stream is using. It stays with that node until the node fails.
pub(crate) struct Route {
    nodes: Arc<Nodes>,
    /// Index of the current node in the configured addresses.
    index: usize,
    pub(crate) backoff: Backoff,
}

/// Why a call or a stream to one node failed.
pub(crate) struct Failure {
    pub(crate) refusal: Refusal,
}

impl Failure {
    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self { refusal: Refusal::new(Reason::Unavailable, message) }
    }

    /// Whether the cluster refused the request, so that a retry would fail too.
    pub(crate) fn is_refused(&self) -> bool {
        self.refusal.reason.kind() == Kind::Refused
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self { refusal: refusal_of(&status) }
    }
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
        let (transport, entropy) = (Some(transport), Arc::clone(&options.entropy));
        Ok(Arc::new(Self { addresses, channels, health_checks: Mutex::default(), transport, entropy }))
    }

    /// A single node that runs in this process.
    pub(crate) fn in_process(services: InProcess, options: &ClientOptions) -> Arc<Self> {
        Arc::new(Self {
            addresses: vec![IN_PROCESS_NAME.to_owned()],
            channels: BTreeMap::from([(IN_PROCESS_NAME.to_owned(), Channel::InProcess(services))]),
            health_checks: Mutex::default(),
            transport: None,
            entropy: Arc::clone(&options.entropy),
        })
    }

    pub(crate) fn is_in_process(&self) -> bool {
        self.transport.is_none()
    }

    /// Creates a route that starts at a random node, so that clients spread evenly over the nodes.
    pub(crate) fn route(self: &Arc<Self>) -> Route {
        let count = self.addresses.len() as u64;
        let index = usize::try_from(self.entropy.next_u64() % count).unwrap_or(0);
        let backoff = Backoff::new(Arc::clone(&self.entropy));
        Route { nodes: Arc::clone(self), index, backoff }
    }

    /// Checks over a new connection whether a node responds within `check_timeout`. A node that accepts the connection
    /// and closes it is at its connection limit, and counts as alive.
    pub(crate) fn check_health(&self, address: &str, check_timeout: Duration) -> HealthCheck {
        // A node in this process runs whenever this code does.
        let Some(transport) = &self.transport else { return std::future::ready(true).boxed().shared() };
        let mut checks = self.health_checks.lock();
        if let Some(check) = checks.get(address).and_then(WeakShared::upgrade).filter(|a| a.peek().is_none())
        {
            return check;
        }
        // A hung node must fail by the check's timeout. An earlier connect error would make it look like a node that
        // refuses connections.
        let options = ChannelOptions { connect_timeout: 2 * check_timeout, ..transport.options.clone() };
        let channel = transport.connect.channel(address, &options);
        let (connect, node) = (Arc::clone(&transport.connect), address.to_owned());
        let is_alive = async move {
            let Ok(channel) = channel else { return false };
            quorate_wire::ping(channel).await.is_ok() || connect.probe(&node).await.is_ok()
        };
        let check = async move { timeout(check_timeout, is_alive).await.unwrap_or(false) }.boxed().shared();
        checks.extend(check.downgrade().map(|weak| (address.to_owned(), weak)));
        check
    }

    /// The configured addresses as one string, for error messages.
    pub(crate) fn names(&self) -> String {
        self.addresses.join(", ")
    }
}

impl Route {
    /// The node in use and the connection to it.
    pub(crate) fn current(&self) -> (&str, Channel) {
        let address = &self.nodes.addresses[self.index];
        (address, self.nodes.channels[address].clone())
    }

    /// Switches to `address` if it is a configured node. Other addresses may be unreachable from this client.
    pub(crate) fn prefer(&mut self, address: &str) {
        if let Some(index) = self.nodes.addresses.iter().position(|a| a == address) {
            self.index = index;
        }
    }

    /// Fails over to the next node, and returns how long to wait before the next attempt.
    pub(crate) fn back_off(&mut self) -> Duration {
        self.index = (self.index + 1) % self.nodes.addresses.len();
        self.backoff.next_delay()
    }

    /// Fails over and waits for the next attempt, unless that would be later than `limit` after `since`.
    pub(crate) async fn retry(
        &mut self,
        failure: Failure,
        since: Instant,
        limit: Duration,
    ) -> Result<(), CallError> {
        let delay = self.back_off();
        if since.elapsed() + delay >= limit {
            let (nodes, last) = (self.nodes.names(), failure.refusal);
            return Err(CallError::TimedOut { after: limit, nodes, last });
        }
        sleep(delay).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn route_cycles_through_nodes_and_prefers_only_listed_ones() {
        let nodes = Nodes::new(&["a:1", "b:2", "c:3"], &ClientOptions::default(), Requests::WithoutPasswords)
            .unwrap();
        let mut route = Route { index: 0, ..nodes.route() };
        let at = |route: &Route| route.current().0.to_owned();
        for expected in ["b:2", "c:3", "a:1"] {
            route.back_off();
            assert_eq!(at(&route), expected);
        }
        route.prefer("b:2");
        route.prefer("not listed:1");
        assert_eq!(at(&route), "b:2");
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
