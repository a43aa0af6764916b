//! Calls of clients about namespaces that have no replica on this node (DESIGN §6.12).
//!
//! Every node takes every call. One that it cannot serve goes on to a node that can, as it came, over the peers' port, where the
//! same services are; that node is then the lease's node. Which one can is said by the first message of the call: it names the
//! namespace. Nodes that have a replica of everything look at no message.

mod body;
#[cfg(test)]
mod fuzz;
mod place;

use crate::auth::{Caller, PASSED};
use crate::cluster::peer_pool::PeerPool;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use crate::rpc::deferred_service::DeferredService;
use body::Peeked;
use quorate_machine::{NodeRecord, System};
use quorate_types::probe;
use quorate_types::{Reason, Refusal};
use quorate_wire::status_of;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::{BoxFuture, Context, Poll, Service, http};
use tonic::server::NamedService;

/// Finds and calls the node that can serve a call.
pub(crate) struct Proxy {
    gateway: Gateway,
    state: ClusterState,
    /// Separate from the connections that heartbeats use, so that calls do not delay these.
    connections: PeerPool,
    /// Whether this node has a serving replica of every group, so that it can serve every call.
    has_all_groups: AtomicBool,
}

impl Proxy {
    pub(crate) fn new(gateway: Gateway, state: ClusterState, connections: PeerPool) -> Self {
        Self { gateway, state, connections, has_all_groups: AtomicBool::new(true) }
    }

    /// Follows the placement of groups, until the node stops.
    pub(crate) async fn follow_placement(self: Arc<Self>) {
        let me = self.gateway.me().node;
        let has_all = move |system: &System| system.groups().iter().all(|placed| placed.nodes.contains(&me));
        let state = self.state.clone();
        state.follow(has_all, |has_all| self.has_all_groups.store(has_all, Ordering::Relaxed)).await;
    }
}

/// A service of this node, or of another node that has the replica that a call needs.
#[derive(Clone)]
pub(crate) struct Proxied<S> {
    inner: S,
    proxy: DeferredService<Arc<Proxy>>,
}

impl<S> Proxied<S> {
    /// Until `proxy` is set, this node serves all calls.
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
        match self.proxy.get().filter(|proxy| !proxy.has_all_groups.load(Ordering::Relaxed)) {
            None => Box::pin(inner.call(request)),
            Some(proxy) => {
                let proxy = Arc::clone(proxy);
                Box::pin(async move {
                    let (request, there) = direct(&proxy, request).await;
                    match there {
                        None => inner.call(request).await,
                        Some(there) => Ok(pass(&proxy, &there, request).await),
                    }
                })
            }
        }
    }
}

/// The call again, and the node that is to serve it; `None`: this one.
async fn direct(proxy: &Proxy, request: http::Request<Body>) -> (http::Request<Body>, Option<NodeRecord>) {
    let Some(named) = place::named_by(request.uri().path()) else { return (request, None) };
    let (head, body) = request.into_parts();
    let mut body = Peeked::new(body);
    let place = body.first_message().await.and_then(|message| named(&message));
    let there = place.and_then(|place| proxy.gateway.nearest(&place.groups(&proxy.state)?));
    (http::Request::from_parts(head, Body::new(body)), there)
}

/// Has another node answer.
async fn pass(proxy: &Proxy, there: &NodeRecord, mut request: http::Request<Body>) -> http::Response<Body> {
    probe::sometimes("a call was passed on to a node with a replica");
    let unavailable = |why: String| {
        let text =
            format!("node {} has what this is about and does not answer: {why}; try again", there.node);
        status_of(&Refusal::new(Reason::Unavailable, text)).into_http()
    };
    if proxy.gateway.is_draining() {
        return unavailable("this one takes no calls now".to_owned());
    }
    let mut channel = match proxy.connections.channel(&there.peer_address) {
        Ok(channel) => channel,
        Err(refusal) => return unavailable(refusal.to_string()),
    };
    if let Err(error) = poll_fn(|cx| GrpcService::<Body>::poll_ready(&mut channel, cx)).await {
        return unavailable(error.to_string());
    }
    // The authentication layer has removed the header if the client sent one.
    if let Some(caller) = request.extensions().get::<Caller>().and_then(Caller::passed_on) {
        request.headers_mut().insert(PASSED, caller);
    }
    match GrpcService::<Body>::call(&mut channel, request).await {
        Ok(answer) => answer,
        Err(error) => unavailable(error.to_string()),
    }
}
