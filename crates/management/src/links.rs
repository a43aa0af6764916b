//! `/api/parameters`, which defines links, and `/api/shovels` and `/api/federation-links`, which show their states.

use crate::error::{ApiError, Reply, no_content, ok, stored};
use crate::list::List;
use crate::request::ApiRequest;
use quorate_amqp::topology::node_name;
use quorate_broker::definitions::link_plan::{link_kind_of, parameter_json};
use quorate_broker::{LinkList, LinkState, LinkStatus, LinkView, NewLink, Requirement, Secrets, VirtualHost};
use quorate_machine::{LinkKey, LinkKind};
use quorate_types::{Millis, Reason};
use serde_json::{Value as Json, json};
use std::time::{Duration, UNIX_EPOCH};

/// The keys of a shovel that its status repeats, with underscores.
const KEYS_IN_STATUS: [&str; 8] = [
    "src-uri",
    "src-queue",
    "src-exchange",
    "src-exchange-key",
    "dest-uri",
    "dest-queue",
    "dest-exchange",
    "dest-exchange-key",
];

/// A list never has secrets, not even for an administrator, because tools print and store lists.
pub(crate) async fn list_parameters(
    request: &ApiRequest<'_>,
    component: Option<&str>,
    host: Option<&str>,
) -> Reply {
    let mut parameters = Vec::new();

    for host in request.hosts(host).await? {
        let mut links = visible_links(request, &host).await?.links;
        links.retain(|link| component.is_none_or(|component| component == link.key.kind.component()));
        parameters.extend(links.iter().filter_map(|link| parameter_json(host.name.as_str(), link)));
    }

    List::of(request, parameters).await
}

pub(crate) async fn get_parameter(
    request: &ApiRequest<'_>,
    component: &str,
    host: &str,
    name: &str,
) -> Reply {
    let key = LinkKey::new(link_kind_of(component).ok_or(ApiError::NotFound)?, name);
    let host = request.host(host).await?;

    let list = if request.require_administrator_of(host.name.as_str()).is_ok() {
        request.admin.links(&host, Secrets::Shown).await?
    } else {
        visible_links(request, &host).await?
    };
    let link = list.links.iter().find(|link| link.key == key);

    ok(&link.and_then(|link| parameter_json(host.name.as_str(), link)).ok_or(ApiError::NotFound)?)
}

pub(crate) async fn put(request: &ApiRequest<'_>, component: &str, host: &str, name: &str) -> Reply {
    let host = host_to_change(request, host).await?;
    let kind =
        link_kind_of(component).ok_or_else(|| ApiError::unsupported("parameters of this component"))?;

    let body = request.json().await?;
    let definition =
        body.get("value").cloned().ok_or_else(|| ApiError::invalid("the field value is missing"))?;
    let link = NewLink { key: LinkKey::new(kind, name), definition, is_paused: body["paused"].as_bool() };

    match request.admin.put_link(&host, link).await {
        // Tools recognize RabbitMQ's words.
        Err(refusal) if refusal.reason == Reason::InvalidArgument => {
            Err(ApiError::invalid(format_args!("Validation failed: {}", refusal.message)))
        }
        is_new => stored(is_new?),
    }
}

pub(crate) async fn delete(request: &ApiRequest<'_>, component: &str, host: &str, name: &str) -> Reply {
    let host = host_to_change(request, host).await?;
    let key = LinkKey::new(link_kind_of(component).ok_or(ApiError::NotFound)?, name);

    request.admin.delete_link(&host, &key).await?;
    no_content()
}

pub(crate) async fn list_shovels(request: &ApiRequest<'_>, host: Option<&str>) -> Reply {
    List::of(request, shovel_statuses(request, host).await?).await
}

pub(crate) async fn get_shovel(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let shovels = shovel_statuses(request, Some(host)).await?;

    ok(shovels.iter().find(|shovel| shovel["name"] == name).ok_or(ApiError::NotFound)?)
}

pub(crate) async fn restart_shovel(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let host = host_to_change(request, host).await?;

    request.admin.restart_link(&host, &LinkKey::new(LinkKind::Shovel, name)).await?;
    no_content()
}

