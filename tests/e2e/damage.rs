//! Disks that are damaged or lost beyond what other nodes can repair.

use crate::harness::{Cluster, Node, consume, numbered, publish, run, until};
use anyhow::{Context, Result, ensure};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// A node that nobody can repair stops after half a minute.
const REFUSAL: Duration = Duration::from_secs(50);
/// The exit status of a node that cannot start.
const CANNOT_START: Option<i32> = Some(4);

/// Changes the log of a node that does not run, at the first message with `text`. `change` gets the file up to the end of the text.
fn damage(node: &Node, text: &str, change: impl Fn(&mut [u8])) -> Result<()> {
    for entry in std::fs::read_dir(node.directory.join("log"))? {
        let file = entry?.path();
        let mut bytes = std::fs::read(&file)?;
        if let Some(at) = bytes.windows(text.len()).position(|found| found == text.as_bytes()) {
            change(&mut bytes[..at + text.len()]);
            return Ok(std::fs::write(&file, bytes)?);
        }
    }
    anyhow::bail!("no log file contains {text:?}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_keeps_its_cluster_and_data_when_a_bit_flips() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    cluster.topic("orders").await?;
    let formed = cluster.status().await?.cluster_id;
    let confirmed = Arc::new(AtomicU64::new(0));
    let published = publish(&cluster.client(0)?, "orders", numbered("p", 200), &confirmed).await?;
    // Damage in the last write before a crash would look like a torn write.
    cluster.topic("later").await?;
    cluster.nodes[0].kill().await?;
    damage(&cluster.nodes[0], "p 000010", |bytes| bytes[bytes.len() - 1] ^= 1)?;

    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    assert_eq!(cluster.status().await?.cluster_id, formed);
    consume(&cluster.client(0)?, "orders", 200).await?.check(&[published])?;
    cluster.finish().await
}

/// A single node with 100 messages, the message "damaged message" in an entry of its own, and 100 more.
async fn node_with_201_messages() -> Result<(Cluster, Vec<String>)> {
    let cluster = Cluster::start(1).await?;
    cluster.topic("orders").await?;
    let (client, confirmed) = (cluster.client(0)?, Arc::new(AtomicU64::new(0)));
    let parts = [numbered("early", 100), vec!["damaged message".to_owned()], numbered("late", 100)];
    for part in parts.clone() {
        publish(&client, "orders", part, &confirmed).await?;
    }
    Ok((cluster, parts.concat()))
}

/// Checks that the damaged node stops and names the remedy. Then recovers it, and checks that only the damaged message has lost its content.
async fn recover_without_one_message(mut cluster: Cluster, mut payloads: Vec<String>) -> Result<()> {
    let directory = cluster.nodes[0].directory.display().to_string();
    let recover = ["cluster", "recover", "--data-dir", &directory];
    let shown = run(&recover).await?;
    ensure!(shown.code == Some(2) && shown.stdout.contains("1 log entries are damaged"), "{shown:?}");

    cluster.nodes[0].start()?;
    let ended = cluster.nodes[0].wait(REFUSAL).await.context("it serves, or waits forever")?;
    let log = cluster.nodes[0].log();
    ensure!(ended.code() == CANNOT_START, "it ended with {ended}:\n{log}");
    ensure!(log.contains("quorate cluster recover"), "the error does not say what to do:\n{log}");

    let recovered = run(&[&recover[..], &["--yes"]].concat()).await?;
    ensure!(recovered.code == Some(0), "{recovered:?}");
    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    let (address, copy) =
        (cluster.nodes[0].address(), cluster.directory()?.join("copy").display().to_string());
    let copied = run(&["backup", "--all", "--file", &copy, "--nodes", &address]).await?;
    ensure!(copied.code == Some(0), "{copied:?}");
    let consumed =
        run(&["consume", "orders", "--count", "201", "--output", "json", "--nodes", &address]).await?;
    "quorate-content-lost".clone_into(&mut payloads[100]);
    ensure!(consumed.stdout.lines().count() == payloads.len(), "{consumed:?}");
    for (line, payload) in consumed.stdout.lines().zip(&payloads) {
        ensure!(line.contains(payload), "expected {payload}, got {line}");
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_node_that_nobody_can_repair_stops_and_is_recovered_without_what_is_damaged() -> Result<()> {
    let (mut cluster, payloads) = node_with_201_messages().await?;
    cluster.nodes[0].kill().await?;
    damage(&cluster.nodes[0], "damaged message", |bytes| {
        bytes.iter_mut().rev().take(8).for_each(|byte| *byte = 0)
    })?;
    recover_without_one_message(cluster, payloads).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_destroyed_record_header_is_recovered() -> Result<()> {
    let (mut cluster, payloads) = node_with_201_messages().await?;
    // An orderly stop writes a checkpoint, which includes the operations of the destroyed entry.
    cluster.nodes[0].terminate(REFUSAL).await?;
    damage(&cluster.nodes[0], "damaged message", |bytes| {
        // Each header repeats the salt of the segment, which the first header has at this place.
        let salt = bytes[18..24].to_vec();
        let header = bytes.windows(salt.len()).rposition(|found| found == salt).unwrap_or(0);
        bytes[header..].fill(0);
    })?;
    recover_without_one_message(cluster, payloads).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_that_lost_two_of_three_disks_is_recovered_from_the_third() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.topic("orders").await?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let published = publish(&cluster.client(0)?, "orders", numbered("p", 1_000), &confirmed).await?;
    cluster.wait_whole().await?;
    let (formed, survivor) = (cluster.status().await?.cluster_id, cluster.leader().await?);
    let lost: Vec<usize> = (0..3).filter(|node| *node != survivor).collect();
    for node in &lost {
        cluster.nodes[*node].kill().await?;
        cluster.nodes[*node].wipe()?;
        cluster.nodes[*node].start()?;
    }

    // The status says what helps, and a copy of what the node has is still possible.
    let client = cluster.client_of(survivor)?;
    until("the status to advise a recovery", async || {
        let problems = client.status().await?.problems;
        let advised =
            problems.iter().any(|p| p.code == "NO_MAJORITY" && p.advice.contains("cluster recover"));
        ensure!(advised, "{problems:?}");
        Ok(())
    })
    .await?;
    let address = cluster.nodes[survivor].address();
    let copy = cluster.directory()?.join("copy").display().to_string();
    let copied = run(&["backup", "--all", "--from-replica", "--file", &copy, "--nodes", &address]).await?;
    ensure!(copied.code == Some(0), "{copied:?}");

    cluster.nodes[survivor].kill().await?;
    let directory = cluster.nodes[survivor].directory.display().to_string();
    let recover = ["cluster", "recover", "--data-dir", &directory];
    let shown = run(&recover).await?;
    ensure!(shown.code == Some(2) && shown.stdout.contains("default"), "{shown:?}");
    let recovered = run(&[&recover[..], &["--yes"]].concat()).await?;
    ensure!(recovered.code == Some(0), "{recovered:?}");

    cluster.nodes[survivor].start()?;
    // The others run with empty disks. They notice that the cluster was recovered, end, and join it when they are started again.
    for node in &lost {
        cluster.nodes[*node].wait(REFUSAL).await?;
        cluster.nodes[*node].start()?;
    }
    cluster.wait_ready().await?;
    assert_ne!(cluster.status().await?.cluster_id, formed);
    consume(&cluster.client(lost[0])?, "orders", 1_000).await?.check(&[published])?;
    cluster.finish().await
}
