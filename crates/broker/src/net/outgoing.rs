//! The connections that links open, and the secrets that they use for them.

use crate::config::links::{Endpoint, LinksConfig};
use quorate_types::VhostName;
use quorate_wire::{Connect, ExternalTls, KeyFiles, Socket, text_file};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::time::timeout;

/// The time for the lookup, the connection and its TLS handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for one address of a host. It leaves time to try the others.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(3);

/// A password or key that starts with this names a file.
const SECRET_PREFIX: &str = "secret:";

/// The TLS settings of a link's connection. The files are named within the secrets directory of the link's virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkTls {
    /// The trusted authorities. `None` stands for the public ones.
    pub ca: Option<String>,
    /// The client certificate. It is used only together with `key`.
    pub cert: Option<String>,
    /// The key of the client certificate.
    pub key: Option<String>,
    /// The name in the server's certificate, if it is not the host's.
    pub server_name: Option<String>,
}

/// Why a link cannot connect. The text contains no secret.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// The allow-list has no rule for the host, or for its addresses.
    #[error("links may not connect to {0}: add it to the setting links.allow of every node")]
    NotAllowed(Endpoint),
    /// The lookup, the connection or its TLS handshake has failed.
    #[error("cannot connect to {0}: {1}")]
    Failed(Endpoint, io::Error),
    /// The name of a secret is not a plain file name.
    #[error(
        "a secret or certificate must be a file in links.secrets_dir/VHOST/: give its name without a path"
    )]
    SecretName,
    /// The node has no secrets directory.
    #[error("cannot read the file {0:?}: the setting links.secrets_dir is missing")]
    NoSecretsDirectory(String),
    /// The file of a secret cannot be read.
    #[error("cannot read the file {0:?}: {1}")]
    UnreadableSecret(PathBuf, io::Error),
}

/// Opens connections to the hosts on the allow-list.
pub(crate) struct Outgoing {
    pub(crate) config: LinksConfig,
    pub(crate) network: Arc<dyn Connect>,
}

impl Outgoing {
    pub(crate) async fn connect(
        &self,
        vhost: &VhostName,
        endpoint: &Endpoint,
        tls: Option<&LinkTls>,
    ) -> Result<Socket, ConnectError> {
        let files = tls.map(|tls| self.tls_files(vhost, tls)).transpose()?;
        let server_name = tls.and_then(|tls| tls.server_name.as_ref()).unwrap_or(&endpoint.host);
        let failed = |error| ConnectError::Failed(endpoint.clone(), error);

        let connecting = async {
            let socket = self.open(endpoint).await?;
            match files {
                Some(files) => files.connect(socket, server_name).await.map_err(failed),
                None => Ok(socket),
            }
        };
        timeout(CONNECT_TIMEOUT, connecting).await.map_err(|elapsed| failed(elapsed.into()))?
    }

    /// Returns the text itself, or the content of the file that it names.
    pub(crate) async fn secret(&self, vhost: &VhostName, text: &str) -> Result<String, ConnectError> {
        let Some(name) = text.strip_prefix(SECRET_PREFIX) else { return Ok(text.to_owned()) };
        let path = self.secret_path(vhost, name)?;

        match text_file::read_async(&path).await {
            Ok(content) => Ok(text_file::secret(&content).to_owned()),
            Err(error) => Err(ConnectError::UnreadableSecret(path, error)),
        }
    }

