//! Tests `quorate cluster recover` and `quorate cluster rebuild` after the loss of disks. `damage` has the tests of damaged disks.

use crate::harness::{
    Cluster, DEFAULT_GROUP, Node, consume, free_ports, group, numbered_payloads, publish, run, wait_until,
};
use anyhow::{Context, Result, ensure};
use quorate_client::v1::step::Action;
use quorate_client::v1::{LinkState, RecoveryOutcome};
use quorate_client::{CallError, Client};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The exit status of a command that a node refuses.
const REFUSED: i32 = 1;
/// Time allowed for the plan of a recovery.
const PLAN_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_that_lost_two_of_three_disks_is_recovered_from_the_third() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    for name in ["orders", "outbox", "archive"] {
        cluster.create_subscribed_topic(name).await?;
    }
    let link = ["link", "create", "relay", "--src-queue", "outbox", "--dest-queue", "archive"];
    cluster.nodes[0].run_command(&link).await?;
    let published =
        publish(&cluster.client(0)?, "orders", numbered_payloads("p", 1_000), &Arc::default()).await?;
    let cluster_id = cluster.wait_converged().await?.cluster_id;

    // As the leader of the system group, the survivor logs the new disks of the others, but can never commit that.
    wait_until("the survivor to lead the system group", async || {
        Ok(cluster.client(0)?.transfer_leader(0, Some(1)).await?)
    })
    .await?;
    lose_disks(&mut cluster.nodes[1..]).await?;
    cluster.nodes[1..].iter_mut().try_for_each(Node::start)?;

    // The status names the remedy, and a backup of the surviving replica is still possible.
    wait_for_advice(&cluster.client_of(0)?, "cluster recover --lost 2,3`").await?;
    let survivor = &mut cluster.nodes[0];
    let backup_file = survivor.directory.with_file_name("backup").display().to_string();
    survivor.run_command(&["backup", "--all", "--from-replica", "--file", &backup_file]).await?;

    let plan = survivor.recover(&["--lost", "2,3"]).await?;
    ensure!(plan.matches("taken back  ").count() == 2 && plan.contains("removes nodes 2, 3"), "{plan}");
    ensure!(survivor.check_alive()?, "the survivor has not kept its process");

    // The empty nodes join without a restart by the operator.
    cluster.wait_ready().await?;
    assert_ne!(cluster.wait_converged().await?.cluster_id, cluster_id);
    wait_for_paused_link(&cluster).await?;
    consume(&cluster.client(1)?, "orders", 1_000).await?.check(&[published])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_and_rebuild_are_refused_while_they_could_lose_messages_needlessly() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let cluster_id = cluster.wait_converged().await?.cluster_id;
    cluster.nodes[2].kill().await?;
    let published =
        publish(&cluster.client(0)?, "orders", numbered_payloads("p", 100), &Arc::default()).await?;

    cluster.expect_refusal(&["recover", "--lost", "3", "--yes"], REFUSED, "needs no recovery").await?;
    cluster.expect_refusal(&["rebuild", "1"], REFUSED, "QUORUM_AT_RISK").await?;

    cluster.nodes[1].pause().await?;
    let survivor = &cluster.nodes[0];
    expect_refused_recovery(survivor, "3", "no data of node 2 has answered").await?;
    expect_refused_recovery(survivor, "1,2,3", "names node 1, which still answers with data").await?;
    expect_refused_recovery(survivor, "2,3,7", "names node 7, which the cluster does not know").await?;
    expect_refused_recovery(survivor, "2,3", "the address of node 2 accepts connections").await?;

    cluster.nodes[1].resume()?;
    cluster.nodes[2].start()?;
    cluster.wait_ready().await?;
    assert_eq!(cluster.status().await?.cluster_id, cluster_id);
    ensure!(!cluster.nodes[0].log().contains("halted"), "a refused command has halted the node");
    consume(&cluster.client(2)?, "orders", 100).await?.check(&[published])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_that_lose_two_disks_take_back_only_the_vhost_without_a_majority() -> Result<()> {
    let mut cluster = Cluster::start(5).await?;
    cluster.create_subscribed_topic("orders").await?;
    let client = cluster.client_of(2)?;
    let published = publish(&client, "orders", numbered_payloads("p", 500), &Arc::default()).await?;

    // The default virtual host is on the first three nodes, so the next one gets the other two.
    cluster.nodes[2].run_command(&["vhost", "add", "logs"]).await?;
    let logs = client.vhost("logs");
    logs.create_topic("lines", Default::default()).await?;
    logs.create_queue("lines", Default::default(), &[("lines", "#")]).await?;
    cluster.wait_converged().await?;
    lose_disks(&mut cluster.nodes[..2]).await?;
    let lines = publish(&logs, "lines", numbered_payloads("line", 100), &Arc::default()).await?;

    // The disks of the stopped nodes could have newer messages.
    cluster.expect_refusal(&["recover", "--yes"], REFUSED, "no data of nodes 1, 2 has answered").await?;

    // The system group still has a majority, so the first node joins again and does not count as lost.
    cluster.nodes[0].start()?;
    wait_for_advice(&client, "cluster recover --lost 2`").await?;

    // Load balancers must keep this node for the other virtual hosts.
    cluster.nodes[2].wait_ready().await?;

    let plan = client.plan_recovery(&[2], PLAN_TIMEOUT).await?;
    let outcomes = Vec::from_iter(plan.groups.iter().map(|group| (group.vhost.as_str(), group.outcome())));
    assert_eq!(
        outcomes,
        [("", RecoveryOutcome::Kept), ("/", RecoveryOutcome::TakenBack), ("logs", RecoveryOutcome::Kept)]
    );
    cluster.nodes[3].recover(&["--lost", "2"]).await?;

    wait_until("the virtual host to have three replicas again", async || {
        let status = client.status().await?;
        ensure!(status.problems.is_empty() && group(&status, DEFAULT_GROUP)?.voters.len() == 3, "{status:?}");
        Ok(())
    })
    .await?;
    consume(&cluster.client(0)?, "orders", 500).await?.check(&[published])?;
    consume(&logs, "lines", 100).await?.check(&[lines])?;
    cluster.finish().await
}

