//! The nodes that a client knows, and failover between them.
//!
//! Every failure of a call or a stream is described by a [`Refusal`], even a timeout or a lost connection. Its reason
//! decides whether the client tries the next node.

use crate::channel::Channel;
use crate::error::{CallError, ConnectError};
use crate::login::Login;
use crate::options::ClientOptions;
use crate::transport::{RequestSecrets, connector, open_channel};
use futures::future::{BoxFuture, FutureExt, Shared, WeakShared};
use parking_lot::Mutex;
use quorate_types::{Backoff, Kind, Reason, Refusal};
use quorate_wire::{ChannelOptions, InProcess, is_certificate_error, refusal_of};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

/// The first delay before a retry is about one round trip to another node.
const DELAY_FIRST: Duration = Duration::from_millis(50);
/// An election takes a few seconds, and a longer delay would notice its end late.
const DELAY_MAX: Duration = Duration::from_secs(2);

/// Shown in error messages instead of an address if the node runs in this process.
const IN_PROCESS_NAME: &str = "this node";

/// A health check in progress. Resolves to `true` if the node is alive.
pub(crate) type HealthCheck = Shared<BoxFuture<'static, bool>>;

/// All nodes, with one shared connection to each that is in use.
pub(crate) struct Nodes {
    /// The addresses that the client was created with.
    pub(crate) addresses: Vec<String>,
    /// The connection to each of these addresses, in the same order.
    channels: Vec<Channel>,
    /// The health checks in flight. All streams to a silent node share one check.
    health_checks: Mutex<BTreeMap<String, WeakShared<BoxFuture<'static, bool>>>>,
    options: ClientOptions,
    /// The task that renews tokens. Dropping the set ends it.
    _renewal: JoinSet<()>,
}

/// The node that one call or stream is using. It stays with that node until the node fails.
pub(crate) struct Route {
    nodes: Arc<Nodes>,
    /// Index of the current node in the configured addresses.
    index: usize,
    pub(crate) backoff: Backoff,
    /// The last rejection of a certificate, and its time.
    certificate_error: Option<(Instant, Refusal)>,
}

/// Describes a failure after which another node should be tried.
pub(crate) fn unavailable(message: impl Into<String>) -> Refusal {
    Refusal::new(Reason::Unavailable, message)
}

/// Whether the cluster refused the request, so that a retry would fail too.
pub(crate) fn is_final(failure: &Refusal) -> bool {
    failure.reason.kind() == Kind::Refused
}

/// Waits up to `limit` for a node's answer. After that, fails as unavailable with the message `timed_out`.
pub(crate) async fn answer_within<T>(
    limit: Duration,
    answer: impl Future<Output = Result<T, Status>>,
    timed_out: &str,
) -> Result<T, Refusal> {
    timeout(limit, answer).await.map_err(|_| unavailable(timed_out))?.map_err(|status| refusal_of(&status))
}

impl Nodes {
    pub(crate) fn new(
        addresses: &[impl AsRef<str>],
        options: &ClientOptions,
        secrets: RequestSecrets,
    ) -> Result<Arc<Self>, ConnectError> {
        if addresses.is_empty() {
            return Err(ConnectError::NoNodes);
        }
        let addresses: Vec<String> = addresses.iter().map(|a| a.as_ref().to_owned()).collect();
        let login = Login::new(options);
        let channels = addresses.iter().map(|address| open_channel(address, options, secrets, login.clone()));
        let channels: Vec<Channel> = channels.collect::<Result<_, _>>()?;

        let mut renewal = JoinSet::new();
        if let Some(login) = login {
            renewal.spawn(login.keep_streams_renewed(channels.clone()));
        }

        Ok(Arc::new(Self {
            addresses,
            channels,
            health_checks: Mutex::default(),
            options: options.clone(),
            _renewal: renewal,
        }))
    }

    /// A single node that runs in this process.
    pub(crate) fn in_process(services: InProcess, options: ClientOptions) -> Arc<Self> {
        let (addresses, channels) = (vec![IN_PROCESS_NAME.to_owned()], vec![Channel::InProcess(services)]);
        Arc::new(Self {
            addresses,
            channels,
            health_checks: Mutex::default(),
            options,
            _renewal: JoinSet::new(),
        })
    }