    /// Connects to the address that was checked, because a second lookup could give another one.
    async fn open(&self, endpoint: &Endpoint) -> Result<Socket, ConnectError> {
        let mut error = ConnectError::NotAllowed(endpoint.clone());
        if !self.config.allows(endpoint, None) {
            return Err(error);
        }

        let failed = |error| ConnectError::Failed(endpoint.clone(), error);
        let addresses = self.network.resolve(endpoint.to_string()).await.map_err(failed)?;

        for address in addresses.iter().filter(|address| self.config.allows(endpoint, Some(address.ip()))) {
            let opened = timeout(ADDRESS_TIMEOUT, self.network.open(&address.to_string())).await;
            match opened.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(socket) => return Ok(socket),
                Err(cause) => error = failed(cause),
            }
        }
        Err(error)
    }

    fn tls_files(&self, vhost: &VhostName, tls: &LinkTls) -> Result<ExternalTls, ConnectError> {
        let path =
            |name: &Option<String>| name.as_ref().map(|name| self.secret_path(vhost, name)).transpose();
        let identity = path(&tls.cert)?.zip(path(&tls.key)?).map(|(cert, key)| KeyFiles { cert, key });

        Ok(ExternalTls { ca: path(&tls.ca)?, identity })
    }

    fn secret_path(&self, vhost: &VhostName, name: &str) -> Result<PathBuf, ConnectError> {
        check_secret_name(name)?;
        let root = self.config.secrets_dir.as_ref();
        let root = root.ok_or_else(|| ConnectError::NoSecretsDirectory(name.to_owned()))?;

        // The name of a virtual host can contain slashes and dots.
        let directory: String = form_urlencoded::byte_serialize(vhost.as_str().as_bytes()).collect();
        let directory = directory.strip_prefix('.').map_or(directory.clone(), |rest| format!("%2E{rest}"));

        Ok(root.join(directory).join(name))
    }
}

/// Checks that the name of a secret or of a certificate cannot leave the directory of its virtual host.
///
/// # Errors
/// [`ConnectError::SecretName`].
pub fn check_secret_name(name: &str) -> Result<(), ConnectError> {
    if name.is_empty() || name.starts_with('.') || name.contains(['/', '\\', '\0']) {
        return Err(ConnectError::SecretName);
    }
    Ok(())
}

/// Whether a password or a key names a stored secret.
pub fn is_secret(text: &str) -> bool {
    text.starts_with(SECRET_PREFIX)
}

/// Checks a password or a key, which may be `secret:NAME`.
///
/// # Errors
/// As [`check_secret_name`].
pub fn check_secret(text: &str) -> Result<(), ConnectError> {
    text.strip_prefix(SECRET_PREFIX).map_or(Ok(()), check_secret_name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_wire::TcpNet;
    use tokio::net::TcpListener;

    fn outgoing(config: LinksConfig) -> Outgoing {
        Outgoing { config, network: Arc::new(TcpNet) }
    }

    #[tokio::test]
    async fn name_of_a_loopback_address_needs_more_than_a_wildcard() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint { host: "localhost".to_owned(), port: listener.local_addr().unwrap().port() };

        for (rule, is_allowed) in [("*:*", false), ("10.0.0.0/8:*", false), ("127.0.0.1:*", true)] {
            let outgoing =
                outgoing(LinksConfig { allow: vec![rule.parse().unwrap()], ..LinksConfig::default() });
            let result = outgoing.connect(&"shop".parse().unwrap(), &endpoint, None).await;

            assert_eq!(!matches!(result, Err(ConnectError::NotAllowed(_))), is_allowed, "{rule}");
        }
    }

    #[tokio::test]
    async fn secret_is_read_only_from_the_directory_of_its_vhost() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("shop")).unwrap();
        std::fs::write(root.path().join("shop/key"), "sesame\n").unwrap();
        std::fs::write(root.path().join("shop/windows"), "\u{feff}sesame\r\n").unwrap();
        let outgoing =
            outgoing(LinksConfig { secrets_dir: Some(root.path().into()), ..LinksConfig::default() });

        for (vhost, text, expected) in [
            ("shop", "secret:key", Some("sesame")),
            ("shop", "secret:windows", Some("sesame")),
            ("shop", "key", Some("key")),
            ("other", "secret:key", None),
            ("other", "secret:../shop/key", None),
            ("./shop", "secret:key", None),
        ] {
            let secret = outgoing.secret(&vhost.parse().unwrap(), text).await;
            assert_eq!(secret.ok().as_deref(), expected, "{vhost} {text}");
        }
    }
}
