//! One request of an authenticated user, and the virtual hosts as this user sees them.

use super::error::ApiError;
use super::{ManagementApi, Services};
use crate::admin::definitions::fields::decode_json;
use crate::admin::read_system;
use crate::admin::topology::listing::catalog::{Catalog, Names, TopicEntry};
use crate::auth::{Caller, Requirement, VisibleNames};
use crate::data::gateway::Gateway;
use crate::data::host_settings::HostSettings;
use crate::net::{Admission, Charge};
use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use quorate_amqp::topology::{DEFAULT_EXCHANGE, ExchangeDeclaration, namespace_of, virtual_host_of};
use quorate_machine::NamespaceView;
use quorate_types::{GroupId, NamespaceName, NodeId, Permission, Refusal};
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OnceCell, SemaphorePermit};
use tokio::time::timeout;

/// The largest body, except for definitions. Publishing over HTTP is meant for tests, and not for large messages.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Parsed JSON can take this many times the size of its text, if it consists of tiny objects.
const JSON_EXPANSION: usize = 100;

/// The longest pause in a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The context of a handler.
pub(super) struct ApiRequest<'a> {
    pub(super) api: &'a ManagementApi,
    pub(super) services: &'a Services,
    pub(super) gateway: &'a Gateway,
    pub(super) caller: Caller,
    pub(super) admission: Arc<Admission>,
    parameters: BTreeMap<String, String>,
    body: Mutex<Body>,
    body_memory: Mutex<Charge>,
    large_read: OnceCell<Option<SemaphorePermit<'a>>>,
}

/// A virtual host in which the user has a permission.
pub(super) struct Host {
    pub(super) name: String,
    pub(super) namespace: NamespaceName,
    pub(super) group: GroupId,
    /// The queues and exchanges that the user may see.
    pub(super) visible: VisibleNames,
}

impl<'a> ApiRequest<'a> {
    pub(super) fn new(
        api: &'a ManagementApi,
        services: &'a Services,
        caller: Caller,
        admission: Arc<Admission>,
        query: &str,
        body: Body,
    ) -> Self {
        Self {
            api,
            services,
            gateway: &services.access.gateway,
            caller,
            body_memory: Mutex::new(admission.charge(0)),
            admission,
            parameters: form_urlencoded::parse(query.as_bytes()).into_owned().collect(),
            body: Mutex::new(body),
            large_read: OnceCell::new(),
        }
    }

    /// A parameter of the query. An empty one counts as missing.
    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        self.parameter(name) == Some("true")
    }

    /// Reads the body as a JSON object. An empty body has no fields.
    pub(super) async fn json(&self) -> Result<Json, ApiError> {
        let text = self.bytes(BODY_BYTES_MAX).await?;
        self.body_memory.lock().set(text.len() * JSON_EXPANSION);

        if matches!(text.trim_ascii(), b"" | b"null") { Ok(Json::Null) } else { Ok(decode_json(&text)?) }
    }

    pub(super) async fn bytes(&self, bytes_max: usize) -> Result<Bytes, ApiError> {
        let mut chunks = std::mem::take(&mut *self.body.lock()).into_data_stream();
        let mut body = Vec::new();

        while let Some(chunk) = timeout(BODY_TIMEOUT, chunks.next())
            .await
            .map_err(|_| ApiError::invalid("the body did not arrive in time"))?
        {
            body.extend_from_slice(&chunk.map_err(ApiError::invalid)?);
            self.body_memory.lock().set(body.capacity());

            if body.len() > bytes_max {
                return Err(ApiError::invalid(format_args!("the body has more than {bytes_max} bytes")));
            }
        }

        Ok(body.into())
    }

    /// Checks that the user has a permission for the whole cluster.
    pub(super) fn require(&self, permission: Permission) -> Result<(), Refusal> {
        self.caller.check(Requirement::Global(permission))
    }

    /// Checks that the user administers a virtual host, which need not exist.
    pub(super) fn require_administrator_of(&self, virtual_host: &str) -> Result<(), Refusal> {
        self.caller.check(Requirement::OnAllNames(Permission::Administer, namespace_of(virtual_host)))
    }

    /// Looks up a virtual host. The permission is checked first, so that strangers cannot learn which virtual hosts exist.
    pub(super) async fn host(&self, name: &str) -> Result<Host, ApiError> {
        let namespace = NamespaceName::parse(namespace_of(name)).map_err(|_| ApiError::NotFound)?;
        self.caller.check(Requirement::AnyInNamespace(namespace.as_str()))?;

        let view = Box::pin(self.gateway.namespace(namespace.as_str())).await?;
        self.to_host(view)?.ok_or(ApiError::NotFound)
    }

    /// The named virtual host, or all that the user may see, sorted by name.
    pub(super) async fn hosts(&self, name: Option<&str>) -> Result<Vec<Host>, ApiError> {
        if let Some(name) = name {
            return Ok(vec![self.host(name).await?]);
        }

        let mut hosts = Vec::new();
        for view in Box::pin(read_system(self.gateway, |system| system.usable_namespaces())).await? {
            if self.caller.may(Requirement::AnyInNamespace(view.name.as_str())) {
                hosts.extend(self.to_host(view)?);
            }
        }

        hosts.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(hosts)
    }

    /// Reads objects of a virtual host as they are stored. The result is not filtered by permissions.
    pub(super) async fn stored_catalog(
        &self,
        host: &Host,
        topics: Names,
        subscriptions: Names,
    ) -> Result<Catalog, Refusal> {
        if matches!((&topics, &subscriptions), (Names::All, _) | (_, Names::All)) {
            self.wait_for_large_read().await;
        }

        Box::pin(Catalog::fetch(self.gateway, host.namespace.as_str(), 0, topics, subscriptions)).await
    }

    /// Like [`Self::stored_catalog`], with the standard exchanges, which only the first connection creates.
    pub(super) async fn catalog(
        &self,
        host: &Host,
        topics: Names,
        subscriptions: Names,
    ) -> Result<Catalog, Refusal> {
        let mut catalog = self.stored_catalog(host, topics, subscriptions).await?;

        for exchange in ExchangeDeclaration::standard() {
            let entry = TopicEntry {
                config: exchange.config(),
                annotations: exchange.annotations(),
                ..TopicEntry::default()
            };
            catalog.topics.entry(exchange.name).or_insert(entry);
        }

        Ok(catalog)
    }

    pub(super) async fn settings(&self, host: &Host) -> Result<HostSettings, Refusal> {
        Ok(self.stored_catalog(host, Names::of([DEFAULT_EXCHANGE]), Names::NONE).await?.host_settings())
    }

    /// Waits until this request may hold a whole catalog in memory. It keeps that right until it ends.
    pub(super) async fn wait_for_large_read(&self) {
        self.large_read.get_or_init(|| async { self.api.large_reads.acquire().await.ok() }).await;
    }

    pub(super) fn me(&self) -> NodeId {
        self.gateway.me().node
    }

    /// A namespace with several shards is not a virtual host.
    fn to_host(&self, view: NamespaceView) -> Result<Option<Host>, Refusal> {
        let [group] = view.groups[..] else { return Ok(None) };
        let visible = VisibleNames::new(self.caller.grants()?, view.name.as_str());

        Ok(Some(Host {
            name: virtual_host_of(view.name.as_str()).to_owned(),
            namespace: view.name,
            group,
            visible,
        }))
    }
}

/// The name of a node, in the form that RabbitMQ's tools expect.
pub(super) fn node_name(id: impl Display) -> String {
    format!("quorate@node-{id}")
}
