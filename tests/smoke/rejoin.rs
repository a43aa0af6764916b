//! Tests that a node which lost its disk rejoins the cluster as a new incarnation.

use crate::harness::{Cluster, DEFAULT_GROUP, consume, group, numbered_payloads, publish, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::v1::Role;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_10_wiped_node_rejoins_as_learner_and_is_promoted() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let followers = cluster.followers().await?;
    let (wiped, other) = (followers[0], followers[1]);
    let before = incarnation(&cluster, wiped).await?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let early =
        publish(&cluster.client(other)?, "orders", numbered_payloads("early", 2_000), &confirmed).await?;

    cluster.nodes[wiped].kill().await?;
    cluster.nodes[wiped].wipe()?;
    let while_down =
        publish(&cluster.client(other)?, "orders", numbered_payloads("meanwhile", 500), &confirmed).await?;
    cluster.nodes[wiped].start()?;

    let id = cluster.nodes[wiped].id;
    let observer = cluster.client_of(other)?;
    wait_until("the node to be a learner of the default group", async || {
        let status = observer.status().await?;
        let replica = group(&status, DEFAULT_GROUP)?.replicas.iter().find(|r| r.node == id);
        let role = replica.context("the node has no replica yet")?.role();
        let now = status.nodes.iter().find(|n| n.id == id).map(|n| n.incarnation.clone()).unwrap_or_default();
        // The poll may miss the learner phase. A voter is acceptable only if it is a new incarnation.
        ensure!(
            role == Role::Learner || (role == Role::Follower && now != before),
            "the node's role is {role:?}"
        );
        Ok(())
    })
    .await?;
    cluster.wait_converged().await?;
    // The wiped incarnation counts as a voter until the membership change completes. Another node may stop only after
    // this one is ready.
    cluster.wait_ready().await?;
    assert_ne!(incarnation(&cluster, wiped).await?, before, "the node must have a new incarnation");

    // The cluster survives the loss of another node only if the rejoined node is a voter.
    let leader = cluster.leader().await?;
    let victim = if leader == wiped { other } else { leader };
    cluster.nodes[victim].kill().await?;
    let client = cluster.client(wiped)?;
    let late = publish(&client, "orders", numbered_payloads("late", 500), &confirmed).await?;
    let consumed = consume(&client, "orders", 3_000).await?;
    consumed.check(&[early, while_down, late])?;
    cluster.finish().await
}

async fn incarnation(cluster: &Cluster, node: usize) -> Result<String> {
    let id = cluster.nodes[node].id;
    let status = cluster.status().await?;
    let known = status.nodes.into_iter().find(|n| n.id == id);
    Ok(known.with_context(|| format!("node {id} is not known"))?.incarnation)
}
