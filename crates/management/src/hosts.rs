//! `/api/vhosts` and `/api/vhost-limits`.

use crate::error::{ApiError, Reply, no_content, ok, stored};
use crate::figures::QueueTotals;
use crate::list::{List, with_fields};
use crate::request::ApiRequest;
use quorate_amqp::topology::node_name;
use quorate_broker::definitions::fields::Fields;
use quorate_broker::definitions::objects::{host_json, limit_change, limits_json, metadata_changes};
use quorate_broker::{HostSummary, VirtualHost};
use quorate_machine::VhostSetting;
use quorate_types::{Reason, Refusal, VhostName};
use serde_json::{Value as Json, json};

pub(crate) async fn list(request: &ApiRequest<'_>) -> Reply {
    let mut list = List::new(request).await?;
    for summary in request.admin.summaries(request.hosts(None).await?).await {
        list.push(describe(request, &summary)).await;
    }

    list.finish()
}

pub(crate) async fn get(request: &ApiRequest<'_>, name: &str) -> Reply {
    let mut summaries = request.admin.summaries(vec![request.host(name).await?]).await;

    // A tool would take the missing settings for a change.
    match summaries.pop().ok_or(ApiError::NotFound)? {
        HostSummary { contents: None, .. } => {
            Err(Refusal::new(Reason::NoQuorum, format!("virtual host {name} does not answer")).into())
        }
        summary => ok(&describe(request, &summary)),
    }
}

pub(crate) async fn put(request: &ApiRequest<'_>, name: &str) -> Reply {
    request.require_administrator_of(name)?;
    let vhost = VhostName::parse(name).map_err(ApiError::invalid)?;

    let body = request.json().await?;
    let changes = metadata_changes(Fields(&body))?;
    if Fields(&body).flag("tracing")? == Some(true) {
        return Err(ApiError::unsupported("the tracing of a virtual host"));
    }

    stored(request.admin.put_virtual_host(vhost, changes).await?.is_new)
}

/// As in RabbitMQ, this deletes all queues with their messages, and the permissions for the virtual host.
pub(crate) async fn delete(request: &ApiRequest<'_>, name: &str) -> Reply {
    let host = administered_host(request, name).await?;
    if host.name.as_str() == VhostName::DEFAULT {
        return Err(ApiError::unsupported("deleting the virtual host /"));
    }
    request.wait_for_large_read().await;
    match request.admin.delete_virtual_host(&host).await {
        Ok(()) => no_content(),
        Err(refusal) if refusal.reason == Reason::VhostProtected => {
            let text =
                format!("Refusing to delete virtual host '{name}' because it is protected from deletion");
            Err(Refusal::new(refusal.reason, text).into())
        }
        Err(refusal) => Err(refusal.into()),
    }
}

pub(crate) async fn protect(request: &ApiRequest<'_>, name: &str, is_protected: bool) -> Reply {
    let host = administered_host(request, name).await?;

    request.admin.configure_virtual_host(&host, vec![VhostSetting::Protected(is_protected)]).await?;
    no_content()
}

pub(crate) async fn list_limits(request: &ApiRequest<'_>, name: Option<&str>) -> Reply {
    let mut list = List::new(request).await?;

    for host in request.hosts(name).await? {
        let limits = limits_json(&request.admin.host_settings(&host).await?);
        if !limits.is_empty() {
            list.push(json!({ "vhost": host.name, "value": limits })).await;
        }
    }

    list.finish()
}

pub(crate) async fn put_limit(request: &ApiRequest<'_>, name: &str, limit: &str) -> Reply {
    let host = administered_host(request, name).await?;
    let value = Fields(&request.json().await?)
        .integer("value")?
        .ok_or_else(|| ApiError::invalid("the field value is missing"))?;

    request.admin.configure_virtual_host(&host, vec![limit_change(limit, Some(value))?]).await?;
    no_content()
}

pub(crate) async fn delete_limit(request: &ApiRequest<'_>, name: &str, limit: &str) -> Reply {
    let host = administered_host(request, name).await?;

    request.admin.configure_virtual_host(&host, vec![limit_change(limit, None)?]).await?;
    no_content()
}

async fn administered_host(request: &ApiRequest<'_>, name: &str) -> Result<VirtualHost, ApiError> {
    request.require_administrator_of(name)?;

    request.host(name).await
}

/// As in RabbitMQ, an unavailable virtual host is `stopped`.
fn describe(request: &ApiRequest<'_>, summary: &HostSummary) -> Json {
    let name = summary.host.name.as_str();
    let (mut json, state) = match &summary.contents {
        Some((settings, _)) => {
            let totals = QueueTotals::of_hosts(request, std::slice::from_ref(summary));
            (with_fields(host_json(name, settings), totals.to_json()), "running")
        }
        None => (json!({ "name": name }), "stopped"),
    };

    json["tracing"] = false.into();
    json["cluster_state"][node_name(request.me())] = state.into();
    json
}
