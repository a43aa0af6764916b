//! The TLS settings of a node, and the check that refuses to expose an unprotected port to other hosts.

use crate::config::ports::{ClientPort, Protocol, TlsMode};
use crate::config::{Config, ConfigError};
use quorate_wire::{KeyFiles, PeerTls, ServerFiles};
use std::net::IpAddr;
use std::path::PathBuf;
use thiserror::Error;

/// Paths of PEM files. They are read at startup, and again when they change. A port without a certificate uses plain
/// text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// The certificate chain that the node presents to clients.
    pub client_cert: Option<PathBuf>,
    /// The key of `client_cert`.
    pub client_key: Option<PathBuf>,
    /// The CAs that sign client certificates. If set, a client must present a certificate unless `auth.enabled` lets it
    /// use a password or token instead.
    pub client_ca: Option<PathBuf>,
    /// The certificate that the node presents to other nodes, as a server and as a client. It must name this node's
    /// peer address.
    pub peer_cert: Option<PathBuf>,
    /// The key of `peer_cert`.
    pub peer_key: Option<PathBuf>,
    /// The CAs that sign node certificates. Any holder of such a certificate is trusted as a node of this cluster,
    /// unless `peer_names` excludes it.
    pub peer_ca: Option<PathBuf>,
    /// If not empty, a connecting peer's certificate must have one of these names. Use this if the CA also signs other
    /// certificates. The first label may be `*`.
    pub peer_names: Vec<String>,
}

impl TlsConfig {
    /// Returns the TLS files for the client port, or `None` for plain text. If `has_other_auth` is true, clients can
    /// also authenticate without a certificate.
    pub(crate) fn client(&self, has_other_auth: bool) -> Option<ServerFiles> {
        let identity = KeyFiles { cert: self.client_cert.clone()?, key: self.client_key.clone()? };
        let ca = self.client_ca.clone();
        Some(ServerFiles { identity, ca, client_cert_required: !has_other_auth, names: Vec::new() })
    }

    /// # Errors
    /// [`ConfigError::MissingSetting`] if a setting lacks another that it requires.
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let client_cert = ("tls.client_cert", self.client_cert.is_some());
        let client_key = ("tls.client_key", self.client_key.is_some());
        let client_ca = ("tls.client_ca", self.client_ca.is_some());
        let peer_cert = ("tls.peer_cert", self.peer_cert.is_some());
        let peer_key = ("tls.peer_key", self.peer_key.is_some());
        let peer_ca = ("tls.peer_ca", self.peer_ca.is_some());
        let peer_names = ("tls.peer_names", !self.peer_names.is_empty());
        let requirements = [
            (client_cert, client_key),
            (client_key, client_cert),
            (client_ca, client_cert),
            (peer_cert, peer_key),
            (peer_cert, peer_ca),
            (peer_key, peer_cert),
            (peer_ca, peer_cert),
            (peer_names, peer_ca),
        ];
        for ((given, is_given), (missing, is_present)) in requirements {
            if is_given && !is_present {
                return Err(ConfigError::MissingSetting { given, missing });
            }
        }
        Ok(())
    }
}

/// A port is reachable from other hosts and is not protected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ExposureError {
    /// Clients are not authenticated.
    #[error(
        "{address} is reachable from other machines, but clients are not authenticated: set auth.enabled = true, or tls.client_ca, listen on 127.0.0.1, or pass --insecure"
    )]
    UnauthenticatedClients {
        /// The listen address of the port.
        address: String,
    },
    /// Client traffic, including passwords, is not encrypted.
    #[error(
        "{address} is reachable from other machines, but client traffic is not encrypted: set tls.client_cert and tls.client_key, listen on 127.0.0.1, or pass --insecure"
    )]
    ClientsInPlainText {
        /// The listen address of the port.
        address: String,
    },
    /// An AMQP or MQTT port without TLS is exposed without the operator's consent.
    #[error(
        "{address} is reachable from other machines, but its traffic, including passwords, is not encrypted: use listen.{protocol}s, set {protocol}.allow_plaintext = true if the network is private, or listen on 127.0.0.1"
    )]
    PlainTextWithoutConsent {
        /// The listen address of the port.
        address: String,
        /// `amqp` or `mqtt`.
        protocol: &'static str,
    },
    /// A port without TLS would accept any user name and password.
    #[error(
        "{address} is reachable from other machines, but it checks no passwords: set auth.enabled = true, listen on 127.0.0.1, or pass --insecure"
    )]
    UncheckedPasswords {
        /// The listen address of the port.
        address: String,
    },
    /// A proxy on this host would open a loopback port to anybody.
    #[error(
        "{address} is reachable through the proxies of proxy_protocol_from, but clients are not authenticated: set auth.enabled = true, or pass --insecure"
    )]
    UnauthenticatedBehindProxy {
        /// The listen address of the port.
        address: String,
    },
    /// Peers are not authenticated, so any connection to the peer port is trusted as a node.
    #[error(
        "{address} is reachable from other machines, and any connection to it is trusted as a node: set tls.peer_cert, tls.peer_key and tls.peer_ca, listen on 127.0.0.1, or pass --insecure"
    )]
    UnauthenticatedPeers {
        /// The listen address of the peer port.
        address: String,
    },
}

