//! The URI of an AMQP server (<https://www.rabbitmq.com/docs/uri-spec>).

use super::fields::{Fields, invalid};
use http::uri::Authority;
use percent_encoding::percent_decode_str;
use quorate_broker::{ConnectError, Endpoint, LinkTls, check_secret, check_secret_name, is_secret};
use quorate_types::{NAME_BYTES_MAX, Refusal, VhostName};
use std::fmt;
use thiserror::Error;

const PORT: u16 = 5672;
const TLS_PORT: u16 = 5671;
/// RabbitMQ's shovel uses the same heartbeat timeout.
const HEARTBEAT_DEFAULT_S: u16 = 10;

/// A virtual host in this cluster or on another server. Its display has no secret.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct AmqpUri {
    /// `None` for this cluster, where the link acts as its owner.
    pub(crate) remote: Option<Remote>,
    pub(crate) virtual_host: String,
}

/// Another server, and the login there.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Remote {
    pub(crate) endpoint: Endpoint,
    pub(crate) tls: Option<LinkTls>,
    /// Empty, like the password, for a login with the client certificate.
    pub(crate) user: String,
    /// The password itself, or `secret:NAME`.
    pub(crate) password: String,
    /// The heartbeat timeout in seconds, at least 1.
    pub(crate) heartbeat_s: u16,
}

/// Why a text is not a valid URI. The message quotes no part of it.
#[derive(Debug, Error)]
pub(crate) enum UriError {
    #[error("must start with amqp:// or amqps://")]
    Scheme,
    #[error(
        "has an invalid host or port: write each of / ? # @ in a password or virtual host in percent-encoding"
    )]
    Authority,
    #[error("has a user, password or virtual host that is not valid text, or is too long")]
    Text,
    #[error("has an invalid value for the parameter {0}")]
    Parameter(&'static str),
    #[error("must have both or neither of the parameters certfile and keyfile")]
    Identity,
    #[error("is invalid: {0}")]
    Secret(#[from] ConnectError),
}

/// The parts of an AMQP URI, as they were written. A missing one is empty.
pub struct UriParts<'a> {
    /// Whether the scheme is `amqps`.
    pub has_tls: bool,
    /// The user, and the password after a colon.
    pub login: &'a str,
    /// The host, and the port after a colon.
    pub address: &'a str,
    path: &'a str,
    /// Without its `?`.
    pub query: &'a str,
}

impl<'a> UriParts<'a> {
    /// `None` unless a link would accept the URI as that of another server.
    pub fn of_server(text: &'a str) -> Option<Self> {
        AmqpUri::parse(text, "/").ok()?.remote.and(Self::split(text).ok())
    }

    fn split(text: &'a str) -> Result<Self, UriError> {
        let (has_tls, rest) = match text.split_once("://") {
            Some(("amqp", rest)) => (false, rest),
            Some(("amqps", rest)) => (true, rest),
            _ => return Err(UriError::Scheme),
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));

        // A part of the password would otherwise be shown as the host.
        if path.contains(['@', '/']) || query.contains('@') {
            return Err(UriError::Authority);
        }
        Ok(Self { has_tls, login, address, path, query })
    }
}

impl AmqpUri {
    /// See [`quorate_broker::LinkSummary::uses_secrets`].
    pub(crate) fn uses_secrets(&self) -> bool {
        self.remote.as_ref().is_some_and(|remote| {
            is_secret(&remote.password) || remote.tls.as_ref().is_some_and(|tls| tls.key.is_some())
        })
    }

    pub(crate) fn local(virtual_host: &str) -> Self {
        Self { remote: None, virtual_host: virtual_host.to_owned() }
    }

    /// Whether the URI names this virtual host of this cluster.
    pub(crate) fn is_in(&self, vhost: &VhostName) -> bool {
        self.remote.is_none() && self.virtual_host == vhost.as_str()
    }

    /// Whether two lists name the same virtual host. Each names the nodes of one cluster, so one common node is enough.
    pub(crate) fn is_same_place(first: &[Self], second: &[Self]) -> bool {
        first.iter().any(|uri| second.iter().any(|other| uri.place() == other.place()))
    }

    fn place(&self) -> (Option<&Endpoint>, &str) {
        match &self.remote {
            Some(remote) => (Some(&remote.endpoint), &self.virtual_host),
            None => (None, &self.virtual_host),
        }
    }

