//! A placeholder that lets a gRPC service be routed before its implementation exists.
//!
//! A node binds its ports at startup, so that a port conflict is detected immediately and peers can ask for its
//! identity. It cannot create its services until it belongs to a cluster. Until then, calls are refused with
//! `NOT_READY`.

use quorate_types::{Reason, Refusal};
use quorate_wire::status_of;
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use tonic::codegen::{BoxFuture, Context, Poll, Service, http};
use tonic::server::NamedService;

/// A gRPC service whose implementation is set later. It refuses all calls until then. Clones share the implementation.
pub(crate) struct DeferredService<S>(Arc<OnceLock<S>>);

impl<S> DeferredService<S> {
    /// Sets the implementation. Later calls of this method have no effect.
    pub(crate) fn set(&self, service: S) {
        // A node sets each service only once.
        drop(self.0.set(service));
    }

    /// The implementation, if it has been set.
    pub(crate) fn get(&self) -> Option<&S> {
        self.0.get()
    }
}

impl<S> Default for DeferredService<S> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<S> Clone for DeferredService<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: NamedService> NamedService for DeferredService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, B> Service<http::Request<B>> for DeferredService<S>
where
    S: Service<http::Request<B>, Response = http::Response<tonic::body::Body>, Error = Infallible> + Clone,
    S::Future: Send + 'static,
{
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Generated services are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        match self.0.get() {
            Some(service) => Box::pin(service.clone().call(request)),
            None => {
                let text = "the node does not belong to a cluster yet: try again, or use another node";
                let status = status_of(&Refusal::new(Reason::NotReady, text));
                Box::pin(async move { Ok(status.into_http()) })
            }
        }
    }
}
