//! Tests network partitions, a full disk and operator actions under load, with each node in its own network namespace.
//!
//! During each scenario, `quorate prove` publishes and consumes through all nodes. At the end, no confirmed message may
//! be lost, no message may have been redelivered after its ack was confirmed, and all replicas must have the same
//! state.

use crate::harness::{
    Authority, Cluster, Location, Network, Node, Partition, ProveRun, SmallDisk, get_at, wait_until,
};
use anyhow::{Context, Result, ensure};
use quorate_client::{Message, PublisherOptions};
use std::time::Duration;
use tokio::time::Instant;

/// Time allowed for a terminated or removed node to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// The minimum duration of a fault: long enough for several elections.
const FAULT_DURATION: Duration = Duration::from_secs(4);
/// The expiry years of the initial certificates and of their replacements.
const EXPIRY_YEARS: [i32; 2] = [2090, 2091];
/// The expiry of the replacement certificates (1 January 2091) as a Unix timestamp.
const NEW_EXPIRY: &str = "3818448000";

/// Runs a scenario with each node in its own network namespace. Skips it if namespaces are unavailable.
fn run_scenario(
    nodes: usize,
    scenario: impl AsyncFnOnce(Cluster) -> Result<()> + Send + 'static,
) -> Result<()> {
    let Some(network) = Network::new()? else { return Ok(()) };
    // Threads inherit the network namespace, so create the runtime on a thread that has entered the clients' namespace.
    let thread = std::thread::spawn(move || {
        network.enter()?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        runtime.block_on(async { scenario(Cluster::in_network(network, nodes)?).await })
    });
    thread.join().expect("the scenario does not panic")
}

async fn start_nodes(cluster: &mut Cluster) -> Result<()> {
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.wait_ready().await
}

/// Starts `quorate prove`, which generates load for `seconds`.
fn start_load(cluster: &Cluster, seconds: u64) -> Result<ProveRun> {
    ProveRun::start(&cluster.addresses(), Duration::from_secs(seconds), &[])
}

/// Waits until the load has published some messages.
async fn wait_for_load(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    wait_until("the load to start", async || {
        let topics = client.topics().await?;
        let published: u64 = topics.iter().map(|topic| topic.next_offset).sum();
        ensure!(published > 300, "only {published} messages were published");
        Ok(())
    })
    .await
}

/// Checks that the other nodes elect a new leader and keep confirming publishes while the node `without` is
/// partitioned.
async fn check_others_continue(cluster: &Cluster, without: usize) -> Result<()> {
    let (start, other) = (Instant::now(), (without + 1) % cluster.nodes.len());
    let id = cluster.nodes[without].id;
    let client = cluster.client_of(other)?;
    wait_until("another leader", async || {
        let status = client.status().await?;
        let leaders: Vec<u64> = status.groups.iter().map(|group| group.leader).collect();
        ensure!(
            !leaders.is_empty() && leaders.iter().all(|leader| *leader != id && *leader != 0),
            "{leaders:?}"
        );
        Ok(())
    })
    .await?;
    let before = published_count(cluster, other).await?;
    wait_until("the other nodes to confirm publishes", async || {
        let now = published_count(cluster, other).await?;
        ensure!(now > before + 100, "{before} messages, then {now}");
        ensure!(start.elapsed() >= FAULT_DURATION, "the fault has not lasted long enough");
        Ok(())
    })
    .await
}

async fn published_count(cluster: &Cluster, through: usize) -> Result<u64> {
    Ok(cluster.client_of(through)?.topics().await?.iter().map(|topic| topic.next_offset).sum())
}

/// Partitions the leader under load, then heals the partition.
async fn partition_leader(mut cluster: Cluster, direction: Partition) -> Result<()> {
    start_nodes(&mut cluster).await?;
    let mut prove_run = start_load(&cluster, 14)?;
    wait_for_load(&cluster).await?;
    let leader = cluster.leader().await?;
    let location = cluster.nodes[leader].location.clone();
    let network = cluster.network.as_ref().context("the cluster has no virtual network")?;
    network.partition(&location, direction)?;
    check_others_continue(&cluster, leader).await?;
    network.heal(&location)?;
    prove_run.ensure_running()?;
    prove_run.verify().await?;
    cluster.finish().await
}

#[test]
#[ignore = "run by `cargo xtask check e2e`"]
fn partitioned_leader_loses_no_confirmed_messages() -> Result<()> {
    run_scenario(3, async |cluster| partition_leader(cluster, Partition::Full).await)
}

#[test]
#[ignore = "run by `cargo xtask check e2e`"]
fn leader_that_cannot_receive_is_replaced() -> Result<()> {
    run_scenario(3, async |cluster| partition_leader(cluster, Partition::Inbound).await)
}

