//! Exports finished spans to the collector in batches. Spans that the collector does not accept in time are dropped,
//! because tracing must never delay messages.

use super::span::attribute;
use crate::observe::metrics::DataMetrics;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::tonic::common::v1::{InstrumentationScope, any_value::Value};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span};
use quorate_types::{ClusterId, NodeId};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

/// Maximum number of spans per request: far below the 4 MiB that a collector accepts.
const BATCH_MAX: usize = 512;
/// How long the first span of a batch waits for more spans.
const LINGER: Duration = Duration::from_millis(500);
/// The timeout of one export request. After it, the batch is dropped.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Exporter {
    client: TraceServiceClient<Channel>,
    resource: Resource,
    metrics: DataMetrics,
}

impl Exporter {
    pub(super) fn new(channel: Channel, node: NodeId, cluster: ClusterId, metrics: DataMetrics) -> Self {
        let text = |value: String| Value::StringValue(value);
        let attributes = vec![
            attribute("service.name", text("quorate".to_owned())),
            attribute("service.version", text(env!("CARGO_PKG_VERSION").to_owned())),
            attribute("service.namespace", text(cluster.to_string())),
            attribute("service.instance.id", text(node.to_string())),
        ];
        let resource = Resource { attributes, ..Resource::default() };
        Self { client: TraceServiceClient::new(channel), resource, metrics }
    }

    /// Exports spans until the node stops, including the spans that are queued at that time.
    pub(super) async fn run(mut self, mut finished: mpsc::Receiver<Span>, stop: CancellationToken) {
        loop {
            let first = tokio::select! {
                biased;
                first = finished.recv() => first,
                () = stop.cancelled() => finished.try_recv().ok(),
            };
            let Some(first) = first else { return };
            let mut spans = vec![first];
            let deadline = Instant::now() + LINGER;
            while spans.len() < BATCH_MAX && !stop.is_cancelled() {
                match timeout_at(deadline, finished.recv()).await {
                    Ok(Some(span)) => spans.push(span),
                    Ok(None) | Err(_) => break,
                }
            }
            while spans.len() < BATCH_MAX
                && let Ok(span) = finished.try_recv()
            {
                spans.push(span);
            }
            self.export(spans).await;
        }
    }

    async fn export(&mut self, spans: Vec<Span>) {
        let count = spans.len() as u64;
        let scope = InstrumentationScope { name: "quorate".to_owned(), ..InstrumentationScope::default() };
        let scope_spans = vec![ScopeSpans { scope: Some(scope), spans, ..ScopeSpans::default() }];
        let resource_spans =
            ResourceSpans { resource: Some(self.resource.clone()), scope_spans, ..ResourceSpans::default() };
        let request = ExportTraceServiceRequest { resource_spans: vec![resource_spans] };
        let why = match timeout(EXPORT_TIMEOUT, self.client.export(request)).await {
            Ok(Ok(_)) => return,
            Ok(Err(status)) => status.to_string(),
            Err(_) => "the request timed out".to_owned(),
        };
        self.metrics.spans_dropped.inc_by(count);
        tracing::debug!(
            spans = count,
            why,
            "dropped spans that could not be exported to the trace collector"
        );
    }
}
