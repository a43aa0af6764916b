//! The life cycle of a client connection: identifying the client, accepting calls, keepalive and closing.
//!
//! The first call with valid credentials establishes a connection. With authentication off, any call except a
//! health check does so.

use super::call;
use super::gate::Gate;
use crate::call::refuse;
use crate::proxy::CLIENT_ADDRESS_HEADER;
use futures::FutureExt;
use futures::future::BoxFuture;
use h2::server::SendResponse;
use h2::{Ping, PingPong, RecvStream};
use quorate_broker::{
    AccessControl, Admission, AuthLayer, Authenticated, CALLER_HEADER, Caller, Chunk, Client, LastLogin,
    Protocol, Server, is_health_check, spawn_for_client,
};
use quorate_types::{Reason, Refusal};
use quorate_wire::{
    CLIENT_NAME_KEY, CONCURRENT_STREAMS_MAX, CONNECTION_WINDOW_BYTES, Connection, ConnectionInfo, InProcess,
    KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, PEER_STREAMS_MAX, STREAM_WINDOW_BYTES,
};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tonic::codegen::http::Request;
use tower::Layer;

/// Maximum size of an HTTP/2 frame. With frames of 64 KiB, publishing large messages was 12 % slower.
const FRAME_BYTES_MAX: u32 = 1 << 20;
/// Maximum decoded size of a request's headers: the longest token, and 4 KiB for other metadata.
const HEADER_BYTES_MAX: u32 = 20 << 10;
/// Maximum number of headers, except in calls that another node passes on. Each takes about 100 bytes of memory, even
/// if it was compressed to one byte. gRPC itself needs fewer than ten.
const HEADERS_MAX: usize = 64;

/// After this many calls an anonymous client is asked to reconnect, before it uses up the bytes that the [`Gate`]
/// allows it to send.
const ANONYMOUS_CALLS_MAX: usize = 8;
/// Maximum number of concurrent calls on an anonymous connection: one `Watch` and one `Check` of the health service.
const ANONYMOUS_OPEN_CALLS_MAX: usize = 2;
/// How long an anonymous client has to read its last responses.
const LINGER: Duration = Duration::from_secs(1);

/// Serves client connections. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClientServer {
    services: Authenticated<InProcess>,
    /// `None` if authentication is off.
    access: Option<AccessControl>,
    /// The connections come from nodes that pass on their clients' calls. The caller is then named in a header.
    is_for_proxies: bool,
    stop: CancellationToken,
}

impl ClientServer {
    /// When `stop` is cancelled, connections accept no new calls and close after their last one.
    pub(crate) fn new(services: InProcess, access: Option<AccessControl>, stop: CancellationToken) -> Self {
        let services = AuthLayer::for_clients(access.clone()).layer(services);
        Self { services, access, is_for_proxies: false, stop }
    }

    /// Like [`ClientServer::new`], for connections to the peer port on which another node passes on the calls of one user.
    pub(crate) fn for_proxies(
        services: InProcess,
        access: Option<AccessControl>,
        stop: CancellationToken,
    ) -> Self {
        let services = AuthLayer::for_peers(access.clone()).layer(services);
        Self { services, access, is_for_proxies: true, stop }
    }

    /// Serves one connection until it closes.
    async fn run(self, connection: Connection, admission: Arc<Admission>) {
        let info = connection.info().clone();
        let (last_login, open_calls) = (LastLogin::default(), Arc::new(()));
        let client = ClientConnection { server: self, info, admission, last_login, open_calls };
        if let Err(error) = client.admission.run_in_turns(Box::pin(client.serve(connection))).await {
            tracing::debug!(remote = %client.info.remote, %error, "a client connection failed");
        }
    }
}

impl Server for ClientServer {
    fn protocol(&self) -> Protocol {
        Protocol::GRPC
    }

    fn serve(self: Arc<Self>, connection: Connection, admission: Arc<Admission>) -> BoxFuture<'static, ()> {
        Box::pin(Self::clone(&self).run(connection, admission))
    }
}

/// The state of one client connection.
struct ClientConnection {
    server: ClientServer,
    info: ConnectionInfo,
    admission: Arc<Admission>,
    last_login: LastLogin,
    /// Each running call holds a clone.
    open_calls: Arc<()>,
}

