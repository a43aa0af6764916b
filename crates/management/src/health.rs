//! `/api/health/checks`, `/api/healthchecks` and `/api/aliveness-test`. A check that fails answers with 503 and a reason.

use crate::cluster::status;
use crate::error::{ApiError, Reply, ok, with_status};
use crate::list::with_fields;
use crate::name_filter::NameFilter;
use crate::request::ApiRequest;
use axum::http::StatusCode;
use quorate_amqp::topology::node_name;
use quorate_types::GroupId;
use quorate_wire::v1;
use serde_json::{Value as Json, json};
use std::time::Duration;

/// A failed check names at most this many queues.
const QUEUES_LISTED_MAX: usize = 1_000;

const NO_CLUSTER: &str = "the node does not know its cluster yet";

/// Checks that a majority of the virtual host's replicas answers, and accepts publishes.
pub(crate) async fn test_aliveness(request: &ApiRequest<'_>, host: &str) -> Reply {
    let checked = match request.host(host).await {
        Ok(host) => request.admin.check_aliveness(&host).await,
        Err(ApiError::Refused(refusal)) if refusal.is_retryable() => Err(refusal),
        Err(error) => return Err(error),
    };

    verdict(checked.err().map(|refusal| failure(refusal.message)))
}

pub(crate) async fn check(request: &ApiRequest<'_>, path: &[&str]) -> Reply {
    let me = request.me().get();

    verdict(match *path {
        ["alarms"] => find_alarms(status(request).await?.nodes.iter()),
        ["local-alarms"] => find_alarms(status(request).await?.nodes.iter().filter(|node| node.id == me)),
        ["node-is-quorum-critical"] => find_critical_queues(request).await?,
        ["quorum-queues-without-elected-leaders", ref scope @ ..] => {
            find_leaderless_queues(request, scope).await?
        }
        ["virtual-hosts"] => find_unavailable_hosts(request).await?,
        ["is-in-service"] => why_out_of_service(request).map(failure),
        ["below-node-connection-limit"] => why_no_connections(request).map(failure),
        ["ready-to-serve-clients"] => why_out_of_service(request)
            .or_else(|| why_no_amqp(request))
            .or_else(|| why_no_connections(request))
            .map(failure),
        ["metadata-store", "initialized"] => {
            status(request).await?.groups.is_empty().then(|| failure(NO_CLUSTER))
        }
        ["metadata-store", "initialized", "with-data"] => {
            (status(request).await?.vhosts == 0).then(|| failure("the node knows no virtual host yet"))
        }
        ["reached-target-cluster-size"] => find_missing_nodes(&status(request).await?.nodes),
        ["certificate-expiration", count, unit] => find_expiring_certificate(request, count, unit)?,
        ["port-listener", port] => return check_port(request, port),
        ["protocol-listener", protocols] => return check_protocols(request, protocols),
        _ => return Err(ApiError::NotFound),
    })
}

/// RabbitMQ's older check of one node, by default of this one. It also fails during an alarm.
pub(crate) async fn check_node(request: &ApiRequest<'_>, name: Option<&str>) -> Reply {
    let nodes = status(request).await?.nodes;
    if nodes.is_empty() {
        return verdict(Some(failure(NO_CLUSTER)));
    }

    let name = name.map_or_else(|| node_name(request.me()), str::to_owned);
    let node = nodes.iter().find(|node| request.names_node(&name, node.id)).ok_or(ApiError::NotFound)?;

    verdict(if !node.reachable {
        Some(failure("the node does not answer"))
    } else if !node.not_ready_reason.is_empty() {
        Some(failure(node.not_ready_reason.as_str()))
    } else {
        find_alarms([node].into_iter())
    })
}

fn failure(reason: impl Into<String>) -> Json {
    json!({ "reason": reason.into() })
}

/// `problem` has the field `reason`, and the details.
fn verdict(problem: Option<Json>) -> Reply {
    match problem {
        None => ok(&json!({ "status": "ok" })),
        Some(details) => Ok(with_status(
            StatusCode::SERVICE_UNAVAILABLE,
            &with_fields(details, json!({ "status": "failed" })),
        )),
    }
}

