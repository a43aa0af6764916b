//! Tests that a cluster survives the loss of two nodes with five replicas, and the loss of its region with a standby. The
//! commands come from docs/operations/standby.md.

use crate::harness::{Cluster, consume, numbered_payloads, publish, wait_until};
use crate::recovery::{expect_refused_recovery, wait_for_paused_link};
use anyhow::{Context, Result, ensure};
use quorate_client::{Client, Message, PublisherOptions};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The topic and the queue of the [`Traffic`].
const ORDERS: &str = "orders";
/// The index of the standby, which joins a cluster of three nodes.
const STANDBY: usize = 3;
/// The IDs of those three nodes, as the value of `--lost`.
const REGION: &str = "1,2,3";
/// The longest time from the start of the promotion to the first confirm.
const PROMOTION_TIME_MAX: Duration = Duration::from_secs(10);
/// The lag at which the region is lost. It is long enough for the standby to miss many messages.
const LAG_AT_DISASTER: Duration = Duration::from_secs(2);
/// Longer than the session timeout, after which no node relies on an earlier answer of a leader.
const LONG_SILENCE_MS: u64 = 11_000;
/// Time allowed for a node to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of confirms that show that the cluster makes progress.
const PROGRESS_MESSAGES: usize = 100;

/// A publisher that sends the numbers from 0 upwards, and records when each is confirmed.
struct Traffic {
    confirm_times: watch::Receiver<Vec<Instant>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<()>>,
}

