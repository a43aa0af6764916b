//! The memory benchmark: measures how much a node grows for each waiting message, for several kinds of backlog. For
//! Quorate it also measures a restart and a backup with that backlog.

use crate::brokers::{Broker, Cluster, Paths, READY_TIMEOUT};
use crate::measure::command_line;
use crate::targets::JetStream;
use anyhow::{Context, Error, Result, ensure};
use bytes::Bytes;
use clap::ValueEnum;
use quorate_bench::{Load, StopCondition, Target, run};
use quorate_client::{Client, ClientOptions, Message, PublisherOptions, Settings};
use quorate_processes::{Command, LocalCluster, Process};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TOPIC: &str = "waiting";
const MESSAGE_BYTES: usize = 256;
/// Maximum number of unconfirmed messages.
const WINDOW: usize = 4_096;
/// Number of queues among which [`Kind::Alternating`] divides its messages.
const QUEUES: u64 = 100;
/// The wait before memory is read. A Quorate node returns freed memory to the system every 30 s.
const SETTLE_TIME: Duration = Duration::from_secs(33);
/// How often memory is read during a backup.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The parameters of the memory benchmark.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Plan {
    /// Number of waiting messages at the end. Memory is first read with a fifth of them.
    #[arg(long, default_value_t = 10_000_000)]
    messages: u64,
    /// Kinds of backlog. Other brokers than Quorate are measured only with `plain`.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Kind::value_variants().to_vec())]
    pub(crate) kinds: Vec<Kind>,
}

/// A kind of backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// One queue.
    Plain,
    /// 100 queues with a routing key filter each, which receive the messages in turn. Also measures a restart.
    Alternating,
    /// Each message is scheduled at a random time within 30 days.
    Scheduled,
    /// A key-ordered queue in which each message has another key. Also measures a backup.
    KeyOrdered,
}

/// The result of one kind of backlog in one broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemoryResult {
    pub(crate) command: String,
    pub(crate) broker: Broker,
    pub(crate) kind: Kind,
    pub(crate) messages: u64,
    /// The median resident memory of the nodes, with a fifth of the messages and with all of them.
    pub(crate) first_bytes: f64,
    pub(crate) last_bytes: f64,
    /// How much longer a node takes to become ready than without messages.
    pub(crate) restart_seconds: Option<f64>,
    /// The most that a backup adds to the resident memory of a node.
    pub(crate) backup_percent: Option<f64>,
}

impl MemoryResult {
    pub(crate) fn bytes_per_message(&self) -> f64 {
        (self.last_bytes - self.first_bytes) / (self.messages - self.messages / 5) as f64
    }
}

impl Kind {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Plain => "plain queue",
            Self::Alternating => "publishes that alternate between 100 queues",
            Self::Scheduled => "scheduled at random within 30 days",
            Self::KeyOrdered => "key-ordered, distinct keys",
        }
    }

    async fn create_queues(self, client: &Client) -> Result<()> {
        let config = Settings::new().key_ordered(self == Self::KeyOrdered);
        client.create_topic(TOPIC, Settings::new()).await?;

        for queue in 0..if self == Self::Alternating { QUEUES } else { 1 } {
            let name = format!("queue-{queue}");
            let filter = if self == Self::Alternating { &name } else { "#" };
            client.create_queue(&name, config.clone(), &[(TOPIC, filter)]).await?;
        }
        Ok(())
    }

    fn message(self, number: u64) -> Message {
        const DAY_MS: u64 = 86_400_000;
        let message = Message::new(Bytes::from_static(&[b'x'; MESSAGE_BYTES]));
        let scattered =
            number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29).wrapping_mul(0xbf58_476d_1ce4_e5b9);

        match self {
            Self::Plain => message,
            Self::Alternating => message.routing_key(format!("queue-{}", number % QUEUES)),
            Self::Scheduled => {
                message.delay(Duration::from_millis(DAY_MS + (scattered >> 8) % (29 * DAY_MS)))
            }
            Self::KeyOrdered => message.key(number.to_string()),
        }
    }
}

/// Starts a cluster, runs the benchmark and stops the cluster. Returns `None` if the broker is not installed, or is not
/// measured with this kind of backlog.
pub(crate) async fn measure(
    broker: Broker,
    kind: Kind,
    plan: &Plan,
    paths: &Paths,
) -> Result<Option<MemoryResult>> {
    let is_peer = matches!(broker, Broker::Jetstream | Broker::RabbitmqQuorum);
    if broker != Broker::Quorate && !(is_peer && kind == Kind::Plain) {
        return Ok(None);
    }
    let Some(mut cluster) = Cluster::start(broker, paths, "memory").await? else { return Ok(None) };

    let mut result = MemoryResult {
        command: command_line(),
        broker,
        kind,
        messages: plan.messages,
        first_bytes: 0.0,
        last_bytes: 0.0,
        restart_seconds: None,
        backup_percent: None,
    };
    let outcome = match broker {
        Broker::Jetstream => {
            let target = JetStream::new(cluster.addresses.clone()).publishing_to_leader();
            measure_peer(&target, &cluster, &mut result).await
        }
        Broker::RabbitmqQuorum => measure_peer(&cluster.amqp_target().await?, &cluster, &mut result).await,
        _ => measure_quorate(&mut cluster, &mut result).await,
    };

    cluster.stop().await?;
    outcome.with_context(|| format!("memory benchmark, {}", kind.title()))?;
    Ok(Some(result))
}

