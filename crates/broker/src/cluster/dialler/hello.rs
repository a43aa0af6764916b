//! The *hello*: the first message in each direction of a connection between nodes. `peer.proto` describes the bytes.

use prost::Message as _;
use quorate_types::{ClusterId, NodeId};
use quorate_wire::peer::Hello;
use quorate_wire::{Connect, HELLO_MARKER, Socket};
use std::io;
use std::time::Duration;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The time limit for connecting, with the TLS handshake. A new attempt resolves the name again.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for the answer to a hello. The other node may first call an earlier process of this node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a connection to a node was not opened, or not accepted.
#[derive(Debug, Error)]
pub(crate) enum HelloError {
    #[error("the address leads to node {found}, not to node {expected}")]
    WrongNode { expected: NodeId, found: NodeId },
    #[error("the address leads to a node of cluster {0}")]
    WrongCluster(ClusterId),
    #[error("node {node} already runs at {address}")]
    SecondProcess { node: NodeId, address: String },
    #[error("node {by} refuses this process: {reason}")]
    Refused { by: NodeId, reason: String },
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<HelloError> for io::Error {
    fn from(error: HelloError) -> Self {
        match error {
            HelloError::Io(error) => error,
            other => Self::other(other),
        }
    }
}

/// How the cluster of another node relates to this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// The same cluster, or a recovery of it. Also applies while one of the nodes has no cluster.
    Member,
    /// The other node still has an ID that a recovery has replaced.
    LeftBehind(ClusterId),
    /// The clusters have no common history.
    Stranger(ClusterId),
}

impl Relation {
    pub(super) fn between(own: &Hello, other: &Hello) -> Self {
        let Some(cluster) = ClusterId::parse(&other.cluster_id) else { return Self::Member };

        if own.former_cluster_ids.contains(&other.cluster_id) {
            Self::LeftBehind(cluster)
        } else if own.cluster_id.is_empty() || all_ids(own).any(|id| all_ids(other).any(|other| other == id))
        {
            Self::Member
        } else {
            Self::Stranger(cluster)
        }
    }
}

fn all_ids(hello: &Hello) -> impl Iterator<Item = &String> {
    hello.former_cluster_ids.iter().chain([&hello.cluster_id])
}

/// Connects to `address`, sends `hello`, and returns the answer if it is from the node that `hello` names as its target.
pub(super) async fn call(
    net: &dyn Connect,
    address: &str,
    hello: &Hello,
) -> Result<(Socket, Hello), HelloError> {
    let mut socket = timeout(CONNECT_TIMEOUT, net.open(address)).await.map_err(io::Error::from)??;
    let exchange = async {
        write(&mut socket, hello).await?;
        read(&mut socket).await
    };
    let answer = timeout(ANSWER_TIMEOUT, exchange).await.map_err(io::Error::from)??;

    let found = NodeId::new(answer.node);
    if answer.node != hello.target {
        return Err(HelloError::WrongNode { expected: NodeId::new(hello.target), found });
    }
    Ok((socket, answer))
}

/// Connects to `node` as a *visitor*: a caller that is no node, and that the other end does not record.
///
/// # Errors
/// The connection has failed, or `address` leads to another node.
pub(crate) async fn visit(
    net: &dyn Connect,
    address: &str,
    node: NodeId,
) -> Result<(Socket, Hello), HelloError> {
    call(net, address, &Hello { target: node.get(), ..Hello::default() }).await
}

pub(super) async fn write(socket: &mut (impl AsyncWrite + Unpin), hello: &Hello) -> io::Result<()> {
    let body = hello.encode_to_vec();
    let length = u16::try_from(body.len()).map_err(io::Error::other)?;

    socket.write_all(&[&[HELLO_MARKER][..], &length.to_be_bytes(), &body].concat()).await?;
    socket.flush().await
}

pub(super) async fn read(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<Hello> {
    if socket.read_u8().await? != HELLO_MARKER {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the address is not the peer port of a node"));
    }

    let mut body = vec![0; socket.read_u16().await?.into()];
    socket.read_exact(&mut body).await?;
    Ok(Hello::decode(&*body)?)
}
