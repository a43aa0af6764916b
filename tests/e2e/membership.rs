//! Tests adding, removing, replacing and draining nodes, mostly under load.

use crate::harness::{Cluster, consume, get, numbered_payloads, publish, run, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{Message, Reason, v1};
use quorate_wire::peer::{ForwardRequest, Link, Member, peers_client::PeersClient};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Time allowed for a removed or terminated node to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of messages per round of publishing.
const ROUND_MESSAGES: usize = 200;
/// Together with `/`, these have three replicas for each of five nodes.
const VHOSTS: [&str; 4] = ["shop", "billing", "mail", "logs"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn growing_and_shrinking_under_load_loses_nothing() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    for vhost in VHOSTS {
        cluster.client(0)?.create_vhost(vhost).await?;
    }
    let client = cluster.client(2)?;
    let stop = Arc::new(AtomicBool::new(false));
    let load = tokio::spawn({
        let stop = Arc::clone(&stop);
        async move {
            let (mut rounds, confirmed) = (Vec::new(), Arc::new(AtomicU64::new(0)));
            while !stop.load(Ordering::Relaxed) {
                let payloads = numbered_payloads(&format!("p{:04}", rounds.len()), ROUND_MESSAGES);
                rounds.push(publish(&client, "orders", payloads, &confirmed).await?);
            }
            anyhow::Ok(rounds)
        }
    });
    for id in ["4", "5"] {
        cluster.add_node()?.start()?;
        cluster.run_command(&["join", id]).await?;
    }
    // Rebalancing skips a node that takes more than a second to answer, so it may have to be repeated.
    wait_until("replicas to be spread", async || {
        cluster.run_command(&["rebalance"]).await?;
        let status = cluster.status().await?;
        let replicas =
            |node: u64| status.groups.iter().filter(|g| g.target_voters.contains(&node) && g.id != 0).count();
        ensure!((1..=5).all(|node| replicas(node) == 3), "replicas are not spread: {status:?}");
        Ok(())
    })
    .await?;
    let clients: Vec<_> = (0..5).map(|node| cluster.client_of(node)).collect::<Result<_>>()?;
    for client in &clients {
        client.describe_topic("orders").await.context("a node without a replica must forward the request")?;
    }
    // The first node has replicas of only three virtual hosts, so it must forward the calls for at least one of these.
    for vhost in VHOSTS {
        change_vhost(&cluster, vhost).await.with_context(|| format!("changing the virtual host {vhost}"))?;
    }
    for index in [0, 0] {
        let id = cluster.nodes[index].id.to_string();
        wait_until("the node to be removed", async || cluster.run_command(&["remove", &id]).await).await?;
        let mut node = cluster.nodes.remove(index);
        let exit = node.wait(EXIT_TIMEOUT).await.context("a removed node must exit")?;
        ensure!(
            node.log().contains("was removed from the cluster"),
            "the node exited with {exit}: {}",
            node.log()
        );
    }
    cluster.expect_refusal(&["remove", "3"], 1, "QUORUM_AT_RISK").await?;
    stop.store(true, Ordering::Relaxed);
    let rounds = load.await??;
    ensure!(rounds.len() > 3, "there was no load");
    let consumed = consume(&cluster.client(1)?, "orders", rounds.len() * ROUND_MESSAGES).await?;
    consumed.check(&rounds)?;
    cluster.finish().await
}

/// Deletes a topic and lists queues through the first node, then restores a backup and deletes the copy.
async fn change_vhost(cluster: &Cluster, name: &str) -> Result<()> {
    let client = cluster.client_of(0)?;
    let vhost = client.vhost(name);
    vhost.create_topic("parcels", Default::default()).await?;
    vhost.create_topic("rest", Default::default()).await?;
    vhost.delete_topic("rest").await?;
    vhost.create_queue("idle", Default::default(), &[]).await?;
    vhost.create_queue("sorting", Default::default(), &[("parcels", "#")]).await?;
    vhost.publisher(Default::default()).publish("parcels", Message::new("a book")).await?;
    let order = v1::QueueOrder::Unsettled.into();
    let page = vhost.list_queues(v1::ListQueuesRequest { order, limit: 1, ..Default::default() }).await?;
    let first = page.queues.first().context("the page is empty")?;
    ensure!(first.name() == "sorting" && page.total == 2 && page.has_more, "{page:?}");

    let directory = tempfile::tempdir()?;
    let file = directory.path().join("backup");
    let (file, nodes) = (file.to_str().context("the path is not UTF-8")?, cluster.addresses().join(","));
    let copy_name = format!("{name}-copy");
    let renaming = format!("{name}={copy_name}");
    for arguments in [["backup", name, "--file", file], ["restore", &renaming, "--file", file]] {
        let exit = run(&[&arguments[..], &["--nodes", &nodes]].concat()).await?;
        ensure!(exit.code == Some(0), "`quorate {}`: {}", arguments.join(" "), exit.stderr);
    }
    let copy = client.vhost(&copy_name);
    ensure!(copy.topics().await?.len() == 1, "the restored virtual host must have one topic");
    for queue in ["idle", "sorting"] {
        copy.delete_queue(queue).await?;
    }
    copy.delete_topic("parcels").await?;
    client.delete_vhost(&copy_name).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn replaced_node_cannot_rejoin() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let early = publish(&cluster.client(0)?, "orders", numbered_payloads("early", 1_000), &confirmed).await?;
    let before = cluster.status().await?;
    cluster.nodes[2].kill().await?;
    cluster.add_node()?.start()?;
    cluster.run_command(&["replace", "3", "4"]).await?;
    let mut lost = cluster.nodes.remove(2);
    cluster.wait_converged().await?;
    lost.start()?;
    let exit = lost.wait(EXIT_TIMEOUT).await.context("a replaced node must exit")?;
    ensure!(!exit.success() && lost.log().contains("was removed from the cluster"), "{exit}: {}", lost.log());
    wait_until("node 1 to refuse operations from node 3", async || {
        let reason = forward_as_node_3(&cluster, &before).await?;
        ensure!(reason == Reason::NodeRemoved, "{reason:?}");
        Ok(())
    })
    .await?;

    // The cluster survives the loss of another original node only if the new node is a voter.
    cluster.nodes[0].kill().await?;
    let late = publish(&cluster.client(1)?, "orders", numbered_payloads("late", 500), &confirmed).await?;
    consume(&cluster.client(1)?, "orders", 1_500).await?.check(&[early, late])?;
    cluster.finish().await
}

/// Forwards an empty operation to node 1 in the name of node 3, and returns the reason of the refusal.
async fn forward_as_node_3(cluster: &Cluster, status: &v1::StatusResponse) -> Result<Reason> {
    let node = |id| status.nodes.iter().find(|node| node.id == id).context("the node is not in the status");
    let member = |node: &v1::Node| {
        u64::from_str_radix(&node.incarnation, 16).map(|incarnation| Member { node: node.id, incarnation })
    };
    let (source, target) = (Some(member(node(3)?)?), Some(member(node(1)?)?));
    let link = Link { cluster_id: status.cluster_id.clone(), source, target };
    let requests = futures::stream::iter([ForwardRequest { link: Some(link), ..Default::default() }]);
    // The request stream stays open, so that only the refusal can end the call.
    let requests = futures::StreamExt::chain(requests, futures::stream::pending());
    let channel = cluster.options.connect.channel(&node(1)?.peer_address, &cluster.options.channel)?;
    let response = async { PeersClient::new(channel).forward(requests).await?.into_inner().message().await };
    let refused = response.await.err().context("the operation was not refused")?;
    Ok(quorate_wire::refusal_of(&refused).reason)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn drain_preserves_the_majority_and_ends_at_restart() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let leader = cluster.leader().await?;
    let (drained, other, id) = (leader, (leader + 1) % 3, cluster.nodes[leader].id.to_string());
    cluster.nodes[other].kill().await?;
    cluster.expect_refusal(&["drain", &id, "--timeout", "3s"], 1, "QUORUM_AT_RISK").await?;
    let (ready, body) = get(cluster.nodes[drained].ports.http, "/readyz").await?;
    ensure!(ready == 200, "a refused drain must leave the node ready: {body}");
    cluster.nodes[other].start()?;
    cluster.nodes[other].wait_ready().await?;

    let confirmed = Arc::new(AtomicU64::new(0));
    let client = cluster.client(drained)?;
    let publishing = publish(&client, "orders", numbered_payloads("p", 5_000), &confirmed);
    let draining = async {
        wait_until("messages to be confirmed", async || {
            let count = confirmed.load(Ordering::Relaxed);
            ensure!(count >= 500, "{count} are confirmed");
            Ok(())
        })
        .await?;
        cluster.run_command(&["drain", &id]).await
    };
    let (published, is_drained) = tokio::join!(publishing, draining);
    let (published, ()) = (published?, is_drained?);
    let (ready, body) = get(cluster.nodes[drained].ports.http, "/readyz").await?;
    ensure!(ready == 503 && body.contains("being drained"), "{ready}: {body}");
    wait_until("another node to lead", async || {
        ensure!(cluster.leader().await? != drained, "the drained node is still the leader");
        Ok(())
    })
    .await?;
    let waiting = cluster.nodes[other].id.to_string();
    cluster.expect_refusal(&["drain", &waiting, "--timeout", "3s"], 3, "DRAIN_BUSY").await?;
    cluster.run_command(&["drain", &id]).await?;

    ensure!(
        cluster.nodes[drained].terminate(EXIT_TIMEOUT).await?.success(),
        "a drained node must exit cleanly"
    );
    cluster.nodes[drained].start()?;
    cluster.nodes[drained].wait_ready().await?;
    cluster.run_command(&["drain", &waiting]).await?;
    cluster.run_command(&["undrain", &waiting]).await?;
    cluster.nodes[other].wait_ready().await?;
    cluster.run_command(&["status"]).await?;
    consume(&cluster.client(drained)?, "orders", 5_000).await?.check(&[published])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_cannot_be_drained_or_removed() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.expect_refusal(&["remove", "1"], 1, "QUORUM_AT_RISK").await?;
    cluster.expect_refusal(&["drain", "1", "--timeout", "3s"], 1, "QUORUM_AT_RISK").await?;
    cluster.finish().await
}
