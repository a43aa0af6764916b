//! Accepts the requests for `/api`: refuses other web sites, logs the user in, and writes the audit log.

use super::error::{ApiError, Reply};
use super::rates::Rates;
use super::request::ApiRequest;
use super::routes;
use crate::admin::access::AccessService;
use crate::admin::cluster::ClusterService;
use crate::amqp::AmqpServer;
use crate::auth::{Caller, tags};
use crate::grpc::guards::AuditEvent;
use crate::web::WebConnection;
use axum::Router;
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, ORIGIN, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, Method};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use futures::future::BoxFuture;
use percent_encoding::percent_decode_str;
use quorate_types::{Permission, Reason, Refusal};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// The most requests that hold the whole catalog of a virtual host in memory.
const LARGE_READS_MAX: usize = 4;

/// The management API of a node.
pub(crate) struct ManagementApi {
    pub(super) amqp: Arc<AmqpServer>,
    pub(super) listeners: Vec<Listener>,
    pub(super) rates: Rates,
    pub(super) large_reads: Semaphore,
    services: OnceLock<Services>,
}

/// The components that exist once the node belongs to a cluster.
pub(crate) struct Services {
    pub(crate) access: AccessService,
    pub(crate) cluster: ClusterService,
    pub(crate) disk_free_bytes_min: u64,
}

/// A port of this node.
pub(crate) struct Listener {
    /// RabbitMQ's name for the protocol, such as `amqp/ssl`.
    pub(crate) protocol: &'static str,
    pub(crate) address: SocketAddr,
}

impl ManagementApi {
    /// Creates an API that answers every request with 503 until [`Self::start`].
    pub(crate) fn new(amqp: Arc<AmqpServer>, listeners: Vec<Listener>) -> Arc<Self> {
        Arc::new(Self {
            amqp,
            listeners,
            rates: Rates::default(),
            large_reads: Semaphore::new(LARGE_READS_MAX),
            services: OnceLock::new(),
        })
    }

    pub(crate) fn start(&self, services: Services) {
        self.services.get_or_init(|| services);
    }

    /// Returns a router that serves `/api`, and passes all other requests to `pages`.
    pub(crate) fn in_front_of(self: Arc<Self>, pages: Router) -> Router {
        Router::new().route("/api/{*path}", any(move |request| self.respond(request))).fallback_service(pages)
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
        let services = self.services.get().ok_or_else(not_ready)?;
        let connection = head.extensions.get::<WebConnection>().ok_or_else(not_ready)?;

        let caller = connection.authenticate(&head.headers).await?;
        if !is_management_user(&caller)? {
            return Err(ApiError::denied("Not management user"));
        }

        let path = head.uri.path();
        let segments = split_path(path)?;
        let segments: Vec<&str> = segments.iter().map(String::as_str).collect();

        let query = head.uri.query().unwrap_or_default();
        let request = ApiRequest::new(self, services, caller.clone(), connection.admission(), query, body);
        let reply = routes::dispatch(&request, &head.method, &segments).await;

        if let Some(act) = audited_act(&head.method, &segments) {
            let outcome = reply.as_ref().map_err(ApiError::to_refusal);
            AuditEvent::new(act, path.to_owned(), caller, connection.remote()).log_outcome(&outcome);
        }
        reply
    }
}

/// A browser adds remembered passwords and client certificates to the requests of any page. Tools send neither header.
fn is_from_web_page(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN) || headers.get("sec-fetch-site").is_some_and(|site| site != "none")
}

fn is_management_user(caller: &Caller) -> Result<bool, Refusal> {
    let mut permissions = caller.grants()?.into_iter().flat_map(|grant| grant.permissions);

    Ok(permissions.any(|permission| permission.includes(Permission::Observe))
        || caller.has_tag(tags::MANAGEMENT)
        || caller.has_tag(tags::POLICYMAKER))
}

/// The decoded segments after `/api`. A final slash is ignored.
fn split_path(path: &str) -> Result<Vec<String>, ApiError> {
    let segments = path.strip_suffix('/').unwrap_or(path).split('/').skip(2);
    let decoded: Result<_, _> =
        segments.map(|segment| percent_decode_str(segment).decode_utf8().map(String::from)).collect();

    decoded.map_err(|_| ApiError::invalid("the path must be UTF-8 text"))
}

/// Changes are logged, and so are the reads that reveal password hashes. AMQP logs the changes that it makes.
fn audited_act(method: &Method, path: &[&str]) -> Option<&'static str> {
    match (method.as_str(), path) {
        (_, ["queues" | "exchanges" | "bindings", ..]) => None,
        ("GET", ["definitions" | "users", ..]) => Some("http_get"),
        ("PUT", _) => Some("http_put"),
        ("POST", _) => Some("http_post"),
        ("DELETE", _) => Some("http_delete"),
        _ => None,
    }
}
