//! The metrics of a port's connections.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

/// The connections of one port. Clones share the values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connections {
    pub(crate) open: Gauge,
    pub(crate) accepted: Counter,
    /// Number of times a client was refused at the connection limit.
    pub(crate) refused: Counter,
    /// Number of connections closed to make room for others.
    pub(crate) evicted: Counter,
}