impl Traffic {
    fn start(client: Client) -> Self {
        let (recorder, confirm_times) = watch::channel(Vec::new());
        let (stop, mut stopped) = oneshot::channel();

        let task = tokio::spawn(async move {
            let publisher = client.publisher(PublisherOptions::default());
            while stopped.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
                let number = recorder.borrow().len();
                publisher.publish(ORDERS, Message::new(number.to_string())).await?;
                recorder.send_modify(|times| times.push(Instant::now()));
            }
            anyhow::Ok(())
        });
        Self { confirm_times, stop, task }
    }

    async fn wait_for_progress(&self) -> Result<()> {
        let target = self.confirm_times.borrow().len() + PROGRESS_MESSAGES;

        wait_until("more confirms", async || {
            let count = self.confirm_times.borrow().len();
            ensure!(count >= target, "{count} of {target} messages are confirmed");
            Ok(())
        })
        .await
    }

    /// Waits for the last confirm, and returns the number of messages.
    async fn finish(self) -> Result<usize> {
        drop(self.stop);
        self.task.await??;

        Ok(self.confirm_times.borrow().len())
    }

    /// Stops without waiting for the last confirm, and returns the times of the confirms.
    fn abort(self) -> Vec<Instant> {
        self.task.abort();
        self.confirm_times.borrow().clone()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn five_replicas_survive_the_loss_of_two_disks() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic(ORDERS).await?;
    cluster.add_node()?;
    cluster.add_node()?;
    let traffic = Traffic::start(cluster.client(0)?);

    join(&mut cluster, 3).await?;
    join(&mut cluster, 4).await?;
    wait_for_tolerated_failures(&cluster, 1).await?;
    cluster.run_command(&["replicas", "5"]).await?;
    wait_for_tolerated_failures(&cluster, 2).await?;
    traffic.wait_for_progress().await?;

    let leader = cluster.leader().await?;
    let lost = [leader, (leader + 1) % 5];
    for index in lost {
        cluster.nodes[index].kill().await?;
        cluster.nodes[index].wipe()?;
    }
    wait_for_tolerated_failures(&cluster, 0).await?;
    traffic.wait_for_progress().await?;

    for index in lost {
        cluster.nodes[index].start()?;
    }
    wait_for_tolerated_failures(&cluster, 2).await?;

    let confirmed = traffic.finish().await?;
    assert_eq!(consume_numbers(&cluster).await?, confirmed);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn nodes_stay_ready_while_only_a_vhost_with_three_replicas_is_down() -> Result<()> {
    let mut cluster = Cluster::start(5).await?;
    cluster.nodes[0].run_command(&["vhost", "add", "logs"]).await?;
    cluster.run_command(&["replicas", "5", "--vhost", "/"]).await?;
    cluster.wait_ready().await?;

    let status = cluster.status().await?;
    let logs = status.groups.iter().find(|group| group.vhost == "logs").context("logs has no group")?;
    let lost = &logs.current_voters()[..2];
    for node in cluster.nodes.iter_mut().filter(|node| lost.contains(&node.id)) {
        node.kill().await?;
    }

    wait_until("the last answer of the virtual host's leader to expire", async || {
        let status = cluster.status().await?;
        let silence_ms = status.nodes.iter().filter_map(|node| node.since_last_contact_ms).max();
        ensure!(silence_ms > Some(LONG_SILENCE_MS), "the silence has lasted {silence_ms:?} ms");
        Ok(())
    })
    .await?;
    cluster.wait_ready().await?;

    for node in cluster.nodes.iter_mut().filter(|node| lost.contains(&node.id)) {
        node.start()?;
    }
    wait_for_tolerated_failures(&cluster, 1).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn promoted_standby_lacks_only_its_lag_and_moves_back() -> Result<()> {
    let mut cluster = start_with_standby().await?;
    let traffic = Traffic::start(cluster.client(0)?);
    traffic.wait_for_progress().await?;

    ensure!(cluster.client_of(STANDBY)?.describe_queue(ORDERS).await?.name() == ORDERS);
    restore_backup_of_standby(&cluster).await.context("the drill")?;
    expect_refused_recovery(&cluster.nodes[STANDBY], REGION, "needs no recovery").await?;
    traffic.wait_for_progress().await?;

    let complete_until = lose_region(&mut cluster).await?;
    let confirm_times = traffic.abort();
    cluster.nodes[0].start()?;
    promote(&cluster, REGION).await?;

    let required = confirm_times.partition_point(|time| *time < complete_until);
    let kept = consume_numbers(&cluster).await?;
    ensure!(required >= PROGRESS_MESSAGES, "the reported lag covers almost all messages");
    ensure!(kept >= required, "{required} messages are older than the reported lag, but {kept} were kept");
    ensure!(kept < confirm_times.len(), "the frozen standby missed no message");

    resume_link(&cluster).await?;
    grow_and_move_back(&mut cluster).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn region_that_returns_with_empty_disks_does_not_stop_the_promoted_standby() -> Result<()> {
    let mut cluster = start_with_standby().await?;
    let mut old_region: Vec<_> = cluster.nodes.drain(..STANDBY).collect();
    for node in &mut old_region {
        node.kill().await?;
    }
    promote(&cluster, REGION).await?;
    cluster.nodes[0].kill().await?;

    for node in &mut old_region {
        node.wipe()?;
        node.start()?;
    }
    old_region[0].wait_ready().await?;

    // A node asks its peers as soon as it starts.
    join(&mut cluster, 0).await?;
    let traffic = Traffic::start(cluster.client(0)?);
    traffic.wait_for_progress().await?;
    traffic.finish().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn promotion_can_be_repeated_but_not_with_a_second_standby() -> Result<()> {
    let mut cluster = start_with_standby().await?;
    cluster.add_node()?.arguments.push("--standby".to_owned());
    join(&mut cluster, STANDBY + 1).await?;
    let mut second = cluster.nodes.remove(STANDBY + 1);
    second.kill().await?;
    for mut node in cluster.nodes.drain(..STANDBY) {
        node.kill().await?;
    }

    // The second standby could have newer messages.
    expect_refused_recovery(&cluster.nodes[0], REGION, "no data of node 5 has answered").await?;
    promote(&cluster, "1,2,3,5").await?;
    let cluster_id = cluster.status().await?.cluster_id;

    cluster.nodes[0].kill().await?;
    cluster.nodes[0].start()?;
    cluster.run_command(&["recover", "--lost", "1,2,3,5", "--yes"]).await.context("the repetition")?;
    assert_eq!(cluster.status().await?.cluster_id, cluster_id);

    second.start()?;
    expect_refused_recovery(&second, "1,2,3,4", "needs no recovery").await?;
    second.wait_halted("its cluster was recovered without it").await?;
    cluster.finish().await
}

/// Starts three nodes and a standby. The cluster has a link, and acked messages that must not be delivered again.
async fn start_with_standby() -> Result<Cluster> {
    let mut cluster = Cluster::start(3).await?;
    for name in [ORDERS, "outbox", "archive"] {
        cluster.create_subscribed_topic(name).await?;
    }
    let link = ["link", "create", "relay", "--src-queue", "outbox", "--dest-queue", "archive"];
    cluster.nodes[0].run_command(&link).await?;

    cluster.add_node()?.arguments.push("--standby".to_owned());
    join(&mut cluster, STANDBY).await?;
    wait_until("the standby to catch up", async || standby_lag(&cluster).await).await?;

    let client = cluster.client(0)?;
    let acked = publish(&client, ORDERS, numbered_payloads("acked", 300), &Arc::default()).await?;
    consume(&client, ORDERS, acked.len()).await?;
    Ok(cluster)
}

async fn restore_backup_of_standby(cluster: &Cluster) -> Result<()> {
    let file = cluster.directory()?.join("drill.backup").display().to_string();
    cluster.nodes[STANDBY].run_command(&["backup", "--all", "--from-replica", "--file", &file]).await?;

    let copy = Cluster::start(1).await?;
    copy.nodes[0].run_command(&["restore", "--file", &file]).await?;

    ensure!(consume_numbers(&copy).await? > 0, "the copy has no messages");
    wait_for_paused_link(&copy).await?;
    copy.finish().await
}

/// Lets the standby fall behind, and then kills all nodes. Only the standby remains in the cluster. Returns the time up
/// to which the standby has all confirmed messages, according to the status.
async fn lose_region(cluster: &mut Cluster) -> Result<Instant> {
    wait_until("the standby to catch up", async || {
        let lag = standby_lag(cluster).await?;
        ensure!(lag < LAG_AT_DISASTER / 4, "the lag is {lag:?}");
        Ok(())
    })
    .await?;
    cluster.nodes[STANDBY].pause().await?;

    let complete_until = wait_until("the standby to fall behind", async || {
        let asked = Instant::now();
        let lag = standby_lag(cluster).await?;
        ensure!(lag >= LAG_AT_DISASTER, "the lag is {lag:?}");
        Ok(asked - lag)
    })
    .await?;

    for node in &mut cluster.nodes {
        node.kill().await?;
    }
    cluster.nodes.drain(..STANDBY);
    Ok(complete_until)
}

/// Promotes the only remaining node, which runs, and publishes one message to the source of the link.
async fn promote(cluster: &Cluster, lost: &str) -> Result<()> {
    let plan = cluster.nodes[0].plan_recovery(&["--lost", lost]).await?;
    ensure!(plan.contains("promotes the standby on node 4") && plan.contains("links are paused"), "{plan}");

    let started = Instant::now();
    cluster.run_command(&["recover", "--lost", lost, "--yes"]).await?;
    cluster.client(0)?.publisher(PublisherOptions::default()).publish("outbox", Message::new("a")).await?;

    let elapsed = started.elapsed();
    ensure!(elapsed < PROMOTION_TIME_MAX, "the first confirm came after {elapsed:?}");

    let status = cluster.status().await?;
    ensure!(matches!(&status.nodes[..], [node] if !node.standby), "{:?}", status.nodes);
    ensure!(
        status.problems.iter().any(|problem| problem.code == "TOO_FEW_REPLICAS"),
        "{:?}",
        status.problems
    );
    Ok(())
}

async fn resume_link(cluster: &Cluster) -> Result<()> {
    wait_for_paused_link(cluster).await?;
    assert_eq!(cluster.counters("archive").await?.ready, 0);

    cluster.nodes[0].run_command(&["link", "resume", "relay"]).await?;
    wait_until("the link to move its message", async || {
        let counters = cluster.counters("archive").await?;
        ensure!(counters.ready == 1, "{counters:?}");
        Ok(())
    })
    .await
}

/// Adds two nodes to the promoted node, and then replaces these three with three others.
async fn grow_and_move_back(cluster: &mut Cluster) -> Result<()> {
    for _ in 0..5 {
        cluster.add_node()?;
    }
    let traffic = Traffic::start(cluster.client(0)?);

    for index in 1..3 {
        join(cluster, index).await?;
    }
    wait_for_tolerated_failures(cluster, 1).await?;
    traffic.wait_for_progress().await?;

    for index in 3..6 {
        join(cluster, index).await?;
    }
    for _ in 0..3 {
        let id = cluster.nodes[0].id.to_string();
        wait_until("the node to be removed", async || cluster.run_command(&["remove", &id]).await).await?;
        cluster.nodes.remove(0).wait(EXIT_TIMEOUT).await?;
        traffic.wait_for_progress().await?;
    }

    let confirmed = traffic.finish().await?;
    assert_eq!(consume_numbers(cluster).await?, confirmed);
    Ok(())
}

/// Starts a node, and waits until it belongs to the cluster.
async fn join(cluster: &mut Cluster, index: usize) -> Result<()> {
    cluster.nodes[index].start()?;
    cluster.run_command(&["join", &cluster.nodes[index].id.to_string()]).await
}

async fn standby_lag(cluster: &Cluster) -> Result<Duration> {
    let status = cluster.status().await?;
    let standby = status.nodes.iter().find(|node| node.standby).context("the status has no standby")?;

    Ok(Duration::from_millis(standby.standby_lag_ms.context("the lag is unknown")?))
}

async fn wait_for_tolerated_failures(cluster: &Cluster, count: u32) -> Result<()> {
    wait_until(&format!("the cluster to tolerate {count} failures"), async || {
        let status = cluster.status().await?;
        ensure!(status.failures_tolerated == count, "it tolerates {}", status.failures_tolerated);
        Ok(())
    })
    .await
}

/// Empties the queue of the [`Traffic`], which must hold the numbers from 0 upwards without a gap. Returns their count.
async fn consume_numbers(cluster: &Cluster) -> Result<usize> {
    // The counters of a follower can lag.
    let leader = if cluster.nodes.len() == 1 { 0 } else { cluster.leader().await? };
    let client = cluster.client(leader)?;
    let counters = client.describe_queue(ORDERS).await?.stats().counters;
    let count = usize::try_from(counters.context("the queue has no counters")?.ready)?;

    let consumed = consume(&client, ORDERS, count).await?;
    for (number, payload) in consumed.payloads.iter().enumerate() {
        ensure!(*payload == number.to_string(), "expected message {number}, got {payload}");
    }
    Ok(count)
}
