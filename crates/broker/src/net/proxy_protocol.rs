//! Versions 1 and 2 of the PROXY protocol (<https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>), with which a load
//! balancer names the client of a connection. The header comes before all other bytes, including the TLS handshake.

use proxy_header::{ParseConfig, ProxyHeader};
use quorate_wire::Connection;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use thiserror::Error;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::timeout;

/// A proxy sends the header at once. The specification asks for at least 3 s, which covers one retransmission.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Version 2 allows 64 KiB of extensions. Load balancers send a few hundred bytes.
pub(super) const HEADER_BYTES_MAX: usize = 4 << 10;

/// Holds a usual header. The connection keeps this buffer, and larger reads bypass it.
const BUFFER_BYTES: usize = 256;

/// Why a connection from a proxy has no usable header.
#[derive(Debug, Error)]
pub(super) enum HeaderError {
    #[error("the connection ended before its PROXY header")]
    Closed(#[from] io::Error),
    #[error("no complete PROXY header arrived within {HEADER_TIMEOUT:?}")]
    TimedOut,
    #[error("the connection does not start with a valid PROXY header")]
    Invalid,
    #[error("the PROXY header is longer than {HEADER_BYTES_MAX} bytes")]
    TooLong,
}

/// The facts of a header that a node uses.
#[derive(Debug, PartialEq, Eq)]
struct Header {
    /// `None` if the proxy connects on its own behalf, as for a health check.
    client: Option<SocketAddr>,
    bytes: usize,
}

/// Reads the header. Returns the rest of the stream, as a connection from the client that the header names.
pub(super) async fn accept(connection: Connection) -> Result<Connection, HeaderError> {
    let proxy = connection.info().remote;
    let mut stream = BufReader::with_capacity(BUFFER_BYTES, connection);

    let header =
        timeout(HEADER_TIMEOUT, read_header(&mut stream)).await.map_err(|_| HeaderError::TimedOut)??;

    Ok(Connection::new(stream, header.client.unwrap_or(proxy)))
}

/// Consumes only the header, so that the bytes after it stay in the buffer of `stream`.
async fn read_header(stream: &mut BufReader<Connection>) -> Result<Header, HeaderError> {
    let mut received = Vec::new();

    while received.len() < HEADER_BYTES_MAX {
        let consumed = received.len();
        received.extend_from_slice(stream.fill_buf().await?);
        if received.len() == consumed {
            return Err(HeaderError::Closed(io::ErrorKind::UnexpectedEof.into()));
        }

        let header = decode(&received)?;
        stream
            .consume(header.as_ref().map_or(received.len(), |header| header.bytes).saturating_sub(consumed));
        if let Some(header) = header {
            return Ok(header);
        }
    }

    Err(HeaderError::TooLong)
}

/// Returns `None` if the header is incomplete.
fn decode(bytes: &[u8]) -> Result<Option<Header>, HeaderError> {
    match ProxyHeader::parse(bytes, ParseConfig { include_tlvs: false, ..ParseConfig::default() }) {
        Ok((header, bytes)) => {
            Ok(Some(Header { client: header.proxied_address().map(|address| address.source), bytes }))
        }
        Err(proxy_header::Error::BufferTooShort) => Ok(None),
        Err(_) => Err(HeaderError::Invalid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proxy_header::ProxiedAddress;
    use quorate_fuzz::run;
    use std::net::IpAddr;

    #[test]
    fn fuzz_proxy_header() {
        run!(|source, stats| {
            let ip = if source.boolean() {
                IpAddr::from([(); 4].map(|()| source.byte()))
            } else {
                IpAddr::from([(); 16].map(|()| source.byte()))
            };
            let client = SocketAddr::new(ip, source.byte().into());
            let header = ProxyHeader::with_address(ProxiedAddress::stream(client, client));

            let mut bytes = Vec::new();
            let encoded =
                if source.boolean() { header.encode_v1(&mut bytes) } else { header.encode_v2(&mut bytes) };
            encoded.unwrap();

            assert_eq!(decode(&bytes).unwrap(), Some(Header { client: Some(client), bytes: bytes.len() }));
            assert_eq!(decode(&bytes[..source.below(bytes.len())]).unwrap(), None);
            stats.count_valid();

            source.damage(&mut bytes);
            let damaged = decode(&bytes).ok().flatten();
            stats.count_damaged(damaged.is_some());
            assert!(damaged.is_none_or(|header| header.bytes <= bytes.len()));
        });
    }
}
