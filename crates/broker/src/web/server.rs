//! The life cycle of a connection to the dashboard port: its requests, its time limits and its memory.

use super::connection::WebConnection;
use super::host::{UNKNOWN_HOST, is_known_host};
use crate::api::Broker;
use crate::config::ports::Protocol;
use crate::net::{Admission, Chunk, Client, Server};
use axum::Router;
use axum::body::Body;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_auth::AccessControl;
use quorate_wire::{Connection, InProcess, ServerTls};
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

/// Maximum size of a request's head. Browsers also send the cookies of all other sites on the same host, whatever their port.
const HEAD_BYTES_MAX: usize = 32 << 10;

/// How long the node waits for the head of the next request. This also closes idle connections.
pub(super) const HEAD_TIMEOUT: Duration = Duration::from_secs(60);

/// After this time an anonymous connection accepts no new request. Loading the sign-in page takes far less.
pub(super) const ANONYMOUS_KEEP_ALIVE: Duration = Duration::from_secs(30);

/// How long the last request of an anonymous connection may take. A login waits up to 5 s for its password check.
pub(super) const LAST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the ports for browsers and for HTTP tools.
pub struct WebServer {
    /// Returns the node's gRPC services, called as a client.
    pub(super) services: Box<dyn Fn(Client) -> InProcess + Send + Sync>,
    /// `None` if authentication is off.
    pub(super) access: Option<AccessControl>,
    pub(super) router: Shared<oneshot::Receiver<Router>>,
    pub(super) advertised_hosts: Vec<String>,
    pub(super) stop: CancellationToken,
}

impl Server for WebServer {
    fn protocol(&self) -> Protocol {
        Protocol::WEB
    }

    fn tls(&self, settings: &ServerTls) -> ServerTls {
        settings.for_http1()
    }

    fn serve(self: Arc<Self>, connection: Connection, admission: Arc<Admission>) -> BoxFuture<'static, ()> {
        self.serve_until_stopped(connection, admission, None)
    }

    fn take_over(
        self: Arc<Self>,
        connection: Connection,
        client: Client,
        _state: Bytes,
    ) -> BoxFuture<'static, ()> {
        self.serve_until_stopped(connection, Arc::clone(&client.admission), Some(client))
    }
}

impl WebServer {
    /// Creates a server whose connections wait for `router`. `services` implements [`WebConnection::services`].
    pub fn new(
        broker: &Broker,
        router: oneshot::Receiver<Router>,
        services: Box<dyn Fn(Client) -> InProcess + Send + Sync>,
    ) -> Arc<Self> {
        Arc::new(Self {
            services,
            access: broker.access_control().cloned(),
            router: router.shared(),
            advertised_hosts: broker.config().advertised_hosts(),
            stop: broker.stopping(),
        })
    }

    fn serve_until_stopped(
        self: Arc<Self>,
        connection: Connection,
        admission: Arc<Admission>,
        relayed: Option<Client>,
    ) -> BoxFuture<'static, ()> {
        let stop = self.stop.clone();
        let serving = async move {
            let Ok(router) = self.router.clone().await else { return };
            let remote = connection.info().remote;

            let serve = Box::pin(self.serve_connection(connection, router, Arc::clone(&admission), relayed));
            if let Err(error) = admission.run_in_turns(serve).await {
                tracing::debug!(%remote, %error, "a web connection failed");
            }
        };

        // A stop closes the connection at once, because an event stream never ends.
        Box::pin(stop.run_until_cancelled_owned(serving).map(drop))
    }

    async fn serve_connection(
        self: Arc<Self>,
        connection: Connection,
        router: Router,
        admission: Arc<Admission>,
        relayed: Option<Client>,
    ) -> hyper::Result<()> {
        let web =
            WebConnection::new(Arc::clone(&self), connection.info().clone(), Arc::clone(&admission), relayed);
        let responder = Responder { server: self, router, web, admission: Arc::clone(&admission) };
        let http = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            // Otherwise hyper may copy a response, and the copy would not count against the memory limit.
            .writev(true)
            .serve_connection(
                TokioIo::new(connection),
                service_fn(move |request| responder.clone().respond(request)),
            );
        let mut http = pin!(http);
        tokio::select! {
            biased;
            result = &mut http => return result,
            () = sleep(ANONYMOUS_KEEP_ALIVE) => {}
        }
        if !admission.is_established() {
            http.as_mut().graceful_shutdown();
            match timeout(LAST_REQUEST_TIMEOUT, &mut http).await {
                Ok(result) => return result,
                Err(_) if !admission.is_established() => return Ok(()),
                // The last request came from a user, and its response may be an event stream.
                Err(_) => {}
            }
        }
        http.await
    }
}

/// The handles that the requests of one connection need.
#[derive(Clone)]
struct Responder {
    server: Arc<WebServer>,
    router: Router,
    web: WebConnection,
    admission: Arc<Admission>,
}

impl Responder {
    async fn respond(self, mut request: Request<Incoming>) -> Result<Response<ChargedBody>, Infallible> {
        let Self { server, router, web, admission } = self;
        admission.note_request();
        // Over TLS, the browser has already checked the host against the node's certificate. With authentication, a page under
        // another host name gets neither the session cookie nor remembered credentials.
        let is_protected = web.is_tls() || web.is_relayed() || server.access.is_some();
        let mut response = if is_protected || is_known_host(request.headers(), &server.advertised_hosts) {
            request.extensions_mut().insert(web.clone());
            router.oneshot(request).await?
        } else {
            (StatusCode::MISDIRECTED_REQUEST, UNKNOWN_HOST).into_response()
        };
        if web.must_reconnect() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response.map(|body| ChargedBody { body, admission }))
    }
}

/// The body of a response. Each chunk counts against the memory limit until it is written to the socket.
struct ChargedBody {
    body: Body,
    admission: Arc<Admission>,
}

impl http_body::Body for ChargedBody {
    type Data = Chunk;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, axum::Error>>> {
        let Self { body, admission } = &mut *self;
        Pin::new(body).poll_frame(cx).map_ok(|frame| frame.map_data(|bytes| Chunk::new(bytes, admission)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
