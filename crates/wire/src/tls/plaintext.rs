//! Rejects plaintext clients on a TLS port with an error in their own protocol (HTTP/2 or HTTP/1.1).

use crate::net::Connection;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// First byte of a TLS handshake (RFC 8446 §5.1, RFC 5246 §6.2.1).
const HANDSHAKE: u8 = 0x16;
/// First byte of the HTTP/2 preface, "PRI * HTTP/2.0" (RFC 9113 §3.4). An HTTP/1.1 `POST` or `PUT` starts with the same
/// byte, and so gets the HTTP/2 error too.
const PREFACE: u8 = b'P';

/// The error text for a client that connects in plain text.
pub(crate) const TLS_REQUIRED: &str =
    "this port requires TLS: connect with the cluster's CA certificate (in commands: --ca)";

/// Up to this many bytes are read and discarded before closing. Closing a socket with unread data resets the
/// connection, and the client could lose the error response.
const LINGER_BYTES_MAX: u64 = 64 << 10;
/// Maximum time spent discarding those bytes.
const LINGER: Duration = Duration::from_secs(1);

/// Returns the connection if it starts with a TLS handshake. Otherwise sends an error response and closes it.
pub(super) async fn require_tls(mut connection: Connection) -> io::Result<Connection> {
    let first = connection.peek().await?;
    if first == HANDSHAKE {
        return Ok(connection);
    }
    let answer = if first == PREFACE { go_away() } else { bad_request() };
    // Best effort: the client may already have disconnected.
    let _ = connection.write_all(&answer).await;
    let _ = connection.shutdown().await;
    let mut rest = connection.take(LINGER_BYTES_MAX);
    let _ = timeout(LINGER, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await;
    Err(io::Error::new(io::ErrorKind::InvalidData, "plaintext connection to a TLS port"))
}

/// An empty `SETTINGS` frame, which must be first, and a `GOAWAY` with `INADEQUATE_SECURITY` (RFC 9113 §6.5, §6.8, §7).
/// gRPC clients report this as `PERMISSION_DENIED` and do not retry.
fn go_away() -> Vec<u8> {
    let mut frames = vec![0, 0, 0, 4, 0, 0, 0, 0, 0];
    let length = u8::try_from(TLS_REQUIRED.len() + 8).unwrap_or(u8::MAX);
    frames.extend([0, 0, length, 7, 0, 0, 0, 0, 0]);
    frames.extend([0, 0, 0, 0, 0, 0, 0, 0x0c]);
    frames.extend(TLS_REQUIRED.bytes());
    frames
}

fn bad_request() -> Vec<u8> {
    let length = TLS_REQUIRED.len() + 1;
    format!(
        "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{TLS_REQUIRED}\n"
    )
    .into()
}
