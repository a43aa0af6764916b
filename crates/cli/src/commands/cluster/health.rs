//! `quorate health`: queries a node's HTTP health endpoint, for containers that have neither a shell nor curl.

use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use quorate_client::syntax;
use quorate_processes::http_get;
use serde::Serialize;
use std::time::Duration;
use tokio::net::TcpStream;

/// The default of `listen.http`. The image's single node has the port of RabbitMQ's metrics instead.
const HTTP_PORT: u16 = 7431;
const IMAGE_HTTP_PORT: u16 = 15692;

const EXAMPLES: &str = "\
Examples:
  quorate health                                            check that the local node is serving
  quorate health --url http://127.0.0.1:7431/healthz        check that its process is alive";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct HealthArgs {
    /// URL of the health endpoint [default: /readyz on port 7431 or 15692].
    #[arg(long, value_name = "URL", env = "QUORATE_HEALTH_URL")]
    url: Option<String>,
    /// Also check that this local port accepts connections.
    #[arg(long, value_name = "PORT", hide = true)]
    listener: Vec<u16>,
    /// How long to wait for a response.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = quorate_client::syntax::parse_duration)]
    timeout: Duration,
}

#[derive(Serialize)]
struct Healthy<'a> {
    url: &'a str,
    answer: &'a str,
}

pub(crate) async fn run(args: HealthArgs, output: Output) -> Result<(), Failure> {
    for port in args.listener {
        connect(port)
            .await
            .map_err(|error| Failure::Unhealthy { url: format!("port {port}"), why: error.to_string() })?;
    }

    let url = match args.url {
        Some(url) => url,
        None => {
            let is_in_image = connect(HTTP_PORT).await.is_err() && connect(IMAGE_HTTP_PORT).await.is_ok();
            format!("http://127.0.0.1:{}/readyz", if is_in_image { IMAGE_HTTP_PORT } else { HTTP_PORT })
        }
    };
    let (address, path) = split_url(&url)?;
    let unhealthy = |why: String| Failure::Unhealthy { url: url.clone(), why };
    let response = tokio::time::timeout(args.timeout, http_get(address, path)).await;
    let response = response
        .map_err(|_| unhealthy(format!("no response within {}", syntax::format_duration(args.timeout))))?;
    match response.map_err(|error| unhealthy(error.to_string()))? {
        Some((200, body)) => output.result(&body, &Healthy { url: &url, answer: &body }),
        Some((_, body)) => Err(unhealthy(body)),
        None => Err(unhealthy("the response is not valid HTTP".to_owned())),
    }
}

async fn connect(port: u16) -> std::io::Result<TcpStream> {
    TcpStream::connect(("127.0.0.1", port)).await
}

/// Splits a URL into `HOST:PORT` and the path.
fn split_url(url: &str) -> Result<(&str, &str), Failure> {
    let rest = url.strip_prefix("http://");
    let parts = rest.map(|rest| rest.split_at(rest.find('/').unwrap_or(rest.len())));
    let has_port = |address: &str| address.rsplit_once(':').is_some_and(|(_, p)| p.parse::<u16>().is_ok());
    match parts {
        Some((address, path)) if has_port(address) => Ok((address, if path.is_empty() { "/" } else { path })),
        _ => Err(Failure::Usage(format!("invalid URL {url:?}: expected http://HOST:PORT/PATH"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_split_into_address_and_path() {
        assert_eq!(split_url("http://127.0.0.1:7431/readyz").unwrap(), ("127.0.0.1:7431", "/readyz"));
        assert_eq!(split_url("http://[::1]:80").unwrap(), ("[::1]:80", "/"));
        for bad in ["", "127.0.0.1:1/x", "https://a:1/x", "http://a/x", "http://a:99999/x"] {
            assert!(matches!(split_url(bad), Err(Failure::Usage(_))), "{bad}");
        }
    }
}
