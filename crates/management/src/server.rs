//! Accepts the requests for `/api`: refuses other web sites, logs the user in, and writes the audit log.

use crate::error::{ApiError, Reply};
use crate::rates::Rates;
use crate::request::ApiRequest;
use crate::routes;
use axum::Router;
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, HOST, X_CONTENT_TYPE_OPTIONS};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use futures::future::BoxFuture;
use percent_encoding::percent_decode_str;
use quorate_amqp_server::AmqpServer;
use quorate_broker::{Broker, Protocol, Requirement, WebConnection, is_from_web_page};
use quorate_types::{Reason, Refusal};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::Semaphore;

/// The most requests that hold the whole catalog of a virtual host in memory.
const LARGE_READS_MAX: usize = 4;

/// A node with small buffers has little memory, and runs one such request for each of this many bytes.
const BUFFER_BYTES_PER_LARGE_READ: usize = 128 << 20;

/// The management API of a node.
pub struct ManagementApi {
    pub(crate) amqp: Arc<AmqpServer>,
    pub(crate) broker: Broker,
    pub(crate) rates: Rates,
    pub(crate) large_reads: Semaphore,
}

/// A port of this node.
pub(crate) struct Listener {
    /// RabbitMQ's name for the protocol, such as `amqp/ssl`.
    pub(crate) protocol: &'static str,
    pub(crate) address: SocketAddr,
}

impl ManagementApi {
    /// Creates an API that answers every request with 503 until the node belongs to a cluster.
    pub fn new(broker: Broker, amqp: Arc<AmqpServer>) -> Arc<Self> {
        let large_reads =
            (broker.config().client_buffer_bytes_max / BUFFER_BYTES_PER_LARGE_READ).clamp(1, LARGE_READS_MAX);

        Arc::new(Self { amqp, broker, rates: Rates::default(), large_reads: Semaphore::new(large_reads) })
    }

    /// Returns a router that serves `/api`, and passes all other requests to `pages`.
    pub fn in_front_of(self: Arc<Self>, pages: Router) -> Router {
        Router::new().route("/api/{*path}", any(move |request| self.respond(request))).fallback_service(pages)
    }

    /// The ports that RabbitMQ also has.
    pub(crate) fn listeners(&self) -> Vec<Listener> {
        let mut listeners = Vec::new();

        for port in self.broker.ports() {
            let protocol = match (port.protocol, port.is_tls) {
                (Protocol::AMQP, false) => "amqp",
                (Protocol::AMQP, true) => "amqp/ssl",
                (Protocol::MQTT, false) => "mqtt",
                (Protocol::MQTT, true) => "mqtt/ssl",
                (Protocol::WEB, false) => "http",
                (Protocol::WEB, true) => "https",
                (Protocol::PEER, _) => "clustering",
                (Protocol::MONITORING, _) => "http/prometheus",
                _ => continue,
            };
            listeners.push(Listener { protocol, address: port.address });
        }
        listeners
    }

    fn respond(self: Arc<Self>, request: Request) -> BoxFuture<'static, Response> {
        let headers = [(CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];

        Box::pin(async move { (headers, self.handle(request).await).into_response() })
    }

    async fn handle(&self, request: Request) -> Reply {
        let (head, body) = request.into_parts();
        if is_from_web_page(&head.headers) {
            return Err(ApiError::denied("a web page may not call the management API"));
        }

        let not_ready = || Refusal::new(Reason::NotReady, "the node is starting: use another node");

        let connection = head.extensions.get::<WebConnection>().ok_or_else(not_ready)?;

        let admin = self.broker.admin(connection.authenticate(&head.headers).await?)?;
        if matches!(head.method, Method::PUT | Method::DELETE) {
            admin.refresh_permissions().await?;
        }
        if let Err(refusal) = admin.check([Requirement::UseManagementApi]) {
            admin.client().report_refusal(&refusal);
            return Err(ApiError::denied("Not management user"));
        }

        let path = head.uri.path();
        let segments = split_path(path)?;
        let segments: Vec<&str> = segments.iter().map(String::as_str).collect();

        let query = head.uri.query().unwrap_or_default();
        let mut request = ApiRequest::new(self, &admin, query, body);
        request.reason =
            head.headers.get("x-reason").map(|text| String::from_utf8_lossy(text.as_bytes()).into());
        request.host_name = host_name(&head.headers);
        request.form_boundary =
            head.headers.get(CONTENT_TYPE).and_then(|kind| multer::parse_boundary(kind.to_str().ok()?).ok());
        let reply = routes::dispatch(&request, &head.method, &segments).await;

        if let Some(act) = audited_act(&head.method, &segments) {
            admin.client().audit(act, path, reply.as_ref().err().map(ApiError::to_refusal).as_ref());
        }
        // Tools ask for an object to learn whether it exists, so a missing one is not their error.
        if let Err(ApiError::Refused(refusal)) = &reply
            && !request.has_channel.load(Ordering::Relaxed)
        {
            admin.client().report_refusal(refusal);
        }
        reply
    }
}

fn host_name(headers: &HeaderMap) -> Option<String> {
    let authority = Authority::try_from(headers.get(HOST)?.as_bytes()).ok()?;

    Some(authority.host().trim_matches(['[', ']']).to_owned())
}

/// The decoded segments after `/api`. A final slash is ignored.
fn split_path(path: &str) -> Result<Vec<String>, ApiError> {
    let segments = path.strip_suffix('/').unwrap_or(path).split('/').skip(2);
    let decoded: Result<_, _> =
        segments.map(|segment| percent_decode_str(segment).decode_utf8().map(String::from)).collect();

    decoded.map_err(|_| ApiError::invalid("the path must be UTF-8 text"))
}

/// Changes are logged, and so are the reads that reveal passwords or their hashes. The broker logs definitions, and the
/// changes that an AMQP channel makes.
fn audited_act(method: &Method, path: &[&str]) -> Option<&'static str> {
    match (method.as_str(), path) {
        (_, ["queues" | "exchanges" | "bindings" | "definitions", ..]) => None,
        ("GET", ["users", ..] | ["parameters", _, _, _]) => Some("http_get"),
        ("PUT", _) => Some("http_put"),
        ("POST", _) => Some("http_post"),
        ("DELETE", _) => Some("http_delete"),
        _ => None,
    }
}