    pub(crate) fn is_in_process(&self) -> bool {
        matches!(self.channels[..], [Channel::InProcess(_)])
    }

    /// Creates a route that starts at a random node, so that clients spread evenly over the nodes.
    pub(crate) fn route(self: &Arc<Self>) -> Route {
        let count = self.addresses.len() as u64;
        let index = usize::try_from(self.options.entropy.next_u64() % count).unwrap_or(0);
        let backoff = Backoff::new(DELAY_FIRST, DELAY_MAX).with_jitter(Arc::clone(&self.options.entropy));
        Route { nodes: Arc::clone(self), index, backoff, certificate_error: None }
    }

    /// Checks over a new connection whether a node responds within `check_timeout`. A node that accepts the connection
    /// and closes it is at its connection limit, and counts as alive.
    pub(crate) fn check_health(&self, address: &str, check_timeout: Duration) -> HealthCheck {
        // A node in this process cannot be stopped while this code runs.
        if self.is_in_process() {
            return std::future::ready(true).boxed().shared();
        }
        let mut checks = self.health_checks.lock();
        if let Some(check) = checks.get(address).and_then(WeakShared::upgrade).filter(|a| a.peek().is_none())
        {
            return check;
        }
        // Connecting must not time out before the check does. Otherwise `probe` would run, and a hung node would pass
        // it, because its kernel still accepts connections.
        let options = ChannelOptions { connect_timeout: 2 * check_timeout, ..self.options.channel.clone() };
        let (connector, node) = (connector(&self.options), address.to_owned());
        let channel = connector.channel(address, &options);
        let is_alive = async move {
            let Ok(channel) = channel else { return false };
            quorate_wire::ping(channel).await.is_ok() || connector.probe(&node).await.is_ok()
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
        (&self.nodes.addresses[self.index], self.nodes.channels[self.index].clone())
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

    /// Fails over and waits until the next attempt is due. Returns `TimedOut` at once if the wait would end `limit` or
    /// more after `since`.
    pub(crate) async fn retry(
        &mut self,
        failure: Refusal,
        since: Instant,
        limit: Duration,
    ) -> Result<(), CallError> {
        let failure = self.most_useful(failure, since);

        let delay = self.back_off();
        if since.elapsed() + delay >= limit {
            return Err(CallError::TimedOut { after: limit, nodes: self.nodes.names(), last: failure });
        }
        sleep(delay).await;
        Ok(())
    }

    /// The failure to report for the attempts since `since`. A node that is down must not hide that another rejects a certificate.
    fn most_useful(&mut self, failure: Refusal, since: Instant) -> Refusal {
        if is_certificate_error(&failure) {
            self.certificate_error = Some((Instant::now(), failure.clone()));
        }

        match &self.certificate_error {
            Some((at, error)) if *at >= since && failure.reason == Reason::Unavailable => error.clone(),
            _ => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn node_that_is_down_does_not_hide_a_certificate_error() {
        let nodes =
            Nodes::new(&["a:1", "b:2"], &ClientOptions::default(), RequestSecrets::WithoutPasswords).unwrap();
        let mut route = nodes.route();
        let started = Instant::now();
        let rejected = unavailable("a:1: invalid peer certificate: UnknownIssuer");

        route.retry(rejected.clone(), started, Duration::MAX).await.unwrap();
        let error =
            route.retry(unavailable("b:2: Connection refused"), started, Duration::ZERO).await.unwrap_err();

        assert_eq!(error.refusal(), &rejected);
    }

    #[tokio::test]
    async fn route_cycles_through_nodes_and_prefers_only_listed_ones() {
        let nodes =
            Nodes::new(&["a:1", "b:2", "c:3"], &ClientOptions::default(), RequestSecrets::WithoutPasswords)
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
            Nodes::new(&none, &ClientOptions::default(), RequestSecrets::WithoutPasswords).err(),
            Some(ConnectError::NoNodes)
        );
        let bad =
            Nodes::new(&["localhost"], &ClientOptions::default(), RequestSecrets::WithoutPasswords).err();
        assert!(matches!(bad, Some(ConnectError::Address(_))));
    }
}
