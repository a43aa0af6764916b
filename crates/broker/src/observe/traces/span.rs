//! A span records one step in the life of a message: its publish, commit, delivery or settlement.

use super::Inner;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value::Value};
use opentelemetry_proto::tonic::trace::v1::{self as otlp, span::SpanKind, status::StatusCode};
use quorate_types::{Millis, Refusal, TraceParent};
use std::sync::Arc;
use tokio::time::Instant;

/// The step that a span measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// From the publish's arrival at a node to its confirm.
    Publish,
    /// From the publish's arrival in the leader's batcher until it is committed and applied.
    Commit,
    /// From when the message was stored until it is handed to a consumer's connection.
    Deliver,
    /// From the arrival of a settle request to its response.
    Settle,
}

impl Kind {
    /// The name of the span, and its kind in OpenTelemetry.
    const fn to_otlp(self) -> (&'static str, SpanKind) {
        match self {
            Self::Publish => ("quorate publish", SpanKind::Server),
            Self::Commit => ("quorate commit", SpanKind::Internal),
            Self::Deliver => ("quorate deliver", SpanKind::Consumer),
            Self::Settle => ("quorate settle", SpanKind::Server),
        }
    }
}

/// A span in progress. Dropping it ends the span and queues it for export.
pub(crate) struct Span {
    inner: Arc<Inner>,
    kind: Kind,
    parent: TraceParent,
    /// The wall-clock start time. The duration is measured from `started_at`, which is monotonic.
    start_time: Millis,
    started_at: Instant,
    attributes: Vec<KeyValue>,
    error: Option<String>,
}

impl Span {
    pub(super) fn begin(inner: Arc<Inner>, kind: Kind, parent: TraceParent) -> Self {
        let (start_time, started_at) = (inner.clock.now(), Instant::now());
        Self { inner, kind, parent, start_time, started_at, attributes: Vec::new(), error: None }
    }

    /// Moves the start back to `timestamp`, which comes from the log.
    pub(crate) fn backdate(&mut self, timestamp: Millis) {
        self.start_time = timestamp.min(self.start_time);
    }

    /// Adds a string attribute. Use the name from OpenTelemetry's semantic conventions if one exists.
    pub(crate) fn set_str(&mut self, name: &str, value: &str) {
        self.attributes.push(attribute(name, Value::StringValue(value.to_owned())));
    }

    /// Adds an integer attribute.
    pub(crate) fn set_u64(&mut self, name: &str, value: u64) {
        self.attributes.push(attribute(name, Value::IntValue(i64::try_from(value).unwrap_or(i64::MAX))));
    }
}

pub(super) fn attribute(name: &str, value: Value) -> KeyValue {
    KeyValue { key: name.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}

impl Drop for Span {
    fn drop(&mut self) {
        let now = self.inner.clock.now();
        let start_ns = self.start_time.get().saturating_mul(1_000_000);
        let duration_ns = u64::try_from(self.started_at.elapsed().as_nanos()).unwrap_or(u64::MAX);
        // A delivery span is backdated, so it ends by the wall clock. The others use the monotonic clock, which cannot
        // jump.
        let end_ns = if self.kind == Kind::Deliver {
            now.get().saturating_mul(1_000_000)
        } else {
            start_ns + duration_ns
        };
        let status =
            self.error.take().map(|message| otlp::Status { message, code: StatusCode::Error.into() });
        self.set_str("messaging.system", "quorate");
        self.set_u64("quorate.node", self.inner.node.get());
        let (name, kind) = self.kind.to_otlp();
        self.inner.enqueue(otlp::Span {
            trace_id: self.parent.trace().to_vec(),
            span_id: self.inner.entropy.next_u64().max(1).to_be_bytes().to_vec(),
            parent_span_id: self.parent.span().to_vec(),
            name: name.to_owned(),
            kind: kind.into(),
            start_time_unix_nano: start_ns,
            end_time_unix_nano: end_ns.max(start_ns),
            attributes: std::mem::take(&mut self.attributes),
            status,
            ..otlp::Span::default()
        });
    }
}

/// Spans that begin and end together. Usually empty.
#[derive(Default)]
pub(crate) struct Spans(pub(super) Vec<Span>);

impl Spans {
    /// Adds a span if it is `Some`.
    pub(crate) fn push(&mut self, span: Option<Span>) {
        self.0.extend(span);
    }

    /// Adds a string attribute to each span.
    pub(crate) fn set_str(&mut self, name: &str, value: &str) {
        self.0.iter_mut().for_each(|span| span.set_str(name, value));
    }

    /// Ends all spans, and marks them as failed if a refusal is given.
    pub(crate) fn end(mut self, failed: Option<&Refusal>) {
        if let Some(refusal) = failed {
            self.0.iter_mut().for_each(|span| span.error = Some(refusal.to_string()));
        }
    }
}
