//! Mutual TLS between nodes. A node uses one certificate both to accept and to open connections.

use super::check::{Side, check_usable, names_host};
use super::files::{self, ClientFiles, Contents, KeyFiles, ServerFiles};
use super::{CertifiedNames, ClientTls, ServerTls, TlsError, provider};
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use std::path::PathBuf;
use std::sync::Arc;

/// The TLS settings of a node for its connections with other nodes.
#[derive(Clone, Debug)]
pub struct PeerTls {
    /// The node's certificate.
    pub identity: KeyFiles,
    /// PEM file with the authorities that issue the certificates of nodes.
    pub ca: PathBuf,
    /// See [`ServerFiles::names`].
    pub names: Vec<String>,
    /// The host name or IP address at which other nodes reach this one, if it is configured.
    pub host: Option<String>,
}

impl PeerTls {
    /// Loads the files for both directions, and reloads them whenever they change. Must be called within a Tokio runtime.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unreadable or invalid, or if a node with the same settings would reject the certificate.
    pub fn load(self) -> Result<(ServerTls, ClientTls), TlsError> {
        let client = ClientFiles { ca: self.ca.clone(), identity: Some(self.identity.clone()) };
        let server = ServerFiles {
            identity: self.identity.clone(),
            ca: Some(self.ca.clone()),
            client_cert_required: true,
            names: self.names.clone(),
        };

        Ok((ServerTls::load(server, None, Some(self.clone()))?, ClientTls::load(client, Some(self))?))
    }

    /// Checks the certificate as the other nodes will.
    pub(super) fn check(&self, contents: &Contents) -> Result<(), TlsError> {
        let path = &self.identity.cert;
        let chain = files::certificates(contents, path)?;
        check_usable(&chain, Side::Server, path)?;
        check_usable(&chain, Side::Client, path)?;
        let (own, intermediates) =
            chain.split_first().ok_or_else(|| TlsError::NoCertificate { path: path.clone() })?;

        let roots = Arc::new(files::authorities(contents, &self.ca)?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider())
            .build()
            .map_err(|error| TlsError::unusable(&self.ca, error))?;
        verifier.verify_client_cert(own, intermediates, UnixTime::now()).map_err(|error| {
            TlsError::unusable(
                path,
                format!("nodes that trust {} would reject it: {error}", self.ca.display()),
            )
        })?;

        if let Some(host) = self.host.as_ref().filter(|host| !names_host(&chain, host)) {
            return Err(TlsError::unusable(
                path,
                format!("its subjectAltName lacks {host}, the host of the peer address"),
            ));
        }

        let is_allowed = CertifiedNames::from_der(own).is_some_and(|names| names.matches_any(&self.names));
        if !self.names.is_empty() && !is_allowed {
            return Err(TlsError::unusable(path, "it has none of the names in tls.peer_names"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};

    fn certificate(change: impl FnOnce(&mut CertificateParams)) -> String {
        let mut params = CertificateParams::new(["n1.internal".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "node");
        change(&mut params);

        params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
    }

    fn check(own: &str, ca: &str) -> Result<(), TlsError> {
        let settings = PeerTls {
            identity: KeyFiles { cert: "own".into(), key: "key".into() },
            ca: "ca".into(),
            names: vec!["node".to_owned()],
            host: Some("n1.internal".to_owned()),
        };

        settings.check(&[("own".into(), own.into()), ("ca".into(), ca.into())].into())
    }

    #[test]
    fn certificate_that_other_nodes_would_reject_is_refused() {
        let good = certificate(|_| {});
        check(&good, &good).unwrap();
        assert!(check(&good, &certificate(|_| {})).unwrap_err().to_string().contains("would reject"));

        for (bad, reason) in [
            (certificate(|params| params.extended_key_usages = vec![ServerAuth]), "lacks clientAuth"),
            (certificate(|params| params.extended_key_usages = vec![ClientAuth]), "lacks serverAuth"),
            (certificate(|params| params.not_after = date_time_ymd(2001, 1, 1)), "expired"),
            (certificate(|params| params.not_before = date_time_ymd(3001, 1, 1)), "not valid before"),
            (certificate(|params| params.subject_alt_names.clear()), "lacks n1.internal"),
            (
                certificate(|params| params.distinguished_name.push(DnType::CommonName, "shop")),
                "tls.peer_names",
            ),
        ] {
            let error = check(&bad, &bad).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
