//! Checks one's own certificate when it is loaded. Open connections would hide a bad certificate until the next restart.

use super::TlsError;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use std::path::Path;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy)]
pub(super) enum Side {
    Server,
    Client,
}

/// Checks that the first certificate of `chain` is valid now, and allows the use by `side`. Needs no knowledge of its CA.
pub(super) fn check_usable(chain: &[CertificateDer<'_>], side: Side, path: &Path) -> Result<(), TlsError> {
    let der = chain.first().ok_or_else(|| TlsError::NoCertificate { path: path.to_owned() })?;
    let (_, certificate) =
        X509Certificate::from_der(der).map_err(|error| TlsError::malformed(path, error))?;

    let now = i64::try_from(UnixTime::now().as_secs()).unwrap_or(i64::MAX);
    let validity = certificate.validity();
    if now > validity.not_after.timestamp() {
        return Err(TlsError::unusable(path, format!("it expired on {}", validity.not_after)));
    }
    if now < validity.not_before.timestamp() {
        return Err(TlsError::unusable(path, format!("it is not valid before {}", validity.not_before)));
    }

    // A certificate without this extension allows every use (RFC 5280 §4.2.1.12).
    let usage = certificate.extended_key_usage().map_err(|error| TlsError::malformed(path, error))?;
    let missing = match (side, usage) {
        (Side::Server, Some(usage)) if !usage.value.server_auth => "serverAuth",
        (Side::Client, Some(usage)) if !usage.value.client_auth => "clientAuth",
        _ => return Ok(()),
    };
    Err(TlsError::unusable(path, format!("its extendedKeyUsage lacks {missing}")))
}

/// Whether the first certificate of `chain` is for this host name or IP address.
pub(super) fn names_host(chain: &[CertificateDer<'_>], host: &str) -> bool {
    let Some(Ok(certificate)) = chain.first().map(ParsedCertificate::try_from) else { return false };

    ServerName::try_from(host).is_ok_and(|name| verify_server_name(&certificate, &name).is_ok())
}
