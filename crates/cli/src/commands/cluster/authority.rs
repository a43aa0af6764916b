//! The certificate authority (CA) of a cluster, which `cluster init` and `dev --auth` use.

use quorate_node::SystemClock;
use quorate_types::Clock;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use std::time::Duration;

/// Certificates cannot be revoked, so this is how long a stolen key stays useful.
pub(super) const NODE_VALIDITY_DAYS: u32 = 365;
/// Long, because replacing the CA involves every client.
const AUTHORITY_VALIDITY_DAYS: u32 = 3650;
/// A certificate is valid from this long ago, so that a machine whose clock is behind accepts it.
const BACKDATING: Duration = Duration::from_hours(1);

/// A CA that can issue certificates for nodes.
pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA's own certificate and key.
    pub(super) pem: CertifiedKey,
}

/// A certificate and its private key, both in PEM format.
pub(super) struct CertifiedKey {
    pub(super) certificate: String,
    pub(super) key: String,
}

/// Why an existing CA cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error(transparent)]
    Malformed(#[from] rcgen::Error),
    #[error("the key does not belong to the first certificate")]
    WrongKey,
}

impl Authority {
    /// Creates a CA with a new key.
    pub(super) fn generate() -> Result<Self, rcgen::Error> {
        let mut params = valid_for(AUTHORITY_VALIDITY_DAYS, Vec::new())?;
        params.distinguished_name.push(DnType::CommonName, "Quorate cluster CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];

        let key = KeyPair::generate()?;
        let pem = CertifiedKey { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() };
        Ok(Self { issuer: Issuer::new(params, key), pem })
    }

    /// Loads an existing CA. If there are several certificates, the key must belong to the first.
    pub(super) fn from_pem(pem: CertifiedKey) -> Result<Self, LoadError> {
        let key = KeyPair::from_pem(&pem.key)?;
        if quorate_client::public_key_of(&pem.certificate)
            .is_none_or(|certified| certified != key.public_key_raw())
        {
            return Err(LoadError::WrongKey);
        }

        let issuer = Issuer::from_ca_cert_pem(&pem.certificate, key)?;
        Ok(Self { issuer, pem })
    }

    /// Issues a certificate with a new key for the given host names and IP addresses.
    pub(super) fn issue(&self, names: Vec<String>) -> Result<CertifiedKey, rcgen::Error> {
        let mut params = valid_for(NODE_VALIDITY_DAYS, names)?;
        params.distinguished_name.push(DnType::CommonName, "Quorate node");
        // A node is also a client of its peers.
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        // Strict verifiers, such as that of Python 3.13, require this extension.
        params.use_authority_key_identifier_extension = true;

        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        Ok(CertifiedKey { certificate, key: key.serialize_pem() })
    }
}

fn valid_for(days: u32, names: Vec<String>) -> Result<CertificateParams, rcgen::Error> {
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(SystemClock.now().get());

    let mut params = CertificateParams::new(names)?;
    params.not_before = now - BACKDATING;
    params.not_after = now + Duration::from_hours(24) * days;
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_of_another_authority_is_refused() {
        let own = Authority::generate().unwrap().pem;
        let other = Authority::generate().unwrap().pem;
        let certificate = own.certificate + &other.certificate;

        assert!(Authority::from_pem(CertifiedKey { certificate: certificate.clone(), key: own.key }).is_ok());
        assert!(Authority::from_pem(CertifiedKey { certificate, key: other.key }).is_err());
    }
}
