//! A minimal HTTP client for a node's `/readyz` endpoint.

use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The result of a readiness check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// Status 200: the node is ready.
    Ready,
    /// Any other status. Contains the response body, which gives the reason.
    NotReady(String),
    /// The connection failed, or the node did not respond in time.
    NoResponse,
}

/// A node that takes longer to answer a probe is not ready.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Longer responses are truncated. A normal body has one or two lines.
const RESPONSE_BYTES_MAX: u64 = 4096;

/// Sends one readiness request to the local HTTP port.
pub(crate) async fn check_readiness(port: u16) -> Readiness {
    match tokio::time::timeout(TIMEOUT, get_ready(port)).await {
        Ok(Ok(response)) => parse_response(&response),
        Ok(Err(_)) | Err(_) => Readiness::NoResponse,
    }
}

async fn get_ready(port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

fn parse_response(response: &str) -> Readiness {
    let status = response.split(' ').nth(1).unwrap_or_default();
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body).trim();
    match status {
        "200" => Readiness::Ready,
        "" => Readiness::NoResponse,
        _ => Readiness::NotReady(body.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_status_determines_readiness() {
        assert_eq!(parse_response("HTTP/1.1 200 OK\r\n\r\nok"), Readiness::Ready);
        assert_eq!(
            parse_response("HTTP/1.1 503 Service Unavailable\r\n\r\nno leader\n"),
            Readiness::NotReady("no leader".to_owned())
        );
        assert_eq!(parse_response(""), Readiness::NoResponse);
    }
}