impl ExposureError {
    /// Returns a stable error code for scripts.
    pub const fn code(&self) -> &'static str {
        "INSECURE"
    }
}

impl Config {
    /// Returns the host at which clients reach this node.
    pub(crate) fn client_host(&self) -> Option<String> {
        self.advertise.client.as_deref().map(|address| host_of(address).to_owned())
    }

    /// Returns the TLS settings for accepting and for making peer connections, or `None` for plain text.
    pub(crate) fn peer_tls(&self) -> Option<PeerTls> {
        let address = self.advertise.peer.as_ref().or(self.peers.get(&self.node));

        Some(PeerTls {
            identity: KeyFiles { cert: self.tls.peer_cert.clone()?, key: self.tls.peer_key.clone()? },
            ca: self.tls.peer_ca.clone()?,
            names: self.tls.peer_names.clone(),
            host: address.map(|address| host_of(address).to_owned()),
        })
    }

    /// Checks that every port that other hosts can reach is protected. The HTTP port is exempt, because it only reports
    /// the node's health and metrics.
    ///
    /// # Errors
    /// [`ExposureError`] names the port and the settings that would protect it.
    pub fn check_exposure(&self) -> Result<(), ExposureError> {
        if self.insecure {
            return Ok(());
        }

        for port in self.client_ports() {
            if !is_loopback(port.address) {
                self.check_protected(&port)?;
            } else if !self.proxy_protocol_from.is_empty() && !self.authenticates_on(&port) {
                // Plain text is allowed here, because the proxy can terminate TLS.
                return Err(ExposureError::UnauthenticatedBehindProxy { address: port.address.clone() });
            }
        }

        if !is_loopback(&self.listen.peer) && self.tls.peer_ca.is_none() {
            return Err(ExposureError::UnauthenticatedPeers { address: self.listen.peer.clone() });
        }
        Ok(())
    }

    fn check_protected(&self, port: &ClientPort<'_>) -> Result<(), ExposureError> {
        let address = port.address.clone();
        let lacks_consent = match port.protocol {
            Protocol::AMQP => !self.amqp.allow_plaintext,
            Protocol::MQTT => !self.mqtt.allow_plaintext,
            _ => false,
        };

        match port.tls {
            TlsMode::Never if lacks_consent => {
                Err(ExposureError::PlainTextWithoutConsent { address, protocol: port.protocol.0 })
            }
            TlsMode::Never if !self.authenticates_on(port) => {
                Err(ExposureError::UncheckedPasswords { address })
            }
            TlsMode::Never => Ok(()),
            _ if self.tls.client_cert.is_none() => Err(ExposureError::ClientsInPlainText { address }),
            _ if !self.authenticates_on(port) => Err(ExposureError::UnauthenticatedClients { address }),
            _ => Ok(()),
        }
    }

    /// Without TLS there are no client certificates, so `tls.client_ca` does not protect such a port.
    fn authenticates_on(&self, port: &ClientPort<'_>) -> bool {
        self.auth.enabled || (port.tls != TlsMode::Never && self.tls.client_ca.is_some())
    }
}

pub(crate) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

