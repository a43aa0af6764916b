//! Extracts the names from a certificate and matches them against a list of allowed names.

use rustls::pki_types::CertificateDer;
use std::net::IpAddr;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The names in the verified certificate of the other end of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertifiedNames {
    /// The common name of the certificate's subject.
    pub common_name: Option<String>,
    /// The subject alternative names, in certificate order: DNS names, email addresses, URIs and IP addresses.
    pub alt_names: Vec<String>,
}

impl CertifiedNames {
    /// Extracts the names. Returns `None` if the certificate cannot be parsed, even though it was verified.
    pub(super) fn from_der(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let common_name = certificate.subject().iter_common_name().next();
        let common_name = common_name.and_then(|name| name.as_str().ok()).map(str::to_owned);
        let mut alt_names = Vec::new();
        if let Ok(Some(extension)) = certificate.subject_alternative_name() {
            alt_names.extend(extension.value.general_names.iter().filter_map(name_to_string));
        }
        Some(Self { common_name, alt_names })
    }

    /// All names, starting with the common name.
    pub fn all(&self) -> impl Iterator<Item = &str> {
        self.common_name.iter().chain(&self.alt_names).map(String::as_str)
    }

    /// Whether any name matches one of the patterns. A leading `*` label matches exactly one label.
    pub fn matches_any(&self, patterns: &[String]) -> bool {
        self.all().any(|name| patterns.iter().any(|pattern| matches_pattern(name, pattern)))
    }
}

fn matches_pattern(name: &str, pattern: &str) -> bool {
    match (pattern.strip_prefix("*."), name.split_once('.')) {
        (Some(domain), Some((first, rest))) => !first.is_empty() && rest.eq_ignore_ascii_case(domain),
        _ => name.eq_ignore_ascii_case(pattern),
    }
}

fn name_to_string(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) | GeneralName::RFC822Name(name) | GeneralName::URI(name) => {
            Some((*name).to_owned())
        }
        GeneralName::IPAddress(bytes) => match (<[u8; 4]>::try_from(*bytes), <[u8; 16]>::try_from(*bytes)) {
            (Ok(four), _) => Some(IpAddr::from(four).to_string()),
            (_, Ok(sixteen)) => Some(IpAddr::from(sixteen).to_string()),
            _ => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_exactly_one_label() {
        let names = CertifiedNames {
            common_name: Some("shop".to_owned()),
            alt_names: vec!["n1.quorate.internal".to_owned(), "10.0.0.1".to_owned()],
        };
        for wanted in ["shop", "N1.quorate.internal", "*.quorate.internal", "10.0.0.1"] {
            assert!(names.matches_any(&[wanted.to_owned()]), "{wanted}");
        }
        for wanted in
            ["", "quorate.internal", "*.internal", "*", "n2.quorate.internal", "*.n1.quorate.internal"]
        {
            assert!(!names.matches_any(&[wanted.to_owned()]), "{wanted}");
        }
    }
}
