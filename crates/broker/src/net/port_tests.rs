//! Tests of a connection before its client is identified: its limits, and the header of a proxy.

use super::port::FIRST_REQUEST_TIMEOUT;
use super::proxy_protocol::{HEADER_BYTES_MAX, HEADER_TIMEOUT};
use super::{Admission, ConnectionTable, Port, PortLimits};
use crate::config::ports::Protocol;
use crate::observe::metrics::Connections;
use futures::{StreamExt, stream};
use quorate_wire::{Connection, Listener};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Connects to a port whose protocol discards all input. A first byte `!` logs the client in.
fn connect() -> DuplexStream {
    let (client, server) = tokio::io::duplex(1_024);
    let address = ([127, 0, 0, 1], 1).into();
    let incoming = stream::iter([Ok(Connection::new(server, address))]).boxed();
    let connection_table = ConnectionTable::new(PortLimits::new(100), Connections::default());
    let listener = Listener { address, incoming };
    let port = Port::plain(listener, Protocol::GRPC, connection_table);
    let protocol = |mut connection: Connection, admission: Arc<Admission>| async move {
        if connection.read_u8().await.unwrap() == b'!' {
            admission.establish(None).unwrap();
        }
        drop(tokio::io::copy(&mut connection, &mut tokio::io::sink()).await);
    };
    tokio::spawn(port.serve(CancellationToken::new(), protocol));
    client
}

#[tokio::test(start_paused = true)]
async fn connection_without_a_request_is_closed() {
    for sent in [&b""[..], b"half a request"] {
        let (mut client, start) = (connect(), Instant::now());
        client.write_all(sent).await.unwrap();
        assert!(timeout(2 * FIRST_REQUEST_TIMEOUT, client.read_u8()).await.unwrap().is_err());
        assert!(start.elapsed() >= FIRST_REQUEST_TIMEOUT);
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_established_connection_may_send_much_and_stay_idle() {
    assert!(connect().write_all(&vec![b'?'; 40 << 10]).await.is_err());
    let mut client = connect();
    client.write_all(&vec![b'!'; 1 << 20]).await.unwrap();
    assert!(
        timeout(10 * FIRST_REQUEST_TIMEOUT, client.read_u8()).await.is_err(),
        "the connection was closed"
    );
}

const PROXY: [u8; 4] = [10, 0, 0, 1];
const VERSION_1: &[u8] = b"PROXY TCP4 192.0.2.7 10.0.0.9 4000 5672\r\n";
const VERSION_2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\x0a\0\0\x09\x0f\xa0\x16\x28";

/// Connects to a port that trusts [`PROXY`]. Its protocol answers with the owner, the address and all input of the connection.
fn connect_from(source: [u8; 4]) -> DuplexStream {
    let (client, server) = tokio::io::duplex(64 << 10);
    let address = (source, 1).into();
    let listener =
        Listener { address, incoming: stream::iter([Ok(Connection::new(server, address))]).boxed() };

    let mut port = Port::plain(listener, Protocol::AMQP, ConnectionTable::without_metrics(100, usize::MAX));
    port.proxies = vec!["10.0.0.1".parse().unwrap()];

    let protocol = |mut connection: Connection, admission: Arc<Admission>| async move {
        let remote = connection.info().remote;
        assert_eq!(admission.details().origin.remote, remote);

        let mut answer = format!("{} {remote} ", admission.owner());
        connection.read_to_string(&mut answer).await.unwrap();
        connection.write_all(answer.as_bytes()).await.unwrap();
    };
    tokio::spawn(port.serve(CancellationToken::new(), protocol));

    client
}

/// Sends `input` in pieces of `piece_bytes`, and returns the answer.
async fn exchange(source: [u8; 4], input: &[u8], piece_bytes: usize) -> String {
    let mut client = connect_from(source);
    for piece in input.chunks(piece_bytes) {
        client.write_all(piece).await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }
    client.shutdown().await.unwrap();

    let mut answer = String::new();
    client.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test(start_paused = true)]
async fn header_of_a_proxy_names_the_client_however_it_is_split() {
    for header in [VERSION_1, VERSION_2] {
        let input = [header, b"hello"].concat();

        for piece_bytes in 1..=input.len() {
            assert_eq!(exchange(PROXY, &input, piece_bytes).await, "192.0.2.7 192.0.2.7:4000 hello");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn header_without_a_client_keeps_the_address_of_the_proxy() {
    assert_eq!(exchange(PROXY, b"PROXY UNKNOWN\r\nhello", 100).await, "10.0.0.1 10.0.0.1:1 hello");
}

#[tokio::test(start_paused = true)]
async fn only_the_first_header_of_a_listed_proxy_is_trusted() {
    let answer = exchange([10, 0, 0, 2], VERSION_1, 100).await;
    assert!(answer.starts_with("10.0.0.2 10.0.0.2:1 PROXY"), "{answer}");

    let answer = exchange(PROXY, &[VERSION_2, b"PROXY TCP4 127.0.0.1 10.0.0.9 1 1\r\n"].concat(), 100).await;
    assert!(answer.starts_with("192.0.2.7 192.0.2.7:4000 PROXY"), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn proxy_without_a_valid_header_is_closed() {
    let too_long = [&VERSION_2[..14], b"\xff\xff", &[0; HEADER_BYTES_MAX]].concat();
    let cases = [
        (&b"AMQP\0\0\x09\x01"[..], Duration::ZERO),
        (&too_long[..], Duration::ZERO),
        (&VERSION_1[..20], HEADER_TIMEOUT),
    ];

    for (input, wait) in cases {
        let mut client = connect_from(PROXY);
        let start = Instant::now();
        client.write_all(input).await.unwrap();

        assert!(client.read_u8().await.is_err());
        assert_eq!(start.elapsed().as_secs(), wait.as_secs());
    }
}
