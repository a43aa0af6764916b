//! `/metrics`, `/healthz`, `/startupz`, `/readyz`.

use crate::net::Port;
use crate::observe::metrics::Metrics;
use crate::observe::stats::SHOWN_MAX;
use crate::rpc::node_status::NodeStatus;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The size of a request's head. This is the least that hyper allows.
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// A page of metrics that is still being sent is used for other requests for this long. Otherwise each client that reads slowly would
/// hold its own page, which can have megabytes.
const SHARE_METRICS_FOR: Duration = Duration::from_secs(1);

/// What the pages show.
#[derive(Clone)]
pub(crate) struct Pages {
    pub(crate) metrics: Arc<Metrics>,
    /// Set once the node belongs to a cluster.
    pub(crate) status: Arc<OnceLock<NodeStatus>>,
    /// The data directory belonged to a cluster when this process started: there is something to recover.
    pub(crate) returning: bool,
}

/// Serves until stopped. Each connection serves one request. It stays anonymous, so the port closes it after 10 s at the latest.
pub(crate) async fn serve(port: Port, pages: Pages, stop: CancellationToken) {
    let latest = Arc::new(Mutex::new(LatestMetrics { text: Weak::new(), rendered: Instant::now() }));
    let router = Router::new()
        .route("/metrics", get(move |State(pages): State<Pages>| metrics(pages, latest)))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/startupz", get(started))
        .route("/readyz", get(ready))
        .with_state(pages);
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

/// The most recent page of metrics, as long as a response holds it.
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

async fn metrics(pages: Pages, latest: Arc<Mutex<LatestMetrics>>) -> Response {
    let mut latest = latest.lock().await;
    let text = match latest.text.upgrade().filter(|_| latest.rendered.elapsed() < SHARE_METRICS_FOR) {
        Some(text) => text,
        None => match pages.metrics.render(pages.status.get().map(|status| status.stats(SHOWN_MAX))) {
            Ok(text) => {
                let text = Arc::new(text);
                *latest = LatestMetrics { text: Arc::downgrade(&text), rendered: Instant::now() };
                text
            }
            Err(error) => return (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        },
    };
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], Bytes::from_owner(SharedText(text))).into_response()
}

/// 200 when what this node has on its disk is recovered, else 503 and what is not. It waits for nobody else: a cluster that
/// cannot form, or a majority that is away, is no reason to start this process again.
async fn started(State(pages): State<Pages>) -> Response {
    let missing = match pages.status.get() {
        Some(status) => status.recovering(),
        None if pages.returning => Some("group 0 is being recovered".to_owned()),
        None => None,
    };
    answer("started", missing)
}

/// 200 when this node serves as a voter of all its groups, else 503 and why not.
async fn ready(State(pages): State<Pages>) -> Response {
    let unready = match pages.status.get() {
        Some(status) => status.unready(),
        None => Some("the node does not belong to a cluster yet".to_owned()),
    };
    answer("ready", unready)
}

fn answer(good: &str, missing: Option<String>) -> Response {
    match missing {
        None => format!("{good}\n").into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that has not found its cluster yet.
    async fn before_a_cluster(returning: bool) -> (StatusCode, StatusCode) {
        let pages = Pages {
            metrics: Arc::new(Metrics::new(Vec::new())),
            status: Arc::new(OnceLock::new()),
            returning,
        };
        (started(State(pages.clone())).await.status(), ready(State(pages)).await.status())
    }

    #[tokio::test]
    async fn new_node_has_started_before_it_is_ready_and_one_with_groups_only_when_they_run() {
        assert_eq!(before_a_cluster(false).await, (StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE));
        let both = (StatusCode::SERVICE_UNAVAILABLE, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(before_a_cluster(true).await, both);
    }
}