pub(crate) async fn list_federation_links(request: &ApiRequest<'_>, host: Option<&str>) -> Reply {
    let mut statuses = Vec::new();

    for host in request.hosts(host).await? {
        let reports = visible_links(request, &host).await?.others;
        let derived = reports.iter().filter(|report| report.key.kind == LinkKind::FederationUpstream);
        statuses
            .extend(derived.map(|report| federation_json(host.name.as_str(), &report.key, &report.status)));
    }

    List::of(request, statuses).await
}

/// The labels of the status name the object and the upstream, with RabbitMQ's fields.
fn federation_json(virtual_host: &str, key: &LinkKey, status: &LinkStatus) -> Json {
    let mut json = json!(status.labels);
    json["id"] = key.name.as_str().into();
    json["vhost"] = virtual_host.into();
    json["node"] = node_name(status.node).into();
    json["timestamp"] = timestamp(status.since).into();

    json["status"] = match status.state {
        LinkState::Starting => "starting",
        LinkState::Running | LinkState::Waiting => "running",
        LinkState::Blocked => "error",
        LinkState::Paused | LinkState::Finished => "shutdown",
    }
    .into();
    if status.state == LinkState::Blocked {
        json["error"] = status.reason.as_str().into();
    }
    json
}

/// The links without their secrets. Empty if the user may not see them, as for policies.
async fn visible_links(request: &ApiRequest<'_>, host: &VirtualHost) -> Result<LinkList, ApiError> {
    match request.admin.links(host, Secrets::Hidden).await {
        Err(refusal) if refusal.reason == Reason::PermissionDenied => Ok(LinkList::default()),
        list => Ok(list?),
    }
}

async fn host_to_change(request: &ApiRequest<'_>, host: &str) -> Result<VirtualHost, ApiError> {
    request.admin.check([Requirement::ChangePolicies(host)])?;

    request.host(host).await
}

async fn shovel_statuses(request: &ApiRequest<'_>, host: Option<&str>) -> Result<Vec<Json>, ApiError> {
    let mut statuses = Vec::new();

    for host in request.hosts(host).await? {
        let links = visible_links(request, &host).await?.links;
        let shovels = links.iter().filter(|link| link.key.kind == LinkKind::Shovel);
        statuses.extend(shovels.map(|link| status_json(request, host.name.as_str(), link)));
    }

    Ok(statuses)
}

fn status_json(request: &ApiRequest<'_>, virtual_host: &str, link: &LinkView) -> Json {
    let state = if link.is_paused { LinkState::Paused } else { LinkState::Starting };
    let not_started = LinkStatus { state, node: request.me(), ..LinkStatus::default() };
    let status = link.status.as_ref().unwrap_or(&not_started);

    let mut json = json!({
        "name": link.key.name,
        "vhost": virtual_host,
        "type": "dynamic",
        "node": node_name(status.node),
        "timestamp": timestamp(status.since),
        "state": match status.state {
            LinkState::Starting => "starting",
            LinkState::Running | LinkState::Waiting => "running",
            LinkState::Blocked | LinkState::Paused | LinkState::Finished => "terminated",
        },
        "blocked_status": if status.state == LinkState::Blocked { "blocked" } else { "running" },
        "forwarded": status.moved,
        "pending": status.pending,
        "remaining": status.remaining.map_or("unlimited".into(), Json::from),
    });

    if json["state"] == "terminated" {
        json["reason"] = match link.pause_reason {
            Some(reason) => format!("paused: {reason}").into(),
            None if status.reason.is_empty() => status.state.as_str().into(),
            None => status.reason.as_str().into(),
        };
    }
    for (key, field) in [("src-protocol", "src_protocol"), ("dest-protocol", "dest_protocol")] {
        json[field] = link.definition[key].as_str().unwrap_or("amqp091").into();
    }
    for key in KEYS_IN_STATUS {
        // RabbitMQ shows one URI of a list.
        let value = &link.definition[key];
        if let Some(text) = value.as_str().or(value[0].as_str()) {
            json[key.replace('-', "_")] = text.into();
        }
    }
    json
}

/// Formats a time as RabbitMQ does, in UTC: `2026-03-10 14:32:07`.
fn timestamp(time: Millis) -> String {
    let text = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time.get())).to_string();

    text.trim_end_matches('Z').replace('T', " ")
}
