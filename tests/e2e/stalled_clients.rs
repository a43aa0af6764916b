//! Tests that consumers that read nothing use bounded memory and do not block other clients, also when their node has no
//! replica and passes their calls on.

use crate::harness::{Cluster, WAIT_TIMEOUT, wait_until};
use anyhow::{Context, Result, ensure};
use futures::stream::{self, StreamExt};
use quorate_client::v1::consume_request::Request;
use quorate_client::v1::consumer_client::ConsumerClient;
use quorate_client::v1::reader_client::ReaderClient;
use quorate_client::v1::{Attach, ConsumeRequest, ConsumeResponse, ReadRequest};
use quorate_client::{Message, PublisherOptions};
use quorate_topology::Settings;
use tokio::time::timeout;
use tonic::Streaming;
use tonic::transport::Endpoint;

/// So large that each response holds one message.
const MESSAGE_BYTES: usize = 600_000;
/// More than all buffers and flow-control windows of a stream hold.
const MESSAGES: usize = 30;
/// The node to which the consumers connect when it must have no replica.
const PROXY: usize = 3;

/// Starts three nodes with a memory limit for clients. With `has_proxy`, adds a fourth node that has no replica of `/`.
async fn start(limit_bytes: usize, has_proxy: bool) -> Result<Cluster> {
    let limit = format!("--client-buffer-bytes-max={limit_bytes}");
    let mut cluster = Cluster::new(3)?;
    for node in &mut cluster.nodes {
        node.arguments.push(limit.clone());
        node.start()?;
    }
    cluster.wait_ready().await?;
    cluster.create_subscribed_topic("orders").await?;
    if has_proxy {
        cluster.add_node()?.start()?;
        cluster.wait_ready().await?;
    }
    Ok(cluster)
}

/// Attaches consumers through one connection to `node`, each to a queue of its own, and then publishes. The consumers
/// read nothing.
async fn stall(cluster: &Cluster, node: usize, consumers: usize) -> Result<Vec<Streaming<ConsumeResponse>>> {
    let admin = cluster.client_of(1)?;
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.nodes[node].address()))?;
    let mut client = ConsumerClient::new(endpoint.initial_stream_window_size(1_000).connect().await?);
    let mut streams = Vec::new();
    for number in 0..consumers {
        let queue = format!("stalled-{number}");
        admin.create_queue(&queue, Settings::new(), &[("orders", "#")]).await?;
        let attach = ConsumeRequest { request: Some(Request::Attach(Attach { queue, ..Attach::default() })) };
        let mut responses =
            client.consume(stream::iter([attach]).chain(stream::pending())).await?.into_inner();
        responses.message().await?.context("the consumer was not attached")?;
        streams.push(responses);
    }
    let publisher = admin.publisher(PublisherOptions::default());
    for _ in 0..MESSAGES {
        publisher.publish("orders", Message::new(vec![0; MESSAGE_BYTES])).await?;
    }
    Ok(streams)
}

async fn wait_until_disconnected(cluster: &Cluster) -> Result<()> {
    wait_until("the stalled consumers to be disconnected", async || {
        let queue = cluster.client_of(1)?.describe_queue("stalled-0").await?;
        ensure!(queue.consumers.is_empty(), "{:?}", queue.consumers);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn queued_deliveries_count_against_the_memory_limit() -> Result<()> {
    // Each consumer has two responses in its queue and two in HTTP/2. The two in HTTP/2 alone are within the limit.
    let cluster = start(20 * 3 * MESSAGE_BYTES, false).await?;
    let _stalled = stall(&cluster, 0, 20).await?;
    wait_until_disconnected(&cluster).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn proxied_calls_count_against_the_memory_limit_of_the_serving_node() -> Result<()> {
    let cluster = start(16 << 20, true).await?;
    let _stalled = stall(&cluster, PROXY, 20).await?;
    wait_until_disconnected(&cluster).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn stalled_proxied_calls_do_not_block_others() -> Result<()> {
    let cluster = start(512 << 20, true).await?;
    let _stalled = stall(&cluster, PROXY, 5).await?;
    // Without the client library, which would switch to another node.
    let receive_all = async {
        let mut client = ReaderClient::connect(format!("http://{}", cluster.nodes[PROXY].address())).await?;
        let request =
            ReadRequest { topic: "orders".to_owned(), linearizable: true, ..ReadRequest::default() };
        let (mut responses, mut messages) = (client.read(request).await?.into_inner(), 0);
        while let Some(response) = responses.message().await? {
            messages += response.runs.iter().map(|run| run.messages.len()).sum::<usize>();
        }
        ensure!(messages == MESSAGES, "received {messages} messages");
        Ok(())
    };
    timeout(WAIT_TIMEOUT, receive_all).await.context("another client is blocked")??;
    cluster.finish().await
}
