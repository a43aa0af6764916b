//! The failover benchmark: kills or pauses the leader under a steady load and measures the time until confirms resume.
//! It also counts messages that are lost, stored twice, redelivered after their ack, or reordered.
//!
//! The time ends at the first confirm of a message that was first sent after the fault. A message that JetStream or RabbitMQ
//! does not confirm within one second is retried on the next node. JetStream detects such retries by their ID, and RabbitMQ's
//! queues cannot.

mod consume;
mod publish;

use crate::brokers::{Broker, Cluster, Paths};
use crate::measure::command_line;
use crate::results::Spread;
use crate::targets::{Amqp, JetStream, QueueType};
use anyhow::{Context, Error, Result};
use consume::{consume_peer, consume_quorate};
use publish::{NewestConfirm, PEER_CONFIRM_TIMEOUT, RetryingPublisher};
use quorate_bench::{Layout, Quorate, Target};
use quorate_client::{Client, ClientOptions};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const TOPIC: &str = "failover";
/// The only queue, under the name that [`Layout`] gives it.
const QUEUE: &str = "failover.1";
/// The timeout for connecting a client, for sending a message, and for confirms to resume after a fault.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The wait between recovery and the next fault, so that each fault hits a stable cluster. Consumers also use it as
/// their poll timeout.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// The minimum time for which a leader is paused. Chosen to be longer than an election.
const PAUSE_DURATION: Duration = Duration::from_secs(5);

/// The parameters of the failover benchmark.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Plan {
    /// Number of times that the leader is killed.
    #[arg(long, default_value_t = 20)]
    kills: u32,
    /// Number of leader pauses, each lasting at least five seconds.
    #[arg(long, default_value_t = 5)]
    pauses: u32,
    /// Messages published per second.
    #[arg(long, default_value_t = 1_000)]
    rate: u32,
}

/// The result of the failover benchmark for one broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FailoverResult {
    pub(crate) command: String,
    pub(crate) broker: Broker,
    pub(crate) per_second: u32,
    /// For each kill, the time until confirms resumed. `paused_ms` has the same for each pause.
    pub(crate) killed_ms: Vec<f64>,
    pub(crate) paused_ms: Vec<f64>,
    pub(crate) confirmed: u64,
    pub(crate) lost: u64,
    /// Repeated deliveries that were not marked as redeliveries, which means that the message was stored twice.
    pub(crate) duplicates: u64,
    /// Deliveries after a committed ack. `None` if the benchmark cannot observe when the broker commits an ack.
    pub(crate) after_ack: Option<u64>,
    /// Repeated deliveries that were marked as redeliveries.
    pub(crate) redelivered: u64,
    /// Messages whose first delivery came after that of a newer message.
    pub(crate) reorders: u64,
}

impl FailoverResult {
    /// Formats the result as one line for the terminal.
    pub(crate) fn summary_line(&self) -> String {
        let mut line = self.broker.title().to_owned();
        for (fault, durations) in [("killed", &self.killed_ms), ("paused", &self.paused_ms)] {
            if let Some(Spread { median, min, max }) = Spread::of(durations.clone()) {
                let times = durations.len();
                line += &format!(
                    ", leader {fault} {times} times: confirms resume after {median:.0} ms ({min:.0}–{max:.0})"
                );
            }
        }
        let after_ack = self.after_ack.map_or_else(|| "unknown".to_owned(), |count| count.to_string());
        line + &format!(
            "; confirmed {}, lost {}, stored twice {}, delivered after a committed ack {after_ack}, \
                 redelivered {}, out of order {}",
            self.confirmed, self.lost, self.duplicates, self.redelivered, self.reorders
        )
    }

    /// Whether Quorate's guarantees held: no message was lost, stored twice or delivered after a committed ack.
    pub(crate) fn guarantees_hold(&self) -> bool {
        self.lost == 0 && self.duplicates == 0 && self.after_ack.unwrap_or(0) == 0
    }
}

/// Starts a cluster, runs the benchmark and stops the cluster. Returns `None` if the broker is not installed or does
/// not support the benchmark.
pub(crate) async fn measure(broker: Broker, plan: Plan, paths: &Paths) -> Result<Option<FailoverResult>> {
    if broker.is_floor() || broker == Broker::RabbitmqStream {
        let why = "the broker has no elections or does not store consumer positions";
        eprintln!("SKIPPED: {}, failover: {why}", broker.title());
        return Ok(None);
    }
    if broker.is_amqp10() {
        eprintln!("SKIPPED: {}, failover: it is measured only over AMQP 0-9-1", broker.title());
        return Ok(None);
    }
    let Some(mut cluster) = Cluster::start(broker, paths, "failover").await? else { return Ok(None) };
    let addresses = cluster.addresses.clone();
    let outcome = match broker {
        Broker::Quorate | Broker::QuorateBaseline => {
            let client = Client::connect(&addresses, ClientOptions::default()).await?;
            run_failover(&mut cluster, plan, Quorate::new(vec![client.clone()]), Some(client)).await
        }
        Broker::JetstreamAlways | Broker::Jetstream => {
            run_failover(&mut cluster, plan, JetStream::new(addresses).with_message_ids(), None).await
        }
        _ => {
            let target = Amqp::new(cluster.amqp_addresses(), QueueType::Quorum);
            run_failover(&mut cluster, plan, target, None).await
        }
    };
    cluster.stop().await?;
    outcome.with_context(|| format!("failover of {}", broker.title())).map(Some)
}

