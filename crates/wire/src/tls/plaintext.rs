//! Rejects plaintext clients on a TLS port with an error in their own protocol (HTTP/2 or HTTP/1.1).

use crate::net::Connection;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Take};
use tokio::time::{Instant, timeout_at};

/// First byte of a TLS handshake (RFC 8446 §5.1, RFC 5246 §6.2.1).
const HANDSHAKE: u8 = 0x16;
/// The first bytes from an HTTP/2 client (RFC 9113 §3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// An empty `SETTINGS` frame. It must be a server's first frame, and some clients send no request before it.
const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];
/// The type of the frame that starts a request (RFC 9113 §6.2).
const HEADERS: u8 = 1;

/// The error text for a client that connects in plain text.
pub(crate) const TLS_REQUIRED: &str =
    "this port requires TLS: connect with the cluster's CA certificate (in commands: --ca)";

/// Up to this many bytes are read from a client that is refused.
const LINGER_BYTES_MAX: u64 = 64 << 10;
/// Maximum time spent reading those bytes.
const LINGER: Duration = Duration::from_secs(1);

/// Returns the connection if it starts with a TLS handshake. Otherwise sends an error response and closes it.
pub(super) async fn require_tls(mut connection: Connection) -> io::Result<Connection> {
    if connection.peek().await? == HANDSHAKE {
        return Ok(connection);
    }

    // Best effort: the client may already have disconnected.
    let _ = refuse(connection.take(LINGER_BYTES_MAX)).await;
    Err(io::Error::new(io::ErrorKind::InvalidData, "plaintext connection to a TLS port"))
}

async fn refuse(mut client: Take<Connection>) -> io::Result<()> {
    let deadline = Instant::now() + LINGER;

    let answer = if timeout_at(deadline, speaks_http2(&mut client)).await.unwrap_or(false) {
        client.get_mut().write_all(SETTINGS).await?;
        // A client reports the reason only to calls that it has sent. Without one, it just connects again.
        let _ = timeout_at(deadline, wait_for_request(&mut client)).await;
        go_away()
    } else {
        bad_request()
    };
    client.get_mut().write_all(&answer).await?;
    client.get_mut().shutdown().await?;

    // Closing a socket with unread data resets the connection, and the client could lose the answer.
    timeout_at(deadline, tokio::io::copy(&mut client, &mut tokio::io::sink())).await??;
    Ok(())
}

/// Reads the preface, or up to the first byte that differs from it.
async fn speaks_http2(client: &mut Take<Connection>) -> bool {
    for &expected in PREFACE {
        if client.read_u8().await.ok() != Some(expected) {
            return false;
        }
    }
    true
}

/// Discards HTTP/2 frames until a request starts (RFC 9113 §4.1).
async fn wait_for_request(client: &mut Take<Connection>) -> io::Result<()> {
    loop {
        let mut header = [0; 9];
        client.read_exact(&mut header).await?;
        let [high, middle, low, kind, ..] = header;
        if kind == HEADERS {
            return Ok(());
        }

        let length = u32::from_be_bytes([0, high, middle, low]);
        tokio::io::copy(&mut client.take(length.into()), &mut tokio::io::sink()).await?;
    }
}

/// A `GOAWAY` frame with `INADEQUATE_SECURITY` (RFC 9113 §6.8, §7). gRPC clients report it as `PERMISSION_DENIED` and do
/// not retry.
fn go_away() -> Vec<u8> {
    let length = u8::try_from(TLS_REQUIRED.len() + 8).unwrap_or(u8::MAX);
    let mut frame = vec![0, 0, length, 7, 0, 0, 0, 0, 0];
    frame.extend([0, 0, 0, 0, 0, 0, 0, 0x0c]);
    frame.extend(TLS_REQUIRED.bytes());
    frame
}

fn bad_request() -> Vec<u8> {
    let length = TLS_REQUIRED.len() + 1;
    format!(
        "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{TLS_REQUIRED}\n"
    )
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::DuplexStream;
    use tokio::time::timeout;

    /// The preface, and a `SETTINGS` frame with one setting.
    const CLIENT_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x06\x04\0\0\0\0\0\0\x02\0\0\0\0";
    /// A `HEADERS` frame on stream 1.
    const REQUEST: &[u8] = b"\0\0\x01\x01\x05\0\0\0\x01\x82";

    async fn connect_and_send(bytes: &[u8]) -> DuplexStream {
        let (mut client, server) = tokio::io::duplex(1024);
        tokio::spawn(require_tls(Connection::new(server, ([127, 0, 0, 1], 1).into())));
        client.write_all(bytes).await.unwrap();
        client
    }

    /// Returns the text that arrives within `limit`.
    async fn receive(client: &mut DuplexStream, limit: Duration) -> String {
        let mut bytes = Vec::new();
        let _ = timeout(limit, client.read_to_end(&mut bytes)).await;
        String::from_utf8(bytes).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn http2_client_is_refused_after_its_first_request() {
        let mut client = connect_and_send(CLIENT_PREFACE).await;
        assert_eq!(receive(&mut client, LINGER / 4).await, "\0\0\0\x04\0\0\0\0\0");

        client.write_all(REQUEST).await.unwrap();
        assert!(receive(&mut client, LINGER / 4).await.ends_with(TLS_REQUIRED));
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_stops_sending_is_refused_too() {
        for length in 1..=CLIENT_PREFACE.len() {
            let mut client = connect_and_send(&CLIENT_PREFACE[..length]).await;
            assert!(receive(&mut client, LINGER * 2).await.contains(TLS_REQUIRED), "after {length} bytes");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_http1_method_gets_an_http1_error() {
        for method in ["GET", "POST", "PUT"] {
            let mut client = connect_and_send(format!("{method} / HTTP/1.1\r\n\r\n").as_bytes()).await;
            assert!(receive(&mut client, LINGER / 4).await.starts_with("HTTP/1.1 400"), "{method}");
        }
    }
}
