//! A minimal HTTP/1.1 client. The ports under test must work with any client, however simple.

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value as Json;
use std::fmt::Display;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a GET request to localhost and returns the status code and the body.
pub async fn get(port: u16, path: &str) -> Result<(u16, String)> {
    get_at(Ipv4Addr::LOCALHOST, port, path).await
}

/// Sends a GET request to `address` and returns the status code and the body.
pub async fn get_at(address: Ipv4Addr, port: u16, path: &str) -> Result<(u16, String)> {
    let client = HttpClient { address: (address, port).into(), headers: String::new() };
    let response = timeout(REQUEST_TIMEOUT, client.send("GET", path, b"")).await;

    let HttpResponse { status, body, .. } = response.context("the HTTP request timed out")??;
    Ok((status, body))
}

/// Sends each request on a new connection.
#[derive(Clone)]
pub struct HttpClient {
    address: SocketAddr,
    headers: String,
}

#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub body: String,
    head: String,
}

impl HttpClient {
    /// A client of a port of localhost, which logs in with a password.
    pub fn new(port: u16, user: &str, password: &str) -> Self {
        let credentials = STANDARD.encode(format!("{user}:{password}"));

        Self { address: (Ipv4Addr::LOCALHOST, port).into(), headers: String::new() }
            .with_header("Authorization", format_args!("Basic {credentials}"))
    }

    pub fn with_header(mut self, name: &str, value: impl Display) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }

    pub async fn send(&self, method: &str, path: &str, body: &[u8]) -> Result<HttpResponse> {
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n{}\r\n",
            body.len(),
            self.headers
        );
        let mut stream = TcpStream::connect(self.address).await?;
        stream.write_all(&[head.as_bytes(), body].concat()).await?;

        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let (head, body) = response.split_once("\r\n\r\n").context("no end of headers")?;
        let status = head.split(' ').nth(1).context("no status")?;

        Ok(HttpResponse { status: status.parse()?, body: body.to_owned(), head: head.to_owned() })
    }
}

impl HttpResponse {
    /// `name` must be in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// The body of a successful response, which is `null` if it is empty.
    pub fn json(&self) -> Result<Json> {
        ensure!((200..300).contains(&self.status), "status {}: {}", self.status, self.body);
        Ok(if self.body.is_empty() { Json::Null } else { serde_json::from_str(&self.body)? })
    }
}
