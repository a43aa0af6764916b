//! The paths of certificate and key files, and the parsing of their PEM contents.

use super::TlsError;
use crate::text_file;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use x509_parser::prelude::{FromDer, X509Certificate};

/// A certificate and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFiles {
    /// PEM file with the certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// PEM file with the private key.
    pub key: PathBuf,
}

/// TLS settings of a listening port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFiles {
    /// The certificate that the server presents to clients.
    pub identity: KeyFiles,
    /// PEM file with the authorities that issue client certificates. `None`: clients are not asked for a certificate.
    pub ca: Option<PathBuf>,
    /// Whether clients without a certificate are rejected. Ignored without `ca`. If `names` is not empty, they are
    /// rejected in any case.
    pub client_cert_required: bool,
    /// If not empty, a client's certificate must have one of these names: a DNS name (whose first label may be `*`), a
    /// common name or an address.
    pub names: Vec<String>,
}

/// TLS settings for outgoing connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientFiles {
    /// PEM file with the authorities that issue server certificates.
    pub ca: PathBuf,
    /// The client certificate, which is presented if the server asks for one.
    pub identity: Option<KeyFiles>,
}

impl ServerFiles {
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let identity = [self.identity.cert.clone(), self.identity.key.clone()];
        identity.into_iter().chain(self.ca.clone()).collect()
    }
}

impl ClientFiles {
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let identity =
            self.identity.iter().flat_map(|identity| [identity.cert.clone(), identity.key.clone()]);
        [self.ca.clone()].into_iter().chain(identity).collect()
    }
}

/// Returns the raw public key of the first certificate in a PEM text, or `None` if it cannot be parsed.
pub fn public_key_of(pem: &str) -> Option<Vec<u8>> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, certificate) = X509Certificate::from_der(&der).ok()?;

    Some(certificate.public_key().subject_public_key.data.to_vec())
}

/// The contents of each file, by path.
pub(super) type Contents = BTreeMap<PathBuf, Vec<u8>>;

/// Reads all files in `paths`.
pub(super) fn read(paths: &[PathBuf]) -> Result<Contents, TlsError> {
    let read = |path: &PathBuf| match text_file::read(path) {
        // A bundle that was joined from several files has their marks, and the parser would silently skip the block behind each.
        Ok(text) => Ok((path.clone(), text.replace('\u{feff}', "").into_bytes())),
        Err(source) if source.kind() == ErrorKind::InvalidData => {
            Err(TlsError::NotText { path: path.clone(), source })
        }
        Err(source) => Err(TlsError::Unreadable { path: path.clone(), source }),
    };
    paths.iter().map(read).collect()
}

fn content<'a>(contents: &'a Contents, path: &Path) -> &'a [u8] {
    contents.get(path).map(Vec::as_slice).unwrap_or_default()
}

pub(super) fn certificates(
    contents: &Contents,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(content(contents, path)).collect();
    let certificates = certificates.map_err(|error| TlsError::malformed(path, error))?;
    if certificates.is_empty() {
        Err(TlsError::NoCertificate { path: path.to_owned() })
    } else {
        Ok(certificates)
    }
}

pub(super) fn key(contents: &Contents, path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    // Drop the parser's error, because it could quote the key.
    PrivateKeyDer::from_pem_slice(content(contents, path))
        .map_err(|_| TlsError::NoKey { path: path.to_owned() })
}

pub(super) fn authorities(contents: &Contents, path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(contents, path)? {
        roots.add(certificate).map_err(|error| TlsError::malformed(path, error))?;
    }
    Ok(roots)
}

/// The earliest expiry time of these certificates, in seconds since the Unix epoch.
pub(super) fn expiry(certificates: &[CertificateDer<'_>]) -> Option<i64> {
    let end = |der: &CertificateDer<'_>| {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        Some(certificate.validity().not_after.timestamp())
    };
    certificates.iter().filter_map(end).min()
}

/// The expiry time of the authority that issued `chain`, in seconds since the Unix epoch. During a change of authorities, the
/// others in the file do not count. If none of them issued `chain`, they issue the certificates of clients, and the earliest counts.
pub(super) fn authority_expiry(
    authorities: &[CertificateDer<'_>],
    chain: &[CertificateDer<'_>],
) -> Option<i64> {
    let (_, last) = X509Certificate::from_der(chain.last()?).ok()?;

    let parsed = authorities.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1));
    let issuers = parsed.filter(|authority| authority.subject().as_raw() == last.issuer().as_raw());
    issuers.map(|issuer| issuer.validity().not_after.timestamp()).max().or_else(|| expiry(authorities))
}