    /// Reads a key with one URI, or with several for the nodes of one cluster. The list is never empty.
    pub(crate) fn parse_list(fields: &mut Fields, key: &str) -> Result<Vec<Self>, Refusal> {
        Self::parse_list_in(fields, key, "/")
    }

    /// The same, where a URI without a path names `default_host`.
    pub(crate) fn parse_list_in(
        fields: &mut Fields,
        key: &str,
        default_host: &str,
    ) -> Result<Vec<Self>, Refusal> {
        let texts = fields.texts(key)?;
        if texts.is_empty() {
            return Err(invalid(key, "is missing"));
        }

        texts
            .iter()
            .map(|text| Self::parse(text, default_host).map_err(|error| invalid(key, error)))
            .collect()
    }

    /// As in RabbitMQ, a URI without a host is local.
    pub(crate) fn parse(text: &str, default_host: &str) -> Result<Self, UriError> {
        let UriParts { has_tls, login, address, path, query } = UriParts::split(text)?;
        let virtual_host = if path.is_empty() { default_host.to_owned() } else { unescape(path)? };
        if virtual_host.len() > NAME_BYTES_MAX {
            return Err(UriError::Text);
        }
        if address.is_empty() {
            return Ok(Self::local(&virtual_host));
        }

        let (user, password) = login.split_once(':').unwrap_or((login, "guest"));
        let mut remote = Remote {
            endpoint: parse_endpoint(address, if has_tls { TLS_PORT } else { PORT })?,
            tls: has_tls.then(LinkTls::default),
            user: if user.is_empty() { "guest".to_owned() } else { unescape(user)? },
            password: unescape(password)?,
            heartbeat_s: HEARTBEAT_DEFAULT_S,
        };
        check_secret(&remote.password)?;
        remote.read_query(query)?;

        Ok(Self { remote: Some(remote), virtual_host })
    }
}

impl Remote {
    /// Ignores the other parameters of RabbitMQ's client. In particular, `verify` cannot switch off the check of a certificate.
    fn read_query(&mut self, query: &str) -> Result<(), UriError> {
        let mut tls = LinkTls::default();

        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*name {
                "heartbeat" => match value.parse().map_err(|_| UriError::Parameter("heartbeat"))? {
                    0 => {}
                    seconds => self.heartbeat_s = seconds,
                },
                "auth_mechanism" if value.eq_ignore_ascii_case("external") => {
                    self.user.clear();
                    self.password.clear();
                }
                "cacertfile" => tls.ca = Some(value.into_owned()),
                "certfile" => tls.cert = Some(value.into_owned()),
                "keyfile" => tls.key = Some(value.into_owned()),
                "server_name_indication" if value != "disable" => tls.server_name = Some(value.into_owned()),
                _ => {}
            }
        }

        [&tls.ca, &tls.cert, &tls.key].into_iter().flatten().try_for_each(|name| check_secret_name(name))?;
        if tls.cert.is_some() != tls.key.is_some() {
            return Err(UriError::Identity);
        }
        self.tls = self.tls.is_some().then_some(tls);
        Ok(())
    }
}

impl fmt::Display for AmqpUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.remote {
            None => f.write_str("amqp://"),
            Some(Remote { endpoint, tls: None, .. }) => write!(f, "amqp://{endpoint}"),
            Some(Remote { endpoint, tls: Some(_), .. }) => write!(f, "amqps://{endpoint}"),
        }
    }
}

pub(super) fn parse_endpoint(address: &str, default_port: u16) -> Result<Endpoint, UriError> {
    let authority: Authority = address.parse().map_err(|_| UriError::Authority)?;
    let has_port = authority.host().len() < address.len();
    let port = if has_port { authority.port_u16().ok_or(UriError::Authority)? } else { default_port };

    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    if host.is_empty() {
        return Err(UriError::Authority);
    }
    Ok(Endpoint { host: host.to_owned(), port })
}

pub(super) fn unescape(text: &str) -> Result<String, UriError> {
    let text = percent_decode_str(text).decode_utf8().map_err(|_| UriError::Text)?;

    if text.contains('\0') { Err(UriError::Text) } else { Ok(text.into_owned()) }
}
