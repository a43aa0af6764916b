//! The [`Client`] type, and the retry loop that all of its unary calls use.

use crate::changes::ChangeSession;
use crate::channel::Channel;
use crate::entropy::FixedFirstEntropy;
use crate::error::{CallError, ConnectError};
use crate::nodes::{Nodes, is_final, unavailable};
use crate::options::ClientOptions;
use crate::requester::Requester;
use crate::transport::RequestSecrets;
use bytes::Bytes;
use quorate_types::Refusal;
use quorate_wire::{InProcess, refusal_of};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::{Response, Status};

/// The lowest bandwidth that timeouts allow for: half a megabit per second.
const BYTES_PER_SECOND_MIN: usize = 64 << 10;

/// Extra time allowed for sending a request of `bytes` over a slow link.
pub(crate) fn sending_time(bytes: usize) -> Duration {
    Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64)
}

/// A handle to a cluster. Cheap to clone; all clones share their connections.
#[derive(Clone)]
pub struct Client {
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) options: Arc<ClientOptions>,
    /// The session that makes each change to a topic, queue or binding apply exactly once.
    pub(crate) changes: Arc<tokio::sync::Mutex<ChangeSession>>,
    /// Started by the first call of [`Client::request`] or [`Client::reply`].
    pub(crate) requester: Arc<OnceLock<Requester>>,
}

/// One attempt of a unary call: the future that a generated gRPC client returns.
pub(crate) trait Attempt<T>: Future<Output = Result<Response<T>, Status>> {}

impl<T, A: Future<Output = Result<Response<T>, Status>>> Attempt<T> for A {}

impl Client {
    /// Creates a client, and waits until one of the nodes responds.
    ///
    /// # Errors
    /// [`ConnectError`] as for [`Client::new`], if the call is refused, or if no node responds within the call timeout.
    pub async fn connect(nodes: &[impl AsRef<str>], options: ClientOptions) -> Result<Self, ConnectError> {
        let client = Self::new(nodes, options)?;
        client.status().await?;
        Ok(client)
    }

    /// Creates a client that connects on first use. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// [`ConnectError`] if an address is malformed, or if credentials would be sent to it in plain text.
    pub fn new(nodes: &[impl AsRef<str>], options: ClientOptions) -> Result<Self, ConnectError> {
        let nodes = Nodes::new(nodes, &options, RequestSecrets::WithoutPasswords)?;
        Ok(Self::from_nodes(nodes, Arc::new(options)))
    }

    /// Creates a client whose first call goes to the node at `index`, and fails over to the other nodes. Later calls and
    /// streams start at pseudo-random nodes.
    ///
    /// This is meant for load generators. It replaces [`ClientOptions::entropy`] with a generator whose seed is `index`, so
    /// clients with the same index also draw the same IDs.
    ///
    /// # Errors
    /// [`ConnectError`] as for [`Client::new`].
    pub fn starting_at(
        nodes: &[impl AsRef<str>],
        index: usize,
        options: ClientOptions,
    ) -> Result<Self, ConnectError> {
        let entropy = Arc::new(FixedFirstEntropy::new(index as u64));
        Self::new(nodes, ClientOptions { entropy, ..options })
    }

    /// Creates a client for a node that runs in this process. This opens no socket and spawns no task.
    ///
    /// `services` determines the user, so the options for credentials, TLS and connections have no effect. The client
    /// has no other node to fail over to: it retries on this node until the call timeout.
    #[must_use]
    pub fn in_process(services: InProcess, options: ClientOptions) -> Self {
        Self::from_nodes(Nodes::in_process(services, options.clone()), Arc::new(options))
    }

    /// Returns a client for another virtual host that shares this client's connections.
    #[must_use]
    pub fn vhost(&self, vhost: &str) -> Self {
        let options = ClientOptions { vhost: vhost.to_owned(), ..(*self.options).clone() };
        Self::from_nodes(Arc::clone(&self.nodes), Arc::new(options))
    }

    /// Checks whether this client may send a new password, so that the caller can fail before prompting for it.
    ///
    /// # Errors
    /// [`ConnectError::Insecure`] if the password would be sent to another machine in plain text.
    pub fn check_can_send_password(&self) -> Result<(), ConnectError> {
        if self.nodes.is_in_process() {
            return Ok(());
        }
        Nodes::new(&self.nodes.addresses, &self.options, RequestSecrets::WithPasswords).map(drop)
    }