/// Kills the leader `plan.kills` times and then pauses it `plan.pauses` times, under load. `quorate_client` is `None`
/// for a third-party broker and for AMQP.
async fn run_failover(
    cluster: &mut Cluster,
    plan: Plan,
    target: impl Target + 'static,
    quorate_client: Option<Client>,
) -> Result<FailoverResult> {
    let target = Arc::new(target);
    target.prepare(&Layout { topics: vec![TOPIC.to_owned()], queues: 1 }).await.map_err(Error::msg)?;
    // Tells the consumer the number of messages when publishing has finished.
    let (published_total, expected) = watch::channel(None);
    let (consumer_task, confirm_timeout) = match quorate_client {
        // Quorate's client finds the new leader and retries on its own, so it gets the long timeout.
        Some(client) => (tokio::spawn(consume_quorate(client, expected)), STEP_TIMEOUT),
        None => (tokio::spawn(consume_peer(Arc::clone(&target), expected)), PEER_CONFIRM_TIMEOUT),
    };
    let (newest_confirm, newest) =
        watch::channel(NewestConfirm { first_sent_at: Instant::now(), confirmed_at: Instant::now() });
    let (stop, stopped) = watch::channel(false);
    let (publish_node, target_node) = watch::channel(0);
    let publisher = RetryingPublisher { target, confirm_timeout, newest_confirm };
    let publisher_task = tokio::spawn(publisher.run(plan.rate, stopped, target_node));
    let mut downtimes_ms = [Vec::new(), Vec::new()];
    for fault in 0..plan.kills + plan.pauses {
        let is_pause = fault >= plan.kills;
        let downtime = inject_fault(cluster, &publish_node, newest.clone(), is_pause).await?;
        let (title, kind) = (cluster.broker.title(), if is_pause { "pause" } else { "kill" });
        eprintln!("{title}, {kind} {}: confirms resume after {downtime:.0} ms", fault + 1);
        downtimes_ms[usize::from(is_pause)].push(downtime);
    }
    cluster.wait_recovered(TOPIC, QUEUE).await?;
    stop.send_replace(true);
    let confirmed = publisher_task.await??;
    published_total.send_replace(Some(confirmed));
    let tracker = consumer_task.await??;
    let [killed_ms, paused_ms] = downtimes_ms;
    Ok(FailoverResult {
        command: command_line(),
        broker: cluster.broker,
        per_second: plan.rate,
        killed_ms,
        paused_ms,
        confirmed,
        lost: tracker.missing(confirmed),
        duplicates: tracker.duplicates,
        after_ack: tracker.after_ack,
        redelivered: tracker.redelivered,
        reorders: tracker.reorders,
    })
}

/// Kills or pauses the leader, then restores it. Returns the milliseconds from the fault to the first confirm of a
/// message that was first sent after the fault.
async fn inject_fault(
    cluster: &mut Cluster,
    publish_node: &watch::Sender<usize>,
    mut newest: watch::Receiver<NewestConfirm>,
    is_pause: bool,
) -> Result<f64> {
    let leader = cluster.wait_recovered(TOPIC, QUEUE).await?;
    // Connect the publisher to the leader, as Quorate's client does, so that the fault affects all brokers equally.
    if cluster.broker != Broker::Quorate {
        publish_node.send_replace(leader);
    }
    sleep(QUIET_PERIOD).await;
    let fault_time = Instant::now();
    if is_pause {
        cluster.node(leader)?.pause()?;
    } else {
        cluster.node(leader)?.kill().await?;
    }
    let downtime = timeout(STEP_TIMEOUT, newest.wait_for(|newest| newest.first_sent_at > fault_time)).await;
    let downtime =
        downtime.context("confirms did not resume")??.confirmed_at.saturating_duration_since(fault_time);
    if is_pause {
        sleep(PAUSE_DURATION.saturating_sub(downtime)).await;
        cluster.node(leader)?.resume()?;
    } else {
        cluster.restart_node(leader)?;
    }
    Ok(downtime.as_secs_f64() * 1_000.0)
}
