//! The opening handshake (RFC 6455 §4.2). It accepts any path, because clients use `/mqtt`, `/ws` and `/`.

use super::stream::WebSocket;
use quorate_types::{Reason, Refusal};
use quorate_wire::Connection;
use std::net::IpAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tungstenite::handshake::machine::TryParse;
use tungstenite::handshake::server::{Request, create_response, write_response};
use tungstenite::http::header::{HOST, ORIGIN, SEC_WEBSOCKET_PROTOCOL};
use tungstenite::http::{HeaderValue, Uri};

/// The largest request. Browsers send the cookies of the host with it.
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// Older libraries name `mqttv3.1` for all versions.
const SUBPROTOCOLS: [&str; 3] = ["mqtt", "mqttv3.1", "mqttv3.1.1"];

/// A connection whose handshake is complete.
pub(crate) struct Upgraded {
    /// The payloads of the frames.
    pub(crate) connection: Connection,
    /// Whether a browser has opened the connection for a page of another host.
    pub(crate) is_from_foreign_page: bool,
}

/// Reads the request and answers it. The port limits the time.
pub(crate) async fn accept(
    mut connection: Connection,
    allows_foreign_pages: bool,
) -> Result<Upgraded, Refusal> {
    let has_certificate = connection.info().certified.is_some();
    let accepted = read_request(&mut connection).await.and_then(|request| {
        let is_foreign = is_from_foreign_page(&request, has_certificate);
        if is_foreign && !allows_foreign_pages {
            let text =
                "without authentication, only pages from localhost may connect: set auth.enabled = true";
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }
        Ok((response_to(&request)?, is_foreign))
    });

    let response = accepted.as_ref().map_or_else(error_response, |(response, _)| response.clone());
    connection.write_all(&response).await.map_err(invalid)?;
    connection.flush().await.map_err(invalid)?;

    let (_, is_from_foreign_page) = accepted?;
    let remote = connection.info().remote;
    Ok(Upgraded { connection: Connection::new(WebSocket::new(connection), remote), is_from_foreign_page })
}

/// A client must wait for the response before it sends a frame, so no bytes follow the request.
async fn read_request(connection: &mut Connection) -> Result<Request, Refusal> {
    let mut bytes = vec![0; REQUEST_BYTES_MAX];
    let mut length = 0;

    while !bytes[..length].ends_with(b"\r\n\r\n") {
        match connection.read(&mut bytes[length..]).await.map_err(invalid)? {
            0 => return Err(invalid("the request is incomplete, or longer than 8 KiB")),
            count => length += count,
        }
    }

    match Request::try_parse(&bytes[..length]).map_err(invalid)? {
        Some((parsed, request)) if parsed == length => Ok(request),
        _ => Err(invalid("the client has not waited for the response")),
    }
}

fn response_to(request: &Request) -> Result<Vec<u8>, Refusal> {
    let mut response = create_response(request).map_err(invalid)?;

    let lists =
        request.headers().get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    let offered: Vec<&str> = lists.flat_map(|list| list.split(',')).map(str::trim).collect();
    let Some(subprotocol) = SUBPROTOCOLS.into_iter().find(|name| offered.contains(name)) else {
        return Err(invalid("the client does not offer the subprotocol mqtt"));
    };
    response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(subprotocol));

    let mut bytes = Vec::new();
    write_response(&mut bytes, &response).map_err(invalid)?;
    Ok(bytes)
}

fn error_response(refusal: &Refusal) -> Vec<u8> {
    let status = if refusal.reason == Reason::PermissionDenied { "403 Forbidden" } else { "400 Bad Request" };
    let body = format!("This port serves MQTT, directly or over WebSocket.\n{}\n", refusal.message);
    let headers = format!("content-type: text/plain\r\ncontent-length: {}\r\nconnection: close", body.len());

    format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").into_bytes()
}

/// Libraries outside browsers send no origin, or name the server. A page can do the latter too if its owner controls the DNS,
/// unless TLS has verified the server's name, which a client certificate implies.
fn is_from_foreign_page(request: &Request, has_certificate: bool) -> bool {
    let Some(origin) = request.headers().get(ORIGIN) else { return false };
    let Some(host) = host_in(origin) else { return true };

    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_local = host == "localhost" || address.is_ok_and(|address| address.is_loopback());
    let names_server = request.headers().get(HOST).and_then(host_in) == Some(host);

    !(is_local || (names_server && has_certificate))
}

fn host_in(header: &HeaderValue) -> Option<String> {
    Some(Uri::try_from(header.as_bytes()).ok()?.host()?.to_ascii_lowercase())
}

fn invalid(problem: impl std::fmt::Display) -> Refusal {
    Refusal::invalid(format_args!("the WebSocket handshake failed: {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_pages_and_the_verified_server_are_not_foreign() {
        let is_foreign = |origin: &str, has_certificate| {
            let request = Request::builder().header(HOST, "mq.example:8883").header(ORIGIN, origin);
            is_from_foreign_page(&request.body(()).unwrap(), has_certificate)
        };

        for local in ["http://localhost:8000", "https://127.0.0.1", "http://[::1]:80"] {
            assert!(!is_foreign(local, false), "{local}");
        }
        for foreign in ["https://evil.example", "http://localhost.evil.example", "null", "file://"] {
            assert!(is_foreign(foreign, true), "{foreign}");
        }
        assert!(is_foreign("https://mq.example", false) && !is_foreign("https://mq.example", true));
    }
}
