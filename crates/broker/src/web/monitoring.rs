//! The HTTP endpoints for monitoring: `/metrics` and the pages below it, `/healthz`, `/startupz` and `/readyz`.

use crate::admin::node_status::NodeStatus;
use crate::admin::rabbitmq_reporter::RabbitMqReporter;
use crate::cluster::halt::{Halt, why_not_serving};
use crate::net::Port;
use crate::observe::metrics::rabbitmq::Endpoint;
use crate::observe::metrics::{DataMetrics, Scrape};
use crate::observe::stats::REPORTED_MAX;
use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use quorate_wire::ServerTls;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Maximum size of a request's head. This is the smallest limit that hyper allows.
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// How long after rendering a metrics page is reused for new requests, provided that a response still holds it.
/// Otherwise each slow client would hold its own copy, which can be several megabytes.
const SHARE_METRICS_FOR: Duration = Duration::from_secs(1);

/// The most pages with a series for each queue that wait for their clients. They depend on the request, so they cannot be shared.
const QUEUE_PAGES_MAX: usize = 8;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The data sources of the endpoints.
#[derive(Clone)]
pub(crate) struct Endpoints {
    pub(crate) metrics: DataMetrics,
    /// The name of each port that uses TLS, and its certificate.
    pub(crate) tls: Vec<(&'static str, ServerTls)>,
    /// Set once the node belongs to a cluster and has started its replica of group 0.
    pub(crate) status: Arc<OnceLock<Arc<NodeStatus>>>,
    pub(crate) rabbitmq: Arc<RabbitMqReporter>,
    /// Whether the data directory already belonged to a cluster when this process started, so that there is state to
    /// recover.
    pub(crate) is_restart: bool,
    /// Why the node runs no group, if it is halted.
    pub(crate) halt: Option<Halt>,
}

/// Serves until stopped. Each connection serves one request. These endpoints do not identify clients, so [`Port`]
/// treats every connection as anonymous and closes it after 10 s at the latest.
pub(crate) async fn serve(port: Port, endpoints: Endpoints, stop: CancellationToken) {
    let latest = Arc::new(Mutex::new(LatestMetrics { text: Weak::new(), rendered: Instant::now() }));
    let room = Arc::new(Semaphore::new(QUEUE_PAGES_MAX));
    let per_object = {
        let room = Arc::clone(&room);
        move |State(endpoints): State<Endpoints>| queue_metrics(endpoints, Endpoint::PerObject, room)
    };
    let detailed = move |State(endpoints): State<Endpoints>, RawQuery(query): RawQuery| {
        queue_metrics(endpoints, Endpoint::detailed(&query.unwrap_or_default()), room)
    };

    let router = Router::new()
        .route("/metrics", get(move |State(endpoints): State<Endpoints>| metrics(endpoints, latest)))
        .route("/metrics/per-object", get(per_object))
        .route("/metrics/detailed", get(detailed))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/startupz", get(started))
        .route("/readyz", get(ready))
        .with_state(endpoints);
    port.serve(stop, move |connection, _| async move {
        let served = http1::Builder::new()
            .keep_alive(false)
            .max_buf_size(REQUEST_BYTES_MAX)
            .serve_connection(TokioIo::new(connection), TowerToHyperService::new(router));
        if let Err(error) = served.await {
            tracing::debug!(%error, "an HTTP connection failed");
        }
    })
    .await;
}

/// The most recently rendered metrics page. It is kept only while a response still holds it.
struct LatestMetrics {
    text: Weak<String>,
    rendered: Instant,
}

struct SharedText(Arc<String>);

impl AsRef<[u8]> for SharedText {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

async fn metrics(endpoints: Endpoints, latest: Arc<Mutex<LatestMetrics>>) -> Response {
    let mut latest = latest.lock().await;
    let text = match latest.text.upgrade().filter(|_| latest.rendered.elapsed() < SHARE_METRICS_FOR) {
        Some(text) => text,
        None => {
            let stats = endpoints.status.get().map(|status| status.stats(REPORTED_MAX));
            let certificates = endpoints.tls.iter().filter_map(|(port, tls)| Some((*port, tls.expiry()?)));
            let rabbitmq =
                endpoints.status.get().map(|status| endpoints.rabbitmq.scrape(status, Endpoint::Aggregated));
            let links =
                endpoints.status.get().map(|status| status.link_stats(REPORTED_MAX)).unwrap_or_default();
            let scrape = Scrape { certificates: certificates.collect(), stats, rabbitmq, links };
            let text = match scrape.render(&endpoints.metrics) {
                Ok(text) => Arc::new(text),
                Err(error) => return (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
            };
            *latest = LatestMetrics { text: Arc::downgrade(&text), rendered: Instant::now() };
            text
        }
    };
    ([(header::CONTENT_TYPE, OPEN_METRICS)], Bytes::from_owner(SharedText(text))).into_response()
}

/// A page that counts towards [`QUEUE_PAGES_MAX`] until it is sent.
struct CountedText {
    text: String,
    _permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for CountedText {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// `/metrics/per-object` and `/metrics/detailed`.
async fn queue_metrics(endpoints: Endpoints, endpoint: Endpoint, room: Arc<Semaphore>) -> Response {
    let Some(status) = endpoints.status.get() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "the node does not belong to a cluster yet\n")
            .into_response();
    };
    let permit = room.acquire_owned().await.ok();

    match endpoints.rabbitmq.scrape(status, endpoint).render() {
        Ok(text) => {
            let body = Bytes::from_owner(CountedText { text, _permit: permit });
            ([(header::CONTENT_TYPE, OPEN_METRICS)], body).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// `/startupz`: 200 once the node has recovered the data on its disk, otherwise 503 with the reason. Unless damaged log
/// entries must be repaired first, this does not depend on other nodes, because restarting this process would not help
/// a cluster that cannot form or has no majority.
async fn started(State(endpoints): State<Endpoints>) -> Response {
    let problem = match endpoints.status.get() {
        Some(status) => status.recovering(),
        // A halted node must stay up for the operator.
        None if endpoints.is_restart && endpoints.halt.is_none() => {
            Some("group 0 is being recovered".to_owned())
        }
        None => None,
    };
    probe_response("started", problem)
}

/// `/readyz`: 200 if this node is ready, otherwise 503 with the reason. [`NodeStatus::unready_reason`] has the
/// conditions.
async fn ready(State(endpoints): State<Endpoints>) -> Response {
    let unready = match endpoints.status.get() {
        Some(status) => status.unready_reason(),
        None => Some(why_not_serving(endpoints.halt)),
    };
    probe_response("ready", unready)
}

fn probe_response(ok_text: &str, problem: Option<String>) -> Response {
    match problem {
        None => format!("{ok_text}\n").into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    /// The statuses of `/startupz` and `/readyz` on a node that has not joined its cluster yet.
    async fn statuses_before_joining(is_restart: bool) -> (StatusCode, StatusCode) {
        let endpoints = Endpoints {
            metrics: DataMetrics::default(),
            tls: Vec::new(),
            status: Arc::new(OnceLock::new()),
            rabbitmq: Arc::new(RabbitMqReporter::new(&Config::default())),
            is_restart,
            halt: None,
        };
        (started(State(endpoints.clone())).await.status(), ready(State(endpoints)).await.status())
    }

    #[tokio::test]
    async fn new_node_is_started_at_once_but_restarted_node_only_after_recovery() {
        assert_eq!(statuses_before_joining(false).await, (StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE));
        let both = (StatusCode::SERVICE_UNAVAILABLE, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(statuses_before_joining(true).await, both);
    }
}
