//! TLS for accepted connections ([`ServerTls`]) and for outgoing ones ([`TlsNet`], configured by [`ClientTls`]).
//!
//! The implementation is rustls with ring, and supports TLS 1.2 and 1.3. Certificates are PEM files. Changed files are
//! reloaded without a restart and apply to new connections.

mod check;
mod connect;
mod error;
mod external;
mod files;
#[cfg(test)]
mod fuzz;
mod listen;
mod names;
mod peer;
mod plaintext;
mod reload;

pub use connect::{ClientTls, TlsNet};
pub use error::{TlsError, is_certificate_error};
pub use external::ExternalTls;
pub use files::{ClientFiles, KeyFiles, ServerFiles, public_key_of};
pub use listen::ServerTls;
pub use names::CertifiedNames;
pub use peer::PeerTls;
pub(crate) use plaintext::TLS_REQUIRED;

use rustls::crypto::{CryptoProvider, ring};
use std::sync::Arc;

/// Failed handshakes that are logged per second, for each port and direction. A peer with a bad certificate retries without end.
const HANDSHAKE_LINES_PER_SECOND: u64 = 1;

/// The crypto provider. It is chosen explicitly so that it does not depend on which other crates are linked.
#[expect(
    deprecated,
    reason = "rustls advises against ring because ring has no post-quantum algorithms, and offers only a C library instead"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// The ALPN protocols of gRPC connections: only HTTP/2. [`ServerTls::for_http1`] overrides them.
fn protocols() -> Vec<Vec<u8>> {
    vec![b"h2".to_vec()]
}
