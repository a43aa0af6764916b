//! Opens channels to nodes, and keeps passwords and tokens off unencrypted networks.

use crate::channel::Channel;
use crate::credentials::Credentials;
use crate::error::ConnectError;
use crate::options::ClientOptions;
use quorate_wire::{Connect, TlsNet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

/// The only place where a channel is given credentials.
pub(crate) struct Transport {
    pub(crate) connect: Arc<dyn Connect>,
    pub(crate) options: quorate_wire::ChannelOptions,
    credentials: Option<Credentials>,
    /// The channels would carry secrets in plain text, so they must stay on this machine.
    loopback_only: bool,
}

/// Whether the bodies of a client's requests can contain passwords.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requests {
    WithoutPasswords,
    WithPasswords,
}

impl Transport {
    pub(crate) fn new(options: &ClientOptions, requests: Requests) -> Self {
        let connect: Arc<dyn Connect> = match &options.tls {
            Some(tls) => Arc::new(TlsNet::new(tls.clone())),
            None => Arc::clone(&options.connect),
        };
        let has_secrets = options.credentials.is_some() || requests == Requests::WithPasswords;
        Self {
            connect,
            options: options.channel.clone(),
            credentials: options.credentials.clone(),
            loopback_only: has_secrets && options.tls.is_none() && !options.insecure,
        }
    }

    /// Returns a channel that connects on first use and sends the credentials with every call.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, ConnectError> {
        // Created first, so that a malformed address is reported as malformed. It has not connected yet.
        let mut channel = self.connect.channel(address, &self.options)?;
        if self.loopback_only {
            let insecure = || ConnectError::Insecure { address: address.to_owned() };
            let local = loopback_address(address).ok_or_else(insecure)?;
            channel = self.connect.channel(&local.to_string(), &self.options)?;
        }
        Ok(Channel::Network { inner: channel, credentials: self.credentials.clone() })
    }
}

/// Returns the loopback address that `address` stands for, if any.
///
/// Names are never resolved, because a name service can give any answer, and a different one each time. `localhost` always
/// means 127.0.0.1.
fn loopback_address(address: &str) -> Option<SocketAddr> {
    let (host, port) = address.rsplit_once(':')?;
    if host.eq_ignore_ascii_case("localhost") {
        return Some((Ipv4Addr::LOCALHOST, port.parse().ok()?).into());
    }
    address.parse::<SocketAddr>().ok().filter(|address| address.ip().to_canonical().is_loopback())
}
