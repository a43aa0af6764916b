//! Tests the limits on clients that start requests and do not finish them, using in-memory connections.

use super::ClientServer;
use super::request_body::{RECEIVE_TIMEOUT, UNREAD_BYTES_MAX};
use quorate_broker::{ConnectionTable, Port, Protocol, Server};
use quorate_wire::InProcess;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::select_all;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use quorate_wire::{CLIENT_BYTES_MAX, Connection, REASON_KEY};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::codegen::http::Request;
use tonic::service::Routes;
use tonic::{Code, Status, Streaming};

const UNARY: &str = "/quorate.v1.Publisher/Publish";
const STREAMING: &str = "/quorate.v1.Publisher/PublishStream";
const CHECK: &str = "/grpc.health.v1.Health/Check";
const WATCH: &str = "/grpc.health.v1.Health/Watch";

/// Skips the content of messages.
struct Skip;

impl tonic::codec::Decoder for Skip {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, message: &mut tonic::codec::DecodeBuf<'_>) -> Result<Option<()>, Status> {
        bytes::Buf::advance(message, bytes::Buf::remaining(message));
        Ok(Some(()))
    }
}

/// A method that responds with 1 MiB at once.
const LARGE_RESPONSE: &str = "/quorate.v1.Reader/Read";
/// A method that responds with 1 MiB and then keeps its stream open.
const LARGE_THEN_IDLE: &str = "/quorate.v1.Consumer/Consume";
/// The number of calls of [`LARGE_RESPONSE`] that have run.
static LARGE_RESPONSES: AtomicUsize = AtomicUsize::new(0);

/// A service that reads the whole request as tonic does, and then responds with a status only.
async fn read_all(request: axum::extract::Request) -> axum::response::Response {
    if request.uri().path() == LARGE_RESPONSE {
        LARGE_RESPONSES.fetch_add(1, Relaxed);
        return axum::response::Response::new(vec![0; 1 << 20].into());
    }
    if request.uri().path() == LARGE_THEN_IDLE {
        let large = futures::stream::iter([Ok::<_, Status>(vec![0; 1 << 20])]);
        return axum::response::Response::new(axum::body::Body::from_stream(
            large.chain(futures::stream::pending()),
        ));
    }
    let mut messages = Streaming::new_request(Skip, request.into_body(), None, Some(CLIENT_BYTES_MAX));
    loop {
        match messages.message().await {
            Ok(Some(())) => {}
            Ok(None) => return Status::ok("").into_http(),
            Err(status) => return status.into_http(),
        }
    }
}

fn port(bytes_max: usize) -> Arc<ConnectionTable> {
    ConnectionTable::without_metrics(100, bytes_max)
}

/// Starts the server for one connection, and returns the client's socket.
fn accept(port: &Arc<ConnectionTable>) -> DuplexStream {
    let (client, socket) = tokio::io::duplex(64 << 10);
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let incoming = Box::pin(futures::stream::iter([Ok(Connection::new(socket, address))]));
    let listener = quorate_wire::Listener { address, incoming };
    let port = Port::plain(listener, Protocol::GRPC, Arc::clone(port));
    let routes = Routes::from(axum::Router::new().fallback(read_all));
    let server = Arc::new(ClientServer::new(InProcess::new(routes), None, CancellationToken::new()));
    tokio::spawn(
        port.serve(CancellationToken::new(), move |connection, admission| {
            server.serve(connection, admission)
        }),
    );
    client
}

/// Connects a client. The returned task completes when the connection is closed.
async fn connect(port: &Arc<ConnectionTable>) -> (SendRequest<Bytes>, JoinHandle<()>) {
    let (client, connection) = h2::client::handshake(accept(port)).await.unwrap();
    (client, tokio::spawn(async { drop(connection.await) }))
}

/// Starts a call and sends `sent` bytes of a message of `length` bytes.
fn start(
    client: &mut SendRequest<Bytes>,
    method: &str,
    length: usize,
    sent: usize,
) -> (ResponseFuture, SendStream<Bytes>) {
    let request = Request::post(format!("http://node{method}")).body(()).unwrap();
    let (response, mut body) = client.send_request(request, false).unwrap();
    let mut message = vec![0; 5 + sent];
    message[1..5].copy_from_slice(&u32::try_from(length).unwrap().to_be_bytes());
    body.send_data(message.into(), false).unwrap();
    (response, body)
}

async fn code(response: ResponseFuture) -> Code {
    Status::from_header_map(response.await.unwrap().headers()).unwrap().code()
}

#[tokio::test(start_paused = true)]
async fn incomplete_request_is_refused_after_the_deadline() {
    let (mut client, _) = connect(&port(usize::MAX)).await;
    for (method, sent) in [(UNARY, 9), (UNARY, 10), (STREAMING, 9)] {
        let ((response, _body), started) = (start(&mut client, method, 10, sent), Instant::now());
        assert_eq!(timeout(2 * RECEIVE_TIMEOUT, code(response)).await.unwrap(), Code::Unavailable);
        assert!(started.elapsed() >= RECEIVE_TIMEOUT);
    }
}

#[tokio::test(start_paused = true)]
async fn stream_may_be_idle_between_messages() {
    let (mut client, _) = connect(&port(usize::MAX)).await;
    let (mut response, mut body) = start(&mut client, STREAMING, 1 << 20, 1 << 20);
    assert!(timeout(5 * RECEIVE_TIMEOUT, &mut response).await.is_err());
    body.send_data(Bytes::new(), true).unwrap();
    assert_eq!(code(response).await, Code::Ok);
}

