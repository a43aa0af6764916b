//! Tests a consumer that stops reading from its stream. After its leases have expired and another consumer has
//! acked the messages, the node must not send them to it. Only messages already in flight may still arrive.

use crate::harness::{Cluster, WAIT_TIMEOUT, wait_until};
use anyhow::{Context, Result, ensure};
use futures::stream;
use quorate_client::v1::consume_request::Request;
use quorate_client::v1::consume_response::Response;
use quorate_client::v1::consumer_client::ConsumerClient;
use quorate_client::v1::{Attach, ConsumeRequest};
use quorate_client::{ConsumerOptions, Message, PublisherOptions, Settings};
use std::time::Duration;
use tokio::time::timeout;

/// In total, many times what a connection can buffer when its client does not read.
const MESSAGES: u64 = 60;
const MESSAGE_BYTES: usize = 500_000;
/// The most messages that may be in flight when the leases expire: the HTTP/2 windows plus the queued responses.
const IN_FLIGHT_MAX: usize = 20;
/// After this long without a response, the test assumes that no more will arrive.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn rule_2_message_acked_elsewhere_is_not_sent_to_slow_consumer() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    // Retain acked messages. Otherwise the node could not send them by mistake, and the test could not fail.
    let retained = Settings::new().retention_age(Duration::from_secs(3_600));
    client.create_topic("orders", retained).await?;
    let config = Settings::new().consumer_timeout(Duration::from_secs(1));
    client.create_queue("orders", config, &[("orders", "#")]).await?;

    // The slow consumer attaches first and leases all messages, but reads only the `Attached` response.
    let attach = Attach { queue: "orders".to_owned(), credit: 1_000, ..Attach::default() };
    let attach = ConsumeRequest { request: Some(Request::Attach(attach)) };
    let endless = stream::StreamExt::chain(stream::iter([attach]), stream::pending());
    let slow = ConsumerClient::connect(format!("http://{}", cluster.nodes[0].address())).await?;
    let mut slow = slow.max_decoding_message_size(16 << 20);
    let mut slow = slow.consume(endless).await?.into_inner();
    let attached = slow.message().await?.and_then(|r| r.response);
    ensure!(matches!(attached, Some(Response::Attached(_))), "{attached:?}");
    let publisher = client.publisher(PublisherOptions::default());
    for _ in 0..MESSAGES {
        publisher.publish("orders", Message::new(vec![b'x'; MESSAGE_BYTES])).await?;
    }

    // A second consumer receives the messages as their leases expire, and acks them.
    let mut quick = client.consume("orders", ConsumerOptions::default()).await?;
    let mut acked = 0;
    while acked < MESSAGES {
        let delivery =
            timeout(WAIT_TIMEOUT, quick.next()).await.with_context(|| format!("{acked} are acked"))?;
        if delivery.context("the consumer ended")??.ack().await.is_ok() {
            acked += 1;
        }
    }
    wait_until("everything to be acked", async || {
        let counters = cluster.counters("orders").await?;
        ensure!(counters.acked == MESSAGES, "{counters:?}");
        Ok(())
    })
    .await?;
    quick.close().await;

    let mut received = 0;
    while let Ok(response) = timeout(IDLE_TIMEOUT, slow.message()).await {
        let Some(Response::Deliveries(deliveries)) = response?.and_then(|r| r.response) else { continue };
        let runs = deliveries.deliveries.iter().filter_map(|d| d.run.as_ref());
        received += runs.map(|run| run.messages.len()).sum::<usize>();
    }
    ensure!(received <= IN_FLIGHT_MAX, "received {received} messages that another consumer had acked");
    drop(slow);
    cluster.finish().await
}
