//! Extracts the names from a certificate and matches them against a list of allowed names.

use rustls::pki_types::CertificateDer;
use std::net::IpAddr;
use x509_parser::extensions::GeneralName;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509Certificate, X509Name};

/// The names in the verified certificate of the other end of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertifiedNames {
    /// The certificate's subject as RFC 4514 writes it, such as `CN=ann,O=Example`. `None` if it has an unusual attribute.
    pub subject: Option<String>,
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
        Some(Self { subject: distinguished_name(certificate.subject()), common_name, alt_names })
    }

    /// The names of the users that the certificate can stand for, in order of preference. A name with a comma counts only as the
    /// subject, so that a common name cannot imitate the subject of another organisation.
    pub fn user_names(&self) -> impl Iterator<Item = &str> {
        self.subject.as_deref().into_iter().chain(self.all().filter(|name| !name.contains(',')))
    }

    /// The common name, and then the alternative names.
    pub fn all(&self) -> impl Iterator<Item = &str> {
        self.common_name.iter().chain(&self.alt_names).map(String::as_str)
    }

    /// Whether any name matches one of the patterns. A leading `*` label matches exactly one label.
    pub fn matches_any(&self, patterns: &[String]) -> bool {
        self.all().any(|name| patterns.iter().any(|pattern| matches_pattern(name, pattern)))
    }
}

/// RFC 4514 §2.1 lists the parts of a name in reverse order.
fn distinguished_name(name: &X509Name<'_>) -> Option<String> {
    let mut parts = Vec::new();
    for part in name.iter() {
        let attributes: Vec<String> = part.iter().map(attribute_to_string).collect::<Option<_>>()?;
        parts.push(attributes.join("+"));
    }

    parts.reverse();
    Some(parts.join(","))
}

fn attribute_to_string(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let mut text = format!("{}=", oid2abbrev(attribute.attr_type(), oid_registry()).ok()?);

    for character in attribute.as_str().ok()?.chars() {
        text.extend(r#",+"\<>;"#.contains(character).then_some('\\'));
        text.push(character);
    }

    Some(text)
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
            subject: None,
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
