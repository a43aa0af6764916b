//! Certificate authorities and certificates for TLS tests.

use anyhow::Result;
use quorate_client::{ClientFiles, ClientOptions, ClientTls, KeyFiles, TlsNet};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A self-signed certificate authority that writes certificates and keys to a directory.
pub struct Authority {
    directory: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    /// The path of the authority's own certificate.
    pub ca: PathBuf,
}

impl Authority {
    /// Creates an authority that expires on 1 January 2100, and writes its certificate to `<name>.pem`.
    pub fn new(directory: &Path, name: &str) -> Result<Self> {
        let mut params = CertificateParams::new(Vec::new())?;
        params.not_after = rcgen::date_time_ymd(2100, 1, 1);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate()?;
        let ca = directory.join(format!("{name}.pem"));
        std::fs::write(&ca, params.self_signed(&key)?.pem())?;
        Ok(Self { directory: directory.to_owned(), issuer: Issuer::new(params, key), ca })
    }

    /// Issues a certificate for localhost with the common name `name`, which expires on 1 January of `expiry_year`.
    /// Overwrites the files of an earlier certificate with the same name.
    pub fn issue(&self, name: &str, expiry_year: i32) -> Result<KeyFiles> {
        self.issue_for(name, expiry_year, &["localhost", "127.0.0.1"])
    }

    /// Like [`Authority::issue`], for the given hosts.
    pub fn issue_for(&self, name: &str, expiry_year: i32, hosts: &[&str]) -> Result<KeyFiles> {
        let mut params =
            CertificateParams::new(hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>())?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        let files = KeyFiles {
            cert: self.directory.join(format!("{name}.crt")),
            key: self.directory.join(format!("{name}.key")),
        };
        std::fs::write(&files.cert, certificate.pem())?;
        std::fs::write(&files.key, key.serialize_pem())?;
        Ok(files)
    }

    /// Returns options for a client that trusts this authority and presents the certificate `own`, if any.
    pub fn client_options(&self, identity: Option<KeyFiles>) -> Result<ClientOptions> {
        let tls = ClientTls::new(ClientFiles { ca: self.ca.clone(), identity })?;
        Ok(ClientOptions { connect: Arc::new(TlsNet::new(tls)), ..ClientOptions::default() })
    }
}
