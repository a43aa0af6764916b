//! The addresses of RabbitMQ, and the login. No error repeats an address as it was typed, because it can contain a password.

use crate::output::failure::Failure;
use http::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use quorate_node::UriParts;
use serde_json::Value as Json;
use std::net::IpAddr;

/// Everything except the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

const API_EXAMPLE: &str = "https://admin@rabbitmq.internal:15671";

/// The address of RabbitMQ's management API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ApiAddress {
    pub(super) has_tls: bool,
    /// An IPv6 address is in brackets.
    pub(super) host: String,
    pub(super) port: u16,
    /// The path in front of `/api`, if a proxy or `management.path_prefix` adds one.
    pub(super) prefix: String,
}

/// A user of RabbitMQ. It does not implement `Debug`, so that the password cannot be printed.
#[derive(Clone)]
pub(super) struct Login {
    pub(super) user: String,
    pub(super) password: Option<String>,
}

/// The address at which the nodes reach RabbitMQ's AMQP port.
pub(super) struct AmqpAddress {
    scheme: &'static str,
    host_and_port: String,
    /// Empty, or the options for TLS with their `?`.
    query: String,
    login: Login,
}

impl ApiAddress {
    pub(super) fn parse(text: &str) -> Result<(Self, Login), Failure> {
        let invalid = |why| Failure::Usage(format!("invalid URL: {why}; write it like {API_EXAMPLE}"));

        let uri: Uri = text.parse().map_err(|_| invalid("it has an unexpected character"))?;
        let (has_tls, default_port) = match uri.scheme_str() {
            Some("http") => (false, 80),
            Some("https") => (true, 443),
            _ => return Err(invalid("the management API has an address with http or https")),
        };
        let login = uri.authority().and_then(|authority| parse_login(authority.as_str().rsplit_once('@')?.0));
        let login = login.ok_or_else(|| invalid("it names no user"))?;
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(|| invalid("it names no host"))?;

        let path = uri.path().trim_end_matches('/');
        let prefix = path.strip_suffix("/api").unwrap_or(path).to_owned();
        let port = uri.port_u16().unwrap_or(default_port);
        Ok((Self { has_tls, host: host.to_owned(), port, prefix }, login))
    }

    pub(super) fn host_and_port(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// The host without the brackets of an IPv6 address.
    pub(super) fn bare_host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    /// Whether other machines cannot read the password on its way.
    pub(super) fn is_private(&self) -> bool {
        let is_loopback = self.bare_host().parse().is_ok_and(|address: IpAddr| address.is_loopback());

        self.has_tls || is_loopback || self.host == "localhost"
    }
}

impl AmqpAddress {
    /// Parses `--amqp-url`. Without a user of its own, it has the login of the API.
    pub(super) fn parse(text: &str, api_login: &Login) -> Result<Self, Failure> {
        let invalid =
            || Failure::Usage("invalid --amqp-url: write it like amqps://rabbitmq.internal:5671".to_owned());

        let UriParts { has_tls, login, address, query, .. } =
            UriParts::of_server(text).ok_or_else(invalid)?;
        let is_own = |login: &Login| login.user != api_login.user || login.password.is_some();

        Ok(Self {
            scheme: if has_tls { "amqps" } else { "amqp" },
            host_and_port: address.to_owned(),
            query: if query.is_empty() { String::new() } else { format!("?{query}") },
            login: parse_login(login).filter(is_own).unwrap_or_else(|| api_login.clone()),
        })
    }

    /// Finds the port in `/api/overview`. The host is that of the API, so a server cannot direct the password elsewhere. If the
    /// API has TLS, the port must have it too.
    pub(super) fn discover(api: &ApiAddress, overview: &Json, login: &Login) -> Result<Self, Failure> {
        let (protocol, scheme) = if api.has_tls { ("amqp/ssl", "amqps") } else { ("amqp", "amqp") };

        let mut listeners = overview["listeners"].as_array().into_iter().flatten();
        let listener = listeners.find(|listener| listener["protocol"] == protocol);
        let Some(port) = listener.and_then(|listener| listener["port"].as_u64()) else {
            return Err(Failure::Usage(format!(
                "RabbitMQ lists no port for {scheme}: name the address of its AMQP port with --amqp-url"
            )));
        };

        Self::parse(&format!("{scheme}://{}:{port}", api.host), login)
    }

    /// The address without the login.
    pub(super) fn public(&self) -> String {
        format!("{}://{}", self.scheme, self.host_and_port)
    }

    pub(super) fn user(&self) -> &str {
        &self.login.user
    }

    /// The URI of a virtual host, with the password.
    pub(super) fn uri(&self, virtual_host: &str) -> String {
        let Self { scheme, host_and_port, query, login } = self;
        let user = encode(&login.user);
        let password = encode(login.password.as_deref().unwrap_or_default());

        format!("{scheme}://{user}:{password}@{host_and_port}/{}{query}", encode(virtual_host))
    }
}

/// Encodes one part of a URI.
pub(super) fn encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

fn parse_login(login: &str) -> Option<Login> {
    let mut parts =
        login.splitn(2, ':').map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned());

    Some(Login { user: parts.next().filter(|user| !user.is_empty())?, password: parts.next() })
}
