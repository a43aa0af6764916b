//! A minimal HTTP/1.1 client. The ports under test must work with any client, however simple.

use anyhow::{Context, Result};
use std::net::Ipv4Addr;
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
    let exchange = async {
        let mut stream = TcpStream::connect((address, port)).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        anyhow::Ok(response)
    };
    let response = timeout(REQUEST_TIMEOUT, exchange).await.context("the HTTP request timed out")??;
    let (head, body) = response.split_once("\r\n\r\n").context("no end of headers")?;
    let status = head.split(' ').nth(1).context("no status")?;
    Ok((status.parse()?, body.to_owned()))
}
