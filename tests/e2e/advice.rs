//! Tests that every node, with or without data, gives the same next step.

use crate::harness::{Cluster, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::v1::step::Action;

/// Waits until a node advises this action for these nodes, unless their disks still exist.
async fn wait_for_step(cluster: &Cluster, asked: usize, action: Action, nodes: &[u64]) -> Result<()> {
    let client = cluster.client_of(asked)?;

    wait_until("the next step", async || {
        let step = client.status().await?.next_step.context("there is no step")?;
        ensure!(step.action() == action && step.nodes == nodes && step.missing_disks == nodes, "{step:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_step_follows_the_loss_and_the_return_of_nodes() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.wait_converged().await?;
    ensure!(cluster.status().await?.next_step.is_none());

    cluster.nodes[2].kill().await?;
    wait_for_step(&cluster, 0, Action::Replace, &[3]).await?;

    cluster.nodes[1].kill().await?;
    cluster.nodes[1].wipe()?;
    cluster.nodes[1].start()?;
    for asked in [0, 1] {
        wait_for_step(&cluster, asked, Action::Recover, &[2, 3]).await?;
    }

    cluster.nodes[2].start()?;
    wait_until("no step to remain", async || {
        let step = cluster.client_of(1)?.status().await?.next_step;
        ensure!(step.is_none(), "{step:?}");
        Ok(())
    })
    .await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_cluster_asks_for_the_disks_of_the_silent_nodes() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    cluster.nodes[0].start()?;

    let status = wait_until("a status", async || Ok(cluster.client_of(0)?.status().await?)).await?;
    let step = status.next_step.context("there is no step")?;
    ensure!(step.action() == Action::Restore && step.missing_disks == [1, 2, 3], "{step:?}");

    cluster.finish().await
}
