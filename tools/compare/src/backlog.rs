//! The backlog benchmark: publishes without a consumer, then attaches one consumer that drains the backlog. Measures
//! both rates, peak memory, disk usage, and how soon the disk space is reclaimed.
//!
//! The files may still be in the page cache when they are drained. Disk usage is the total of all nodes. Quorate keeps about
//! 200 MB of files per node for reuse. As configured here, the streams of JetStream and RabbitMQ retain consumed messages.

use crate::brokers::{Broker, Cluster, Paths};
use crate::disk;
use crate::measure::command_line;
use crate::targets::{Amqp10, Floor, JetStream};
use anyhow::{Context, Error, Result};
use quorate_bench::{Load, Quorate, Report, StageStats, StopCondition, Target, run};
use quorate_client::{Client, ClientOptions};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often memory and disk usage are sampled. Rare enough not to affect the measurement.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait for the disk space to be reclaimed: twice the goal of one minute.
pub(crate) const RECLAIM_TIMEOUT: Duration = Duration::from_secs(120);

/// Disk space counts as reclaimed when at most a tenth of the growth remains. Some always remains, because a log ends
/// in a partly filled segment.
const RECLAIMED_DIVISOR: u64 = 10;

/// Maximum number of unacked deliveries. Enough for one consumer to keep up with a window of 4,096.
const CREDIT: u32 = 10_000;

/// The parameters of the backlog benchmark.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Plan {
    /// Total payload to publish, such as 5GB or 300MB.
    #[arg(long, value_parser = parse_bytes, default_value = "5GB")]
    bytes: u64,
    /// Number of messages to publish, instead of --bytes.
    #[arg(long, conflicts_with = "bytes")]
    messages: Option<u64>,
    /// Payload size in bytes.
    #[arg(long, default_value_t = 256)]
    message_bytes: usize,
    /// Maximum number of unconfirmed messages.
    #[arg(long, default_value_t = 4_096)]
    window: u32,
}

/// The result of one backlog benchmark of one broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BacklogResult {
    pub(crate) command: String,
    pub(crate) broker: Broker,
    pub(crate) messages: u64,
    pub(crate) message_bytes: usize,
    /// The results of publishing.
    pub(crate) ingest: StageStats,
    /// The results of consuming the backlog. `None` for the floor.
    pub(crate) drain: Option<StageStats>,
    /// The peak resident memory of any single node.
    pub(crate) memory_bytes_max: f64,
    pub(crate) disk: DiskUsage,
}

/// The disk usage of all nodes together in bytes: before publishing, at its peak (`most`), and after draining.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct DiskUsage {
    pub(crate) before: u64,
    pub(crate) most: u64,
    pub(crate) drained: u64,
    /// The usage when the space was reclaimed or the wait timed out. There is no wait for a broker that does not
    /// reclaim space.
    pub(crate) after: u64,
    /// The time from the last delivery until the space was reclaimed. `None` if it was not reclaimed.
    pub(crate) back_seconds: Option<f64>,
}

impl BacklogResult {
    /// Returns the message count and the payload size. Only backlogs of the same size are comparable.
    pub(crate) fn size(&self) -> (u64, usize) {
        (self.messages, self.message_bytes)
    }

    /// Formats the result as one line for the terminal.
    pub(crate) fn summary_line(&self) -> String {
        let DiskUsage { before, most, drained, after, back_seconds } = self.disk;
        let megabytes = |bytes: u64| bytes / 1_000_000;
        let rates = |stage: &StageStats| {
            format!("{:.0}/s, {:.1} MB/s", stage.messages_per_second, stage.megabytes_per_second)
        };
        let (title, ingest) = (self.broker.title(), rates(&self.ingest));
        let mut line = format!("{title}, backlog of {} messages: in {ingest}", self.messages);
        if let Some(drain) = &self.drain {
            line += &format!("; out {}", rates(drain));
        }
        let reclaimed =
            back_seconds.map_or_else(|| "not reclaimed".to_owned(), |s| format!("reclaimed after {s:.1} s"));
        line + &format!(
            "; peak node memory {:.0} MB; disk before {} MB, peak {} MB, drained {} MB, final {} MB, {reclaimed}",
            self.memory_bytes_max / 1e6,
            megabytes(before),
            megabytes(most),
            megabytes(drained),
            megabytes(after)
        )
    }
}

