//! Traces individual messages and exports the spans to an OpenTelemetry collector (OTLP over gRPC).
//!
//! A message is *sampled* if its `traceparent` header has the sampled flag and its trace ID falls within the configured
//! sampling rate. It then gets up to four kinds of spans:
//!
//! - `quorate publish`, on the node that received it;
//! - `quorate commit`, on the leader, from its arrival in the batcher until it is committed and applied;
//! - `quorate deliver`, from when it was stored until it is sent to a consumer;
//! - `quorate settle`, for its settlement.
//!
//! The parent of each span is the client's span. The header stays in the message unchanged, so nodes need not pass any
//! trace context to each other.
//!
//! Tracing is off by default, and messages are then not inspected at all.

mod deliveries;
mod exporter;
mod span;

use crate::config::Config;
use crate::environment::Environment;
use crate::observe::metrics::DataMetrics;
use bytes::Bytes;
pub(crate) use deliveries::TracedMessages;
use exporter::Exporter;
use opentelemetry_proto::tonic::trace::v1 as otlp;
use quorate_consensus::spawn_supervised;
use quorate_machine::{PublishView, block};
use quorate_types::message::amqp_properties;
use quorate_types::{Clock, ClusterId, Entropy, NodeId, Rope, TraceParent};
use quorate_wire::{ChannelOptions, headers};
pub(crate) use span::{Kind, Span, Spans};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Maximum number of traced messages per request or operation. It limits the cost of a publisher that samples every
/// message.
const SPANS_PER_REQUEST_MAX: usize = 32;
/// Maximum number of spans queued for export. Further spans are dropped and counted.
const QUEUED_SPANS_MAX: usize = 4_096;

/// Creates spans for sampled messages. The default value has tracing off, at the cost of one `Option` check. Cheap to
/// clone.
#[derive(Clone, Default)]
pub(crate) struct Traces(Option<Arc<Inner>>);

struct Inner {
    node: NodeId,
    /// A trace is sampled if the low 64 bits of its ID are below this number.
    sample_threshold: u128,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    export_queue: mpsc::Sender<otlp::Span>,
    metrics: DataMetrics,
}

impl Traces {
    /// Starts tracing if a collector is configured. When `stop` is cancelled, the exporter sends the queued spans and
    /// exits.
    pub(crate) fn start(
        config: &Config,
        cluster: ClusterId,
        environment: &Environment,
        metrics: DataMetrics,
        stop: CancellationToken,
    ) -> Self {
        let Some(collector) = &config.trace.collector else { return Self::default() };
        let channel = match environment.external.channel(collector, &ChannelOptions::client()) {
            Ok(channel) => channel,
            Err(error) => {
                tracing::error!(%error, "cannot start the trace exporter: tracing is off");
                return Self::default();
            }
        };
        let (export_queue, receiver) = mpsc::channel(QUEUED_SPANS_MAX);
        spawn_supervised(
            "trace exporter",
            Exporter::new(channel, config.node, cluster, metrics.clone()).run(receiver, stop),
        );
        Self(Some(Arc::new(Inner {
            node: config.node,
            sample_threshold: sample_threshold(config.trace.per_million),
            clock: Arc::clone(&environment.clock),
            entropy: Arc::clone(&environment.entropy),
            export_queue,
            metrics,
        })))
    }

    /// Returns whether tracing is off.
    pub(crate) fn is_off(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the trace context of an encoded message, if the message is sampled.
    pub(crate) fn sampled_parent(&self, message: &[u8]) -> Option<TraceParent> {
        let inner = self.0.as_ref()?;
        trace_parent(message).filter(|parent| parent.is_sampled() && inner.is_sampled(parent))
    }

    /// Begins a span for each sampled message of an operation. `payloads` has the fragments of `publishes`. Costs nothing if
    /// tracing is off.
    pub(crate) fn begin_for_publishes<'a>(
        &self,
        kind: Kind,
        publishes: impl Iterator<Item = PublishView<'a>>,
        payloads: &Rope,
    ) -> Spans {
        let mut spans = Spans::default();
        if self.is_off() {
            return spans;
        }

        let payloads = match payloads.parts() {
            [whole] => whole.clone(),
            parts => Bytes::from(parts.concat()),
        };
        let mut fragment_start = 0_u32;
        for publish in publishes {
            // A malformed fragment gets no spans. It is refused elsewhere.
            let count = u32::try_from(publish.count()).unwrap_or_default();
            let messages = block::bodies(&payloads, fragment_start, count).unwrap_or_default();
            fragment_start = fragment_start.saturating_add(publish.fragment_bytes);

            let begun = messages.iter().filter_map(|message| self.begin(kind, self.sampled_parent(message)?));
            for mut span in begun.take(SPANS_PER_REQUEST_MAX - spans.0.len()) {
                span.set_str("messaging.destination.name", publish.topic);
                spans.0.push(span);
            }
        }
        spans
    }

    /// Begins a span now. Returns `None` if tracing is off.
    pub(crate) fn begin(&self, kind: Kind, parent: TraceParent) -> Option<Span> {
        self.0.as_ref().map(|inner| Span::begin(Arc::clone(inner), kind, parent))
    }
}

impl Inner {
    /// Returns whether a trace is sampled. This depends only on the trace ID, so all nodes agree.
    fn is_sampled(&self, parent: &TraceParent) -> bool {
        let trace = parent.trace();
        let low = trace.last_chunk().map_or(0, |low| u64::from_be_bytes(*low));
        u128::from(low) < self.sample_threshold
    }

    fn enqueue(&self, span: otlp::Span) {
        if self.export_queue.try_send(span).is_err() {
            self.metrics.spans_dropped.inc_by(1);
        }
    }
}

/// Converts a sampling rate to a threshold out of 2^64. The second term offsets the rounding, so that 100% includes
/// every ID.
fn sample_threshold(per_million: u32) -> u128 {
    (1 << 64) / 1_000_000 * u128::from(per_million.min(1_000_000))
        + u128::from(per_million >= 1_000_000) * 1_000_000
}

/// The trace context in the headers of an encoded message, or else in its AMQP headers.
fn trace_parent(message: &[u8]) -> Option<TraceParent> {
    if let Some((_, value)) = headers(message).find(|(name, _)| *name == TraceParent::HEADER) {
        return TraceParent::parse(value).ok();
    }

    let table = amqp_properties(message)?.headers?;
    let header = table.entries().find(|entry| entry.name == TraceParent::HEADER.as_bytes())?;
    TraceParent::parse(&header.value.to_text()?).ok()
}
#[cfg(test)]
mod tests;
