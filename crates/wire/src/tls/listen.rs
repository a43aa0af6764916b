//! The server side of TLS: the certificate of a port, and the handshake of each accepted connection.

use super::check::{Side, check_usable, names_host};
use super::files::{self, Contents, ServerFiles};
use super::names::CertifiedNames;
use super::plaintext;
use super::reload::{Loaded, load_and_watch};
use super::{HANDSHAKE_LINES_PER_SECOND, PeerTls, TlsError, protocols, provider};
use crate::LogLimit;
use crate::net::Connection;
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

/// The certificate of a port, and the client certificates that it accepts. Cheap to clone.
#[derive(Clone)]
pub struct ServerTls {
    loaded: watch::Receiver<Loaded<ServerConfig>>,
    names: Arc<Vec<String>>,
    failed_handshakes: Arc<LogLimit>,
    /// Replaces the application protocols of a gRPC port.
    protocols: Option<&'static [&'static str]>,
}

impl ServerTls {
    /// Loads the files of a port for clients, and reloads them whenever they change. Must be called within a Tokio runtime.
    ///
    /// If `peer` uses the same certificate, both ports accept or refuse a new one together. Once a certificate has named
    /// `host`, the node's address for clients, each later one must name it too.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unreadable or invalid.
    pub fn new(files: ServerFiles, host: Option<String>, peer: Option<PeerTls>) -> Result<Self, TlsError> {
        let peer = peer.filter(|peer| peer.identity.cert == files.identity.cert);
        Self::load(files, host, peer)
    }

    /// With `peer`, the certificate must also pass the checks for a node.
    pub(super) fn load(
        files: ServerFiles,
        host: Option<String>,
        peer: Option<PeerTls>,
    ) -> Result<Self, TlsError> {
        let names = Arc::new(files.names.clone());
        let mut paths = files.paths();
        paths.extend(peer.as_ref().map(|peer| peer.ca.clone()));
        paths.dedup();

        let has_named_host = AtomicBool::new(false);
        let loaded = load_and_watch(paths, move |contents| {
            peer.iter().try_for_each(|peer| peer.check(contents))?;
            let config = build_config(&files, contents)?;

            let path = &files.identity.cert;
            if let Some(host) = &host {
                if names_host(&files::certificates(contents, path)?, host) {
                    has_named_host.store(true, Ordering::Relaxed);
                } else if has_named_host.load(Ordering::Relaxed) {
                    return Err(TlsError::unusable(
                        path,
                        format!("its subjectAltName lacks {host}, the host of the client address"),
                    ));
                }
            }
            Ok(config)
        })?;

        let failed_handshakes = Arc::new(LogLimit::per_second(HANDSHAKE_LINES_PER_SECOND));
        Ok(Self { loaded, names, failed_handshakes, protocols: None })
    }

    /// The same certificates for a port that speaks HTTP/1.1. Both ports share one task that reloads the files.
    #[must_use]
    pub fn for_http1(&self) -> Self {
        Self { protocols: Some(&["http/1.1"]), ..self.clone() }
    }

    /// Returns a copy that negotiates no application protocol (ALPN), as AMQP and MQTT clients expect.
    #[must_use]
    pub fn without_alpn(&self) -> Self {
        Self { protocols: Some(&[]), ..self.clone() }
    }

    /// The earliest expiry time in the port's certificate chain and its CA, in seconds since the Unix epoch.
    pub fn expiry(&self) -> Option<i64> {
        self.loaded.borrow().expiry
    }

    /// Why the current files are refused, so that the previous certificate is still in use.
    pub fn reload_error(&self) -> Option<String> {
        self.loaded.borrow().reload_error.clone()
    }

    /// Performs the handshake, and logs failures at a limited rate. The caller must limit its duration and the bytes that it reads.
    ///
    /// # Errors
    /// If the client speaks plain text, the handshake fails, or the client's certificate has none of the required names.
    pub async fn accept(self, connection: Connection) -> io::Result<Connection> {
        let remote = connection.info().remote;

        self.handshake(connection).await.inspect_err(|error| {
            if let Some(skipped) = self.failed_handshakes.allow() {
                tracing::warn!(%remote, %error, skipped, "the TLS handshake of an incoming connection failed");
            }
        })
    }

