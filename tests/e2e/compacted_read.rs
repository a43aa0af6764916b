//! Tests a read of a compacted topic while its keys are overwritten.

use crate::harness::Cluster;
use anyhow::{Context, Result, ensure};
use quorate_client::{Message, PublisherOptions, ReadOptions, Settings};

/// Together more than the flow-control window of a stream, so that the node cannot send them all at once.
const KEYS: usize = 40;
const VALUE_BYTES: usize = 600_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn read_returns_a_key_that_is_overwritten_during_the_read() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    client.create_topic("stock", Settings::new().compact(true)).await?;
    let publisher = client.publisher(PublisherOptions::default());
    let put = async |key: usize| {
        publisher.publish("stock", Message::new(vec![1; VALUE_BYTES]).key(key.to_string())).await
    };
    for key in 1..=KEYS {
        put(key).await?;
    }

    let mut reader = client.read("stock", ReadOptions::default());
    let mut keys = vec![reader.next().await.context("the read is empty")??.message.key];
    put(KEYS).await?;
    while let Some(stored) = reader.next().await {
        keys.push(stored?.message.key);
    }
    ensure!(keys.contains(&KEYS.to_string().into()), "the last key is missing: {keys:?}");
    cluster.finish().await
}
