//! `quorate health`: queries a node's HTTP health endpoint, for containers that have neither a shell nor curl.

use crate::output::Output;
use crate::output::failure::Failure;
use clap::Args;
use quorate_client::syntax;
use quorate_processes::http_get;
use serde_json::json;
use std::time::Duration;

const EXAMPLES: &str = "\
Examples:
  quorate health                                            check that the local node is serving
  quorate health --url http://127.0.0.1:7431/healthz        check that its process is alive";

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct HealthArgs {
    /// URL of the health endpoint.
    #[arg(long, value_name = "URL", env = "QUORATE_HEALTH_URL")]
    #[arg(default_value = "http://127.0.0.1:7431/readyz")]
    url: String,
    /// How long to wait for a response.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = quorate_client::syntax::parse_duration)]
    timeout: Duration,
}

pub(crate) async fn run(args: HealthArgs, output: Output) -> Result<(), Failure> {
    let (address, path) = split_url(&args.url)?;
    let unhealthy = |why: String| Failure::Unhealthy { url: args.url.clone(), why };
    let response = tokio::time::timeout(args.timeout, http_get(address, path)).await;
    let response = response
        .map_err(|_| unhealthy(format!("no response within {}", syntax::format_duration(args.timeout))))?;
    match response.map_err(|error| unhealthy(error.to_string()))? {
        Some((200, body)) => output.result(&body, &json!({ "url": args.url, "answer": body })),
        Some((_, body)) => Err(unhealthy(body)),
        None => Err(unhealthy("the response is not valid HTTP".to_owned())),
    }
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
