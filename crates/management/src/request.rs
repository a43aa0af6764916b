//! One request of an authenticated user, and the virtual hosts as this user sees them.

use crate::ManagementApi;
use crate::error::ApiError;
use axum::body::Body;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_broker::definitions::fields::decode_json;
use quorate_broker::{Admin, Caller, Catalog, Charge, Names, RequestBody, Requirement, VirtualHost};
use quorate_types::{NodeId, Permission, Refusal, VhostName};
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use tokio::sync::{OnceCell, SemaphorePermit};

/// The largest body, except for definitions. Publishing over HTTP is meant for tests, and not for large messages.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Parsed JSON can take this many times the size of its text, if it consists of tiny objects.
const JSON_EXPANSION: usize = 100;

/// The context of a handler.
pub(crate) struct ApiRequest<'a> {
    pub(crate) api: &'a ManagementApi,
    pub(crate) admin: &'a Admin,
    pub(crate) caller: &'a Caller,
    /// Set when the request opens an AMQP channel, which reports its own errors.
    pub(crate) has_channel: AtomicBool,
    /// The header `X-Reason`, which explains to a client why its connection is closed.
    pub(crate) reason: Option<String>,
    /// The host name or address at which the client has reached this node, without the port.
    pub(crate) host_name: Option<String>,
    /// Set if the body is a multipart form.
    pub(crate) form_boundary: Option<String>,
    parameters: BTreeMap<String, String>,
    body: Mutex<Body>,
    body_memory: Mutex<Charge>,
    large_read: OnceCell<Option<SemaphorePermit<'a>>>,
}

impl<'a> ApiRequest<'a> {
    pub(crate) fn new(api: &'a ManagementApi, admin: &'a Admin, query: &str, body: Body) -> Self {
        Self {
            api,
            admin,
            caller: &admin.client().caller,
            body_memory: Mutex::new(admin.client().admission.charge(0)),
            parameters: form_urlencoded::parse(query.as_bytes()).into_owned().collect(),
            body: Mutex::new(body),
            large_read: OnceCell::new(),
            has_channel: AtomicBool::new(false),
            reason: None,
            host_name: None,
            form_boundary: None,
        }
    }

    /// A parameter of the query. An empty one counts as missing.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.parameter(name) == Some("true")
    }

    /// Reads the body as a JSON object. An empty body has no fields.
    pub(crate) async fn json(&self) -> Result<Json, ApiError> {
        let text = self.bytes(BODY_BYTES_MAX).await?;
        self.body_memory.lock().set(text.len() * JSON_EXPANSION);

        if matches!(text.trim_ascii(), b"" | b"null") { Ok(Json::Null) } else { Ok(decode_json(&text)?) }
    }

    pub(crate) async fn bytes(&self, bytes_max: usize) -> Result<Bytes, ApiError> {
        let body = std::mem::take(&mut *self.body.lock());
        let RequestBody { bytes, memory } = RequestBody::read(body, bytes_max, self.admin.client()).await?;

        *self.body_memory.lock() = memory;
        Ok(bytes)
    }

    /// Checks that the user has a permission for the whole cluster.
    pub(crate) fn require(&self, permission: Permission) -> Result<(), Refusal> {
        self.caller.check(Requirement::Global(permission))
    }

    /// Checks that the user administers a virtual host, which need not exist.
    pub(crate) fn require_administrator_of(&self, virtual_host: &str) -> Result<(), Refusal> {
        self.caller.check(Requirement::OnAllNames(Permission::Administer, virtual_host))
    }

    /// Looks up a virtual host.
    pub(crate) async fn host(&self, name: &str) -> Result<VirtualHost, ApiError> {
        let vhost = VhostName::parse(name).map_err(|_| ApiError::NotFound)?;
        Ok(self.admin.virtual_host(vhost.as_str()).await?)
    }

    /// The named virtual host, or all that the user may see, sorted by name.
    pub(crate) async fn hosts(&self, name: Option<&str>) -> Result<Vec<VirtualHost>, ApiError> {
        if let Some(name) = name {
            return Ok(vec![self.host(name).await?]);
        }

        Ok(self.admin.virtual_hosts().await?)
    }

    /// Reads objects of a virtual host as they are stored. The result is not filtered by permissions.
    ///
    /// With a `destination`, the topics need not have their other bindings.
    pub(crate) async fn catalog(
        &self,
        host: &VirtualHost,
        topics: Names,
        queues: Names,
        destination: Option<&str>,
    ) -> Result<Catalog, Refusal> {
        if matches!((&topics, &queues), (Names::All, _) | (_, Names::All)) {
            self.wait_for_large_read().await;
        }

        self.admin.catalog_with_routes_to(host, topics, queues, destination).await
    }

    /// Waits until this request may hold a whole catalog in memory. It keeps that right until it ends.
    pub(crate) async fn wait_for_large_read(&self) {
        self.large_read.get_or_init(|| async { self.api.large_reads.acquire().await.ok() }).await;
    }

    /// Whether `name` in a path means this node of the cluster.
    ///
    /// Tools build the name `rabbit@HOST` from the host that they ask, or from an option. So the part before the `@` does not count,
    /// and the node that answers also has the name of that host, with or without its domain.
    pub(crate) fn names_node(&self, name: &str, node: u64) -> bool {
        let Some((_, host)) = name.split_once('@') else { return false };
        let is_asked_host = |asked: &str| asked == host || asked.split('.').next() == Some(host);

        match host.strip_prefix("node-").and_then(|id| id.parse::<u64>().ok()) {
            Some(id) => id == node,
            None => node == self.me().get() && self.host_name.as_deref().is_some_and(is_asked_host),
        }
    }

    pub(crate) fn me(&self) -> NodeId {
        self.api.broker.config().node
    }
}
