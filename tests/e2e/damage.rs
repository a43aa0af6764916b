//! Tests recovery from damaged or lost disks when no other node can supply the data.

use crate::harness::{Cluster, Node, consume, group, numbered_payloads, publish, run, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{Client, Headers, Start};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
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

/// Waits until `quorate cluster status` reports a problem, and returns its advice.
async fn wait_for_problem(client: &Client, code: &str) -> Result<String> {
    wait_until(code, async || {
        let problems = client.status().await?.problems;
        let problem = problems.iter().find(|problem| problem.code == code);
        Ok(problem.with_context(|| format!("{problems:?}"))?.advice.clone())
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

/// Recovers a stopped node, and checks that only the damaged message has lost its content.
async fn recover_without_one_message(mut cluster: Cluster, mut payloads: Vec<String>) -> Result<()> {
    let directory = cluster.nodes[0].directory.display().to_string();
    let recover = ["cluster", "recover", "--data-dir", &directory];
    let before = read_files(&cluster.nodes[0].directory)?;
    let preview = run(&recover).await?;
    ensure!(preview.code == Some(2) && preview.stdout.contains("1 log entries are damaged"), "{preview:?}");
    ensure!(read_files(&cluster.nodes[0].directory)? == before, "the dry run has changed the data directory");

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

    // The checkpoint does not include the entry, so the virtual host cannot start without it.
    cluster.nodes[0].start()?;
    let status = cluster.nodes[0].wait(EXIT_TIMEOUT).await.context("the damaged node did not exit")?;
    let log = cluster.nodes[0].log();
    ensure!(status.code() == CANNOT_START, "the node exited with {status}:\n{log}");
    ensure!(log.contains("quorate cluster recover"), "the error does not say what to do:\n{log}");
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
    let directory = cluster.nodes[0].directory.display().to_string();
    let recovered = run(&["cluster", "recover", "--data-dir", &directory, "--yes"]).await?;
    ensure!(recovered.code == Some(0), "{recovered:?}");

    cluster.nodes[0].start()?;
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
    cluster.nodes[0].terminate(EXIT_TIMEOUT).await?;

    recover_without_one_message(cluster, payloads).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_is_refused_while_other_nodes_run_with_their_data() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.wait_converged().await?;
    cluster.nodes[2].terminate(EXIT_TIMEOUT).await?;
    let published =
        publish(&cluster.client(0)?, "orders", numbered_payloads("p", 100), &Arc::default()).await?;

    let directory = cluster.nodes[2].directory.display().to_string();
    let expect_refusal = async |flags: &[&str]| {
        let refused = run(&[&["cluster", "recover", "--data-dir", &directory], flags].concat()).await?;
        ensure!(refused.code == CANNOT_START && refused.stderr.contains("with its data"), "{refused:?}");
        Ok(())
    };
    expect_refusal(&["--yes"]).await?;
    expect_refusal(&["--yes", "--forget-others"]).await?;
    expect_refusal(&[]).await?;

    // The second node is a majority together with the stopped one.
    cluster.nodes[0].kill().await?;
    expect_refusal(&["--yes"]).await?;

    cluster.nodes[0].start()?;
    cluster.nodes[2].start()?;
    cluster.wait_ready().await?;
    consume(&cluster.client(2)?, "orders", 100).await?.check(&[published])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_that_lost_two_of_three_disks_is_recovered_from_the_third() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let published = publish(&cluster.client(0)?, "orders", numbered_payloads("p", 1_000), &confirmed).await?;
    cluster.wait_converged().await?;
    let (cluster_id, survivor) = (cluster.status().await?.cluster_id, cluster.leader().await?);

    // As the leader of the system group, the survivor logs the new disks of the others, but can never commit that.
    wait_until("the survivor to lead the system group", async || {
        Ok(cluster.client(0)?.transfer_leader(0, Some(cluster.nodes[survivor].id)).await?)
    })
    .await?;

    let lost: Vec<usize> = (0..3).filter(|node| *node != survivor).collect();
    for node in &lost {
        cluster.nodes[*node].kill().await?;
    }
    for node in &lost {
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
    let old_disk = cluster.directory()?.join("old-disk").display().to_string();
    ensure!(std::process::Command::new("cp").args(["-a", &directory, &old_disk]).status()?.success());

    let preview = run(&recover).await?;
    ensure!(preview.code == Some(2) && preview.stdout.contains("/"), "{preview:?}");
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

    // The old disk knows neither the new ID of the cluster nor the new disks of the other nodes.
    let refused = run(&["cluster", "recover", "--data-dir", &old_disk, "--yes"]).await?;
    ensure!(refused.stderr.contains("with its data"), "{refused:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn emptied_nodes_rejoin_a_survivor_that_is_not_among_their_peers() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let published = publish(&cluster.client(0)?, "orders", numbered_payloads("p", 100), &confirmed).await?;

    cluster.nodes[2].kill().await?;
    cluster.add_node()?.start()?;
    cluster.run_command(&["replace", "3", "4"]).await?;
    drop(cluster.nodes.remove(2));
    cluster.wait_converged().await?;

    for node in &mut cluster.nodes {
        node.kill().await?;
    }
    cluster.nodes[0].wipe()?;
    cluster.nodes[1].wipe()?;

    let directory = cluster.nodes[2].directory.display().to_string();
    let recovered = run(&["cluster", "recover", "--data-dir", &directory, "--yes"]).await?;
    ensure!(recovered.code == Some(0), "{recovered:?}");

    cluster.nodes[2].start()?;
    for node in &mut cluster.nodes[..2] {
        // Without --join, the two empty nodes could form a new cluster.
        node.arguments.push("--join".to_owned());
        node.start()?;
    }
    cluster.wait_ready().await?;

    consume(&cluster.client(0)?, "orders", 100).await?.check(&[published])?;
    cluster.finish().await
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
    cluster.nodes[1].wipe()?;
    for (path, bytes) in old_files {
        std::fs::create_dir_all(path.parent().context("no directory")?)?;
        std::fs::write(path, bytes)?;
    }

    cluster.nodes[1].start()?;
    cluster.nodes[2].start()?;
    publish(&cluster.client_of(2)?, "orders", numbered_payloads("later", 3), &Arc::default()).await?;

    // The node exits if its system group differs too.
    cluster.nodes[0].start()?;
    wait_until("the node to notice the difference", async || {
        ensure!(cluster.nodes[0].log().contains("differs from that of the other"));
        Ok(())
    })
    .await?;
    cluster.nodes[0].kill().await?;

    let directory = cluster.nodes[0].directory.clone();
    let path = directory.display().to_string();
    let rebuild = ["cluster", "rebuild", "--data-dir", &path, "--cancel"];
    for (arguments, is_requested) in [(&rebuild[..4], true), (&rebuild[..], false), (&rebuild[..4], true)] {
        let output = run(arguments).await?;
        ensure!(output.code == Some(0), "{output:?}");
        ensure!(directory.join("log.damaged").exists() == is_requested, "{arguments:?}");
    }

    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;
    cluster.wait_converged().await?;

    let has_message = |bytes: &Vec<u8>| bytes.windows(16).any(|text| text == b"the only message");
    ensure!(
        read_files(&directory.join("aside-1/log"))?.values().any(has_message),
        "the message was not kept"
    );
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vhost_that_lost_two_disks_is_recovered_while_five_nodes_keep_running() -> Result<()> {
    let mut cluster = Cluster::start(5).await?;
    cluster.create_subscribed_topic("orders").await?;
    let published =
        publish(&cluster.client(0)?, "orders", numbered_payloads("p", 500), &Arc::default()).await?;
    cluster.expect_refusal(&["recover", "--group", "1", "--yes"], 1, "needs no recovery").await?;

    // The default virtual host is on the first three nodes.
    let client = cluster.client_of(2)?;
    wait_until("the third node to have all messages", async || {
        let status = client.status().await?;
        ensure!(group(&status, 1)?.replicas.iter().all(|replica| replica.lag == 0));
        Ok(())
    })
    .await?;
    for node in &mut cluster.nodes[..2] {
        node.kill().await?;
    }

    // The disks of the stopped nodes could have newer messages.
    cluster.expect_refusal(&["recover", "--group", "1", "--yes"], 1, "on node 1 does not answer").await?;

    for node in &mut cluster.nodes[..2] {
        node.wipe()?;
        node.start()?;
    }
    wait_until("the advice to recover the group", async || {
        ensure!(wait_for_problem(&client, "NO_MAJORITY").await?.contains("`quorate cluster recover`"));
        Ok(())
    })
    .await?;

    // Load balancers must keep this node for the other virtual hosts.
    cluster.nodes[2].wait_ready().await?;

    cluster.run_command(&["recover", "--group", "1", "--yes"]).await?;
    let repeated = cluster.command(&["recover", "--group", "1"]).await?;
    ensure!(repeated.stdout.contains("is already recovered as group 2"), "{repeated:?}");
    wait_until("the virtual host to have three replicas again", async || {
        let status = client.status().await?;
        ensure!(status.problems.is_empty() && group(&status, 2)?.voters.len() == 3, "{status:?}");
        Ok(())
    })
    .await?;
    consume(&cluster.client(0)?, "orders", 500).await?.check(&[published])?;
    for node in &mut cluster.nodes {
        node.kill().await?;
    }
    Ok(())
}
