//! Tests of the limits on connections to the dashboard port.

use super::connection::ANONYMOUS_KEEP_ALIVE_BYTES_MAX;
use super::server::{ANONYMOUS_KEEP_ALIVE, HEAD_TIMEOUT, LAST_REQUEST_TIMEOUT};
use super::{WebConnection, WebServer};
use crate::config::ports::Protocol;
use crate::net::{ConnectionTable, Port, PortLimits, Server};
use crate::observe::metrics::Connections;
use axum::body::Body;
use axum::routing::{get, post};
use axum::{Extension, Router};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use quorate_auth::LoginCredentials;
use quorate_types::{Reason, Refusal};
use quorate_wire::v1::WhoAmIRequest;
use quorate_wire::v1::access_client::AccessClient;
use quorate_wire::{Connection, InProcess, Listener, refusal_of, status_of};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The memory limit of the port.
const BYTES_MAX: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);

async fn log_in(web: &WebConnection) -> InProcess {
    web.services(&web.log_in(LoginCredentials::Connection).await.unwrap()).unwrap()
}

fn unready_services() -> InProcess {
    InProcess::new(tower::service_fn(async |_| {
        Ok(status_of(&Refusal::new(Reason::NotReady, "starting")).into_http())
    }))
}

fn router() -> Router {
    let call = async |Extension(web): Extension<WebConnection>| {
        let status =
            AccessClient::new(log_in(&web).await).who_am_i(WhoAmIRequest::default()).await.unwrap_err();
        refusal_of(&status).reason.code()
    };
    let events = async |Extension(web): Extension<WebConnection>| {
        log_in(&web).await;
        let event = |()| async { Some((Ok::<_, Infallible>("event"), sleep(SECOND).await)) };
        Body::from_stream(stream::unfold((), event))
    };
    let huge = async |Extension(web): Extension<WebConnection>| {
        log_in(&web).await;
        vec![0_u8; BYTES_MAX]
    };
    Router::new()
        .route("/", get(async || "page"))
        .route("/form", post(async |_: Bytes| "posted"))
        .route("/styles", get(async || vec![0_u8; 64 << 10]))
        .route("/call", get(call))
        .route("/events", get(events))
        .route("/huge", get(huge))
}

/// One connection to a port without TLS and authentication.
struct Browser {
    socket: DuplexStream,
    table: Arc<ConnectionTable>,
    metrics: Connections,
    stop: CancellationToken,
}

impl Browser {
    fn connect() -> Self {
        let (socket, server) = tokio::io::duplex(16 << 10);
        let address = ([127, 0, 0, 1], 1).into();
        let incoming = stream::iter([Ok(Connection::new(server, address))]).boxed();
        let (metrics, stop) = (Connections::default(), CancellationToken::new());
        let table = ConnectionTable::new(
            PortLimits { bytes_max: BYTES_MAX, ..PortLimits::new(100) },
            metrics.clone(),
        );
        let listener = Listener { address, incoming };
        let port = Port::plain(listener, Protocol::WEB, Arc::clone(&table));

        let (sender, receiver) = oneshot::channel();
        sender.send(router()).unwrap();
        let server = Arc::new(WebServer {
            services: Box::new(|_| unready_services()),
            access: None,
            router: receiver.shared(),
            advertised_hosts: Vec::new(),
            stop: stop.clone(),
        });
        tokio::spawn(
            port.serve(stop.clone(), move |connection, admission| server.serve(connection, admission)),
        );
        Self { socket, table, metrics, stop }
    }

    async fn send(&mut self, request_line: &str, headers: &str) {
        let request = format!("{request_line} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n");
        self.socket.write_all(request.as_bytes()).await.unwrap();
    }

    /// Returns the bytes that arrive within a second.
    async fn receive(&mut self) -> String {
        sleep(SECOND).await;
        let mut bytes = vec![0; 16 << 10];
        let count = self.socket.read(&mut bytes).await.unwrap();
        String::from_utf8_lossy(&bytes[..count]).into_owned()
    }

    /// Waits, without reading, until the node closes the connection. Returns how long that took.
    async fn time_until_closed(&self) -> Duration {
        let start = Instant::now();
        let closed = async {
            sleep(SECOND).await;
            while self.metrics.open.get() > 0 {
                sleep(SECOND).await;
            }
        };
        timeout(10 * HEAD_TIMEOUT, closed).await.unwrap();
        start.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn request_for_an_unknown_host_does_not_reach_the_router() {
    let mut browser = Browser::connect();
    browser.socket.write_all(b"GET / HTTP/1.1\r\nhost: evil.test:7441\r\n\r\n").await.unwrap();
    let response = browser.receive().await;
    assert!(response.starts_with("HTTP/1.1 421") && response.contains("advertise.dashboard"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn anonymous_client_is_asked_to_reconnect_before_it_reaches_its_allowance() {
    let cookie = format!("cookie: {}\r\n", "c".repeat(ANONYMOUS_KEEP_ALIVE_BYTES_MAX / 2));
    let mut browser = Browser::connect();
    for is_last in [false, true] {
        browser.send("GET /", &cookie).await;
        let response = browser.receive().await;
        assert!(response.ends_with("page"), "{response}");
        assert_eq!(response.contains("connection: close"), is_last, "{response}");
    }
    assert!(browser.table.established(0, 1).is_empty());
}

#[tokio::test(start_paused = true)]
async fn anonymous_connection_is_closed_even_in_the_middle_of_a_request() {
    let (idle, incomplete_body, unread_response) =
        (("GET /", ""), ("POST /form", "content-length: 9\r\n"), ("GET /styles", ""));
    for (request_line, headers) in [idle, incomplete_body, unread_response] {
        let mut browser = Browser::connect();
        browser.send(request_line, headers).await;
        let time = browser.time_until_closed().await;
        let expected = ANONYMOUS_KEEP_ALIVE..=ANONYMOUS_KEEP_ALIVE + LAST_REQUEST_TIMEOUT + 2 * SECOND;
        assert!(expected.contains(&time), "{request_line}: {time:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn established_connection_calls_the_services_and_stays_open_until_it_is_idle() {
    let cookie = format!("cookie: {}\r\n", "c".repeat(ANONYMOUS_KEEP_ALIVE_BYTES_MAX));
    let mut browser = Browser::connect();
    for _ in 0..10 {
        browser.send("GET /call", &cookie).await;
        let response = browser.receive().await;
        // The services of this test belong to no cluster.
        assert!(response.ends_with(Reason::NotReady.code()), "{response}");
        sleep(HEAD_TIMEOUT / 2).await;
    }
    assert_eq!(browser.table.established(0, 9).len(), 1);
    assert!(browser.time_until_closed().await <= HEAD_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn event_stream_lasts_until_the_node_stops() {
    let mut browser = Browser::connect();
    browser.send("GET /events", "").await;
    sleep(2 * HEAD_TIMEOUT).await;
    for _ in 0..2 {
        assert!(browser.receive().await.contains("event"));
    }
    browser.stop.cancel();
    assert!(browser.time_until_closed().await < 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn unread_response_counts_against_the_memory_limit() {
    let mut browser = Browser::connect();
    browser.send("GET /huge", "").await;
    assert!(browser.time_until_closed().await < 2 * SECOND);
    assert_eq!(browser.metrics.evicted.get(), 1);
}
