//! `/api/vhosts` and `/api/vhost-limits`.

use super::error::{ApiError, Reply, no_content, ok, stored, with_status};
use super::list::{List, with_fields};
use super::queues::{QueueStats, visible_queues};
use super::request::{ApiRequest, Host, node_name};
use super::users;
use crate::admin::definitions::call_all;
use crate::admin::definitions::fields::Fields;
use crate::admin::definitions::objects::{host_json, limit_change, metadata_changes};
use crate::admin::definitions::policies::{create_standard_exchanges, store_settings};
use crate::admin::topology::listing::catalog::Names;
use crate::admin::topology::namespaces::{close_and_delete_namespace, create_and_open_namespace};
use crate::data::host_settings::{HostSettings, IS_PROTECTED, LIMITS};
use axum::http::StatusCode;
use quorate_amqp::topology::{DEFAULT_EXCHANGE, namespace_of};
use quorate_machine::{AnnotationChange, DeleteConditions, Op, ShardOp};
use quorate_types::{NamespaceName, Reason, Refusal};
use quorate_wire::v1;
use serde_json::{Value as Json, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause before a deletion is tried again, while the shard removes the messages of the deleted queues.
const DELETE_RETRY_AFTER: Duration = Duration::from_millis(50);

pub(super) async fn list(request: &ApiRequest<'_>) -> Reply {
    let mut list = List::new(request)?;
    for host in request.hosts(None).await? {
        list.push(describe(request, &host).await?).await;
    }

    list.finish()
}

pub(super) async fn get(request: &ApiRequest<'_>, name: &str) -> Reply {
    ok(&describe(request, &request.host(name).await?).await?)
}

pub(super) async fn put(request: &ApiRequest<'_>, name: &str) -> Reply {
    request.require_administrator_of(name)?;
    let namespace = NamespaceName::parse(namespace_of(name)).map_err(ApiError::invalid)?;

    let body = request.json().await?;
    let changes = metadata_changes(Fields(&body))?;
    if Fields(&body).flag("tracing")? == Some(true) {
        return Err(ApiError::unsupported("the tracing of a virtual host"));
    }

    let is_new = matches!(request.host(name).await, Err(ApiError::NotFound));
    let create = v1::CreateNamespaceRequest { namespace: namespace.to_string(), shards: 1 };
    create_and_open_namespace(request.gateway, &create).await?;

    if is_new {
        users::permit_creator(request, &namespace).await?;
    }
    store(request, &request.host(name).await?, changes).await?;
    stored(is_new)
}

/// As in RabbitMQ, this deletes all queues with their messages, and the permissions for the virtual host.
pub(super) async fn delete(request: &ApiRequest<'_>, name: &str) -> Reply {
    let host = administered_host(request, name).await?;
    if host.namespace.as_str() == NamespaceName::DEFAULT {
        return Err(ApiError::unsupported("deleting the virtual host /"));
    }
    if request.settings(&host).await?.field(IS_PROTECTED).is_some() {
        let reason =
            format!("Refusing to delete virtual host '{name}' because it is protected from deletion");
        return Ok(with_status(
            StatusCode::PRECONDITION_FAILED,
            &json!({ "error": "precondition_failed", "reason": reason }),
        ));
    }

    // This also closes the connections of the applications, which would declare their queues again.
    users::revoke_all(request, &host.namespace).await?;

    let deadline = request.gateway.deadline();
    while let Err(refusal) = delete_with_contents(request, &host).await {
        if Instant::now() >= deadline
            || !(refusal.is_retryable() || refusal.reason == Reason::NamespaceNotEmpty)
        {
            return Err(refusal.into());
        }
        sleep(DELETE_RETRY_AFTER).await;
    }

    no_content()
}

pub(super) async fn protect(request: &ApiRequest<'_>, name: &str, is_protected: bool) -> Reply {
    let host = administered_host(request, name).await?;

    store(request, &host, vec![HostSettings::set_field(IS_PROTECTED, is_protected.then_some(true.into()))])
        .await?;
    no_content()
}

pub(super) async fn list_limits(request: &ApiRequest<'_>, name: Option<&str>) -> Reply {
    let mut list = List::new(request)?;

    for host in request.hosts(name).await? {
        let limits = request.settings(&host).await?.fields(&LIMITS);
        if !limits.is_empty() {
            list.push(json!({ "vhost": host.name, "value": limits })).await;
        }
    }

    list.finish()
}

pub(super) async fn put_limit(request: &ApiRequest<'_>, name: &str, limit: &str) -> Reply {
    let host = administered_host(request, name).await?;
    let value = Fields(&request.json().await?)
        .integer("value")?
        .ok_or_else(|| ApiError::invalid("the field value is missing"))?;

    store(request, &host, vec![limit_change(limit, Some(value))?]).await?;
    no_content()
}

pub(super) async fn delete_limit(request: &ApiRequest<'_>, name: &str, limit: &str) -> Reply {
    let host = administered_host(request, name).await?;

    store(request, &host, vec![limit_change(limit, None)?]).await?;
    no_content()
}

/// Changes the [`HostSettings`]. The caller must have checked the user's permission.
pub(super) async fn store(
    request: &ApiRequest<'_>,
    host: &Host,
    changes: Vec<AnnotationChange>,
) -> Result<(), Refusal> {
    let gateway = request.gateway;

    let catalog = request.stored_catalog(host, Names::of([DEFAULT_EXCHANGE]), Names::NONE).await?;
    if catalog.topics.is_empty() {
        call_all(gateway, host.group, &create_standard_exchanges()).await?;
    }

    Box::pin(gateway.call(host.group, store_settings(changes)?, gateway.deadline())).await.map(drop)
}

async fn administered_host(request: &ApiRequest<'_>, name: &str) -> Result<Host, ApiError> {
    request.require_administrator_of(name)?;

    request.host(name).await
}

async fn delete_with_contents(request: &ApiRequest<'_>, host: &Host) -> Result<(), Refusal> {
    let catalog = request.stored_catalog(host, Names::All, Names::All).await?;

    let conditions = DeleteConditions::default();
    let queues = catalog
        .subscriptions
        .into_keys()
        .map(|subscription| ShardOp::DeleteSubscription { subscription, conditions });
    let exchanges = catalog.topics.into_keys().map(|topic| ShardOp::DeleteTopic { topic, if_unused: false });
    let ops: Vec<Op> = queues.chain(exchanges).map(Op::from).collect();
    call_all(request.gateway, host.group, &ops).await?;

    let delete = v1::DeleteNamespaceRequest { namespace: host.namespace.to_string() };
    Box::pin(close_and_delete_namespace(request.gateway, &delete)).await.map(drop)
}

async fn describe(request: &ApiRequest<'_>, host: &Host) -> Result<Json, Refusal> {
    let catalog = request.catalog(host, Names::All, Names::All).await?;

    let mut stats = QueueStats::default();
    visible_queues(host, &catalog).iter().for_each(|queue| stats.add(request, host, queue));

    let mut json = with_fields(host_json(&host.name, &catalog.host_settings()), stats.to_json());
    json["tracing"] = false.into();
    json["cluster_state"][node_name(request.gateway.me().node)] = "running".into();

    Ok(json)
}
