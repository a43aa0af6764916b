//! Fuzz targets for the parsing of certificates and keys: see docs/development/fuzzing.md.

use super::CertifiedNames;
use super::files::{Contents, authorities, certificates, expiry, key};
use quorate_fuzz::{Source, peak_bytes, run};
use rcgen::{CertificateParams, DnType, KeyPair, SanType};
use rustls::pki_types::CertificateDer;
use std::path::Path;
use std::sync::LazyLock;

/// A certificate with names of several kinds: (certificate as DER, certificate as PEM, private key as PEM).
static CERTIFICATE: LazyLock<(Vec<u8>, String, String)> = LazyLock::new(|| {
    let mut params =
        CertificateParams::new(vec!["n1.quorate.internal".to_owned(), "10.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "shop");
    params.subject_alt_names.push(SanType::Rfc822Name("ann@example.com".try_into().unwrap()));
    params.subject_alt_names.push(SanType::URI("spiffe://shop/n1".try_into().unwrap()));
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    (certificate.der().to_vec(), certificate.pem(), key.serialize_pem())
});

#[test]
fn fuzz_certificate() {
    run!(|source, stats| {
        let mut der = CERTIFICATE.0.clone();
        let names = CertifiedNames::from_der(&CertificateDer::from(der.clone())).unwrap();
        assert_eq!((names.common_name.as_deref(), names.alt_names.len()), (Some("shop"), 4));
        stats.count_valid();
        source.damage(&mut der);
        let damaged = CertificateDer::from(der);
        let (read, peak) = peak_bytes(|| CertifiedNames::from_der(&damaged));
        stats.count_damaged(read.is_some());
        assert!(peak <= (64 << 10) + 64 * damaged.len(), "{peak} bytes");
        assert_eq!(expiry(&[damaged]).is_some(), read.is_some());
        if let Some(read) = read {
            let _ = read.matches_any(&[source.text(), format!("*.{}", source.text())]);
        }
    });
}

/// Returns a damaged copy of `pem` as the contents of a file named `file`.
fn damaged_file(source: &mut Source<'_>, pem: &str) -> Contents {
    let mut bytes = pem.as_bytes().to_vec();
    source.damage(&mut bytes);
    [(Path::new("file").to_owned(), bytes)].into()
}

#[test]
fn fuzz_pem() {
    run!(|source, stats| {
        let (_, certificate, private) = &*CERTIFICATE;
        stats.count_valid();
        let path = Path::new("file");
        let contents = damaged_file(source, certificate);
        let read = certificates(&contents, path);
        stats.count_damaged(read.is_ok());
        let trusted = authorities(&contents, path);
        assert!(read.is_ok() || trusted.is_err());
        let parsed_key = key(&damaged_file(source, private), path);
        stats.count_damaged(parsed_key.is_ok());
    });
}