    /// Returns a client for a request that contains `password`. The restrictions on sending credentials in plain
    /// text also apply to a new password.
    pub(crate) fn for_password(&self, password: Option<&str>) -> Result<Self, CallError> {
        if password.is_none() || self.options.credentials.is_some() || self.nodes.is_in_process() {
            return Ok(self.clone());
        }
        let nodes = Nodes::new(&self.nodes.addresses, &self.options, RequestSecrets::WithPasswords)
            .map_err(Refusal::invalid)?;
        Ok(Self::from_nodes(nodes, Arc::clone(&self.options)))
    }

    fn from_nodes(nodes: Arc<Nodes>, options: Arc<ClientOptions>) -> Self {
        Self { nodes, options, changes: Arc::default(), requester: Arc::default() }
    }

    /// Returns a client for the same virtual host that has its own session and its own queue for replies.
    pub(crate) fn with_own_session(&self) -> Self {
        Self::from_nodes(Arc::clone(&self.nodes), Arc::clone(&self.options))
    }

    /// Returns a clone whose attempt timeout and call timeout are both `duration`.
    pub(crate) fn with_timeout(&self, duration: Duration) -> Self {
        self.with_timeouts(duration, duration)
    }

    /// Returns a clone with other timeouts.
    pub(crate) fn with_timeouts(&self, attempt_timeout: Duration, call_timeout: Duration) -> Self {
        let options = ClientOptions { attempt_timeout, call_timeout, ..(*self.options).clone() };
        Self { options: Arc::new(options), ..self.clone() }
    }

    /// The name of this client's virtual host.
    pub fn vhost_name(&self) -> String {
        self.options.vhost.clone()
    }

    /// The virtual host and the name that identify a topic, queue or producer in a request.
    pub(crate) fn full_name(&self, name: &str) -> (String, String) {
        (self.vhost_name(), name.to_owned())
    }

    /// Returns 16 random bytes, for use as a globally unique ID.
    pub(crate) fn random_identity(&self) -> Bytes {
        let entropy = &self.options.entropy;
        let halves = [entropy.next_u64(), entropy.next_u64()];
        halves.map(u64::to_le_bytes).concat().into()
    }

    /// Tries one node after another until the call succeeds, is refused, or times out. `attempt` sends the request to
    /// one node. A large request gets more time.
    pub(crate) async fn call<Q: Clone + prost::Message, T, A: Attempt<T>>(
        &self,
        request: Q,
        attempt: impl Fn(Channel, Q) -> A,
    ) -> Result<T, CallError> {
        self.call_reporting_retry(request, attempt).await.0
    }

    /// Like [`Self::call`], but also returns whether the call was retried. If it was, an earlier attempt may have taken
    /// effect.
    pub(crate) async fn call_reporting_retry<Q: Clone + prost::Message, T, A: Attempt<T>>(
        &self,
        request: Q,
        attempt: impl Fn(Channel, Q) -> A,
    ) -> (Result<T, CallError>, bool) {
        let (started, mut route, mut retried) = (Instant::now(), self.nodes.route(), false);
        let send_time = sending_time(request.encoded_len());
        let limit = self.options.attempt_timeout + send_time;
        loop {
            let (address, channel) = route.current();
            let answer = timeout(limit, attempt(channel, request.clone())).await;
            let failure = match answer.map(|answer| answer.map_err(|status| refusal_of(&status))) {
                Ok(Ok(response)) => return (Ok(response.into_inner()), retried),
                Ok(Err(refusal)) if is_final(&refusal) => return (Err(refusal.into()), retried),
                Ok(Err(failure)) if self.nodes.is_in_process() => failure,
                Ok(Err(failure)) => Refusal::new(failure.reason, format!("{address}: {}", failure.message)),
                Err(_) => unavailable(format!("{address} did not answer within {limit:?}")),
            };
            retried = true;
            if let Err(error) = route.retry(failure, started, self.options.call_timeout + send_time).await {
                return (Err(error), retried);
            }
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("nodes", &self.nodes.names()).finish_non_exhaustive()
    }
}
