//! A tower layer that identifies the caller before any service sees the call.

use super::access::AccessControl;
use super::caller::Caller;
use super::forwarded_identity::CALLER_HEADER;
use quorate_wire::status_of;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::{BoxFuture, Context, Poll, Service, http};
use tower::Layer;

/// Whether a method belongs to the health service. It is the only service of the client port that needs no credentials,
/// because probes and load balancers have none.
pub fn is_health_check(path: &str) -> bool {
    path.starts_with("/grpc.health.v1.Health/")
}

/// Puts a [`Caller`] into the extensions of each call. On the client port it refuses a call that fails authentication,
/// except for health checks.
#[derive(Clone)]
pub struct AuthLayer {
    /// `None` if authentication is off.
    access: Option<AccessControl>,
    is_peer_port: bool,
}

impl AuthLayer {
    /// Creates the layer for the client port, where each call carries its credentials.
    pub fn for_clients(access: Option<AccessControl>) -> Self {
        Self { access, is_peer_port: false }
    }

    /// Creates the layer for the peer port, where the calling node names the caller in the header [`CALLER_HEADER`].
    pub fn for_peers(access: Option<AccessControl>) -> Self {
        Self { access, is_peer_port: true }
    }
}

impl<S> Layer<S> for AuthLayer {
    type Service = Authenticated<S>;

    fn layer(&self, inner: S) -> Authenticated<S> {
        Authenticated { layer: self.clone(), inner }
    }
}

/// A service behind an [`AuthLayer`].
#[derive(Clone)]
pub struct Authenticated<S> {
    layer: AuthLayer,
    inner: S,
}

impl<S, B> Service<http::Request<B>> for Authenticated<S>
where
    S: Service<http::Request<B>, Response = http::Response<tonic::body::Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send,
    B: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<S::Response, S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        let caller_header = request.headers_mut().remove(CALLER_HEADER);
        let caller = match &self.layer.access {
            None => Caller::Unrestricted,
            Some(access) if self.layer.is_peer_port => {
                caller_header.map_or(Caller::Anonymous, |header| access.caller_from_header(header.as_bytes()))
            }
            Some(_) if is_health_check(request.uri().path()) => Caller::Anonymous,
            Some(access) => {
                // The service that was polled ready serves this call. Its clone serves the next one.
                let next_service = self.inner.clone();
                let mut ready_service = std::mem::replace(&mut self.inner, next_service);
                let access = access.clone();
                return Box::pin(async move {
                    let authenticated = access.authenticate_call(
                        request.uri().path(),
                        request.headers(),
                        request.extensions(),
                    );
                    let caller = match authenticated.await {
                        Ok(caller) => caller,
                        Err(refusal) => return Ok(status_of(&refusal).into_http()),
                    };
                    request.headers_mut().remove(AUTHORIZATION);
                    caller.allow_renewal(request.headers());
                    request.extensions_mut().insert(caller);
                    ready_service.call(request).await
                });
            }
        };
        caller.allow_renewal(request.headers());
        request.extensions_mut().insert(caller);
        Box::pin(self.inner.call(request))
    }
}
