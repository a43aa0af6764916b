//! Tests nodes whose disks are damaged or have gone back in time.

use crate::harness::{
    Cluster, Node, Run, group, numbered_payloads, publish, repeat_if_too_slow, run, wait_until,
};
use anyhow::{Context, Result, ensure};
use quorate_client::v1::step::Action;
use quorate_client::{Client, Headers, Start};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Time allowed for a node to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(50);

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

/// Reads all files below a directory.
fn read_files(directory: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(read_files(&path)?);
        } else {
            files.insert(path.clone(), std::fs::read(path)?);
        }
    }
    Ok(files)
}

/// Gives a stopped node the files that it had earlier.
fn roll_back(node: &Node, old_files: BTreeMap<PathBuf, Vec<u8>>) -> Result<()> {
    node.wipe()?;
    for (path, bytes) in old_files {
        std::fs::create_dir_all(path.parent().context("no directory")?)?;
        std::fs::write(path, bytes)?;
    }
    Ok(())
}

/// Waits until `quorate cluster status` reports a problem.
async fn wait_for_problem(client: &Client, code: &str) -> Result<()> {
    wait_until(code, async || {
        let problems = client.status().await?.problems;
        ensure!(problems.iter().any(|problem| problem.code == code), "{problems:?}");
        Ok(())
    })
    .await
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

/// Recovers a running node, and checks that only the damaged message has lost its content.
async fn recover_without_one_message(mut cluster: Cluster, mut payloads: Vec<String>) -> Result<()> {
    let client = cluster.client(0)?;
    wait_for_problem(&client, "ENTRIES_LOST").await?;
    cluster.wait_for_step(0, Action::Recover, &[]).await?;

    let cluster_id = client.status().await?.cluster_id;
    let plan = cluster.nodes[0].plan_recovery(&[]).await?;
    ensure!(plan.contains("damaged log entries: 1."), "{plan}");

    // The plan alone changes nothing.
    wait_for_problem(&client, "ENTRIES_LOST").await?;
    assert_eq!(client.status().await?.cluster_id, cluster_id);
    ensure!(!cluster.nodes[0].log().contains("halted"), "the plan has halted the node");

    cluster.nodes[0].run_command(&["cluster", "recover", "--yes"]).await?;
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
async fn unrepairable_node_stays_up_and_is_recovered_without_the_damaged_message() -> Result<()> {
    let (mut cluster, payloads) = node_with_201_messages().await?;
    cluster.nodes[0].kill().await?;
    damage(&cluster.nodes[0], "damaged message", |bytes| {
        bytes.iter_mut().rev().take(8).for_each(|byte| *byte = 0)
    })?;

    // The checkpoint does not include the entry, so the virtual host cannot start without it.
    cluster.nodes[0].start()?;
    recover_without_one_message(cluster, payloads).await
}

/// Without the headers, the replay would put later messages at other positions, and later acks would remove the wrong ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_cuts_the_log_at_lost_headers_that_decided_a_route() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    let client = cluster.client(0)?;
    client.bind_headers("orders", "orders", ("#", &Headers::all([("k", "v")])), Start::Latest).await?;
    for payload in ["early", "damaged message", "late"] {
        publish(&client, "orders", vec![payload.to_owned()], &Arc::default()).await?;
    }

    cluster.nodes[0].kill().await?;
    damage(&cluster.nodes[0], "damaged message", |bytes| {
        bytes.iter_mut().rev().take(8).for_each(|byte| *byte = 0)
    })?;
    cluster.nodes[0].start()?;
    cluster.wait_for_step(0, Action::Recover, &[]).await?;
    let preview = cluster.nodes[0].plan_recovery(&[]).await?;
    let recovered = cluster.nodes[0].run_command(&["cluster", "recover", "--yes"]).await?;
    ensure!(recovered.contains("discarded log entries"), "{recovered}");

    // These lines have the last entry, its time and the number of discarded entries.
    let about_vhost = |plan: &str| {
        Vec::from_iter(
            plan.lines().filter(|line| line.starts_with("1 ") || line.contains("Group 1")).map(str::to_owned),
        )
    };
    assert_eq!(about_vhost(&preview), about_vhost(&recovered));

    cluster.wait_ready().await?;
    let topic = cluster.client(0)?.describe_topic("orders").await?.topic.unwrap_or_default();
    ensure!(topic.published == 1, "{topic:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_with_a_destroyed_record_keeps_serving_and_can_be_recovered() -> Result<()> {
    let (mut cluster, payloads) = node_with_201_messages().await?;
    // A clean shutdown writes a checkpoint, which includes the operations of the destroyed entry.
    cluster.nodes[0].terminate(EXIT_TIMEOUT).await?;
    damage(&cluster.nodes[0], "damaged message", |bytes| {
        // Every record header repeats the segment's salt. The first header has it at this offset.
        let salt = bytes[18..24].to_vec();
        let header = bytes.windows(salt.len()).rposition(|found| found == salt).unwrap_or(0);
        bytes[header..].fill(0);
    })?;

    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    wait_for_problem(&cluster.client(0)?, "ENTRIES_LOST").await?;
    cluster.create_subscribed_topic("other").await?;

    recover_without_one_message(cluster, payloads).await
}

/// Starts three nodes and stops the last one. `before_publish` gets the second node while it is stopped. Then the first two
/// confirm a message and stop.
async fn message_on_two_of_three_disks(before_publish: impl FnOnce(&Node) -> Result<()>) -> Result<Cluster> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.wait_converged().await?;

    cluster.nodes[1].terminate(EXIT_TIMEOUT).await?;
    before_publish(&cluster.nodes[1])?;
    cluster.nodes[1].start()?;
    cluster.wait_ready().await?;

    cluster.nodes[2].terminate(EXIT_TIMEOUT).await?;
    publish(&cluster.client_of(0)?, "orders", vec!["the only message".to_owned()], &Arc::default()).await?;
    // A linearizable read, so that the first node has applied the message.
    cluster.client_of(0)?.describe_queue("orders").await?;
    cluster.nodes[1].kill().await?;
    cluster.nodes[0].terminate(EXIT_TIMEOUT).await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_10_node_with_only_its_identity_left_does_not_vote() -> Result<()> {
    let mut cluster = message_on_two_of_three_disks(|_| Ok(())).await?;
    let directory = cluster.nodes[1].directory.clone();
    for path in
        read_files(&directory)?.into_keys().filter(|path| !path.to_string_lossy().contains("identity"))
    {
        std::fs::remove_file(path)?;
    }

    cluster.nodes[1].start()?;
    cluster.nodes[2].start()?;
    wait_until("the node to notice its loss", async || {
        ensure!(cluster.nodes[1].log().contains("the log is incomplete"));
        Ok(())
    })
    .await?;

    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    assert_eq!(cluster.counters("orders").await?.ready, 1);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_differs_after_a_disk_was_rolled_back_stops_and_keeps_its_data() -> Result<()> {
    let mut old_files = BTreeMap::new();
    let mut cluster =
        message_on_two_of_three_disks(|node| read_files(&node.directory).map(|files| old_files = files))
            .await?;
    roll_back(&cluster.nodes[1], old_files)?;

    cluster.nodes[1].start()?;
    cluster.nodes[2].start()?;
    publish(&cluster.client_of(2)?, "orders", numbered_payloads("later", 3), &Arc::default()).await?;

    // The node halts if its system group differs too.
    cluster.nodes[0].start()?;
    wait_until("the node to notice the difference", async || {
        ensure!(cluster.nodes[0].log().contains("differs from that of the other"));
        Ok(())
    })
    .await?;

    cluster.wait_for_step(2, Action::Rebuild, &[1]).await?;
    // The command is refused while the node does not answer, as on its way into the halt.
    wait_until("the rebuild", async || cluster.nodes[2].run_command(&["cluster", "rebuild", "1"]).await)
        .await?;
    cluster.wait_ready().await?;
    cluster.wait_converged().await?;

    let has_message = |bytes: &Vec<u8>| bytes.windows(16).any(|text| text == b"the only message");
    ensure!(
        read_files(&cluster.nodes[0].directory.join("aside-1/log"))?.values().any(has_message),
        "the message was not kept"
    );
    cluster.finish().await
}

/// Makes a node the leader of the system group, and returns its term.
async fn lead_system_group(client: &Client, node: u64) -> Result<u64> {
    wait_until("the transfer of the leadership", async || {
        client.transfer_leader(0, Some(node)).await?;

        let status = client.status().await?;
        ensure!(group(&status, 0)?.leader == node);
        Ok(group(&status, 0)?.term)
    })
    .await
}

/// After a crash, the node has applied none of the entries that only it has, and the new leader reuses their IDs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_stops_and_keeps_its_data_if_older_disks_elect_a_second_leader_in_its_term() -> Result<()> {
    repeat_if_too_slow(async || {
        let mut cluster = Cluster::start(3).await?;
        let mut snapshots = Vec::new();
        for node in &mut cluster.nodes[1..] {
            node.kill().await?;
            snapshots.push(read_files(&node.directory)?);
        }

        cluster.nodes[1..].iter_mut().try_for_each(Node::start)?;
        let client = cluster.client_of(1)?;
        lead_system_group(&client, 2).await?;
        lead_system_group(&client, 3).await?;
        let last_term = lead_system_group(&client, 1).await?;
        for node in &mut cluster.nodes {
            node.kill().await?;
        }

        for (node, files) in cluster.nodes[1..].iter_mut().zip(snapshots) {
            roll_back(node, files)?;
            node.start()?;
        }
        let mut term = 0;
        for node in [2, 3].into_iter().cycle() {
            if term >= last_term {
                break;
            }
            term = lead_system_group(&client, node).await?;
        }
        if term > last_term {
            return Ok(Run::TooSlow);
        }

        cluster.nodes[0].start()?;
        cluster.nodes[0].wait_halted("differs from the others").await?;
        wait_for_problem(&client, "STATE_DIFFERS").await?;
        wait_for_problem(&cluster.client_of(0)?, "STATE_DIFFERS").await?;
        cluster.wait_for_step(1, Action::Rebuild, &[1]).await?;

        cluster.nodes[1].run_command(&["cluster", "rebuild", "1"]).await?;
        cluster.wait_ready().await?;
        cluster.finish().await.map(|()| Run::Checked)
    })
    .await
}