#[test]
#[ignore = "run by `cargo xtask check e2e`"]
fn leader_that_cannot_send_is_replaced() -> Result<()> {
    run_scenario(3, async |cluster| partition_leader(cluster, Partition::Outbound).await)
}

#[test]
#[ignore = "run by `cargo xtask check e2e`"]
fn rolling_restart_under_load_preserves_the_majority() -> Result<()> {
    run_scenario(3, async |mut cluster| {
        start_nodes(&mut cluster).await?;
        let mut prove_run = start_load(&cluster, 20)?;
        wait_for_load(&cluster).await?;
        cluster.nodes[2].kill().await?;
        cluster.expect_refusal(&["drain", "1", "--timeout", "2s"], 1, "QUORUM_AT_RISK").await?;
        cluster.nodes[2].start()?;
        cluster.wait_ready().await?;
        for node in 0..3 {
            let id = cluster.nodes[node].id.to_string();
            cluster.run_command(&["drain", &id]).await?;
            ensure!(
                cluster.nodes[node].terminate(EXIT_TIMEOUT).await?.success(),
                "a drained node must exit cleanly"
            );
            cluster.nodes[node].start()?;
            cluster.wait_ready().await?;
        }
        prove_run.ensure_running()?;
        prove_run.verify().await?;
        cluster.finish().await
    })
}

#[test]
#[ignore = "run by `cargo xtask check e2e`"]
fn dead_node_is_replaced_under_load() -> Result<()> {
    run_scenario(3, async |mut cluster| {
        start_nodes(&mut cluster).await?;
        let mut prove_run = start_load(&cluster, 12)?;
        wait_for_load(&cluster).await?;
        cluster.nodes[2].kill().await?;
        cluster.add_node()?.start()?;
        cluster.run_command(&["replace", "3", "4"]).await?;
        prove_run.ensure_running()?;
        drop(cluster.nodes.remove(2));
        cluster.wait_converged().await?;
        // The cluster survives the loss of another original node only if the new node is a voter.
        cluster.nodes[0].kill().await?;
        prove_run.verify().await?;
        cluster.finish().await
    })
}

#[test]
#[ignore = "run by `cargo xtask check e2e`"]
fn cluster_grows_to_five_nodes_and_shrinks_to_three_under_load() -> Result<()> {
    run_scenario(3, async |mut cluster| {
        start_nodes(&mut cluster).await?;
        let mut prove_run = start_load(&cluster, 20)?;
        wait_for_load(&cluster).await?;
        for id in ["4", "5"] {
            cluster.add_node()?.start()?;
            cluster.run_command(&["join", id]).await?;
        }
        for removed_id in ["2", "1"] {
            cluster.run_command(&["remove", removed_id]).await?;
            let index = cluster
                .nodes
                .iter()
                .position(|node| node.id.to_string() == removed_id)
                .context("the node is unknown")?;
            let mut node = cluster.nodes.remove(index);
            node.wait(EXIT_TIMEOUT).await.context("a removed node must exit")?;
        }
        prove_run.ensure_running()?;
        prove_run.verify().await?;
        cluster.finish().await
    })
}

#[test]
#[ignore = "run by `cargo xtask check e2e`"]
fn node_with_full_disk_recovers_without_data_loss() -> Result<()> {
    run_scenario(3, async |mut cluster| {
        cluster.small_disk = Some(SmallDisk::mount(&cluster.nodes[1].directory, 256)?);
        for node in &mut cluster.nodes {
            // Disable the free-space limit, which has its own test. Use segments that fit on the small disk.
            node.arguments.push("--disk-free-bytes-min=0".to_owned());
            node.arguments.push("--segment-bytes=8388608".to_owned());
        }
        start_nodes(&mut cluster).await?;
        let mut prove_run = start_load(&cluster, 18)?;
        wait_for_load(&cluster).await?;
        cluster.small_disk.as_ref().context("the small disk is not mounted")?.fill()?;
        check_others_continue_despite_full_disk(&cluster, &cluster.nodes[1]).await?;
        cluster.small_disk.as_ref().context("the small disk is not mounted")?.free_space()?;
        if !cluster.nodes[1].check_alive()? {
            cluster.nodes[1].start()?;
        }
        cluster.nodes[1].wait_ready().await?;
        prove_run.ensure_running()?;
        prove_run.verify().await?;
        cluster.finish().await
    })
}

