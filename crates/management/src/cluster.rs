//! `/api/overview`, `/api/nodes` and `/api/feature-flags`. Figures that tools require and Quorate lacks are constants.

use crate::connections::{self, Selection};
use crate::error::{ApiError, Reply, no_content, ok};
use crate::figures::{QueueTotals, summaries_with_rates};
use crate::list::List;
use crate::request::ApiRequest;
use quorate_amqp::topology::node_name;
use quorate_broker::definitions::objects::RABBITMQ_VERSION;
use quorate_types::Permission::{Administer, Observe};
use quorate_types::Refusal;
use quorate_wire::v1;
use serde_json::{Map, Value as Json, json};

/// The name of every cluster, as in the AMQP handshake.
pub(crate) const NAME: &str = "quorate";

/// The flags by which tools ask for features that Quorate always has.
const FEATURE_FLAGS: [&str; 4] =
    ["implicit_default_bindings", "quorum_queue", "stream_queue", "virtual_host_metadata"];

const CHURN_COUNTERS: [&str; 7] = [
    "connection_created",
    "connection_closed",
    "channel_created",
    "channel_closed",
    "queue_declared",
    "queue_created",
    "queue_deleted",
];

/// Reported as the limit on Erlang's processes. Monitoring agents divide by it, so it is not 0.
const NOMINAL_LIMIT: u64 = 1 << 20;

/// The totals cover the objects that the user may see, except those in `unavailable_vhosts`.
pub(crate) async fn overview(request: &ApiRequest<'_>) -> Reply {
    let summaries = summaries_with_rates(request).await?;
    let stats = QueueTotals::of_hosts(request, &summaries);
    let exchanges: u64 =
        summaries.iter().flat_map(|one| &one.contents).map(|(_, totals)| totals.exchanges).sum();
    let unavailable = summaries.iter().filter(|one| one.contents.is_none()).map(|one| one.host.name.as_str());
    let unavailable = Json::from_iter(unavailable);

    let connections = connections::select(request, Selection::All).await?;
    let channels: usize = connections.iter().map(|connection| connection.channels.len()).sum();

    let node = node_name(request.me());
    let listeners = request.api.listeners().into_iter().map(|listener| {
        json!({ "node": node, "protocol": listener.protocol, "ip_address": listener.address.ip(), "port": listener.address.port() })
    });
    let exchange_types = [
        "direct",
        "fanout",
        "headers",
        "topic",
        "x-consistent-hash",
        "x-delayed-message",
        "x-message-deduplication",
        "x-modulus-hash",
    ];

    ok(&json!({
        "product_name": "Quorate",
        "product_version": env!("CARGO_PKG_VERSION"),
        "rabbitmq_version": RABBITMQ_VERSION,
        "management_version": RABBITMQ_VERSION,
        "erlang_version": "0",
        "erlang_full_version": "none",
        "cluster_name": NAME,
        "cluster_id": request.admin.cluster_id(),
        "node": node,
        "disable_stats": false,
        "rates_mode": "basic",
        "statistics_db_event_queue": 0,
        "churn_rates": Map::from_iter(CHURN_COUNTERS.map(|name| (name.to_owned(), 0.into()))),
        "exchange_types": exchange_types.map(|name| json!({ "name": name, "description": name, "enabled": true })),
        "queue_totals": stats.gauges_json(),
        "message_stats": stats.events_json(),
        "object_totals": {
            "connections": connections.len(),
            "channels": channels,
            "queues": stats.queues,
            "exchanges": exchanges,
            "consumers": stats.consumers,
        },
        "listeners": Json::from_iter(listeners),
        "unavailable_vhosts": unavailable,
    }))
}

pub(crate) fn feature_flags() -> Reply {
    let flags = FEATURE_FLAGS.map(|name| {
        json!({ "name": name, "state": "enabled", "stability": "required", "desc": "", "doc_url": "", "provided_by": NAME })
    });

    ok(&json!(flags))
}

pub(crate) fn enable_feature_flag(request: &ApiRequest<'_>, name: &str) -> Reply {
    request.require(Administer)?;

    if FEATURE_FLAGS.contains(&name) { no_content() } else { Err(ApiError::unsupported("this feature flag")) }
}

pub(crate) async fn list_nodes(request: &ApiRequest<'_>) -> Reply {
    request.require(Observe)?;

    List::of(request, status(request).await?.nodes.iter().map(node_json).collect()).await
}

pub(crate) async fn get_node(request: &ApiRequest<'_>, name: &str) -> Reply {
    request.require(Observe)?;

    let nodes = status(request).await?.nodes;
    ok(&node_json(nodes.iter().find(|node| request.names_node(name, node.id)).ok_or(ApiError::NotFound)?))
}

pub(crate) async fn get_memory(request: &ApiRequest<'_>, name: &str) -> Reply {
    get_node(request, name).await?;

    ok(&json!({ "memory": "not_available" }))
}

/// Leaves out the standbys, except this node. RabbitMQ's tools would take the alarm or absence of one for an outage.
pub(crate) async fn status(request: &ApiRequest<'_>) -> Result<v1::StatusResponse, Refusal> {
    let mut status = request.admin.status(&v1::StatusRequest {}).await?;

    status.nodes.retain(|node| !node.standby || node.id == request.me().get());
    Ok(status)
}

fn node_json(node: &v1::Node) -> Json {
    if !node.reachable {
        return json!({ "name": node_name(node.id), "type": "disc", "running": false, "being_drained": node.draining });
    }

    json!({
        "name": node_name(node.id),
        "type": "disc",
        "running": true,
        "being_drained": node.draining,
        "uptime": node.uptime_ms,
        "mem_used": node.memory_used_bytes,
        "mem_limit": node.memory_limit_bytes,
        "mem_alarm": node.memory_high,
        "disk_free": node.free_bytes,
        "disk_free_limit": node.free_bytes_min,
        "disk_free_alarm": node.disk_low,
        "fd_used": node.open_files,
        "fd_total": node.open_files_max,
        "sockets_used": node.client_connections,
        "sockets_total": node.open_files_max,
        // Nagios takes 0 for a missing value.
        "proc_used": 1,
        "proc_total": NOMINAL_LIMIT,
        "run_queue": 0,
        "partitions": [],
    })
}