impl ClientConnection {
    async fn serve(&self, connection: Connection) -> Result<(), h2::Error> {
        let streams_max = if self.server.is_for_proxies { PEER_STREAMS_MAX } else { CONCURRENT_STREAMS_MAX };
        // Cancelled when an anonymous connection has used up its allowance.
        let exhausted = CancellationToken::new();
        let gate = Gate::new(connection, Arc::clone(&self.admission), exhausted.clone());
        let mut http2 = h2::server::Builder::new()
            .max_concurrent_streams(streams_max)
            .max_frame_size(FRAME_BYTES_MAX)
            .max_header_list_size(HEADER_BYTES_MAX)
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake::<_, Chunk>(gate)
            .await?;
        let mut unresponsive = pin!(keep_alive(http2.ping_pong(), &self.admission));
        // Completes when the client should send no new calls on this connection.
        let mut closing = pin!(self.server.stop.run_until_cancelled(exhausted.cancelled()).fuse());
        let mut lingered = pin!(self.lingered(&exhausted));
        let mut anonymous_calls = 0;
        loop {
            let (request, respond) = tokio::select! {
                biased;
                accepted = http2.accept() => match accepted {
                    Some(call) => call?,
                    None => return Ok(()),
                },
                _ = &mut closing => {
                    if exhausted.is_cancelled() && anonymous_calls == 0 {
                        self.log_oversized_login();
                    }
                    http2.graceful_shutdown();
                    continue;
                }
                () = &mut lingered => return Ok(()),
                () = &mut unresponsive => {
                    self.admission.log_closed("the client did not answer a ping");
                    return Ok(());
                }
            };
            // The connection is not read while this waits for a password check.
            self.start_call(request, respond).await;
            if !self.admission.is_established() {
                anonymous_calls += 1;
                if anonymous_calls == ANONYMOUS_CALLS_MAX {
                    http2.graceful_shutdown();
                }
            }
        }
    }

    fn log_oversized_login(&self) {
        if let Some(access) = &self.server.access {
            let error = "the first request is too large, or its headers do not fit into one HTTP/2 frame";
            access.log_failed_login(Some(self.info.remote), None, &error);
        }
    }

    /// Completes when an anonymous connection that is no longer read has had time to send its responses.
    async fn lingered(&self, exhausted: &CancellationToken) {
        exhausted.cancelled().await;
        sleep(LINGER).await;
        if self.admission.is_established() {
            std::future::pending::<()>().await;
        }
    }

    async fn start_call(&self, mut request: Request<RecvStream>, mut respond: SendResponse<Chunk>) {
        self.admission.note_request();

        // Only another node may name the address of a client.
        let proxied = request.headers().get(CLIENT_ADDRESS_HEADER).filter(|_| self.server.is_for_proxies);
        let remote =
            proxied.and_then(|header| header.to_str().ok()?.parse().ok()).unwrap_or(self.info.remote);

        request.extensions_mut().insert(ConnectionInfo { remote, ..self.info.clone() });
        request.extensions_mut().insert(self.last_login.clone());
        request.extensions_mut().insert(Arc::clone(&self.admission));
        // A proxy's connection carries the calls of many clients.
        if let Some(name) = request.headers().get(CLIENT_NAME_KEY).filter(|_| !self.server.is_for_proxies) {
            self.admission.details().set_client_name(name.as_bytes());
        }

        if let Err(refusal) = self.admit(&request).await {
            let client = Client { remote, ..Client::new(Caller::Anonymous, Arc::clone(&self.admission)) };
            // This fails only if the client has cancelled the call.
            drop(respond.send_response(refuse(&client, &refusal).into_http(), true));
            return;
        }

        let (services, admission) = (self.server.services.clone(), Arc::clone(&self.admission));
        // Charged here, because the task may wait for its turn.
        let open_call = (Arc::clone(&self.open_calls), admission.charge(call::CALL_BYTES));
        spawn_for_client(Arc::clone(&admission), async move {
            call::serve(services, request, respond, admission).await;
            drop(open_call);
        });
    }

    /// Decides whether a call may start. The first call with valid credentials establishes the connection; with authentication off,
    /// any call does. Health checks never do, so they are answered even at the connection limit.
    async fn admit(&self, request: &Request<RecvStream>) -> Result<(), Refusal> {
        if request.headers().len() > HEADERS_MAX && !self.server.is_for_proxies {
            let text = format!("the request has more than {HEADERS_MAX} metadata entries");
            return Err(Refusal::new(Reason::InvalidArgument, text));
        }
        if self.admission.is_established() {
            return Ok(());
        }
        if is_health_check(request.uri().path()) {
            if Arc::strong_count(&self.open_calls) > ANONYMOUS_OPEN_CALLS_MAX {
                let text = "too many health checks are open on this connection: wait for one to finish";
                return Err(Refusal::new(Reason::Overloaded, text));
            }
            return Ok(());
        }
        let Some(access) = &self.server.access else { return self.admission.establish(None) };
        let caller = match request.headers().get(CALLER_HEADER).filter(|_| self.server.is_for_proxies) {
            Some(header) => access.caller_from_header(header.as_bytes()),
            None => {
                access
                    .authenticate_call(request.uri().path(), request.headers(), request.extensions())
                    .await?
            }
        };
        self.admission.establish(caller.user())
    }
}

/// Pings a quiet client. Completes when the client has sent nothing in response.
async fn keep_alive(mut pings: Option<PingPong>, admission: &Admission) {
    loop {
        let last_read = admission.last_read();
        sleep_until(last_read + KEEP_ALIVE_INTERVAL).await;
        if admission.last_read() != last_read {
            continue;
        }
        if let Some(pings) = &mut pings {
            // `h2` sends no ping until the previous pong has been taken. Any received byte counts as an answer, so errors do not matter.
            drop(poll_fn(|cx| pings.poll_pong(cx)).now_or_never());
            drop(pings.send_ping(Ping::opaque()));
        }
        sleep(KEEP_ALIVE_TIMEOUT).await;
        if admission.last_read() == last_read {
            return;
        }
    }
}
