//! Tests of the limits on a connection before its client is identified.

use super::port::FIRST_REQUEST_TIMEOUT;
use super::{Admission, ConnectionTable, Port, PortLimits};
use crate::config::ports::Protocol;
use crate::observe::metrics::Connections;
use futures::{StreamExt, stream};
use quorate_wire::{Connection, Listener};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// Connects to a port whose protocol discards all input. A first byte `!` logs the client in.
fn connect() -> DuplexStream {
    let (client, server) = tokio::io::duplex(1_024);
    let address = ([127, 0, 0, 1], 1).into();
    let incoming = stream::iter([Ok(Connection::new(server, address))]).boxed();
    let connection_table = ConnectionTable::new(PortLimits::new(100), Connections::default());
    let listener = Listener { address, incoming };
    let port = Port { listener, protocol: Protocol::GRPC, tls: None, connection_table };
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