/// Starts a cluster, runs the benchmark and stops the cluster. Returns `None` if the broker is not installed.
pub(crate) async fn measure(broker: Broker, plan: Plan, paths: &Paths) -> Result<Option<BacklogResult>> {
    let Some(cluster) = Cluster::start(broker, paths, "backlog").await? else { return Ok(None) };
    let addresses = cluster.addresses.clone();
    let result = match broker {
        Broker::Quorate | Broker::QuorateBaseline => {
            let client = Client::connect(&addresses, ClientOptions::default()).await?;
            run_backlog(&Quorate::new(vec![client]), plan, &cluster).await
        }
        Broker::Floor | Broker::FloorKeeping => run_backlog(&Floor::new(addresses), plan, &cluster).await,
        Broker::JetstreamAlways | Broker::Jetstream => {
            run_backlog(&JetStream::new(addresses).publishing_to_leader(), plan, &cluster).await
        }
        Broker::QuorateFollower | Broker::Lavinmq | Broker::RabbitmqClassic | Broker::Mosquitto => {
            anyhow::bail!("this benchmark has no client for that broker")
        }
        Broker::QuorateAmqp10 | Broker::RabbitmqAmqp10 => {
            run_backlog(&Amqp10(cluster.amqp_target().await?), plan, &cluster).await
        }
        Broker::QuorateAmqp | Broker::RabbitmqQuorum | Broker::RabbitmqStream => {
            run_backlog(&cluster.amqp_target().await?, plan, &cluster).await
        }
    };
    cluster.stop().await?;
    result.with_context(|| format!("backlog benchmark of {}", broker.title())).map(Some)
}

async fn run_backlog(target: &impl Target, plan: Plan, cluster: &Cluster) -> Result<BacklogResult> {
    let messages = plan.messages.unwrap_or(plan.bytes / plan.message_bytes.max(1) as u64);
    let consumers = u32::from(!cluster.broker.is_floor());
    let load = Load {
        topic: "backlog".to_owned(),
        until: StopCondition::Messages(messages),
        message_bytes: plan.message_bytes,
        window: plan.window,
        queues: consumers,
        consumers,
        credit: CREDIT,
        consume_after_publishing: true,
        ..Load::default()
    };
    let dir = cluster.dir.path();
    let before = disk::used_bytes(dir);
    let (mut sampled_at, mut memory_bytes_max, mut most) = (Instant::now(), 0.0, before);
    let sample_peak_usage = |_| {
        if sampled_at.elapsed() >= SAMPLE_INTERVAL {
            sampled_at = Instant::now();
            // If the usage cannot be read, skip this memory sample.
            let usages = cluster.usages().unwrap_or_default();
            memory_bytes_max = usages.iter().map(|usage| usage.memory_bytes).fold(memory_bytes_max, f64::max);
            most = most.max(disk::used_bytes(dir));
        }
    };
    target.prepare(&load.layout()).await.map_err(Error::msg)?;
    let Report { publish, deliver, .. } = run(target, &load, sample_peak_usage).await?;
    let mut disk = DiskUsage { before, most, drained: disk::used_bytes(dir), ..DiskUsage::default() };
    if reclaims_disk_space(cluster.broker) {
        disk.back_seconds =
            wait_for_reclaim(dir, before + most.saturating_sub(before) / RECLAIMED_DIVISOR).await;
    }
    disk.after = disk::used_bytes(dir);
    Ok(BacklogResult {
        command: command_line(),
        broker: cluster.broker,
        messages,
        message_bytes: plan.message_bytes,
        ingest: publish,
        drain: deliver,
        memory_bytes_max,
        disk,
    })
}

/// Whether the broker frees the disk space of consumed messages. Streams of JetStream and RabbitMQ retain all messages,
/// and the floor has no consumers.
pub(crate) fn reclaims_disk_space(broker: Broker) -> bool {
    matches!(broker, Broker::Quorate | Broker::QuorateBaseline | Broker::QuorateAmqp | Broker::RabbitmqQuorum)
        || broker.is_amqp10()
}

/// Waits until disk usage has fallen to the threshold and returns the elapsed seconds, or `None` on timeout.
async fn wait_for_reclaim(dir: &Path, threshold: u64) -> Option<f64> {
    let started_at = Instant::now();
    while disk::used_bytes(dir) > threshold {
        if started_at.elapsed() > RECLAIM_TIMEOUT {
            return None;
        }
        sleep(SAMPLE_INTERVAL).await;
    }
    Some(started_at.elapsed().as_secs_f64())
}

/// Parses a size such as `5GB`, `300MB` or `1000` into bytes.
///
/// # Errors
/// Returns a message for the user if the text is not a valid size.
fn parse_bytes(text: &str) -> Result<u64, String> {
    let units = [("GB", 1_000_000_000), ("MB", 1_000_000), ("kB", 1_000), ("B", 1), ("", 1)];
    let parts = units.iter().find_map(|(unit, factor)| Some((text.strip_suffix(unit)?, factor)));
    let parsed = parts.and_then(|(number, factor)| number.trim().parse::<u64>().ok()?.checked_mul(*factor));
    parsed.ok_or_else(|| format!("invalid size {text:?}: expected a size such as 5GB or 300MB"))
}

#[cfg(test)]
mod tests {
    use super::parse_bytes;

    #[test]
    fn sizes_are_parsed_with_units() {
        assert_eq!(parse_bytes("5GB"), Ok(5_000_000_000));
        assert_eq!(parse_bytes("300 MB"), Ok(300_000_000));
        assert_eq!(parse_bytes("17"), Ok(17));
        assert!(parse_bytes("5 apples").is_err());
        assert!(parse_bytes("GB").is_err());
    }
}
