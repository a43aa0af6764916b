//! Tests a node's HTTP endpoints, and how its ports handle garbage and excess connections.

use crate::harness::{Cluster, get, numbered_payloads, publish, run, wait_until};
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Duration, timeout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_healthz_startupz_and_readyz_answer() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    let port = cluster.nodes[0].ports.http;
    for path in ["/healthz", "/startupz", "/readyz"] {
        let (status, _) = get(port, path).await?;
        assert_eq!(status, 200, "{path}");
    }
    let (status, metrics) = get(port, "/metrics").await?;
    assert_eq!(status, 200);
    ensure!(metrics.contains("# TYPE quorate_"), "expected the Prometheus text format:\n{metrics}");
    let (status, _) = get(port, "/no-such-page").await?;
    assert_eq!(status, 404);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn node_waiting_for_peers_is_started_but_not_ready() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    cluster.nodes[0].start()?;
    let port = cluster.nodes[0].ports.http;
    let (status, _) = wait_until("the HTTP port to answer", async || get(port, "/startupz").await).await?;
    assert_eq!(status, 200, "a node with an empty disk has nothing to recover");
    assert_eq!(get(port, "/healthz").await?.0, 200);
    let url = |path: &str| format!("http://127.0.0.1:{port}/{path}");
    let unready = run(&["health", "--url", &url("readyz")]).await?;
    assert_eq!(unready.code, Some(3), "{unready:?}");
    ensure!(
        unready.stderr.contains("does not belong to a cluster yet"),
        "the reason is missing: {unready:?}"
    );
    assert_eq!(run(&["health", "--url", &url("healthz")]).await?.code, Some(0));

    for node in &mut cluster.nodes[1..] {
        node.start()?;
    }
    cluster.wait_ready().await?;
    assert_eq!(run(&["health", "--url", &url("readyz")]).await?.code, Some(0));
    cluster.nodes[0].kill().await?;
    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    assert_eq!(get(port, "/startupz").await?.0, 200, "the node must have recovered its data");
    cluster.finish().await
}

/// Opening bytes that clients of other protocols, or attackers, might send.
const GARBAGE: &[&[u8]] = &[
    b"",
    b"\0\0\0\0\0\0\0\0",
    b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    b"AMQP\0\0\x09\x01",
    b"\x16\x03\x01\x02\0\x01\0\x01\xfc\x03\x03",
    // The HTTP/2 preface with a frame that claims 16 MiB, and the preface with a frame of an unknown type.
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\x00\x00\x00\x00\x00\x01",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x08\xff\0\x7f\xff\xff\xffgarbage!",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff",
];

/// Sends bytes to a port and waits up to two seconds for the node to close the connection.
async fn send(port: u16, garbage: &[u8]) -> Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    // The node may close the connection before it has read everything.
    let _ = stream.write_all(garbage).await;
    let _ = stream.shutdown().await;
    let mut response = Vec::new();
    let _ = timeout(Duration::from_secs(2), stream.read_to_end(&mut response)).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_on_any_port_does_not_harm_a_node() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    let ports = cluster.nodes[0].ports.all().into_iter();
    try_join_all(ports.flat_map(|port| GARBAGE.iter().map(move |garbage| send(port, garbage)))).await?;
    cluster.wait_ready().await?;
    cluster.client(0)?.describe_topic("orders").await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn clients_cannot_exhaust_file_descriptors_needed_by_the_log() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let node = &mut cluster.nodes[0];
    node.files_max = Some(256);
    // The messages below fill several segments, and each segment is a file.
    node.arguments.push("--segment-bytes=262144".to_owned());
    node.start()?;
    let port = node.ports.client;
    cluster.wait_ready().await?;
    cluster.create_subscribed_topic("orders").await?;
    let (client, confirmed) = (cluster.client(0)?, Arc::new(AtomicU64::new(0)));
    publish(&client, "orders", numbered_payloads("before", 1), &confirmed).await?;

    let mut idle = Vec::new();
    for _ in 0..300 {
        idle.push(TcpStream::connect(("127.0.0.1", port)).await?);
    }
    publish(&client, "orders", numbered_payloads("meanwhile", 2_000), &confirmed).await?;
    drop(idle);
    cluster.finish().await
}
