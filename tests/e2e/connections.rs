//! Tests listing and closing client connections.

use crate::access::{expect_refusal, no_extra_arguments, start_with_auth};
use crate::harness::{WAIT_TIMEOUT, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{
    Client, Commit, Consumer, ConsumerOptions, Delivery, Message, PublisherOptions, Reason, v1,
};
use tokio::time::timeout;

async fn next(consumer: &mut Consumer) -> Result<Delivery> {
    let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await.context("nothing was delivered")?;
    Ok(delivery.context("the consumer ended")??)
}

/// Waits until `orders` has exactly one connection with one consumer, which holds one message.
async fn connection_of_orders(client: &Client, has_acked: bool) -> Result<v1::ClientConnection> {
    wait_until("the consumer to be listed", async || {
        let request = v1::ListConnectionsRequest { queue: "orders".to_owned(), ..Default::default() };
        let mut page = client.list_connections(request).await?;
        ensure!((page.total, page.unsettled) == (1, 1), "{page:?}");
        let connection = page.connections.remove(0);
        ensure!(connection.consumers[0].last_ack_ms.is_some() == has_acked, "{connection:?}");
        Ok(connection)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_is_listed_and_closed_through_another_node() -> Result<()> {
    let cluster = start_with_auth(3, no_extra_arguments).await?;
    cluster.create_subscribed_topic("orders").await?;
    let clerk = cluster.create_clerk(&[(&["consume"], "orders")]).await?;
    let admin = cluster.client_of(0)?;
    let publisher = admin.publisher(PublisherOptions::default());
    publisher.publish_batch("orders", ["1", "2", "3"].map(Message::new)).await?;
    let options = ConsumerOptions { credit: 1, ..ConsumerOptions::default() };
    let mut consumer = cluster.client_of(1)?.consume("orders", options).await?;
    let first = next(&mut consumer).await?;
    let connection = connection_of_orders(&clerk, false).await?;
    ensure!(connection.node == cluster.nodes[1].id && connection.user == "admin", "{connection:?}");
    ensure!(connection.protocol == "grpc" && connection.consumers[0].address == connection.address);

    // The commit does not pass through the consumer's node.
    publisher.send_commit(Commit::new().ack(&first)).await?.await?;
    let second = next(&mut consumer).await?;
    connection_of_orders(&clerk, true).await?;

    let all = v1::ListConnectionsRequest::default;
    expect_refusal(Reason::PermissionDenied, clerk.list_connections(all()).await)?;
    expect_refusal(Reason::PermissionDenied, clerk.close_connection(&connection.id, "").await)?;
    admin.close_connection(&connection.id, "").await?;
    expect_refusal(Reason::ConnectionNotFound, admin.close_connection(&connection.id, "").await)?;

    let again = next(&mut consumer).await?;
    ensure!(again.offset == second.offset, "the held message was not delivered again");
    ensure!(connection_of_orders(&clerk, false).await?.id != connection.id);
    again.ack().await?;
    connection_of_orders(&clerk, true).await?;

    let nodes = admin.status().await?.nodes;
    ensure!(nodes.iter().all(|node| node.certificate_expires_at_ms.is_some()), "{nodes:?}");
    consumer.close().await;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_of_a_queue_are_hidden_from_a_publisher() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let clerk = cluster.create_clerk(&[(&["publish"], "orders"), (&["configure"], "bills")]).await?;
    let of = |name: &str| v1::ListConnectionsRequest { queue: name.to_owned(), ..Default::default() };
    expect_refusal(Reason::PermissionDenied, clerk.list_connections(of("orders")).await)?;
    clerk.list_connections(of("bills")).await?;
    cluster.finish().await
}
