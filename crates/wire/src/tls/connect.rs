//! The client side of TLS: outgoing connections of clients, and of nodes to their peers.

use super::check::{Side, check_usable};
use super::files::{self, ClientFiles, Contents};
use super::reload::{Loaded, load_and_watch};
use super::{HANDSHAKE_LINES_PER_SECOND, PeerTls, TlsError, protocols, provider};
use crate::LogLimit;
use crate::net::{AddressError, ChannelOptions, Connect, Socket, channel, open};
use crate::tcp::{self, TcpNet};
use futures::future::BoxFuture;
use http::Uri;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::fmt;
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::Channel;

/// The trusted certificate authorities and the optional client certificate for outgoing connections. Cheap to clone.
#[derive(Clone)]
pub struct ClientTls {
    loaded: watch::Receiver<Loaded<ClientConfig>>,
    /// Only nodes log failed handshakes. A client returns the error to its caller.
    failed_handshakes: Option<Arc<LogLimit>>,
}

/// TCP with TLS. The server must present a certificate for the dialled host name, issued by a trusted authority.
#[derive(Clone)]
pub struct TlsNet {
    tls: ClientTls,
    /// The name that each server's certificate must have. `None` for the host of its address.
    server_name: Option<String>,
}

impl ClientTls {
    /// Loads the files, and reloads them whenever they change. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unreadable or invalid.
    pub fn new(files: ClientFiles) -> Result<Self, TlsError> {
        Self::load(files, None)
    }

    /// With `peer`, the certificate must also pass the checks for a node.
    pub(super) fn load(files: ClientFiles, peer: Option<PeerTls>) -> Result<Self, TlsError> {
        let failed_handshakes =
            peer.is_some().then(|| Arc::new(LogLimit::per_second(HANDSHAKE_LINES_PER_SECOND)));
        let loaded = load_and_watch(files.paths(), move |contents| {
            peer.iter().try_for_each(|peer| peer.check(contents))?;
            build_config(&files, contents)
        })?;

        Ok(Self { loaded, failed_handshakes })
    }
}

impl TlsNet {
    /// Creates a network that connects with these certificates.
    pub fn new(tls: ClientTls) -> Self {
        Self { tls, server_name: None }
    }

    /// Expects this name in the certificate of each server, whatever its address is.
    #[must_use]
    pub fn expecting(self, server_name: &str) -> Self {
        Self { server_name: Some(server_name.to_owned()), ..self }
    }
}

impl fmt::Debug for TlsNet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsNet").finish_non_exhaustive()
    }
}

fn build_config(settings: &ClientFiles, contents: &Contents) -> Result<Loaded<ClientConfig>, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::unusable(&settings.ca, error))?
        .with_root_certificates(files::authorities(contents, &settings.ca)?);
    let (mut config, expiry) = match &settings.identity {
        None => (builder.with_no_client_auth(), None),
        Some(identity) => {
            let certificates = files::certificates(contents, &identity.cert)?;
            check_usable(&certificates, Side::Client, &identity.cert)?;

            let expiry = files::expiry(&certificates);
            let config = builder
                .with_client_auth_cert(certificates, files::key(contents, &identity.key)?)
                .map_err(|error| TlsError::unusable(&identity.cert, error))?;
            (config, expiry)
        }
    };
    config.alpn_protocols = protocols();
    Ok(Loaded { value: Arc::new(config), expiry, reload_error: None })
}

impl Connect for TlsNet {
    fn channel(&self, address: &str, options: &ChannelOptions) -> Result<Channel, AddressError> {
        let net = self.clone();
        channel(address, options, move |uri| dial(net.clone(), uri))
    }

    fn open(&self, address: &str) -> BoxFuture<'static, io::Result<Socket>> {
        open(address, |uri| dial(self.clone(), uri))
    }

    fn probe<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>> {
        TcpNet.probe(address)
    }
}

async fn dial(TlsNet { tls, server_name }: TlsNet, uri: Uri) -> io::Result<TlsStream<TcpStream>> {
    let stream = tcp::dial(&uri).await?;
    let host = server_name.as_deref().or(uri.host()).unwrap_or_default();
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = ServerName::try_from(host).map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, e))?;
    let connector = TlsConnector::from(Arc::clone(&tls.loaded.borrow().value));
    connector.connect(name, stream).await.map_err(|error| {
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        if let Some(skipped) = tls.failed_handshakes.as_ref().and_then(|limit| limit.allow()) {
            tracing::warn!(remote = authority, %error, skipped, "the TLS handshake with another node failed");
        }

        io::Error::new(error.kind(), format!("TLS handshake with {authority} failed: {error}"))
    })
}
