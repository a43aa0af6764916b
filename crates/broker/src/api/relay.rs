//! Passes a connection on to a node that has a replica of its virtual host.
//!
//! The first node checks the login, hands the result of the handshake over, and then only copies bytes. The second node
//! serves the connection like any other, and never passes it on again.

use super::{Broker, Services};
use crate::cluster::liveness::Liveness;
use crate::cluster::relays::RelayEnd;
use crate::cluster::serving::Serving;
use crate::config::ports::Protocol;
use crate::messaging::{OpenOptions, VhostClient};
use crate::net::{Admission, Client, Server};
use bytes::Bytes;
use futures::future::{Either, select};
use prost::Message as _;
use quorate_auth::Caller;
use quorate_machine::NodeRecord;
use quorate_types::{CLOSE_PAUSE, NodeId, Reason, Refusal};
use quorate_wire::{Connection, Dial, RELAY_MARKER, Socket, peer};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink, split};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Time to reach the other node, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// After one direction has ended, the other has this long to carry the last confirms.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// How long one end continues after the other is gone. Its messages then move within 15 s in all.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(5);

/// The largest handover. It has room for the longest token's roles, and for the protocol's state.
const HANDOVER_BYTES_MAX: usize = 64 << 10;

/// The part of a connection that another node needs in order to continue it.
pub struct Handover {
    /// Selects the [`Server`] on the other node.
    pub protocol: Protocol,
    /// The result of the handshake, in an encoding of the protocol. At most 32 KiB.
    pub state: Bytes,
}

/// The result of [`Broker::open`].
pub enum Opened {
    /// This node serves the connection.
    Local(Arc<VhostClient>),
    /// Another node has taken over, and waits for the client's bytes.
    Relayed(Relay),
}

/// The link to a node that has taken over a connection.
pub struct Relay {
    serving: Serving,
    liveness: Liveness,
    end: RelayEnd,
    socket: Socket,
}

impl Broker {
    /// Opens a virtual host for a connection, or hands the connection over to a node that has a replica. Pass no `handover` for a
    /// connection that is already relayed.
    ///
    /// # Errors
    /// As [`Self::vhost`] and [`crate::Vhost::open`].
    pub async fn open(
        &self,
        client: &Client,
        vhost: &str,
        options: OpenOptions,
        handover: Option<Handover>,
    ) -> Result<Opened, Refusal> {
        let vhost = self.vhost(client, vhost).await?;
        let services = self.services()?;
        let gateway = &services.gateway;
        services.messaging.serving.check()?;

        // A connection that stays on this node must not use up a turn, or one replica could always be skipped.
        let is_relayed = handover.is_some() && gateway.node_with_replica(vhost.group()).is_some();
        let turn = if is_relayed { services.relays.next_turn() } else { 0 };

        let targets = gateway.nodes_with_replica(vhost.group(), turn);
        let Some((Handover { protocol, state }, (last, preferred))) = handover.zip(targets.split_last())
        else {
            return vhost.open(options).await.map(Opened::Local);
        };

        let caller = client.caller.to_header().map(|header| header.as_bytes().to_vec());
        let handover = peer::Handover {
            caller: caller.unwrap_or_default().into(),
            client_address: client.remote.to_string(),
            relaying_node: gateway.me().node.get(),
            protocol: protocol.0.to_owned(),
            state,
            relay: self.0.entropy.next_u64(),
        };

        // A node that has just crashed still counts as live.
        for target in preferred {
            if let Ok(relay) = hand_over(services, target, &handover).await {
                return Ok(Opened::Relayed(relay));
            }
        }
        hand_over(services, last, &handover).await.map(Opened::Relayed)
    }
}

impl Relay {
    /// Copies bytes in both directions until the connection ends, or the other node is silent. `early_input` was already read
    /// from the client.
    pub async fn run(self, client: Connection, early_input: &[u8]) {
        let _connection = self.serving.count_connection();
        let copying = copy_bytes(client, early_input, self.socket, self.serving.draining());
        run_while_connected(&self.liveness, self.end, copying).await;
    }
}

