//! Passes an AMQP connection on to a node that has a replica of its virtual host.
//!
//! The first node checks the login, hands the result of the handshake over, and then only copies bytes. The second node
//! serves the connection like any other, and never passes it on again.

use crate::data::gateway::Gateway;
use futures::future::{Either, select};
use prost::Message as _;
use quorate_amqp::topology::namespace_of;
use quorate_machine::NodeRecord;
use quorate_types::{NodeId, Reason, Refusal};
use quorate_wire::peer::AmqpHandover;
use quorate_wire::{Connect, Connection, RELAY_MARKER, Socket};
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink, split};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Time to reach the other node, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// After one direction has ended, the other has this long to carry the last confirms.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest handover. Its fields come from two frames of the handshake, which have at most 8 KiB each.
const HANDOVER_BYTES_MAX: usize = 64 << 10;

/// Hands the connection over to the first node with a replica that can be reached. A node that has just crashed still
/// counts as live. Returns `None` if this node must answer, with the virtual host or with an error.
///
/// # Errors
/// `UNAVAILABLE` if no such node can be reached.
pub(super) async fn connect(
    gateway: &Gateway,
    net: &dyn Connect,
    virtual_host: &str,
    handover: &AmqpHandover,
) -> Result<Option<(NodeId, Socket)>, Refusal> {
    let Ok(location) = gateway.shard(namespace_of(virtual_host), None).await else { return Ok(None) };
    if gateway.is_draining() {
        return Ok(None);
    }

    let mut last_error = None;
    for target in gateway.nodes_with_replicas(&[location.group]) {
        match hand_over(net, &target, handover).await {
            Ok(socket) => return Ok(Some((target.node, socket))),
            Err(error) => last_error = Some(error),
        }
    }

    last_error.map_or(Ok(None), Err)
}

/// Connects to the peer port of `target`, and sends the handover.
async fn hand_over(
    net: &dyn Connect,
    target: &NodeRecord,
    handover: &AmqpHandover,
) -> Result<Socket, Refusal> {
    let body = handover.encode_to_vec();
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);

    let send = async {
        let mut socket = net.open(&target.peer_address).await?;
        socket.write_all(&[&[RELAY_MARKER][..], &length.to_be_bytes(), &body].concat()).await?;
        socket.flush().await?;
        io::Result::Ok(socket)
    };

    timeout(CONNECT_TIMEOUT, send).await.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| {
        let text = format!("cannot reach node {}, which has the virtual host: {error}", target.node);
        Refusal::new(Reason::Unavailable, text)
    })
}

/// Reads what [`hand_over`] has sent after the marker.
pub(super) async fn read_handover(connection: &mut Connection) -> io::Result<AmqpHandover> {
    let length = connection.read_u32().await? as usize;
    if length > HANDOVER_BYTES_MAX {
        return Err(io::Error::other(format!("the handover has {length} bytes")));
    }

    let mut body = vec![0; length];
    connection.read_exact(&mut body).await?;
    Ok(AmqpHandover::decode(&*body)?)
}

/// Copies bytes in both directions until the connection ends. `early_input` was already read from the client.
///
/// When `draining` is cancelled, the target sees the end of the input. It then sends the outstanding confirms and closes.
pub(super) async fn copy_bytes(
    client: Connection,
    early_input: &[u8],
    target: Socket,
    draining: CancellationToken,
) {
    let (from_client, mut to_client) = split(client);
    let (mut from_target, mut to_target) = split(target);

    // An error ends a direction just as the end of its input does.
    let upstream = pin!(async {
        draining.run_until_cancelled(copy(&mut early_input.chain(from_client), &mut to_target)).await;
        to_target.shutdown().await.ok();
    });

    let downstream = pin!(async {
        copy(&mut from_target, &mut to_client).await.ok();
        to_client.shutdown().await.ok();

        // Unread input would reset the connection, and the target might miss the last publishes.
        copy(&mut from_target, &mut sink()).await.ok();
    });

    match select(upstream, downstream).await {
        Either::Left(((), downstream)) => timeout(FINISH_TIMEOUT, downstream).await.ok(),
        Either::Right(((), upstream)) => timeout(FINISH_TIMEOUT, upstream).await.ok(),
    };
}
