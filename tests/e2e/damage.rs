//! Tests recovery from damaged or lost disks when no other node can supply the data.

use crate::harness::{Cluster, Node, consume, numbered_payloads, publish, run, wait_until};
use anyhow::{Context, Result, ensure};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Time allowed for a node to exit. A node that no peer can repair stops after 30 seconds.
const EXIT_TIMEOUT: Duration = Duration::from_secs(50);
/// The exit status of a node that cannot start.
const CANNOT_START: Option<i32> = Some(4);

/// Corrupts the log of a stopped node at the first occurrence of `text`. `change` receives the file's bytes up to the
/// end of the text.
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
    cluster.create_subscribed_topic("orders").await?;
    let cluster_id = cluster.status().await?.cluster_id;
    let confirmed = Arc::new(AtomicU64::new(0));
    let published = publish(&cluster.client(0)?, "orders", numbered_payloads("p", 200), &confirmed).await?;
    // Damage in the last write before a crash would look like a torn write.
    cluster.create_subscribed_topic("later").await?;
    cluster.nodes[0].kill().await?;
    damage(&cluster.nodes[0], "p 000010", |bytes| bytes[bytes.len() - 1] ^= 1)?;

    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    assert_eq!(cluster.status().await?.cluster_id, cluster_id);
    consume(&cluster.client(0)?, "orders", 200).await?.check(&[published])?;
    cluster.finish().await
}

/// Starts a single node and publishes 100 messages, then "damaged message" in its own log entry, then 100 more.
async fn node_with_201_messages() -> Result<(Cluster, Vec<String>)> {
    let cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    let (client, confirmed) = (cluster.client(0)?, Arc::new(AtomicU64::new(0)));
    let parts =
        [numbered_payloads("early", 100), vec!["damaged message".to_owned()], numbered_payloads("late", 100)];
    for part in parts.clone() {
        publish(&client, "orders", part, &confirmed).await?;
    }
    Ok((cluster, parts.concat()))
}

/// Checks that the damaged node stops and names the remedy. Then recovers it, and checks that only the damaged message has lost its content.
async fn recover_without_one_message(mut cluster: Cluster, mut payloads: Vec<String>) -> Result<()> {
    let directory = cluster.nodes[0].directory.display().to_string();
    let recover = ["cluster", "recover", "--data-dir", &directory];
    let preview = run(&recover).await?;
    ensure!(preview.code == Some(2) && preview.stdout.contains("1 log entries are damaged"), "{preview:?}");

    cluster.nodes[0].start()?;
    let status = cluster.nodes[0].wait(EXIT_TIMEOUT).await.context("the damaged node did not exit")?;
    let log = cluster.nodes[0].log();
    ensure!(status.code() == CANNOT_START, "the node exited with {status}:\n{log}");
    ensure!(log.contains("quorate cluster recover"), "the error does not say what to do:\n{log}");

    let recovered = run(&[&recover[..], &["--yes"]].concat()).await?;
    ensure!(recovered.code == Some(0), "{recovered:?}");
    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    let (address, backup_file) =
        (cluster.nodes[0].address(), cluster.directory()?.join("copy").display().to_string());
    let backup = run(&["backup", "--all", "--file", &backup_file, "--nodes", &address]).await?;
    ensure!(backup.code == Some(0), "{backup:?}");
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
async fn unrepairable_node_stops_and_is_recovered_without_the_damaged_message() -> Result<()> {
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
    // A clean shutdown writes a checkpoint, which includes the operations of the destroyed entry.
    cluster.nodes[0].terminate(EXIT_TIMEOUT).await?;
    damage(&cluster.nodes[0], "damaged message", |bytes| {
        // Every record header repeats the segment's salt. The first header has it at this offset.
        let salt = bytes[18..24].to_vec();
        let header = bytes.windows(salt.len()).rposition(|found| found == salt).unwrap_or(0);
        bytes[header..].fill(0);
    })?;
    recover_without_one_message(cluster, payloads).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_that_lost_two_of_three_disks_is_recovered_from_the_third() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let published = publish(&cluster.client(0)?, "orders", numbered_payloads("p", 1_000), &confirmed).await?;
    cluster.wait_converged().await?;
    let (cluster_id, survivor) = (cluster.status().await?.cluster_id, cluster.leader().await?);
    let lost: Vec<usize> = (0..3).filter(|node| *node != survivor).collect();
    for node in &lost {
        cluster.nodes[*node].kill().await?;
        cluster.nodes[*node].wipe()?;
        cluster.nodes[*node].start()?;
    }

    // The status names the remedy, and a backup of the surviving replica is still possible.
    let client = cluster.client_of(survivor)?;
    wait_until("the status to advise a recovery", async || {
        let problems = client.status().await?.problems;
        let advised =
            problems.iter().any(|p| p.code == "NO_MAJORITY" && p.advice.contains("cluster recover"));
        ensure!(advised, "{problems:?}");
        Ok(())
    })
    .await?;
    let address = cluster.nodes[survivor].address();
    let backup_file = cluster.directory()?.join("copy").display().to_string();
    let backup =
        run(&["backup", "--all", "--from-replica", "--file", &backup_file, "--nodes", &address]).await?;
    ensure!(backup.code == Some(0), "{backup:?}");

    cluster.nodes[survivor].kill().await?;
    let directory = cluster.nodes[survivor].directory.display().to_string();
    let recover = ["cluster", "recover", "--data-dir", &directory];
    let preview = run(&recover).await?;
    ensure!(preview.code == Some(2) && preview.stdout.contains("default"), "{preview:?}");
    let recovered = run(&[&recover[..], &["--yes"]].concat()).await?;
    ensure!(recovered.code == Some(0), "{recovered:?}");

    cluster.nodes[survivor].start()?;
    // The other nodes are running with empty disks. They exit when they notice the recovery, and join the cluster after
    // a restart.
    for node in &lost {
        cluster.nodes[*node].wait(EXIT_TIMEOUT).await?;
        cluster.nodes[*node].start()?;
    }
    cluster.wait_ready().await?;
    assert_ne!(cluster.status().await?.cluster_id, cluster_id);
    consume(&cluster.client(lost[0])?, "orders", 1_000).await?.check(&[published])?;
    cluster.finish().await
}
