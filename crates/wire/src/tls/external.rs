//! TLS to servers outside the cluster, such as other brokers and webhooks.

use super::files::{self, KeyFiles};
use super::{TlsError, provider};
use crate::net::Socket;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// The certificates of one connection. The server's certificate is always verified, and no ALPN protocol is offered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalTls {
    /// PEM file with the trusted authorities. `None` stands for the public authorities that Mozilla trusts.
    pub ca: Option<PathBuf>,
    /// The client certificate, which is presented if the server asks for one.
    pub identity: Option<KeyFiles>,
}

impl ExternalTls {
    /// Reads the files, and performs the handshake with a server that must have a certificate for `server_name`.
    ///
    /// # Errors
    /// A file is unusable, or the handshake has failed.
    pub async fn connect(&self, socket: Socket, server_name: &str) -> io::Result<Socket> {
        let name = ServerName::try_from(server_name.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::new(self.load()?));

        Ok(Box::pin(connector.connect(name, socket).await?))
    }

    fn load(&self) -> io::Result<ClientConfig> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(self.authorities().map_err(io::Error::other)?);
        let Some(KeyFiles { cert, key }) = &self.identity else { return Ok(builder.with_no_client_auth()) };

        let contents = files::read(&[cert.clone(), key.clone()]).map_err(io::Error::other)?;
        let certificates = files::certificates(&contents, cert).map_err(io::Error::other)?;
        let key = files::key(&contents, key).map_err(io::Error::other)?;

        builder.with_client_auth_cert(certificates, key).map_err(io::Error::other)
    }

    fn authorities(&self) -> Result<RootCertStore, TlsError> {
        match &self.ca {
            Some(path) => files::authorities(&files::read(std::slice::from_ref(path))?, path),
            None => Ok(webpki_roots::TLS_SERVER_ROOTS.iter().cloned().collect()),
        }
    }
}
