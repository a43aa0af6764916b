//! `compare links`: measures a shovel between the quorum queues of two clusters, and the cost of idle links.

use crate::brokers::{Broker, Cluster, Paths};
use crate::report::cell;
use crate::results::Spread;
use crate::targets::{CHANNEL, Connection};
use anyhow::{Context, Error, Result, ensure};
use quorate_amqp::codec::method::QueueDeclare;
use quorate_bench::{Load, StopCondition, Target, run};
use quorate_client::v1::{LinkKey, LinkState};
use quorate_client::{Client, ClientOptions};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often the destination is counted. A shovel of Quorate needs about a second for the default backlog.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A measurement fails if no message arrives, or a link does not start, for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The goals: Quorate's rate as a multiple of RabbitMQ's, and the share of a core that the idle links may use.
const RATIO_MIN: f64 = 5.0;
const IDLE_CORES_MAX: f64 = 0.02;

/// The parameters of the measurements.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Plan {
    /// Number of messages that wait in the source when the shovel starts.
    #[arg(long, default_value_t = 300_000)]
    messages: u32,
    /// Number of idle links.
    #[arg(long, default_value_t = 1_000)]
    idle_links: u32,
    /// How long to measure the CPU time without the idle links, and with them, in seconds.
    #[arg(long, default_value_t = 30)]
    idle_seconds: u64,
}

/// Measures Quorate and RabbitMQ, if `brokers` lists them, and prints the results. Fails if Quorate misses a goal.
pub(crate) async fn compare(rounds: u32, brokers: &[Broker], plan: Plan, paths: &Paths) -> Result<()> {
    let mut quorate = Vec::new();
    let mut rabbitmq = Vec::new();
    for _ in 0..rounds {
        for (broker, rates) in [(Broker::Quorate, &mut quorate), (Broker::RabbitmqQuorum, &mut rabbitmq)] {
            if brokers.contains(&broker) {
                rates.extend(measure_shovel(broker, plan, paths).await?);
            }
        }
    }

    let quorate = Spread::of(quorate);
    let rabbitmq = Spread::of(rabbitmq);
    println!("| shovel between two clusters | messages per second |\n|---|---:|");
    println!("| Quorate | {} |\n| RabbitMQ | {} |\n", cell(quorate, 0), cell(rabbitmq, 0));

    let cores = measure_idle_links(plan, paths).await?;
    println!(
        "{} idle local links cost {:.2} % of a core in all nodes together",
        plan.idle_links,
        100.0 * cores
    );

    if let Some((quorate, rabbitmq)) = quorate.zip(rabbitmq) {
        let ratio = quorate.median / rabbitmq.median;
        println!("Quorate moves {ratio:.1} times as many messages as RabbitMQ");
        ensure!(ratio >= RATIO_MIN, "the goal is {RATIO_MIN} times as many messages");
    }
    ensure!(cores <= IDLE_CORES_MAX, "the goal for idle links is {} % of a core", 100.0 * IDLE_CORES_MAX);
    Ok(())
}

/// Returns the messages per second, or `None` if the broker is not installed.
async fn measure_shovel(broker: Broker, plan: Plan, paths: &Paths) -> Result<Option<f64>> {
    // The source starts last, because a later cluster would take the port that its `rabbitmqctl` needs.
    let Some(destination) = Cluster::start_with_links(broker, paths).await? else { return Ok(None) };
    let source = Cluster::start_with_links(broker, paths).await?.context("the second cluster is missing")?;

    let load = Load { until: StopCondition::Messages(plan.messages.into()), ..Load::default() };
    let from = source.amqp_target().await?;
    let to = destination.amqp_target().await?;
    for target in [&from, &to] {
        target.prepare(&load.layout()).await.map_err(Error::msg)?;
    }
    run(&from, &load, |_| {}).await?;

    // A topic without queues has one queue with its own name.
    let queue = &load.topic;
    let address = destination.amqp_addresses_from_leader().await?.swap_remove(0);
    let definition = json!({
        "src-uri": "amqp://", "src-queue": queue, "src-predeclared": true,
        "dest-uri": format!("amqp://guest:guest@{address}"), "dest-queue": queue, "dest-predeclared": true,
        "ack-mode": "on-confirm",
    });

    let mut connection = to.connect(0).await?;
    let definition = definition.to_string();
    let (_, rate) = tokio::try_join!(
        create_shovel(&source, &definition),
        arrival_rate(&mut connection, queue, plan.messages)
    )?;

    source.stop().await?;
    destination.stop().await?;
    Ok(Some(rate))
}

