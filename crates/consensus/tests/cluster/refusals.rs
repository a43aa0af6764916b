//! Tests of the peer port: it refuses invalid frames, and accepts many streams.

use crate::support::batch::stored_count;
use crate::support::{CLUSTER, Cluster, GROUP, Publisher, voter};
use prost::Message as _;
use quorate_types::{ClusterId, NodeId};
use quorate_wire::framed::{self, FrameReader, FrameWriter};
use quorate_wire::peer::raft_client::RaftClient;
use quorate_wire::peer::{Frame, Link};
use quorate_wire::{APPEND_MARKER, Dial, member};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tonic::Code;

fn frame(cluster: ClusterId, target: u64, incarnation: u64, group: u64) -> Frame {
    let link = Link {
        cluster_id: cluster.to_string(),
        source: Some(member(voter(2, 1))),
        target: Some(member(voter(target, incarnation))),
    };
    Frame { link: Some(link), group, data: vec![1, 2, 3].into() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn misaddressed_and_malformed_frames_are_refused() {
    let cluster = Cluster::start().await;
    let channel = cluster.hub.channel(1);
    let mut stub = RaftClient::new(channel);
    let group = GROUP.get();
    let cases = [
        (frame(ClusterId::new(2), 1, 1, group), Code::FailedPrecondition),
        (frame(CLUSTER, 1, 2, group), Code::FailedPrecondition),
        (frame(CLUSTER, 2, 1, group), Code::FailedPrecondition),
        (Frame { link: None, group, data: Vec::new().into() }, Code::InvalidArgument),
        (frame(CLUSTER, 1, 1, 99), Code::Unavailable),
        (frame(CLUSTER, 1, 1, group), Code::InvalidArgument),
    ];
    for (frame, code) in cases {
        assert_eq!(stub.vote(frame.clone()).await.unwrap_err().code(), code, "{frame:?}");
        assert_eq!(stub.append(frame.clone()).await.unwrap_err().code(), code, "{frame:?}");
        assert_eq!(stub.pre_vote(frame.clone()).await.unwrap_err().code(), code, "{frame:?}");
        assert_eq!(stub.transfer_leader(frame.clone()).await.unwrap_err().code(), code, "{frame:?}");
    }
    // The group still works.
    cluster.leader().await;
}

/// Opens an append connection. Returns `None` if the node refuses it.
async fn connect(cluster: &Cluster, node: u64, header: &Frame) -> Option<(FrameReader, FrameWriter)> {
    let mut socket = cluster.hub.open(NodeId::new(node)).await.ok()?;
    socket.write_u8(APPEND_MARKER).await.ok()?;

    let (mut reader, mut writer) = framed::split(socket);
    writer.send(header.encode_to_vec().into()).await.ok()?;
    reader.read().await.ok()?;
    Some((reader, writer))
}

async fn is_closed(reader: &mut FrameReader) -> bool {
    matches!(tokio::time::timeout(Duration::from_secs(20), reader.read()).await, Ok(Err(_)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn append_connection_is_closed_if_it_is_replaced_or_malformed_or_its_group_stops() {
    let cluster = Cluster::start().await;
    // No other node connects to the leader.
    let node = cluster.leader().await;
    let header = frame(CLUSTER, node, 1, GROUP.get());

    let (mut replaced, _) = connect(&cluster, node, &header).await.unwrap();
    let (mut reader, mut writer) = connect(&cluster, node, &header).await.unwrap();
    assert!(is_closed(&mut replaced).await);

    writer.send(vec![1, 2, 3].into()).await.unwrap();
    assert!(is_closed(&mut reader).await);

    let (mut reader, _) = connect(&cluster, node, &header).await.unwrap();
    cluster.nodes[&node].registry().stop_group(GROUP).await;
    assert!(is_closed(&mut reader).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn misaddressed_append_connections_are_refused() {
    let cluster = Cluster::start().await;
    let group = GROUP.get();

    for header in
        [frame(ClusterId::new(2), 1, 1, group), frame(CLUSTER, 1, 2, group), frame(CLUSTER, 1, 1, 99)]
    {
        assert!(connect(&cluster, 1, &header).await.is_none(), "{header:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_reach_a_follower_that_has_no_append_connection_left() {
    let mut cluster = Cluster::start().await;
    let follower = cluster.follower().await;
    let node = cluster.nodes.get_mut(&follower).unwrap();
    node.kill();
    node.options.append_connections_max = 0;
    cluster.boot(follower).await;
    assert!(connect(&cluster, follower, &frame(CLUSTER, follower, 1, GROUP.get())).await.is_none());

    let mut publisher = Publisher::open(&cluster).await;
    for _ in 0..20 {
        publisher.publish(&cluster, b"payload").await;
    }

    cluster.converge().await;
    assert_eq!(stored_count(&cluster.group(follower)), 20);
}

/// A node can have a stream for each group, and other calls must get through on the same connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_connection_allows_more_streams_than_a_client_connection() {
    let cluster = Cluster::start().await;
    let channel = cluster.hub.channel(1);
    let mut stub = RaftClient::new(channel);
    let open = |_| {
        let mut stub = stub.clone();
        tokio::spawn(async move { stub.snapshot(futures::stream::pending()).await.map(drop) })
    };
    let streams: Vec<_> = (0..1_200).map(open).collect();
    tokio::time::sleep(Duration::from_millis(500)).await;
    let answer = tokio::time::timeout(Duration::from_secs(10), stub.vote(frame(CLUSTER, 1, 1, 99))).await;
    assert_eq!(
        answer.expect("the call must not wait for a stream to end").unwrap_err().code(),
        Code::Unavailable
    );
    assert!(streams.iter().all(|stream| !stream.is_finished()));
    streams.iter().for_each(tokio::task::JoinHandle::abort);
}