async fn measure_peer(target: &impl Target, cluster: &Cluster, result: &mut MemoryResult) -> Result<()> {
    let load = |messages| Load {
        topic: TOPIC.to_owned(),
        until: StopCondition::Messages(messages),
        message_bytes: MESSAGE_BYTES,
        queues: 1,
        ..Load::default()
    };
    let first_messages = result.messages / 5;
    target.prepare(&load(0).layout()).await.map_err(Error::msg)?;

    run(target, &load(first_messages), |_| {}).await?;
    result.first_bytes = settled_memory(cluster).await?;

    run(target, &load(result.messages - first_messages), |_| {}).await?;
    result.last_bytes = settled_memory(cluster).await?;
    Ok(())
}

async fn measure_quorate(cluster: &mut Cluster, result: &mut MemoryResult) -> Result<()> {
    let MemoryResult { kind, messages, .. } = *result;
    let client = Client::connect(&cluster.addresses, ClientOptions::default()).await?;
    kind.create_queues(&client).await?;
    let empty_restart = restart_follower(cluster).await?;

    publish(&client, kind, 0..messages / 5).await?;
    result.first_bytes = settled_memory(cluster).await?;

    publish(&client, kind, messages / 5..messages).await?;
    result.last_bytes = settled_memory(cluster).await?;

    match kind {
        Kind::Alternating => result.restart_seconds = Some(restart_follower(cluster).await? - empty_restart),
        Kind::KeyOrdered => result.backup_percent = Some(back_up(cluster).await?),
        Kind::Plain | Kind::Scheduled => {}
    }
    Ok(())
}

async fn publish(client: &Client, kind: Kind, numbers: Range<u64>) -> Result<()> {
    let publisher = client.publisher(PublisherOptions::default());
    let mut unconfirmed = VecDeque::with_capacity(WINDOW);

    for number in numbers {
        if unconfirmed.len() == WINDOW
            && let Some(oldest) = unconfirmed.pop_front()
        {
            let _: quorate_client::Receipt = oldest.await?;
        }
        unconfirmed.push_back(publisher.send(TOPIC, kind.message(number)).await?);
    }

    futures::future::try_join_all(unconfirmed).await?;
    Ok(())
}

/// The resident memory of each node. Helper processes are left out.
fn node_memory(cluster: &Cluster) -> Result<Vec<f64>> {
    Ok(cluster.usages()?.iter().take(cluster.addresses.len()).map(|usage| usage.memory_bytes).collect())
}

async fn settled_memory(cluster: &Cluster) -> Result<f64> {
    sleep(SETTLE_TIME).await;

    let mut memory = node_memory(cluster)?;
    memory.sort_by(f64::total_cmp);
    Ok(memory[memory.len() / 2])
}

fn quorate(cluster: &mut Cluster) -> Result<&mut LocalCluster> {
    cluster.quorate.as_mut().context("the cluster is not Quorate")
}

/// Kills a follower, starts it again, and returns the seconds until it is ready.
async fn restart_follower(cluster: &mut Cluster) -> Result<f64> {
    let follower = (cluster.leader("", "").await? + 1) % cluster.addresses.len();
    cluster.node(follower)?.kill().await?;

    let started_at = Instant::now();
    quorate(cluster)?.start(follower)?;
    quorate(cluster)?.wait_ready(READY_TIMEOUT, |_, _| {}).await?;
    Ok(started_at.elapsed().as_secs_f64())
}

/// Runs `quorate backup`, and returns the largest growth of a node's memory during the backup, in percent.
async fn back_up(cluster: &mut Cluster) -> Result<f64> {
    let file = cluster.dir.path().join("backup");
    let arguments = vec![
        "backup".to_owned(),
        format!("--file={}", file.display()),
        format!("--nodes={}", cluster.addresses.join(",")),
    ];
    let program = cluster.node(0)?.command().program.clone();
    let log = file.with_extension("log");
    let mut backup = Process::new(Command {
        name: "quorate backup".to_owned(),
        program,
        arguments,
        environment: Vec::new(),
        log: log.clone(),
    });

    let before = node_memory(cluster)?;
    let mut growth: f64 = 0.0;
    backup.start()?;

    loop {
        if let Some(exit) = backup.wait(SAMPLE_INTERVAL).await {
            ensure!(exit.success(), "the backup failed: {}", std::fs::read_to_string(log)?);
            return Ok(100.0 * growth);
        }
        for (now, before) in node_memory(cluster)?.iter().zip(&before) {
            growth = growth.max(now / before - 1.0);
        }
    }
}