async fn create_shovel(cluster: &Cluster, definition: &str) -> Result<()> {
    if let Some(rabbitmq) = &cluster.rabbitmq {
        return rabbitmq.run_rabbitmqctl(&["set_parameter", "shovel", "bench", definition]).await.map(drop);
    }

    let client = Client::connect(&cluster.addresses, ClientOptions::default()).await?;
    client.put_link(&LinkKey::shovel("bench"), definition, None).await?;
    Ok(())
}

/// Measures from the last moment at which the queue is empty, so that the time to start a shovel does not count.
async fn arrival_rate(connection: &mut Connection, queue: &str, messages: u32) -> Result<f64> {
    let mut started_at = Instant::now();
    let mut changed_at = started_at;
    let mut arrived = 0;

    while arrived < messages {
        sleep(POLL_INTERVAL).await;
        let declare = QueueDeclare { queue: queue.as_bytes(), passive: true, ..Default::default() };
        let count = connection.declare_queue(CHANNEL, declare).await?.message_count;

        if count == 0 {
            started_at = Instant::now();
        }
        if count > arrived {
            changed_at = Instant::now();
        }
        arrived = count;
        ensure!(changed_at.elapsed() < STALL_TIMEOUT, "only {arrived} of {messages} messages have arrived");
    }

    Ok(f64::from(arrived) / started_at.elapsed().as_secs_f64())
}

/// Returns the CPU time that the links add to all nodes, in cores.
async fn measure_idle_links(plan: Plan, paths: &Paths) -> Result<f64> {
    let mut cluster =
        Cluster::start_with_links(Broker::Quorate, paths).await?.context("Quorate is missing")?;
    let client = Client::connect(&cluster.addresses, ClientOptions::default()).await?;
    let names: Vec<String> = (0..plan.idle_links).map(|number| format!("idle-{number}")).collect();

    for queue in names.iter().map(String::as_str).chain(["sink"]) {
        client.create_queue(queue, Default::default(), &[]).await?;
    }
    let without_links = idle_cores(&cluster, plan).await?;

    for name in &names {
        let definition =
            json!({ "src-uri": "amqp://", "src-queue": name, "dest-uri": "amqp://", "dest-queue": "sink" });
        client.put_link(&LinkKey::shovel(name), &definition.to_string(), None).await?;
    }
    let all_run = async |_: &Cluster| {
        let links = client.links().await?.links;
        let running = links.iter().filter(|link| link.state() == LinkState::Running).count();
        ensure!(running == names.len(), "{running} of {} links run", names.len());
        Ok(())
    };
    cluster.wait_until(STALL_TIMEOUT, "timed out", all_run).await?;
    let with_links = idle_cores(&cluster, plan).await?;

    cluster.stop().await?;
    Ok(with_links - without_links)
}

/// Waits for the end of checkpoints and other background work, and then measures the CPU time of all nodes.
async fn idle_cores(cluster: &Cluster, plan: Plan) -> Result<f64> {
    let duration = Duration::from_secs(plan.idle_seconds);
    sleep(duration / 2).await;

    let before = cpu_seconds(cluster)?;
    sleep(duration).await;
    Ok((cpu_seconds(cluster)? - before) / duration.as_secs_f64())
}

fn cpu_seconds(cluster: &Cluster) -> Result<f64> {
    Ok(cluster.usages()?.iter().map(|usage| usage.cpu_seconds).sum())
}