#[tokio::test(start_paused = true)]
async fn unread_bytes_of_a_connection_are_limited() {
    let (mut client, _) = connect(&port(usize::MAX)).await;
    let size = 4 << 20;
    let (responses, _bodies): (Vec<_>, Vec<_>) =
        (0..=UNREAD_BYTES_MAX / size).map(|_| start(&mut client, UNARY, size, size - 1)).unzip();
    let (first, ..) = select_all(responses).await;
    assert_eq!(first.unwrap().headers()[REASON_KEY], "OVERLOADED");
}

#[tokio::test(start_paused = true)]
async fn node_at_its_memory_limit_closes_the_largest_connection() {
    let port = port(3 << 20);
    let ((mut greedy, closed), (mut modest, _)) = (connect(&port).await, connect(&port).await);
    let (response, mut body) = start(&mut modest, UNARY, 1_000, 999);
    // A stream that is idle after a large message still holds its buffer.
    let _held =
        [start(&mut greedy, STREAMING, 2 << 20, 2 << 20), start(&mut greedy, UNARY, 4 << 20, 2 << 20)];
    timeout(RECEIVE_TIMEOUT / 2, closed).await.unwrap().unwrap();
    body.send_data(Bytes::from_static(b"x"), true).unwrap();
    assert_eq!(code(response).await, Code::Ok);
}

#[tokio::test(start_paused = true)]
async fn idle_stream_counts_for_its_largest_response() {
    let (mut client, closed) = connect(&port(4 << 20)).await;
    let open_streams = async {
        let mut idle = Vec::new();
        for _ in 0..20 {
            let (response, request) = start(&mut client, LARGE_THEN_IDLE, 0, 0);
            let (mut body, mut received_bytes) = (response.await.ok()?.into_body(), 0);
            while received_bytes < 1 << 20 {
                let bytes = body.data().await?.ok()?.len();
                body.flow_control().release_capacity(bytes).ok()?;
                received_bytes += bytes;
            }
            idle.push((request, body));
        }
        Some(idle)
    };
    assert!(open_streams.await.is_none(), "20 idle streams must exceed the limit");
    timeout(RECEIVE_TIMEOUT / 2, closed).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn unfinished_frame_counts_against_the_memory_limit() {
    let (mut socket, started) = (accept(&port(512 << 10)), Instant::now());
    let preface_and_settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    // `POST /`, which establishes the connection, then the head of a frame of 1 MiB.
    let frames = b"\0\0\x03\x01\x04\0\0\0\x01\x83\x86\x84\x10\0\0\0\0\0\0\0\x01";
    socket.write_all(&[&preface_and_settings[..], frames].concat()).await.unwrap();
    socket.read_to_end(&mut Vec::new()).await.unwrap();
    assert_eq!(started.elapsed().as_secs(), 0, "the memory limit, not a timeout, must close the connection");
}

#[tokio::test(start_paused = true)]
async fn anonymous_connection_is_closed_when_it_exceeds_its_allowance() {
    let (mut client, closed) = connect(&port(usize::MAX)).await;
    let _call = start(&mut client, CHECK, 4 << 20, 16 << 10);
    timeout(RECEIVE_TIMEOUT / 10, closed).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn anonymous_connection_may_have_two_calls_open() {
    let (mut client, _) = connect(&port(usize::MAX)).await;
    let _open = [start(&mut client, WATCH, 1, 0), start(&mut client, WATCH, 1, 0)];
    assert_eq!(code(start(&mut client, WATCH, 1, 0).0).await, Code::ResourceExhausted);
}

#[tokio::test(start_paused = true)]
async fn health_is_answered_at_the_connection_limit() {
    let port = ConnectionTable::without_metrics(0, usize::MAX);
    let (mut client, _) = connect(&port).await;
    assert_eq!(code(start(&mut client, UNARY, 0, 0).0).await, Code::Unavailable);
    let (response, mut body) = start(&mut client, CHECK, 0, 0);
    body.send_data(Bytes::new(), true).unwrap();
    assert_eq!(code(response).await, Code::Ok);
}

#[tokio::test(start_paused = true)]
async fn client_that_stops_answering_pings_is_disconnected() {
    let (mut client, mut connection) = h2::client::handshake(accept(&port(usize::MAX))).await.unwrap();
    let _call = start(&mut client, STREAMING, 0, 0);
    assert!(
        timeout(RECEIVE_TIMEOUT, &mut connection).await.is_err(),
        "a client that answers pings must stay connected"
    );
    tokio::time::sleep(RECEIVE_TIMEOUT).await;
    drop(timeout(RECEIVE_TIMEOUT, connection).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn calls_of_an_evicted_connection_do_not_run() {
    let (mut client, closed) = connect(&port(4 << 20)).await;
    let (response, mut body) = start(&mut client, UNARY, 0, 0);
    body.send_data(Bytes::new(), true).unwrap();
    assert_eq!(code(response).await, Code::Ok);

    let _calls: Vec<_> = (0..50).map(|_| start(&mut client, LARGE_RESPONSE, 0, 0)).collect();
    timeout(RECEIVE_TIMEOUT / 2, closed).await.unwrap().unwrap();
    let responses = LARGE_RESPONSES.load(Relaxed);
    assert!(responses <= 5, "{responses} responses of 1 MiB were built, with a limit of 4 MiB");
}