#[test]
#[ignore = "run by `cargo xtask check e2e`"]
fn small_disk_blocks_publishers_before_it_is_full_and_recovers_when_drained() -> Result<()> {
    const DISK_MIB: u32 = 512;

    run_scenario(1, async |mut cluster| {
        cluster.small_disk = Some(SmallDisk::mount(&cluster.nodes[0].directory, DISK_MIB)?);
        start_nodes(&mut cluster).await?;
        cluster.create_subscribed_topic("orders").await?;
        let client = cluster.client(0)?;
        let publisher =
            client.publisher(PublisherOptions { timeout: Duration::from_secs(5), ..Default::default() });
        let mebibyte = Message::new(vec![7; 1 << 20]);

        for _ in 0..2 {
            let mut confirmed = 0;
            let error = loop {
                match publisher.publish("orders", mebibyte.clone()).await {
                    Ok(_) => confirmed += 1,
                    Err(error) => break error,
                }
            };
            ensure!(error.to_string().contains("DISK_LOW"), "{error}");
            ensure!(confirmed > DISK_MIB / 2, "only {confirmed} MiB were confirmed");
            ensure!(cluster.nodes[0].log().contains("disk_free_bytes_min is 134 MB"));

            client.purge_queue("orders").await?;
            wait_until("the node to accept publishes", async || {
                ensure!(!cluster.status().await?.nodes[0].disk_low);
                Ok(())
            })
            .await?;
        }
        cluster.finish().await
    })
}

#[test]
#[ignore = "run by `cargo xtask check e2e`"]
fn copy_that_does_not_fit_waits_instead_of_filling_the_disk() -> Result<()> {
    const DISK_MIB: u32 = 128;

    run_scenario(3, async |mut cluster| {
        start_nodes(&mut cluster).await?;
        cluster.create_subscribed_topic("orders").await?;
        cluster.nodes[2].kill().await?;

        let client = cluster.client(0)?;
        let publisher = client.publisher(PublisherOptions::default());
        for _ in 0..3 * DISK_MIB {
            publisher.publish("orders", Message::new(vec![7; 1 << 20])).await?;
        }

        cluster.nodes[2].wipe()?;
        cluster.small_disk = Some(SmallDisk::mount(&cluster.nodes[2].directory, DISK_MIB)?);
        cluster.nodes[2].start()?;
        cluster.nodes[2].wait_for_log("more than this disk has room for").await?;

        client.purge_queue("orders").await?;
        cluster.nodes[2].wait_ready().await?;
        cluster.finish().await
    })
}

/// Checks that the node with the full disk has logged the error and that the other nodes keep confirming publishes. The
/// node may exit, refuse writes, or continue in space that it has already allocated.
async fn check_others_continue_despite_full_disk(cluster: &Cluster, full: &Node) -> Result<()> {
    let start = Instant::now();
    let before = published_count(cluster, 0).await?;
    wait_until("the other nodes to confirm publishes", async || {
        let now = published_count(cluster, 0).await?;
        ensure!(now > before + 500, "{before} messages, then {now}");
        ensure!(start.elapsed() >= FAULT_DURATION, "the disk has not been full for long enough");
        ensure!(
            full.log().contains("No space left on device"),
            "node {} has not logged the full disk",
            full.id
        );
        Ok(())
    })
    .await
}

#[test]
#[ignore = "run by `cargo xtask check e2e`"]
fn certificate_rotation_under_load_preserves_delivery_guarantees() -> Result<()> {
    run_scenario(3, async |mut cluster| {
        let authority = Authority::new(cluster.directory()?, "ca")?;
        let issue = |location: &Location, id: u64, year: i32| {
            authority.issue_for(&format!("node-{id}"), year, &[&location.address.to_string()])
        };
        for node in &mut cluster.nodes {
            let files = issue(&node.location, node.id, EXPIRY_YEARS[0])?;
            let (cert, key, ca) = (files.cert.display(), files.key.display(), authority.ca.display());
            node.arguments.extend([
                format!("--tls-client-cert={cert}"),
                format!("--tls-client-key={key}"),
                format!("--tls-peer-cert={cert}"),
                format!("--tls-peer-key={key}"),
                format!("--tls-peer-ca={ca}"),
            ]);
        }
        cluster.options = authority.client_options(None)?;
        start_nodes(&mut cluster).await?;
        let ca = format!("--ca={}", authority.ca.display());
        let mut prove_run = ProveRun::start(&cluster.addresses(), Duration::from_secs(14), &[ca])?;
        wait_for_load(&cluster).await?;
        for node in &cluster.nodes {
            issue(&node.location, node.id, EXPIRY_YEARS[1])?;
        }
        for node in &cluster.nodes {
            wait_until("the new certificates to be loaded", async || {
                let (_, metrics) = get_at(node.location.address, node.ports.http, "/metrics").await?;
                for port in ["client", "peer"] {
                    let expiry =
                        format!("quorate_tls_certificate_expiry_seconds{{port=\"{port}\"}} {NEW_EXPIRY}");
                    ensure!(metrics.contains(&expiry), "the metrics do not contain {expiry}");
                }
                Ok(())
            })
            .await?;
        }
        // A restart makes the node open new connections, which use the new certificates.
        cluster.nodes[2].kill().await?;
        cluster.nodes[2].start()?;
        cluster.wait_ready().await?;
        prove_run.ensure_running()?;
        prove_run.verify().await?;
        cluster.finish().await
    })
}
