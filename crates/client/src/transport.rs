//! Opens channels to nodes, and keeps passwords and tokens off unencrypted networks.

use crate::channel::Channel;
use crate::error::ConnectError;
use crate::login::Login;
use crate::options::ClientOptions;
use quorate_wire::{Connect, TlsNet, sanitize_client_name};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tonic::codegen::http::HeaderValue;

/// Whether the bodies of a client's requests can contain passwords, as when it creates a user. Like a client with
/// credentials, such a client needs TLS, a loopback address or `options.insecure`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestSecrets {
    WithoutPasswords,
    WithPasswords,
}

/// Returns the connector: TLS over TCP if `options.tls` is set, otherwise `options.connect`.
pub(crate) fn connector(options: &ClientOptions) -> Arc<dyn Connect> {
    match &options.tls {
        Some(tls) => Arc::new(TlsNet::new(tls.clone())),
        None => Arc::clone(&options.connect),
    }
}

/// Returns a channel that connects on first use and sends the credentials with every call. This is the only place where
/// a channel is given credentials.
pub(crate) fn open_channel(
    address: &str,
    options: &ClientOptions,
    secrets: RequestSecrets,
    login: Option<Login>,
) -> Result<Channel, ConnectError> {
    let connector = connector(options);
    // Created first, so that a malformed address is reported as malformed. It has not connected yet.
    let mut channel = connector.channel(address, &options.channel)?;
    let has_secrets = login.is_some() || secrets == RequestSecrets::WithPasswords;
    if has_secrets && options.tls.is_none() && !options.insecure {
        // The channel carries secrets in plain text, so it must stay on this machine.
        let insecure = || ConnectError::Insecure { address: address.to_owned() };
        let local = loopback_address(address).ok_or_else(insecure)?;
        channel = connector.channel(&local.to_string(), &options.channel)?;
    }
    Ok(Channel::Network { inner: channel, login, name: name_header(&options.name) })
}

/// A client's name as a value of gRPC metadata, which must be ASCII. `None` if it is blank.
fn name_header(name: &str) -> Option<HeaderValue> {
    let ascii = name.replace(|character: char| !character.is_ascii(), "?");
    let name = sanitize_client_name(ascii.as_bytes());

    HeaderValue::from_str(name.trim()).ok().filter(|header| !header.is_empty())
}

/// Returns the loopback address that `address` stands for, if any.
///
/// Names are never resolved, because a name service can give any answer, and a different one each time. `localhost`
/// always means 127.0.0.1.
fn loopback_address(address: &str) -> Option<SocketAddr> {
    let (host, port) = address.rsplit_once(':')?;
    if host.eq_ignore_ascii_case("localhost") {
        return Some((Ipv4Addr::LOCALHOST, port.parse().ok()?).into());
    }
    address.parse::<SocketAddr>().ok().filter(|address| address.ip().to_canonical().is_loopback())
}