fn find_alarms<'a>(nodes: impl Iterator<Item = &'a v1::Node>) -> Option<Json> {
    let mut alarms = Vec::new();
    for node in nodes {
        let alarm = |resource| json!({ "node": node_name(node.id), "resource": resource });
        alarms.extend(node.disk_low.then(|| alarm("disk")));
        alarms.extend(node.memory_high.then(|| alarm("memory")));
    }

    (!alarms.is_empty()).then(|| json!({ "reason": "resource alarm(s) in effect", "alarms": alarms }))
}

fn why_out_of_service(request: &ApiRequest<'_>) -> Option<String> {
    let broker = &request.api.broker;

    if broker.is_standby() {
        return Some("the node is a standby, which serves no clients".to_owned());
    }
    broker.unready_reason()
}

fn why_no_amqp(request: &ApiRequest<'_>) -> Option<String> {
    let has_amqp = request.api.listeners().iter().any(|listener| listener.protocol.starts_with("amqp"));

    (!has_amqp).then(|| "the node has no port for AMQP".to_owned())
}

fn why_no_connections(request: &ApiRequest<'_>) -> Option<String> {
    request
        .api
        .broker
        .is_at_connection_limit()
        .then(|| "the node has reached its connection limit".to_owned())
}

/// The target is the number of nodes that belong to the cluster.
fn find_missing_nodes(nodes: &[v1::Node]) -> Option<Json> {
    let members = nodes.iter().filter(|node| !node.leaving);
    let target = members.clone().count().max(1);
    let online = members.filter(|node| node.reachable).count();

    (online < target).then(|| {
        let reason = format!("only {online} of the cluster's {target} nodes are online");
        json!({ "reason": reason, "online": online, "target": target })
    })
}

/// The virtual hosts that this node cannot serve.
async fn find_unavailable_hosts(request: &ApiRequest<'_>) -> Result<Option<Json>, ApiError> {
    let status = status(request).await?;
    let me = status.nodes.iter().find(|node| node.id == status.node);
    let Some(me) = me.filter(|me| !me.standby) else { return Ok(why_out_of_service(request).map(failure)) };

    let is_unavailable = |group: &&v1::Group| !has_leader(group) || me.diverged_groups.contains(&group.id);
    let names = Vec::from_iter(host_groups(&status).filter(is_unavailable).map(|group| &group.vhost));
    Ok((!names.is_empty())
        .then(|| json!({ "reason": "some virtual hosts are down", "virtual-hosts": names })))
}

/// All queues of a virtual host have its leader, whatever their type.
async fn find_leaderless_queues(request: &ApiRequest<'_>, scope: &[&str]) -> Result<Option<Json>, ApiError> {
    let (host, pattern) = match *scope {
        ["all-vhosts"] => (None, None),
        ["all-vhosts", "pattern", pattern] => (None, Some(pattern)),
        ["vhost", host] => (Some(host), None),
        ["vhost", host, "pattern", pattern] => (Some(host), Some(pattern)),
        _ => return Err(ApiError::NotFound),
    };

    let status = status(request).await?;
    let in_scope = host_groups(&status).filter(|group| host.is_none_or(|host| host == group.vhost));
    let queues = list_queues(request, in_scope.filter(|group| !has_leader(group)).collect(), pattern).await?;

    Ok(queues.map(|queues| json!({ "reason": "some queues have no leader", "queues": queues })))
}

/// Unlike the check of leaders, this one also fails for a group without queues, because the node must not be stopped.
async fn find_critical_queues(request: &ApiRequest<'_>) -> Result<Option<Json>, ApiError> {
    let status = status(request).await?;
    if !status.groups.iter().any(|group| needs_node(group, status.node)) {
        return Ok(None);
    }

    let groups = host_groups(&status).filter(|group| needs_node(group, status.node)).collect();
    let queues = list_queues(request, groups, None).await?.unwrap_or_default();
    Ok(Some(json!({ "reason": "without this node, some queues would have no majority", "queues": queues })))
}

