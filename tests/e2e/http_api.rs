//! Tests the HTTP API on several nodes. `tests/python/suites/http` has its other tests.

use crate::access::{ADMIN_PASSWORD, CLERK_PASSWORD, no_extra_arguments, start_with_auth};
use crate::harness::{Cluster, HttpClient, wait_until};
use anyhow::{Result, ensure};
use quorate_client::Message;
use serde_json::{Value as Json, json};

const BASE: &str = "/v1/vhosts/%2F";

fn client(cluster: &Cluster, node: usize, user: &str, password: &str) -> HttpClient {
    HttpClient::new(cluster.nodes[node].ports.dashboard, user, password)
}

async fn pull(client: &HttpClient) -> Result<Json> {
    let pulled = client.send("POST", &format!("{BASE}/queues/shop/pull?wait_ms=30000"), b"").await?.json()?;
    Ok(pulled["messages"][0].clone())
}

async fn ack(client: &HttpClient, message: &Json) -> Result<u16> {
    let body = json!({ "ack": [message["lease"]] }).to_string();
    Ok(client.send("POST", &format!("{BASE}/queues/shop/settle"), body.as_bytes()).await?.status)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_a_replica_relay_http_requests_with_their_user() -> Result<()> {
    // The default virtual host is on the first three nodes.
    let mut cluster = start_with_auth(5, no_extra_arguments).await?;
    cluster.create_subscribed_topic("shop").await?;
    cluster.create_clerk(&[(&["publish", "consume"], "shop")]).await?;
    let fourth = client(&cluster, 3, "clerk", CLERK_PASSWORD);
    let fifth = client(&cluster, 4, "clerk", CLERK_PASSWORD);

    for clerk in [&fourth, &fifth] {
        let path = format!("{BASE}/queues/shop/pull");
        wait_until("the grants to apply", async || clerk.send("POST", &path, b"").await?.json()).await?;
    }
    let payload = "x".repeat(1 << 20);
    fourth.send("POST", &format!("{BASE}/topics/shop/messages"), payload.as_bytes()).await?.json()?;
    ensure!(fourth.send("POST", &format!("{BASE}/topics/other/messages"), b"").await?.status == 403);

    let message = pull(&fifth).await?;
    ensure!(message["payload"] == payload);

    // The lease belongs to its user, and not to the node that has relayed the pull.
    cluster.nodes[4].kill().await?;
    ensure!(ack(&client(&cluster, 3, "admin", ADMIN_PASSWORD), &message).await? == 409);
    ensure!(ack(&fourth, &message).await? == 200);

    ensure!(cluster.counters("shop").await?.acked == 1);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the session of a killed node to end"]
async fn pulled_message_returns_after_its_node_has_died() -> Result<()> {
    let mut cluster = start_with_auth(3, no_extra_arguments).await?;
    cluster.create_subscribed_topic("shop").await?;
    cluster.client(0)?.publisher(Default::default()).publish("shop", Message::new("a job")).await?;
    let followers = cluster.followers().await?;

    let first = pull(&client(&cluster, followers[0], "admin", ADMIN_PASSWORD)).await?;
    cluster.nodes[followers[0]].kill().await?;

    let survivor = client(&cluster, followers[1], "admin", ADMIN_PASSWORD);
    let second = pull(&survivor).await?;
    ensure!(second["payload"] == "a job" && second["attempt"] == 2, "{second}");
    ensure!(ack(&survivor, &first).await? == 409);
    ensure!(ack(&survivor, &second).await? == 200);

    cluster.finish().await
}
