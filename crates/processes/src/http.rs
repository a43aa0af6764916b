//! A minimal HTTP client for the health endpoints of a node, such as `/readyz`.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Longer responses are truncated. A normal body has one or two lines.
const RESPONSE_BYTES_MAX: u64 = 4096;

/// Requests `path` from `address` (`HOST:PORT`). Returns the status code and the trimmed body, or `None` if the
/// response is not HTTP. Has no timeout, so the caller must apply one.
///
/// # Errors
/// If the connection fails.
pub async fn http_get(address: &str, path: &str) -> std::io::Result<Option<(u16, String)>> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await?;
    Ok(parse_response(&String::from_utf8_lossy(&response)))
}

fn parse_response(response: &str) -> Option<(u16, String)> {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((response, ""));
    let status = head.strip_prefix("HTTP/1.")?.split(' ').nth(1)?;
    Some((status.parse().ok()?, body.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_and_body_are_parsed() {
        assert_eq!(parse_response("HTTP/1.1 200 OK\r\n\r\nok"), Some((200, "ok".to_owned())));
        assert_eq!(parse_response("HTTP/1.1 200 OK\r\na: b\r\n\r\nready\n"), Some((200, "ready".to_owned())));
        let unready = "HTTP/1.1 503 Service Unavailable\r\n\r\nno leader\n";
        assert_eq!(parse_response(unready), Some((503, "no leader".to_owned())));
        for other in ["", "SSH-2.0-x", "HTTP/1.1 abc"] {
            assert_eq!(parse_response(other), None, "{other}");
        }
    }
}
