//! `/api/connections`, `/api/channels` and `/api/consumers`. They list the AMQP and MQTT connections of all nodes. A user who may not
//! observe the cluster sees only its own.

use crate::error::{ApiError, Reply, no_content, ok};
use crate::list::{List, with_fields};
use crate::rates::{Counter, counters_json};
use crate::request::ApiRequest;
use quorate_amqp::topology::node_name;
use quorate_broker::{Catalog, Names, Protocol};
use quorate_machine::QueueView;
use quorate_types::Permission::Administer;
use quorate_types::Reason;
use quorate_wire::v1::{AmqpChannel, AmqpConsumer, ClientConnection, MessageCount};
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// RabbitMQ's text for a request without `X-Reason`.
const DEFAULT_CLOSE_REASON: &str = "Closed via management plugin";

/// The connections that a request asks for.
#[derive(Clone, Copy)]
pub(crate) enum Selection<'a> {
    All,
    Host(&'a str),
    User(&'a str),
    Name(&'a str),
}

/// A consumer, with its channel and connection.
struct ConnectedConsumer<'a> {
    connection: &'a ClientConnection,
    channel: &'a AmqpChannel,
    consumer: &'a AmqpConsumer,
}

pub(crate) async fn list(request: &ApiRequest<'_>, selection: Selection<'_>) -> Reply {
    let connections = select(request, selection).await?.iter().map(connection_json).collect();

    List::of(request, connections).await
}

pub(crate) async fn get(request: &ApiRequest<'_>, name: &str) -> Reply {
    ok(&connection_json(select(request, Selection::Name(name)).await?.first().ok_or(ApiError::NotFound)?))
}

pub(crate) async fn close(request: &ApiRequest<'_>, selection: Selection<'_>) -> Reply {
    if matches!(selection, Selection::User(user) if request.caller.user() != Some(user)) {
        request.require(Administer)?;
    }

    let reason = request.reason.as_deref().unwrap_or(DEFAULT_CLOSE_REASON);
    for connection in select(request, selection).await? {
        match request.admin.close_visible_connection(connection, reason).await {
            Err(refusal) if refusal.reason != Reason::ConnectionNotFound => return Err(refusal.into()),
            _ => {}
        }
    }

    no_content()
}

pub(crate) async fn list_channels(request: &ApiRequest<'_>, selection: Selection<'_>) -> Reply {
    let mut list = List::new(request).await?;

    for connection in select(request, selection).await? {
        for channel in &connection.channels {
            list.push(channel_json(&connection, channel)).await;
        }
    }

    list.finish()
}

pub(crate) async fn get_channel(request: &ApiRequest<'_>, name: &str) -> Reply {
    let (connection_name, _) = name.rsplit_once(" (").ok_or(ApiError::NotFound)?;
    let connection =
        select(request, Selection::Name(connection_name)).await?.pop().ok_or(ApiError::NotFound)?;

    let mut channels = connection.channels.iter().map(|channel| channel_json(&connection, channel));
    ok(&channels.find(|channel| channel["name"] == name).ok_or(ApiError::NotFound)?)
}

pub(crate) async fn list_consumers(request: &ApiRequest<'_>, selection: Selection<'_>) -> Reply {
    List::of(request, consumers(request, selection, None).await?).await
}

/// Describes the consumers of the selected connections, of one queue or of all.
pub(crate) async fn consumers(
    request: &ApiRequest<'_>,
    selection: Selection<'_>,
    queue: Option<&str>,
) -> Result<Vec<Json>, ApiError> {
    let connections = select(request, selection).await?;

    let mut wanted = Vec::new();
    for connection in &connections {
        for channel in &connection.channels {
            let own =
                channel.consumers.iter().filter(|consumer| queue.is_none_or(|queue| consumer.queue == queue));
            wanted.extend(own.map(|consumer| ConnectedConsumer { connection, channel, consumer }));
        }
    }

    let catalogs = read_queues(request, &wanted).await?;
    let consumers = wanted.iter().map(|ConnectedConsumer { connection, channel, consumer }| {
        let catalog = catalogs.get(&connection.virtual_host);
        let queue = catalog.and_then(|catalog| catalog.queues.get(consumer.queue.as_str()));

        with_fields(consumer_json(connection, channel, consumer), activity_json(consumer, queue))
    });
    Ok(consumers.collect())
}

/// Reads the queues of these consumers, by virtual host.
async fn read_queues(
    request: &ApiRequest<'_>,
    consumers: &[ConnectedConsumer<'_>],
) -> Result<BTreeMap<String, Catalog>, ApiError> {
    let mut names: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for one in consumers {
        names.entry(&one.connection.virtual_host).or_default().insert(&one.consumer.queue);
    }

    let mut catalogs = BTreeMap::new();
    for host in request.hosts(None).await? {
        if let Some(queues) = names.remove(host.name.as_str()) {
            let catalog = request.catalog(&host, Names::NONE, Names::of(queues), None).await?;
            catalogs.insert(host.name.to_string(), catalog);
        }
    }
    Ok(catalogs)
}

/// # Errors
/// `NotFound` if the selection names a virtual host or a connection that does not exist.
pub(crate) async fn select(
    request: &ApiRequest<'_>,
    selection: Selection<'_>,
) -> Result<Vec<ClientConnection>, ApiError> {
    if let Selection::Host(host) = selection {
        request.host(host).await?;
    }

    let mut connections = served_connections(request).await?;

    connections.retain(|connection| match selection {
        Selection::All => true,
        Selection::Host(host) => connection.virtual_host == host,
        Selection::User(user) => user_of(connection) == user,
        Selection::Name(name) => name_of(connection) == name,
    });

    if connections.is_empty() && matches!(selection, Selection::Name(_)) {
        return Err(ApiError::NotFound);
    }
    Ok(connections)
}

async fn served_connections(request: &ApiRequest<'_>) -> Result<Vec<ClientConnection>, ApiError> {
    request.wait_for_large_read().await;

    let mut connections = request.admin.visible_connections().await?;

    // A relayed connection appears on two nodes. The node that serves it knows its channels, and the other its protocol.
    let protocols: BTreeMap<String, String> = connections
        .iter()
        .map(|connection| (connection.address.clone(), connection.protocol.clone()))
        .collect();
    let relayed: BTreeSet<String> =
        connections.iter().map(|connection| connection.relayed_for.clone()).collect();
    connections.retain(|connection| !relayed.contains(&connection.address));
    for connection in connections.iter_mut().filter(|connection| !connection.relayed_for.is_empty()) {
        connection.address = connection.relayed_for.clone();
        connection.protocol = protocols.get(&connection.address).cloned().unwrap_or_default();
    }

    Ok(connections)
}

fn name_of(connection: &ClientConnection) -> String {
    format!("{} -> node-{}", connection.address, connection.node)
}

/// While authentication is off, every client counts as `guest`.
fn user_of(connection: &ClientConnection) -> &str {
    if connection.user.is_empty() { "guest" } else { &connection.user }
}

/// The fields by which connections, channels and consumers name their client.
fn client_json(connection: &ClientConnection) -> Json {
    let address: Option<SocketAddr> = connection.address.parse().ok();

    json!({
        "name": name_of(connection),
        "node": node_name(connection.node),
        "user": user_of(connection),
        "vhost": connection.virtual_host,
        "peer_host": address.map(|address| address.ip()),
        "peer_port": address.map(|address| address.port()),
    })
}

fn connection_json(connection: &ClientConnection) -> Json {
    let protocol = match connection.protocol.as_str() {
        name if name == Protocol::MQTT.0 => "MQTT",
        name if name == Protocol::AMQP10.0 => "AMQP 1-0",
        _ => "AMQP 0-9-1",
    };

    let mut json = json!({
        "type": "network",
        "state": if connection.blocked_by.is_empty() { "running" } else { "blocked" },
        "protocol": protocol,
        "ssl": connection.tls,
        "connected_at": connection.connected_at_ms,
        "channels": connection.channels.len(),
        "message_stats": message_stats(connection.published, &connection.channels),
        "client_properties": connection.client_properties,
    });
    if let Some(id) = connection.client_properties.get("container_id") {
        json["container_id"] = id.as_str().into();
    }
    if !connection.name.is_empty() {
        json["client_properties"]["connection_name"] = connection.name.as_str().into();
        json["user_provided_name"] = connection.name.as_str().into();
    }

    with_fields(client_json(connection), json)
}

/// Deliveries and acks are summed over the open channels.
fn message_stats(published: Option<MessageCount>, channels: &[AmqpChannel]) -> Json {
    let mut counters = [Counter::default(); 3];

    let of_channels = channels.iter().map(|channel| [None, channel.delivered, channel.acked]);
    for counts in of_channels.chain([[published, None, None]]) {
        for (counter, count) in counters.iter_mut().zip(counts.map(Option::unwrap_or_default)) {
            counter.add(Counter { total: count.total, rate: count.per_second });
        }
    }

    counters_json(&["publish", "deliver_get", "ack"], &counters)
}

fn channel_details(connection: &ClientConnection, channel: &AmqpChannel) -> Json {
    let name = name_of(connection);

    with_fields(
        client_json(connection),
        json!({ "name": format!("{name} ({})", channel.number), "connection_name": name, "number": channel.number }),
    )
}

fn channel_json(connection: &ClientConnection, channel: &AmqpChannel) -> Json {
    let own = connection
        .consumers
        .iter()
        .filter(|held| channel.consumers.iter().any(|own| own.consumer == held.consumer));
    let unacked: u64 = own.map(|held| held.outstanding).sum();

    let json = json!({
        "state": "running",
        "connection_details": client_json(connection),
        "message_stats": message_stats(channel.published, std::slice::from_ref(channel)),
        "confirm": channel.has_confirms,
        "transactional": channel.is_transactional,
        "prefetch_count": channel.prefetch,
        "global_prefetch_count": channel.channel_prefetch,
        "consumer_count": channel.consumers.len(),
        "messages_unacknowledged": unacked,
        "messages_unconfirmed": 0,
    });
    with_fields(channel_details(connection, channel), json)
}

fn consumer_json(connection: &ClientConnection, channel: &AmqpChannel, consumer: &AmqpConsumer) -> Json {
    json!({
        "consumer_tag": consumer.tag,
        "queue": { "name": consumer.queue, "vhost": connection.virtual_host },
        "channel_details": channel_details(connection, channel),
        "ack_required": !consumer.no_ack,
        "prefetch_count": consumer.prefetch,
        "consumer_timeout": consumer.ack_timeout_ms,
        "arguments": {},
    })
}

/// Whether a consumer receives messages, and whether it keeps other consumers out.
fn activity_json(consumer: &AmqpConsumer, queue: Option<&QueueView>) -> Json {
    let queue = queue.filter(|queue| !queue.config.queue_type.is_internal());
    let status = match queue.and_then(|queue| queue.active) {
        None => "up",
        Some(active) if active.to_string() == consumer.consumer => "single_active",
        Some(_) => "waiting",
    };

    json!({
        "active": status != "waiting",
        "activity_status": status,
        "exclusive": queue.is_some_and(|queue| queue.has_exclusive_consumer),
    })
}