/// Describes the queues of `groups` whose names match. Returns `None` only if it is certain that no queue matches. The list lacks the
/// queues that this node does not know, or may not show.
async fn list_queues(
    request: &ApiRequest<'_>,
    groups: Vec<&v1::Group>,
    pattern: Option<&str>,
) -> Result<Option<Vec<Json>>, ApiError> {
    if groups.is_empty() {
        return Ok(None);
    }

    request.wait_for_large_read().await;
    let mut filter = NameFilter::new(pattern)?;
    let mut queues = Vec::new();
    let mut is_complete = true;

    for group in groups {
        let host = &group.vhost;
        let names = request.admin.known_queues(host, GroupId::new(group.id));
        is_complete &= names.is_some();

        for name in names.unwrap_or_default() {
            if queues.len() < QUEUES_LISTED_MAX && filter.matches(name.as_str()).await {
                let readable_name = format!("queue '{name}' in vhost '{host}'");
                queues.push(json!({
                    "name": name.as_str(), "readable_name": readable_name, "virtual_host": host, "type": "quorum"
                }));
            }
        }
    }

    filter.check_complete()?;
    Ok((!is_complete || !queues.is_empty()).then_some(queues))
}

/// All groups but the system group.
fn host_groups(status: &v1::StatusResponse) -> impl Iterator<Item = &v1::Group> {
    status.groups.iter().filter(|group| group.id != GroupId::SYSTEM.get())
}

/// A leader that has lost its majority can still report itself as the leader.
fn has_leader(group: &v1::Group) -> bool {
    group.has_majority() && group.replicas.iter().any(|replica| replica.role() == v1::Role::Leader)
}

/// Whether the other running voters of a group are no majority. As in RabbitMQ, a single node is never critical.
fn needs_node(group: &v1::Group, node: u64) -> bool {
    let is_running_voter =
        |replica: &&v1::Replica| group.voters.contains(&replica.node) && replica.role() != v1::Role::Unknown;
    let others =
        group.replicas.iter().filter(is_running_voter).filter(|replica| replica.node != node).count();

    group.voters.len() > 1 && group.voters.contains(&node) && others <= group.voters.len() / 2
}

fn find_expiring_certificate(
    request: &ApiRequest<'_>,
    count: &str,
    unit: &str,
) -> Result<Option<Json>, ApiError> {
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    let count: u16 =
        count.parse().map_err(|_| ApiError::invalid("the time must be a small, positive integer"))?;
    let days_per_unit = match unit {
        "days" => 1,
        "weeks" => 7,
        "months" => 31,
        "years" => 365,
        _ => return Err(ApiError::invalid("the unit must be days, weeks, months or years")),
    };

    let horizon = DAY * u32::from(count) * days_per_unit;
    Ok(request
        .api
        .broker
        .certificate_time_left()
        .filter(|left| *left <= horizon)
        .map(|_| failure("Certificates expiring")))
}

fn check_port(request: &ApiRequest<'_>, port: &str) -> Reply {
    let port: u16 = port.parse().map_err(|_| ApiError::invalid("the port must be a number"))?;
    let ports: Vec<u16> = request.api.broker.ports().iter().map(|port| port.address.port()).collect();

    if ports.contains(&port) {
        return ok(&json!({ "status": "ok", "port": port }));
    }
    verdict(Some(json!({ "reason": "No active listener", "missing": port, "ports": ports })))
}

fn check_protocols(request: &ApiRequest<'_>, wanted: &str) -> Reply {
    let protocols: Vec<&str> = request.api.listeners().iter().map(|listener| listener.protocol).collect();
    let wanted = wanted.to_ascii_lowercase();

    let (found, missing): (Vec<&str>, Vec<&str>) =
        wanted.split(',').map(listener_protocol).partition(|name| protocols.contains(name));
    if missing.is_empty() {
        return ok(&json!({ "status": "ok", "protocol": found.first(), "protocols": protocols }));
    }

    verdict(Some(json!({ "reason": "No active listener", "missing": missing, "protocols": protocols })))
}

/// The listener for one of the names that RabbitMQ accepts for a protocol. The ports for MQTT also serve WebSocket.
fn listener_protocol(name: &str) -> &str {
    let letters_and_digits = name.replace(['.', '-', '_', '/', '+'], "");

    match letters_and_digits.as_str() {
        "amqp091" | "amqp10" => "amqp",
        "amqps" => "amqp/ssl",
        "mqtt31" | "mqtt311" | "mqtt5" | "mqtt50" | "webmqtt" | "httpwebmqtt" => "mqtt",
        "mqtts" | "mqtttls" | "mqttssl" | "webmqtttls" | "webmqttssl" | "httpswebmqtt" => "mqtt/ssl",
        "http1" | "http11" | "httpapi" | "management" | "managementui" | "ui" => "http",
        "cli" | "distribution" => "clustering",
        _ => name,
    }
}
