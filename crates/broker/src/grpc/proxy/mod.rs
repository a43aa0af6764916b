//! Proxies client calls for shards that have no replica on this node.
//!
//! Every node accepts every call. The first message of a call determines the shards that it may need: one if it names a
//! shard or a session, otherwise all shards of its namespace. If this node lacks one of them and another node has them
//! all, the whole call is forwarded to that node's peer port, where the same services run. If no node has them all, a call
//! that names a topic goes to a node with the shard of that topic or key. Otherwise this node handles the call.
//!
//! A proxied consumer is attached to the other node. A node with a replica of every group does not inspect calls at all.
//!
//! Each user's calls have a connection of their own, which the other node limits like a connection of that user.

mod body;
#[cfg(test)]
mod fuzz;
mod target;

use crate::auth::{CALLER_HEADER, Caller};
use crate::cluster::peer_pool::PeerPool;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use crate::grpc::deferred_service::DeferredService;
use crate::grpc::not_from_client;
use crate::net::Admission;
use body::{ChargedBody, PeekableBody};
use parking_lot::Mutex;
use quorate_machine::{NodeRecord, System};
use quorate_types::{Reason, Refusal, simulation};
use quorate_wire::{ChannelOptions, Connect, Traffic, status_of};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use target::Target;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::{BoxFuture, Context, Poll, Service, http};
use tonic::server::NamedService;
use tonic::transport::Channel;

/// The header that tells the serving node the address of the client, because the call arrives on a connection of the proxy.
pub(super) const CLIENT_ADDRESS_HEADER: &str = "quorate-client-address";

/// The proxy keeps connections for up to this many users. At the limit it forgets them all, so that the idle ones close.
const USERS_MAX: usize = 256;

/// Finds and calls the node that can serve a call.
pub(crate) struct Proxy {
    gateway: Gateway,
    state: ClusterState,
    connect: Arc<dyn Connect>,
    /// The connections to other nodes, by user.
    pools: Mutex<BTreeMap<String, PeerPool>>,
    /// Whether this node has a serving replica of every group, so that it can serve every call.
    has_all_groups: AtomicBool,
}

impl Proxy {
    pub(crate) fn new(gateway: Gateway, state: ClusterState, connect: Arc<dyn Connect>) -> Self {
        Self { gateway, state, connect, pools: Mutex::default(), has_all_groups: AtomicBool::new(true) }
    }

    /// Returns the channel for the calls of `user` to the node at `address`.
    fn channel(&self, user: &str, address: &str) -> Result<Channel, Refusal> {
        let mut pools = self.pools.lock();
        if pools.len() >= USERS_MAX && !pools.contains_key(user) {
            pools.clear();
        }
        let new_pool = || PeerPool::with_options(Arc::clone(&self.connect), ChannelOptions::proxy());
        pools.entry(user.to_owned()).or_insert_with(new_pool).channel(address, Traffic::Bulk)
    }

    /// The node to which a call is forwarded. `None` if this node handles it.
    async fn remote_node(&self, target: Option<Target>) -> Option<NodeRecord> {
        let target = target?;

        // A node with all shards is best, because later requests of a stream may name other topics.
        if let Some(node) = self.gateway.node_with_replicas(&target.groups(&self.state)?) {
            return Some(node);
        }

        let group = Box::pin(target.group_of_topic(&self.gateway)).await?;
        self.gateway.node_with_replicas(&[group])
    }

    /// Keeps `has_all_groups` up to date with the placement of groups, until the node stops.
    pub(crate) async fn follow_placement(self: Arc<Self>) {
        let me = self.gateway.me().node;
        let has_all = move |system: &System| system.groups().iter().all(|placed| placed.nodes.contains(&me));
        let state = self.state.clone();
        state.follow(has_all, |has_all| self.has_all_groups.store(has_all, Ordering::Relaxed)).await;
    }
}

/// Wraps a service so that calls that need a replica on another node are forwarded to that node.
#[derive(Clone)]
pub(crate) struct Proxied<S> {
    inner: S,
    proxy: DeferredService<Arc<Proxy>>,
}

impl<S> Proxied<S> {
    /// Until `proxy` is set, all calls go to `inner`.
    pub(crate) fn new(inner: S, proxy: DeferredService<Arc<Proxy>>) -> Self {
        Self { inner, proxy }
    }
}

impl<S: NamedService> NamedService for Proxied<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Proxied<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Generated services are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let mut inner = self.inner.clone();
        let proxy = self.proxy.get().filter(|proxy| !proxy.has_all_groups.load(Ordering::Relaxed));
        let Some(proxy) = proxy.cloned() else { return Box::pin(inner.call(request)) };
        let Some(parse) = target::parser_for(request.uri().path()) else {
            return Box::pin(inner.call(request));
        };
        Box::pin(async move {
            let mut request = request.map(PeekableBody::new);
            let target = request.body_mut().first_message().await.and_then(|message| parse(&message));
            match proxy.remote_node(target).await {
                None => inner.call(request.map(Body::new)).await,
                Some(remote) => Ok(forward(&proxy, &remote, request.map(Body::new)).await),
            }
        })
    }
}

/// Forwards the request to another node and returns its response.
async fn forward(
    proxy: &Proxy,
    remote: &NodeRecord,
    mut request: http::Request<Body>,
) -> http::Response<Body> {
    simulation::reached("a call was passed on to a node with a replica");
    let unavailable = |why: String| {
        let text =
            format!("cannot forward the call to node {}, which has the shard: {why}; try again", remote.node);
        status_of(&Refusal::new(Reason::Unavailable, text)).into_http()
    };
    if proxy.gateway.is_draining() {
        return unavailable("this node is draining".to_owned());
    }
    let Some(admission) = request.extensions().get::<Arc<Admission>>().cloned() else {
        return not_from_client().into_http();
    };
    let mut channel = match proxy.channel(admission.owner(), &remote.peer_address) {
        Ok(channel) => channel,
        Err(refusal) => return unavailable(refusal.to_string()),
    };
    if let Err(error) = poll_fn(|cx| GrpcService::<Body>::poll_ready(&mut channel, cx)).await {
        return unavailable(error.to_string());
    }
    // The authentication layer has removed the header if the client sent one.
    if let Some(caller) = request.extensions().get::<Caller>().and_then(Caller::to_header) {
        request.headers_mut().insert(CALLER_HEADER, caller);
    }
    if let Ok(address) = http::HeaderValue::try_from(admission.details().origin.remote.to_string()) {
        request.headers_mut().insert(CLIENT_ADDRESS_HEADER, address);
    }

    match GrpcService::<Body>::call(&mut channel, request).await {
        Ok(answer) => answer.map(|body| Body::new(ChargedBody { body, window: admission.charge(0) })),
        Err(error) => unavailable(error.to_string()),
    }
}