pub(super) fn is_loopback(address: &str) -> bool {
    let host = host_of(address);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listening(host: &str) -> Config {
        let mut config = Config::default();
        config.listen.client = format!("{host}:7411");
        config.listen.peer = format!("{host}:7421");
        config
    }

    fn path(name: &str) -> Option<PathBuf> {
        Some(PathBuf::from(name))
    }

    #[test]
    fn loopback_address_needs_no_certificates() {
        for host in ["127.0.0.1", "localhost", "[::1]", "127.0.0.53"] {
            assert_eq!(listening(host).check_exposure(), Ok(()), "{host}");
        }
    }

    #[test]
    fn exposed_node_needs_certificates_or_insecure_flag() {
        for host in ["0.0.0.0", "[::]", "10.0.0.1", "quorate-1.internal"] {
            let mut config = listening(host);
            let refused = config.check_exposure().unwrap_err();
            assert!(matches!(refused, ExposureError::ClientsInPlainText { .. }), "{refused}");
            config.tls.client_cert = path("c");
            config.tls.client_key = path("k");
            assert!(matches!(config.check_exposure(), Err(ExposureError::UnauthenticatedClients { .. })));
            config.auth.enabled = true;
            assert!(matches!(config.check_exposure(), Err(ExposureError::UnauthenticatedPeers { .. })));
            config.auth.enabled = false;
            config.tls.client_ca = path("ca");
            let refused = config.check_exposure().unwrap_err();
            assert!(matches!(refused, ExposureError::UnauthenticatedPeers { .. }));
            assert!(refused.to_string().contains("--insecure"));
            (config.tls.peer_cert, config.tls.peer_key, config.tls.peer_ca) =
                (path("c"), path("k"), path("ca"));
            assert_eq!(config.check_exposure(), Ok(()));
            assert_eq!(Config { insecure: true, ..listening(host) }.check_exposure(), Ok(()));
        }
    }

    #[test]
    fn exposed_dashboard_needs_tls_and_authentication() {
        let (mut config, address) = (Config::default(), "0.0.0.0:7441".to_owned());
        config.listen.dashboard = Some("127.0.0.1:7441".to_owned());
        assert_eq!(config.check_exposure(), Ok(()));
        config.listen.dashboard = Some(address.clone());
        let plain_text = ExposureError::ClientsInPlainText { address: address.clone() };
        assert_eq!(config.check_exposure(), Err(plain_text));
        (config.tls.client_cert, config.tls.client_key) = (path("c"), path("k"));
        assert_eq!(config.check_exposure(), Err(ExposureError::UnauthenticatedClients { address }));
        config.auth.enabled = true;
        assert_eq!(config.check_exposure(), Ok(()));
    }

    #[test]
    fn exposed_mqtt_port_needs_its_own_consent() {
        let address = "0.0.0.0:1883".to_owned();
        let mut config = Config::default();
        config.listen.mqtt = Some(address.clone());
        config.auth.enabled = true;
        config.amqp.allow_plaintext = true;
        assert_eq!(
            config.check_exposure(),
            Err(ExposureError::PlainTextWithoutConsent { address, protocol: "mqtt" })
        );

        config.mqtt.allow_plaintext = true;
        assert_eq!(config.check_exposure(), Ok(()));
    }

    #[test]
    fn exposed_amqp_port_needs_consent_and_authentication() {
        let address = "0.0.0.0:5672".to_owned();
        let mut config = Config::default();
        config.listen.amqp = Some("127.0.0.1:5672".to_owned());
        assert_eq!(config.check_exposure(), Ok(()));

        config.listen.amqp = Some(address.clone());
        config.tls.client_ca = path("ca");
        assert_eq!(
            config.check_exposure(),
            Err(ExposureError::PlainTextWithoutConsent { address: address.clone(), protocol: "amqp" })
        );

        config.amqp.allow_plaintext = true;
        assert_eq!(config.check_exposure(), Err(ExposureError::UncheckedPasswords { address }));

        config.auth.enabled = true;
        assert_eq!(config.check_exposure(), Ok(()));

        // The consent covers no other port.
        config.listen.client = "0.0.0.0:7411".to_owned();
        assert!(matches!(config.check_exposure(), Err(ExposureError::ClientsInPlainText { .. })));
    }

    #[test]
    fn management_port_keeps_tls_unless_its_own_setting_turns_it_off() {
        let mut config = Config::default();
        config.listen.management = Some("0.0.0.0:15672".to_owned());
        config.auth.enabled = true;
        config.amqp.allow_plaintext = true;
        assert!(matches!(config.check_exposure(), Err(ExposureError::ClientsInPlainText { .. })));

        config.amqp.allow_plaintext = false;
        config.amqp.plaintext_management = true;
        assert_eq!(config.check_exposure(), Ok(()));
    }

    #[test]
    fn loopback_port_behind_a_proxy_needs_authentication() {
        let mut config =
            Config { proxy_protocol_from: vec!["127.0.0.1".parse().unwrap()], ..Config::default() };
        assert!(matches!(config.check_exposure(), Err(ExposureError::UnauthenticatedBehindProxy { .. })));

        config.auth.enabled = true;
        assert_eq!(config.check_exposure(), Ok(()));
    }

    #[test]
    fn incomplete_tls_settings_are_refused() {
        let refused = |tls: TlsConfig| match tls.validate() {
            Err(ConfigError::MissingSetting { given, missing }) => (given, missing),
            other => panic!("{other:?}"),
        };
        let cert = TlsConfig { client_cert: path("c"), ..TlsConfig::default() };
        assert_eq!(refused(cert), ("tls.client_cert", "tls.client_key"));
        let ca = TlsConfig { client_ca: path("c"), ..TlsConfig::default() };
        assert_eq!(refused(ca), ("tls.client_ca", "tls.client_cert"));
        let peer = TlsConfig { peer_key: path("k"), peer_cert: path("c"), ..TlsConfig::default() };
        assert_eq!(refused(peer), ("tls.peer_cert", "tls.peer_ca"));
        let no_ca = TlsConfig { client_cert: path("c"), client_key: path("k"), ..TlsConfig::default() };
        assert_eq!(no_ca.validate(), Ok(()));
    }
}
