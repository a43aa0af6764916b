//! Errors from loading certificates and keys.

use std::io;
use std::path::PathBuf;
use thiserror::Error;

/// A certificate or key cannot be used. The error messages never include key material.
#[derive(Debug, Error)]
pub enum TlsError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}", path = path.display())]
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file contains no certificate.
    #[error("{path} contains no certificate: expected a PEM file with a BEGIN CERTIFICATE section", path = path.display())]
    NoCertificate {
        /// Path of the file.
        path: PathBuf,
    },
    /// The file contains no private key.
    #[error("{path} contains no private key: expected a PEM file with a BEGIN PRIVATE KEY section", path = path.display())]
    NoKey {
        /// Path of the file.
        path: PathBuf,
    },
    /// A certificate cannot be parsed.
    #[error("cannot parse a certificate in {path}: {why}", path = path.display())]
    Malformed {
        /// Path of the file.
        path: PathBuf,
        /// The parser's error message.
        why: String,
    },
    /// The certificate does not match the key, or its type is not supported.
    #[error("the certificate {path} cannot be used: {why}", path = path.display())]
    Unusable {
        /// Path of the file.
        path: PathBuf,
        /// The error message from rustls.
        why: String,
    },
}