    async fn handshake(&self, connection: Connection) -> io::Result<Connection> {
        let remote = connection.info().remote;
        let connection = plaintext::require_tls(connection).await?;
        let mut config = Arc::clone(&self.loaded.borrow().value);
        if let Some(protocols) = self.protocols {
            // The copy is cheap, because it shares the certificates and keys.
            Arc::make_mut(&mut config).alpn_protocols =
                protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        }
        let stream = TlsAcceptor::from(config).accept(connection).await?;
        let (_, session) = stream.get_ref();
        let names = session.peer_certificates().and_then(<[_]>::first).and_then(CertifiedNames::from_der);
        if !self.names.is_empty() && !names.as_ref().is_some_and(|names| names.matches_any(&self.names)) {
            let theirs: Vec<&str> = names.iter().flat_map(CertifiedNames::all).collect();
            let text =
                format!("the certificate of {theirs:?} has none of the allowed names {:?}", self.names);
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
        Ok(Connection::new(stream, remote).with_certified_names(names))
    }
}

fn build_config(settings: &ServerFiles, contents: &Contents) -> Result<Loaded<ServerConfig>, TlsError> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::unusable(&settings.identity.cert, error))?;
    let builder = match &settings.ca {
        None => builder.with_no_client_auth(),
        Some(ca) => {
            let roots = Arc::new(files::authorities(contents, ca)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider());
            let verifier =
                if settings.client_cert_required { verifier } else { verifier.allow_unauthenticated() };
            let verifier = verifier.build().map_err(|error| TlsError::unusable(ca, error))?;
            builder.with_client_cert_verifier(verifier)
        }
    };
    let certificates = files::certificates(contents, &settings.identity.cert)?;
    check_usable(&certificates, Side::Server, &settings.identity.cert)?;

    let authorities = settings.ca.as_ref().map(|ca| files::certificates(contents, ca)).transpose()?;
    let authority_expiry = files::authority_expiry(&authorities.unwrap_or_default(), &certificates);
    let expiry = files::expiry(&certificates).into_iter().chain(authority_expiry).min();

    let mut config = builder
        .with_single_cert(certificates, files::key(contents, &settings.identity.key)?)
        .map_err(|error| TlsError::unusable(&settings.identity.cert, error))?;
    config.alpn_protocols = protocols();
    Ok(Loaded { value: Arc::new(config), expiry, reload_error: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyFiles;

    fn write_certificate(files: &KeyFiles, host: &str) {
        let generated = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
        std::fs::write(&files.cert, generated.cert.pem()).unwrap();
        std::fs::write(&files.key, generated.signing_key.serialize_pem()).unwrap();
    }

    #[tokio::test]
    async fn client_port_refuses_the_certificate_of_another_host_or_authority() {
        let dir = tempfile::tempdir().unwrap();
        let identity = KeyFiles { cert: dir.path().join("crt"), key: dir.path().join("key") };
        let ca = dir.path().join("ca");
        write_certificate(&identity, "n1");
        std::fs::copy(&identity.cert, &ca).unwrap();

        let files = ServerFiles {
            identity: identity.clone(),
            ca: None,
            client_cert_required: false,
            names: Vec::new(),
        };
        let peer = PeerTls { identity: identity.clone(), ca, names: Vec::new(), host: None };
        let separate = ServerTls::new(files.clone(), Some("n1".to_owned()), None).unwrap();
        let shared = ServerTls::new(files, None, Some(peer)).unwrap();

        write_certificate(&identity, "n2");

        for (mut port, reason) in [(separate, "lacks n1"), (shared, "would reject")] {
            port.loaded.changed().await.unwrap();
            assert!(port.reload_error().unwrap().contains(reason));
        }
    }
}
