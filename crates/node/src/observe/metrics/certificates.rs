//! The expiry metric of the TLS certificates. It is read at each scrape, because certificates are replaced while the
//! node runs.

use super::page::Page;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

/// Returns when a certificate expires, in seconds since 1970, if known.
pub(crate) type Expiry = Box<dyn Fn() -> Option<i64> + Send + Sync>;

/// The expiry of each port's certificate, with the port's name.
pub(crate) struct Certificates(pub(crate) Vec<(&'static str, Expiry)>);

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.iter().map(|(port, _)| port)).finish()
    }
}

impl Collector for Certificates {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Expiry of the port's TLS certificate, in seconds since 1970";
        let samples = self.0.iter().filter_map(|(port, expires_at)| Some(([("port", *port)], expires_at()?)));
        Page(encoder).gauges("quorate_tls_certificate_expiry_seconds", help, samples)
    }
}
