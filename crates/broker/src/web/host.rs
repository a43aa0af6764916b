//! Protects a port without TLS and without authentication against DNS rebinding.
//!
//! A web page can make its own host name resolve to 127.0.0.1. The browser then lets the page read the dashboard's
//! responses. Such a request still names the page's host in its `Host` header, so the node refuses names that it does not know.

use std::net::IpAddr;
use tonic::codegen::http::HeaderMap;
use tonic::codegen::http::header::HOST;
use tonic::codegen::http::uri::Authority;

/// The response to a request for an unknown host.
pub(super) const UNKNOWN_HOST: &str = "This node does not serve its dashboard under this host name. Open the dashboard by its IP address, or set advertise.dashboard to the URL that you use.\n";

/// The endings of names that nobody can register: this machine (RFC 6761 §6.3), private networks such as Docker's, and the
/// services of Kubernetes.
const PRIVATE_SUFFIXES: [&str; 4] = [".localhost", ".internal", ".svc", ".svc.cluster.local"];

/// Whether the `Host` header is an IP address, one of the `advertised` names, or a name that public DNS cannot answer. A name
/// without a dot, such as that of a Compose service, is of the last kind.
pub(super) fn is_known_host(headers: &HeaderMap, advertised: &[String]) -> bool {
    let Some(Ok(authority)) = headers.get(HOST).map(|host| Authority::try_from(host.as_bytes())) else {
        return false;
    };
    let host = authority.host().to_ascii_lowercase();
    host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok()
        || (!host.is_empty() && !host.contains('.'))
        || PRIVATE_SUFFIXES.iter().any(|suffix| host.ends_with(suffix))
        || advertised.iter().any(|name| name.eq_ignore_ascii_case(&host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_private_names_and_advertised_names_are_known() {
        let is_known = |host: &str| {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            is_known_host(&headers, &["One.example".to_owned()])
        };
        for host in
            ["127.0.0.1:7441", "10.0.0.1", "[::1]:7441", "LOCALHOST:1", "a.localhost", "one.example:80"]
        {
            assert!(is_known(host), "{host}");
        }
        for host in [
            "rabbitmq:15672",
            "my_broker",
            "host.docker.internal",
            "quorate.shop.svc:15672",
            "quorate.shop.svc.cluster.local",
        ] {
            assert!(is_known(host), "{host}");
        }

        let lookalikes = [
            "localhost.evil.test",
            "a.evillocalhost",
            "a.svc.evil.test",
            "127.0.0.1.evil.test",
            "a.one.example",
        ];
        for host in lookalikes.into_iter().chain(["evil.test:7441", "", "a b"]) {
            assert!(!is_known(host), "{host}");
        }
        assert!(!is_known_host(&HeaderMap::new(), &[]));
    }
}
