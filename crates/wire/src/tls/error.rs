//! Errors from loading certificates and keys.

use quorate_types::Refusal;
use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// A certificate or key cannot be used. The error messages never include key material.
#[derive(Debug, Error)]
pub enum TlsError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file is binary, such as DER, or has another encoding than UTF-8.
    #[error("{path} is not a text file in PEM format: {source}")]
    NotText {
        /// Path of the file.
        path: PathBuf,
        /// Names the first invalid line.
        source: io::Error,
    },
    /// The file contains no certificate.
    #[error("{path} contains no certificate: expected a PEM file with a BEGIN CERTIFICATE section")]
    NoCertificate {
        /// Path of the file.
        path: PathBuf,
    },
    /// The file contains no private key.
    #[error("{path} contains no private key: expected a PEM file with a BEGIN PRIVATE KEY section")]
    NoKey {
        /// Path of the file.
        path: PathBuf,
    },
    /// A certificate cannot be parsed.
    #[error("cannot parse a certificate in {path}: {why}")]
    Malformed {
        /// Path of the file.
        path: PathBuf,
        /// The parser's error message.
        why: String,
    },
    /// The certificate does not match the key, its type is not supported, or the other side of a connection would reject it.
    #[error("the certificate {path} cannot be used: {why}")]
    Unusable {
        /// Path of the file.
        path: PathBuf,
        /// The check that failed.
        why: String,
    },
}

impl TlsError {
    pub(super) fn malformed(path: &Path, why: impl ToString) -> Self {
        Self::Malformed { path: path.to_owned(), why: why.to_string() }
    }

    pub(super) fn unusable(path: &Path, why: impl ToString) -> Self {
        Self::Unusable { path: path.to_owned(), why: why.to_string() }
    }
}

/// Whether a call failed because either side rejected the other's certificate. The transport passes on only the text of a TLS error.
pub fn is_certificate_error(failure: &Refusal) -> bool {
    ["invalid peer certificate", "received fatal alert"].iter().any(|text| failure.message.contains(text))
}
