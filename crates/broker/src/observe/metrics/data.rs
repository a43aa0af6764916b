//! The counters, gauges and histograms that the *data plane* (the code that handles connections, publishes and
//! deliveries) updates as it works.

use super::rabbitmq::{AmqpTotals, Churn};
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use quorate_machine::SettleResult;
use quorate_types::Reason;
use quorate_wire::v1;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabel {
    reason: &'static str,
}

/// Handles of the data plane's metrics; cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct DataMetrics {
    published_messages: Counter,
    published_bytes: Counter,
    pub(crate) publish_duplicates: Counter,
    entries: Counter,
    histograms: Histograms,
    pub(crate) forward_retries: Counter,
    consumers: Gauge,
    pub(crate) delivered_messages: Counter,
    pub(crate) settle_requests: Counter,
    pub(crate) read_messages: Counter,
    pub(crate) settled_messages: Counter,
    settle_stale: Counter,
    pub(crate) settle_refused: Counter,
    pub(crate) spans_dropped: Counter,
    /// The connections of the client port.
    pub(crate) client_connections: Connections,
    /// The connections of the peer port.
    pub(crate) peer_connections: Connections,
    /// The activity of this node's AMQP clients.
    pub(crate) amqp: Arc<Mutex<AmqpTotals>>,
    /// The queues that were created and deleted while this node led their group.
    pub(crate) queue_churn: Arc<Mutex<Churn>>,
}

/// The connections of one port, and the refusals of their clients. Clones share the values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connections {
    pub(crate) open: Gauge,
    pub(crate) accepted: Counter,
    /// Number of times a client was refused at the connection limit.
    pub(crate) refused: Counter,
    /// Number of connections closed to make room for others.
    pub(crate) evicted: Counter,
    requests_refused: Family<ReasonLabel, Counter>,
    publish_refused: Family<ReasonLabel, Counter>,
    /// The sum of `publish_refused` over all reasons.
    publishes_refused: Counter,
}

impl Connections {
    pub(crate) fn publish_refused(&self, reason: Reason) {
        self.publishes_refused.inc();
        self.publish_refused.get_or_create(&ReasonLabel { reason: reason.code() }).inc();
    }

    pub(crate) fn request_refused(&self, reason: Reason) {
        self.requests_refused.get_or_create(&ReasonLabel { reason: reason.code() }).inc();
    }
}

#[derive(Clone, Debug)]
struct Histograms {
    publish_seconds: Histogram,
    entry_operations: Histogram,
    entry_bytes: Histogram,
}

impl Default for Histograms {
    fn default() -> Self {
        Self {
            // From 0.5 ms (one fast fsync), doubling up to 8 s (close to a client's timeout).
            publish_seconds: Histogram::new((0..15).map(|i| 0.000_5 * f64::from(1_u32 << i))),
            // From 1, doubling up to 16,384.
            entry_operations: Histogram::new((0..15).map(|i| f64::from(1_u32 << i))),
            // From 256 B, quadrupling up to 4 MiB.
            entry_bytes: Histogram::new((0..8).map(|i| 256.0 * f64::from(1_u32 << (2 * i)))),
        }
    }
}

/// At most this many messages of one settled range are counted as stale. No consumer can hold more than this.
const STALE_PER_RANGE_MAX: u64 = 10_000;

