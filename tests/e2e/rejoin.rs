//! Tests nodes that return to their cluster with an outdated or empty disk.

use crate::access::{CLERK_PASSWORD, expect_refusal, no_extra_arguments, start_with_auth};
use crate::harness::{Cluster, consume, numbered_payloads, publish, wait_until};
use anyhow::{Result, ensure};
use quorate_client::{Credentials, Reason};
use std::sync::Arc;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_has_run_without_its_disk_rejoins_with_it() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let disk = cluster.nodes[2].directory.clone();
    let unmounted = disk.with_extension("unmounted");

    cluster.nodes[2].kill().await?;
    std::fs::rename(&disk, &unmounted)?;
    cluster.nodes[2].start()?;
    cluster.wait_ready().await?;
    let missed =
        publish(&cluster.client(0)?, "orders", numbered_payloads("missed", 100), &Arc::default()).await?;

    cluster.nodes[2].kill().await?;
    cluster.nodes[2].wipe()?;
    std::fs::rename(&unmounted, &disk)?;
    cluster.nodes[2].start()?;
    cluster.wait_ready().await?;

    cluster.nodes[0].kill().await?;
    consume(&cluster.client(2)?, "orders", 100).await?.check(&[missed])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_node_refuses_a_user_that_was_deleted_in_its_absence() -> Result<()> {
    let mut cluster = start_with_auth(3, no_extra_arguments).await?;
    cluster.create_clerk(&[]).await?;
    cluster.nodes[2].terminate(Duration::from_secs(60)).await?;
    cluster.client(0)?.delete_user("clerk").await?;

    let admin = cluster.options.credentials.replace(Credentials::password("clerk", CLERK_PASSWORD)?);
    let clerk = cluster.client_of(2)?;
    cluster.options.credentials = admin;

    cluster.nodes[2].start()?;
    expect_refusal(Reason::Unauthenticated, clerk.who_am_i().await)?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn single_node_grows_only_with_a_list_that_keeps_it_from_forming_a_second_cluster() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    let early =
        publish(&cluster.client(0)?, "orders", numbered_payloads("early", 100), &Arc::default()).await?;
    cluster.add_node()?;
    cluster.add_node()?;
    let all = cluster.peers();
    for node in &mut cluster.nodes[1..] {
        node.peers.clone_from(&all);
        node.start()?;
    }
    cluster.nodes[1].wait_for_log("node 2 cannot join").await?;

    cluster.nodes[0].kill().await?;
    cluster.nodes[0].peers = all;
    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    wait_for_three_voters(&cluster).await?;

    cluster.nodes[0].kill().await?;
    cluster.nodes[0].wipe()?;
    for other in &cluster.nodes[1..] {
        other.pause().await?;
    }
    cluster.nodes[0].start()?;
    cluster.nodes[0].wait_for_log("has not answered yet").await?;
    cluster.nodes[1..].iter().try_for_each(|other| other.resume())?;
    cluster.wait_ready().await?;

    consume(&cluster.client_of(0)?, "orders", 100).await?.check(&[early])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_of_a_stateful_set_grows_before_its_restart() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.nodes[0].arguments.push("--join".to_owned());
    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;

    cluster.add_node()?;
    cluster.add_node()?;
    let all = cluster.peers();
    for node in &mut cluster.nodes[1..] {
        node.peers.clone_from(&all);
        node.start()?;
    }
    cluster.wait_ready().await?;
    wait_for_three_voters(&cluster).await?;
    cluster.finish().await
}

async fn wait_for_three_voters(cluster: &Cluster) -> Result<()> {
    wait_until("all nodes to vote", async || {
        let status = cluster.status().await?;
        ensure!(status.groups.iter().all(|group| group.voters.len() == 3 && !group.moving), "{status:?}");
        Ok(())
    })
    .await
}
