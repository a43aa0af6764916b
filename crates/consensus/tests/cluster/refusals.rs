//! Tests of the peer port: it refuses invalid frames, and accepts many streams.

use crate::support::{CLUSTER, Cluster, GROUP, address, voter};
use quorate_types::ClusterId;
use quorate_wire::peer::raft_client::RaftClient;
use quorate_wire::peer::{Frame, Link};
use quorate_wire::{ChannelOptions, Connect, member};
use std::time::Duration;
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
    let channel = cluster.hub.channel(&address(1), &ChannelOptions::peer()).unwrap();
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

/// A leader has one stream per group to each follower, and its heartbeats must get through on the same connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_connection_allows_more_streams_than_a_client_connection() {
    let cluster = Cluster::start().await;
    let channel = cluster.hub.channel(&address(1), &ChannelOptions::peer()).unwrap();
    let mut stub = RaftClient::new(channel);
    let open = |_| {
        let mut stub = stub.clone();
        tokio::spawn(async move { stub.stream_append(futures::stream::pending()).await.map(drop) })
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
