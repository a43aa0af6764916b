//! `/api/health/checks`, `/api/healthchecks` and `/api/aliveness-test`. A check that fails answers with 503 and a reason.

use crate::cluster::status;
use crate::error::{ApiError, Reply, ok, with_status};
use crate::list::with_fields;
use crate::request::{ApiRequest, node_name};
use axum::http::StatusCode;
use quorate_wire::v1;
use serde_json::{Value as Json, json};
use std::time::Duration;

/// Checks that a majority of the virtual host's replicas answers, and accepts publishes.
pub(crate) async fn test_aliveness(request: &ApiRequest<'_>, host: &str) -> Reply {
    let host = request.host(host).await?;
    let checked = request.admin.check_aliveness(&host).await;

    verdict(checked.err().map(|refusal| json!({ "reason": refusal.message })))
}

pub(crate) async fn check(request: &ApiRequest<'_>, path: &[&str]) -> Reply {
    let me = request.me().get();

    verdict(match *path {
        ["alarms"] => find_alarms(status(request).await?.nodes.iter()),
        ["local-alarms"] => find_alarms(status(request).await?.nodes.iter().filter(|node| node.id == me)),
        ["node-is-quorum-critical"] => {
            let is_critical = status(request).await?.groups.iter().any(|group| needs_node(group, me));
            is_critical.then(
                || json!({ "reason": "without this node, some queues would have no majority", "queues": [] }),
            )
        }
        ["virtual-hosts" | "is-in-service" | "ready-to-serve-clients"] => {
            let broker = &request.api.broker;
            let as_standby =
                broker.is_standby().then(|| "the node is a standby, which serves no clients".to_owned());
            as_standby.or_else(|| broker.unready_reason()).map(|reason| json!({ "reason": reason }))
        }
        ["certificate-expiration", count, unit] => find_expiring_certificate(request, count, unit)?,
        ["port-listener", port] => return check_port(request, port),
        ["protocol-listener", protocols] => return check_protocols(request, protocols),
        _ => return Err(ApiError::NotFound),
    })
}

/// RabbitMQ's older check of one node, by default of this one.
pub(crate) async fn check_node(request: &ApiRequest<'_>, name: Option<&str>) -> Reply {
    let problem = match name {
        None => request.api.broker.unready_reason(),
        Some(name) => {
            let nodes = status(request).await?.nodes;
            let node = nodes.into_iter().find(|node| node_name(node.id) == name).ok_or(ApiError::NotFound)?;

            if node.reachable {
                Some(node.not_ready_reason).filter(|reason| !reason.is_empty())
            } else {
                Some("the node does not answer".to_owned())
            }
        }
    };

    verdict(problem.map(|reason| json!({ "reason": reason })))
}

/// `failure` has the field `reason`, and the details.
fn verdict(failure: Option<Json>) -> Reply {
    match failure {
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
        .map(|_| json!({ "reason": "Certificates expiring" })))
}

fn check_port(request: &ApiRequest<'_>, port: &str) -> Reply {
    let port: u16 = port.parse().map_err(|_| ApiError::invalid("the port must be a number"))?;
    let ports: Vec<u16> = request.api.listeners().iter().map(|listener| listener.address.port()).collect();

    if ports.contains(&port) {
        return ok(&json!({ "status": "ok", "port": port }));
    }
    verdict(Some(json!({ "reason": "No active listener", "missing": port, "ports": ports })))
}

fn check_protocols(request: &ApiRequest<'_>, wanted: &str) -> Reply {
    let protocols: Vec<&str> = request.api.listeners().iter().map(|listener| listener.protocol).collect();
    let wanted = wanted.split(',').map(|name| match name {
        "amqp091" | "amqp0-9-1" => "amqp",
        "amqps" => "amqp/ssl",
        "mqtts" => "mqtt/ssl",
        "management" => "http",
        other => other,
    });

    let (found, missing): (Vec<&str>, Vec<&str>) = wanted.partition(|name| protocols.contains(name));
    if missing.is_empty() {
        return ok(&json!({ "status": "ok", "protocol": found.first(), "protocols": found }));
    }

    verdict(Some(json!({ "reason": "No active listener", "missing": missing, "protocols": protocols })))
}