/// Without a majority, a restarted replica does not apply the entries after its checkpoint.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plan_of_a_restarted_survivor_names_the_entry_that_the_recovery_keeps() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.wait_converged().await?;
    cluster.nodes[0].terminate(PLAN_TIMEOUT).await?;
    cluster.nodes[0].start()?;
    cluster.wait_ready().await?;

    let client = cluster.client_of(0)?;
    publish(&client, "orders", numbered_payloads("p", 10), &Arc::default()).await?;
    client.describe_queue("orders").await?;
    cluster.nodes[0].kill().await?;
    lose_disks(&mut cluster.nodes[1..]).await?;
    cluster.nodes[0].start()?;

    let preview = client.plan_recovery(&[2, 3], PLAN_TIMEOUT).await?;
    let applied = client.recover(&preview, false, PLAN_TIMEOUT).await?;
    assert_eq!(preview.groups, applied.groups);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_recovery_stays_halted_until_it_is_repeated() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let client = cluster.client_of(0)?;
    let published = publish(&client, "orders", numbered_payloads("p", 100), &Arc::default()).await?;
    cluster.wait_converged().await?;
    lose_disks(&mut cluster.nodes[1..]).await?;

    // Without time for a second call, the client stops after the order to halt.
    let plan = client.plan_recovery(&[2, 3], PLAN_TIMEOUT).await?;
    let interrupted = client.recover(&plan, false, Duration::ZERO).await;
    ensure!(matches!(interrupted, Err(CallError::TimedOut { .. })), "{interrupted:?}");
    cluster.nodes[0].wait_halted("a recovery has halted it").await?;

    cluster.nodes[0].kill().await?;
    cluster.nodes[0].start()?;
    cluster.nodes[0].wait_halted("a recovery has halted it").await?;
    wait_for_advice(&client, "An earlier recovery has not finished").await?;

    let recover = ["cluster", "recover", "--lost", "2,3", "--yes"];
    let finished = cluster.nodes[0].run_command(&recover).await?;
    cluster.wait_ready().await?;
    assert_ne!(cluster.status().await?.cluster_id, plan.cluster_id);

    // The output includes the new ID of the cluster.
    assert_eq!(cluster.nodes[0].run_command(&recover).await?, finished);
    consume(&client, "orders", 100).await?.check(&[published])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn emptied_nodes_rejoin_a_survivor_that_is_not_among_their_peers() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let published =
        publish(&cluster.client(0)?, "orders", numbered_payloads("p", 100), &Arc::default()).await?;

    cluster.nodes[2].kill().await?;
    cluster.add_node()?.start()?;
    cluster.run_command(&["replace", "3", "4"]).await?;
    drop(cluster.nodes.remove(2));
    cluster.wait_converged().await?;

    lose_disks(&mut cluster.nodes[..2]).await?;
    cluster.nodes[2].recover(&["--lost", "1,2"]).await?;
    cluster.nodes[..2].iter_mut().try_for_each(Node::start)?;
    cluster.wait_ready().await?;

    consume(&cluster.client(0)?, "orders", 100).await?.check(&[published])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_one_disk_is_opened_without_affecting_the_original() -> Result<()> {
    // Without a checkpoint, the copy has no state until it replays its log.
    let mut cluster = Cluster::new(3)?;
    cluster.nodes[2].arguments.push("--checkpoint-interval-ms=600000".to_owned());
    cluster.nodes.iter_mut().try_for_each(Node::start)?;
    cluster.wait_ready().await?;
    cluster.create_subscribed_topic("orders").await?;
    let published =
        publish(&cluster.client(0)?, "orders", numbered_payloads("p", 100), &Arc::default()).await?;
    let cluster_id = cluster.wait_converged().await?.cluster_id;

    let snapshot = cluster.directory()?.join("snapshot");
    cluster.nodes[2].kill().await?;
    copy_directory(&cluster.nodes[2].directory, &snapshot)?;
    cluster.nodes[2].start()?;
    cluster.wait_ready().await?;

    let (_copy, client) = open_copy_of_third_node(snapshot).await?;
    consume(&client, "orders", 100).await?.check(std::slice::from_ref(&published))?;

    assert_eq!(cluster.wait_converged().await?.cluster_id, cluster_id);
    ensure!(cluster.nodes.iter().all(|node| !node.log().contains("halted")), "the copy has halted a node");
    consume(&cluster.client(2)?, "orders", 100).await?.check(&[published])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_a_recovery_has_left_out_halts_and_keeps_its_messages_through_a_rebuild() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.wait_converged().await?;
    cluster.nodes[0].kill().await?;
    let missed = publish(&cluster.client(2)?, "orders", numbered_payloads("p", 10), &Arc::default()).await?;

    // The operator is wrong about the third disk.
    lose_disks(&mut cluster.nodes[1..2]).await?;
    cluster.nodes[2].kill().await?;
    cluster.nodes[0].start()?;
    cluster.nodes[0].recover(&["--lost", "2,3"]).await?;
    cluster.nodes[1..].iter_mut().try_for_each(Node::start)?;

    cluster.nodes[2].wait_halted("its cluster was recovered without it").await?;
    cluster.wait_for_step(0, Action::Rebuild, &[3]).await?;
    expect_refused_recovery(&cluster.nodes[2], "1,2", "needs no recovery").await?;

    cluster.nodes[0].run_command(&["cluster", "rebuild", "3"]).await?;
    cluster.wait_ready().await?;
    let cluster_id = cluster.wait_converged().await?.cluster_id;

    let aside = cluster.directory()?.join("aside");
    copy_directory(&cluster.nodes[2].directory.join("aside-1"), &aside)?;
    let (_copy, client) = open_copy_of_third_node(aside).await?;
    consume(&client, "orders", 10).await?.check(&[missed])?;

    assert_eq!(cluster.status().await?.cluster_id, cluster_id);
    assert_eq!(cluster.counters("orders").await?.routed, 0);
    cluster.finish().await
}

