//! The rules of a virtual host, for the callers that no adapter covers.

use super::fixture::Fixture;
use crate::access::IntoRefusal;
use anyhow::{Result, ensure};
use quorate_client::Reason;
use serde_json::json;

#[tokio::test]
async fn import_creates_queues_only_up_to_the_limit() -> Result<()> {
    let node = Fixture::start().await?;
    let queues = Vec::from_iter(
        (0..50).map(|number| json!({ "name": format!("q{number}"), "vhost": "shop", "durable": true })),
    );

    node.import(json!({ "vhosts": [{ "name": "shop", "limits": { "max-queues": 20 } }] })).await?;
    node.import(json!({ "queues": queues })).await?;

    ensure!(node.admin.queues().await?.len() == 20);
    node.finish().await
}

#[tokio::test]
async fn protected_vhost_cannot_be_deleted_over_grpc() -> Result<()> {
    let node = Fixture::start().await?;

    node.import(json!({ "vhosts": [{ "name": "shop", "metadata": { "protected_from_deletion": true } }] }))
        .await?;

    ensure!(node.admin.delete_topic("amq.default").await.into_refusal()?.reason == Reason::InvalidArgument);
    ensure!(node.admin.delete_vhost("shop").await.into_refusal()?.reason == Reason::VhostProtected);
    node.finish().await
}

#[tokio::test]
async fn streams_count_against_the_queue_limit() -> Result<()> {
    let node = Fixture::start().await?;
    node.import(json!({ "vhosts": [{ "name": "shop", "limits": { "max-queues": 4 } }] })).await?;
    let settings = quorate_client::Settings::new().queue_type("stream");
    node.admin.create_queue("fourth", settings.clone(), &[]).await?;

    let stream = node.admin.create_queue("fifth", settings, &[]).await;
    let queue = node.admin.create_queue("fifth", Default::default(), &[]).await;

    ensure!(stream.into_refusal()?.reason == Reason::LimitReached);
    ensure!(queue.into_refusal()?.reason == Reason::LimitReached);
    node.finish().await
}
