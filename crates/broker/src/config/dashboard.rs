//! The URL of a node's dashboard, and the host names that the node advertises. Without TLS, the dashboard's port checks
//! the `Host` header of requests against these names.

use super::{Config, ConfigError};
use std::net::SocketAddr;
use tonic::codegen::http::Uri;

impl Config {
    /// Returns the URL at which browsers reach the dashboard that listens on `bound`. It does not end with a slash.
    pub fn dashboard_url(&self, bound: SocketAddr) -> String {
        if let Some(url) = &self.advertise.dashboard {
            return url.trim_end_matches('/').to_owned();
        }
        let scheme = if self.tls.client_cert.is_some() { "https" } else { "http" };
        if !bound.ip().is_unspecified() {
            return format!("{scheme}://{bound}");
        }
        format!("{scheme}://{}:{}", self.advertised_client_host().unwrap_or("localhost"), bound.port())
    }

    /// The path below which a reverse proxy serves the dashboard, such as `/quorate`. Empty without one.
    pub fn dashboard_path(&self) -> String {
        self.advertise.dashboard.as_deref().and_then(parse_url).map(|url| url.path).unwrap_or_default()
    }

    /// The hosts of the advertised client address and dashboard URL.
    pub(crate) fn advertised_hosts(&self) -> Vec<String> {
        let dashboard = self.advertise.dashboard.as_deref().and_then(parse_url).map(|url| url.host);
        self.advertised_client_host().map(str::to_owned).into_iter().chain(dashboard).collect()
    }

    fn advertised_client_host(&self) -> Option<&str> {
        self.advertise.client.as_deref()?.rsplit_once(':').map(|(host, _)| host)
    }

    pub(super) fn validate_dashboard_url(&self) -> Result<(), ConfigError> {
        match &self.advertise.dashboard {
            Some(url) if parse_url(url).is_none() => Err(ConfigError::DashboardUrl { url: url.clone() }),
            _ => Ok(()),
        }
    }
}

struct DashboardUrl {
    host: String,
    /// Without a slash at its end.
    path: String,
}

/// `None` if the URL is not `http[s]://host[:port][/path]`.
fn parse_url(url: &str) -> Option<DashboardUrl> {
    let (scheme, rest) = url.split_once("://")?;
    let uri: Uri = url.parse().ok()?;
    let host = uri.host().filter(|host| !host.is_empty())?;
    let authority = uri.port_u16().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
    let path = rest.trim_end_matches('/').strip_prefix(&authority)?;

    let mut segments = path.split('/');
    let is_valid =
        matches!(scheme, "http" | "https") && segments.next() == Some("") && segments.all(is_plain_segment);
    is_valid.then(|| DashboardUrl { host: host.to_owned(), path: path.to_owned() })
}

/// Whether browsers, proxies and the router all leave a segment of a path as it is.
fn is_plain_segment(segment: &str) -> bool {
    !segment.trim_matches('.').is_empty()
        && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_the_advertised_one_or_follows_from_the_addresses() {
        let url = |config: &Config, bound: &str| config.dashboard_url(bound.parse().unwrap());
        let mut config = Config::default();
        assert_eq!(url(&config, "[::1]:7441"), "http://[::1]:7441");
        assert_eq!(url(&config, "0.0.0.0:7441"), "http://localhost:7441");
        config.advertise.client = Some("one.internal:7411".to_owned());
        config.tls.client_cert = Some("file".into());
        assert_eq!(url(&config, "127.0.0.1:7441"), "https://127.0.0.1:7441");
        assert_eq!(url(&config, "0.0.0.0:7441"), "https://one.internal:7441");
        config.advertise.dashboard = Some("https://example.com/".to_owned());
        assert_eq!(url(&config, "0.0.0.0:7441"), "https://example.com");
        assert_eq!(config.advertised_hosts(), ["one.internal", "example.com"]);
        assert_eq!(config.dashboard_path(), "");
        config.advertise.dashboard = Some("https://example.com/ops/quorate/".to_owned());
        assert_eq!(config.dashboard_path(), "/ops/quorate");
    }

    #[test]
    fn advertised_url_has_only_a_scheme_a_host_a_port_and_a_plain_path() {
        let validate = |url: &str| {
            let mut config = Config::default();
            config.advertise.dashboard = Some(url.to_owned());
            config.validate()
        };
        for url in
            ["http://a", "https://a.example:7441/", "http://[::1]:7441", "http://a/b", "http://a:1/b-2/c/"]
        {
            assert_eq!(validate(url), Ok(()), "{url}");
        }
        for url in [
            "",
            "a:7441",
            "ftp://a",
            "http://a//b",
            "http://a/../b",
            "http://a/{b}",
            "http://a?b",
            "http://a#b",
            "http://u@a",
            "http://a:x",
        ] {
            assert_eq!(validate(url), Err(ConfigError::DashboardUrl { url: url.to_owned() }));
        }
    }
}