/// Waits until the only link of the cluster is paused.
pub async fn wait_for_paused_link(cluster: &Cluster) -> Result<()> {
    wait_until("the link to be paused", async || {
        let links = cluster.client(0)?.links().await?.links;
        ensure!(matches!(&links[..], [link] if link.state() == LinkState::Paused), "{links:?}");
        Ok(())
    })
    .await
}

/// Kills the nodes, and deletes their data directories.
pub async fn lose_disks(nodes: &mut [Node]) -> Result<()> {
    for node in nodes {
        node.kill().await?;
        node.wipe()?;
    }
    Ok(())
}

/// Checks that a running node refuses a recovery without the nodes in `lost`.
pub async fn expect_refused_recovery(node: &Node, lost: &str, reason: &str) -> Result<()> {
    let output = run(&["cluster", "recover", "--lost", lost, "--yes", "--nodes", &node.address()]).await?;

    ensure!(output.code == Some(REFUSED) && output.stderr.contains(reason), "--lost {lost}: {output:?}");
    Ok(())
}

/// Waits until the next step in the status contains `text`.
async fn wait_for_advice(client: &Client, text: &str) -> Result<()> {
    wait_until(text, async || {
        let step = client.status().await?.next_step.context("there is no step")?;
        ensure!(step.text.contains(text), "{step:?}");
        Ok(())
    })
    .await
}

fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    ensure!(std::process::Command::new("cp").arg("-a").args([from, to]).status()?.success());
    Ok(())
}

/// Starts a cluster of one node on a copy of the disk of node 3. Returns the node and its client.
async fn open_copy_of_third_node(directory: PathBuf) -> Result<(Node, Client)> {
    let mut copy = Node::new(3, free_ports(1)?[0], directory, String::new());
    copy.peers = copy.as_peer();
    copy.start()?;

    copy.recover(&["--lost", "1,2"]).await?;
    copy.wait_ready().await?;

    let client = Client::new(&[copy.address()], Default::default())?;
    Ok((copy, client))
}