/// Passes a connection that another node relays to the server of its protocol.
pub(crate) async fn take_over(
    broker: Broker,
    servers: Vec<Arc<dyn Server>>,
    mut connection: Connection,
    admission: Arc<Admission>,
) {
    let handover = match read_handover(&mut connection).await {
        Ok(handover) => handover,
        Err(error) => return tracing::debug!(%error, "could not take over a relayed connection"),
    };
    let Some(server) = servers.into_iter().find(|server| server.protocol().0 == handover.protocol) else {
        return tracing::debug!(protocol = handover.protocol, "a relayed connection has an unknown protocol");
    };
    let Ok(services) = broker.services() else { return };
    admission.note_request();
    let details = Arc::clone(admission.details());

    let caller = broker
        .access_control()
        .map_or(Caller::Unrestricted, |access| access.caller_from_header(&handover.caller));
    let remote = handover.client_address.parse().unwrap_or(connection.info().remote);
    let client = Client { remote, protocol: server.protocol(), ..Client::new(caller, admission) };

    let mut serving = server.take_over(Connection::new(connection, remote), client, handover.state);
    let end = services.relays.open(NodeId::new(handover.relaying_node), handover.relay);
    run_while_connected(&services.messaging.liveness, end, &mut serving).await;

    // Before the consumers are dropped: their clients have not left if the other node is silent.
    details.end_input();
}

/// Runs `work`, but drops it if the other node is silent or has lost its end.
async fn run_while_connected(liveness: &Liveness, end: RelayEnd, work: impl Future<Output = ()>) {
    let orphaned = async {
        end.orphaned.cancelled().await;
        // The other end may have finished in order, and its last bytes may still be in a buffer.
        sleep(ORPHAN_TIMEOUT).await;
    };

    tokio::select! {
        biased;
        () = liveness.run_while_heard(end.other_node, work) => {}
        () = orphaned => {}
    }
}

/// Connects to the peer port of `target`, and sends the handover.
async fn hand_over(
    services: &Services,
    target: &NodeRecord,
    handover: &peer::Handover,
) -> Result<Relay, Refusal> {
    let body = handover.encode_to_vec();
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);

    let send = async {
        let mut socket = services.peers.pool.dialler().open(target.node).await?;
        socket.write_all(&[&[RELAY_MARKER][..], &length.to_be_bytes(), &body].concat()).await?;
        socket.flush().await?;
        io::Result::Ok(Relay {
            serving: services.messaging.serving.clone(),
            liveness: services.messaging.liveness.clone(),
            end: services.relays.open(target.node, handover.relay),
            socket,
        })
    };

    timeout(CONNECT_TIMEOUT, send).await.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| {
        let text = format!("cannot reach node {}, which has the virtual host: {error}", target.node);
        Refusal::new(Reason::Unavailable, text)
    })
}

/// Reads what [`hand_over`] has sent after the marker.
async fn read_handover(connection: &mut Connection) -> io::Result<peer::Handover> {
    let length = connection.read_u32().await? as usize;
    if length > HANDOVER_BYTES_MAX {
        return Err(io::Error::other(format!("the handover has {length} bytes")));
    }

    let mut body = vec![0; length];
    connection.read_exact(&mut body).await?;
    Ok(peer::Handover::decode(&*body)?)
}

/// When `draining` is cancelled, the target sees the end of the input. It then sends the outstanding confirms and closes.
async fn copy_bytes(client: Connection, early_input: &[u8], target: Socket, draining: CancellationToken) {
    let (from_client, mut to_client) = split(client);
    let (mut from_target, mut to_target) = split(target);

    // An error ends a direction just as the end of its input does.
    let upstream = pin!(async {
        draining.run_until_cancelled(copy(&mut early_input.chain(from_client), &mut to_target)).await;
        to_target.shutdown().await.ok();
    });

    let downstream = pin!(async {
        copy(&mut from_target, &mut to_client).await.ok();
        if draining.is_cancelled() {
            sleep(CLOSE_PAUSE).await;
        }
        to_client.shutdown().await.ok();

        // Unread input would reset the connection, and the target might miss the last publishes.
        copy(&mut from_target, &mut sink()).await.ok();
    });

    match select(upstream, downstream).await {
        Either::Left(((), downstream)) => timeout(FINISH_TIMEOUT, downstream).await.ok(),
        Either::Right(((), upstream)) => timeout(FINISH_TIMEOUT, upstream).await.ok(),
    };
}