impl DataMetrics {
    /// Adds these metrics to `registry`, with their names and descriptions.
    pub(super) fn register(self, registry: &mut Registry) {
        let help = "Messages confirmed to publishers connected to this node";
        registry.register("quorate_published_messages", help, self.published_messages);
        let help = "Encoded bytes of messages confirmed by this node";
        registry.register("quorate_published_bytes", help, self.published_bytes);
        let help = "Publishes refused by this node, by reason";
        registry.register("quorate_publish_refused", help, self.client_connections.publish_refused);
        let help = "Publishes skipped as duplicates because their topic already had the message ID";
        registry.register("quorate_publish_duplicates", help, self.publish_duplicates);
        let help = "Time from the arrival of a publish to its confirm";
        registry.register("quorate_publish_seconds", help, self.histograms.publish_seconds);
        let help = "Raft entries proposed by this node as a leader";
        registry.register("quorate_entries", help, self.entries);
        let help = "Operations per proposed Raft entry";
        registry.register("quorate_entry_operations", help, self.histograms.entry_operations);
        let help = "Bytes per proposed Raft entry";
        registry.register("quorate_entry_bytes", help, self.histograms.entry_bytes);
        let help = "Times that this node retried forwarding its operations to a group's leader";
        registry.register("quorate_forward_retries", help, self.forward_retries);
        let help = "Consumers connected to this node";
        registry.register("quorate_consumers", help, self.consumers);
        let help = "Messages delivered to consumers connected to this node";
        registry.register("quorate_delivered_messages", help, self.delivered_messages);
        let help = "Settle requests received from consumers connected to this node";
        registry.register("quorate_settle_requests", help, self.settle_requests);
        let help = "Messages sent to readers through this node";
        registry.register("quorate_read_messages", help, self.read_messages);
        let help = "Client requests refused by this node, by reason, excluding publishes and settles";
        registry.register("quorate_requests_refused", help, self.client_connections.requests_refused);
        let help = "Messages settled by consumers connected to this node";
        registry.register("quorate_settled_messages", help, self.settled_messages);
        let help = "Messages that a consumer on this node tried to settle after its lease had ended";
        registry.register("quorate_settle_stale_messages", help, self.settle_stale);
        let help = "Refused settle requests of consumers connected to this node";
        registry.register("quorate_settle_refused", help, self.settle_refused);
        let help = "Open client connections";
        registry.register("quorate_client_connections", help, self.client_connections.open);
        let help = "Accepted client connections";
        registry.register("quorate_client_connections_accepted", help, self.client_connections.accepted);
        let help = "Times that a client was refused at the connection limit";
        registry.register("quorate_client_connections_refused", help, self.client_connections.refused);
        let help = "Client connections that were closed to make room for others";
        registry.register("quorate_client_connections_evicted", help, self.client_connections.evicted);
        let help = "Open connections from other nodes";
        registry.register("quorate_peer_connections", help, self.peer_connections.open);
        let help = "Accepted connections from other nodes";
        registry.register("quorate_peer_connections_accepted", help, self.peer_connections.accepted);
        let help = "Trace spans dropped because the collector was unreachable or too slow";
        registry.register("quorate_spans_dropped", help, self.spans_dropped);
    }

    /// Returns the current values of the main counters and gauges, for `Cluster.Stats`. The other fields are unset.
    pub(crate) fn node_stats(&self) -> v1::NodeStats {
        let gauge_value = |gauge: &Gauge| u64::try_from(gauge.get()).unwrap_or_default();
        v1::NodeStats {
            published_messages: self.published_messages.get(),
            published_bytes: self.published_bytes.get(),
            publishes_refused: self.client_connections.publishes_refused.get(),
            delivered_messages: self.delivered_messages.get(),
            settled_messages: self.settled_messages.get(),
            client_connections: gauge_value(&self.client_connections.open),
            consumers: gauge_value(&self.consumers),
            ..v1::NodeStats::default()
        }
    }

    pub(crate) fn published(&self, messages: u64, bytes: u64, latency: Duration) {
        self.published_messages.inc_by(messages);
        self.published_bytes.inc_by(bytes);
        self.histograms.publish_seconds.observe(latency.as_secs_f64());
    }

    /// Counts the results of a settle.
    pub(crate) fn settled(&self, results: &[SettleResult]) {
        for result in results {
            self.settled_messages.inc_by(result.settled);
            // A client can name a range of any size, so cap the count.
            self.settle_stale.inc_by(result.stale.min(STALE_PER_RANGE_MAX));
        }
    }

    pub(crate) fn entry_proposed(&self, operations: usize, bytes: usize) {
        self.entries.inc();
        // Both values are far below 2^52, so the conversion to f64 is exact.
        self.histograms.entry_operations.observe(operations as f64);
        self.histograms.entry_bytes.observe(bytes as f64);
    }

    /// Counts a connected consumer until the guard is dropped.
    pub(crate) fn consumer(&self) -> ConsumerGuard {
        self.consumers.inc();
        ConsumerGuard(self.consumers.clone())
    }
}

/// A guard that counts one connected consumer until it is dropped.
#[derive(Debug)]
pub(crate) struct ConsumerGuard(Gauge);

impl Drop for ConsumerGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
