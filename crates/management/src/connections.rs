//! `/api/connections`, `/api/channels` and `/api/consumers`. They list the AMQP connections of all nodes. A user who may not observe
//! the cluster sees only its own.

use crate::error::{ApiError, Reply, no_content, ok};
use crate::list::{List, with_fields};
use crate::request::{ApiRequest, node_name};
use quorate_types::Permission::Administer;
use quorate_types::Reason;
use quorate_wire::v1::{AmqpChannel, AmqpConsumer, ClientConnection};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// The connections that a request asks for.
#[derive(Clone, Copy)]
pub(crate) enum Selection<'a> {
    All,
    Host(&'a str),
    User(&'a str),
    Name(&'a str),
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

    for connection in select(request, selection).await? {
        match request.admin.close_visible_connection(connection).await {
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
    let mut consumers = Vec::new();

    for connection in select(request, selection).await? {
        for channel in &connection.channels {
            let wanted = channel
                .consumers
                .iter()
                .filter(|consumer| queue.is_none_or(|queue| consumer.subscription == queue));
            consumers.extend(wanted.map(|consumer| consumer_json(&connection, channel, consumer)));
        }
    }

    Ok(consumers)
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

    let mut connections = amqp_connections(request).await?;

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

async fn amqp_connections(request: &ApiRequest<'_>) -> Result<Vec<ClientConnection>, ApiError> {
    request.wait_for_large_read().await;

    let mut connections = request.admin.visible_connections().await?;

    // A relayed connection appears on two nodes. The node that serves it knows its channels.
    let relayed: BTreeSet<String> =
        connections.iter().map(|connection| connection.relayed_for.clone()).collect();
    connections.retain(|connection| !relayed.contains(&connection.address));
    for connection in connections.iter_mut().filter(|connection| !connection.relayed_for.is_empty()) {
        connection.address = connection.relayed_for.clone();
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
    let mut json = json!({
        "type": "network",
        "state": "running",
        "protocol": "AMQP 0-9-1",
        "ssl": connection.tls,
        "connected_at": connection.connected_at_ms,
        "channels": connection.channels.len(),
        "client_properties": {},
    });
    if !connection.name.is_empty() {
        json["client_properties"]["connection_name"] = connection.name.as_str().into();
        json["user_provided_name"] = connection.name.as_str().into();
    }

    with_fields(client_json(connection), json)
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
        "queue": { "name": consumer.subscription, "vhost": connection.virtual_host },
        "channel_details": channel_details(connection, channel),
        "ack_required": !consumer.no_ack,
        "prefetch_count": consumer.prefetch,
        "consumer_timeout": consumer.ack_timeout_ms,
        "active": true,
        "exclusive": false,
        "arguments": {},
    })
}
