//! `quorate bench`: measures the throughput and latency of a running or temporary cluster.

mod idle;
mod overload;

use crate::connect::access::{AccessArgs, ClusterTarget};
use crate::output::failure::Failure;
use crate::output::{Output, table};
use crate::process::runtime::Work;
use crate::process::signals::Signals;
use crate::process::temp_cluster::TempCluster;
use clap::Args;
use quorate_bench::{BenchError, Load, Pace, Progress, Quorate, Report, StageStats, StopCondition, Target};
use std::path::PathBuf;
use std::time::Duration;

const EXAMPLES: &str = "\
Without --nodes, the command starts a temporary three-node cluster and deletes it afterwards. Each confirm
requires an fsync on a majority of nodes. Use a release build, and put --dir on the disk that you want to measure.

Examples:
  quorate bench                                     one producer, window 4,096, 256 bytes, 10 s
  quorate bench --window 1                          latency of a single confirm
  quorate bench --producers 4 --consumers 2         end to end
  quorate bench --rate 5000 --consumers 1           latency at a steady rate
  quorate bench --queues 5 --consumers 1            fan-out
  quorate bench --queues 1 --messages 10000000      build up a backlog without consumers
  quorate bench --nodes 10.0.0.1:7411,10.0.0.2:7411 --message-bytes 1024 --messages 1000000
  quorate bench --overload 10m                      ten times the peak load, for ten minutes
  quorate bench --idle                              CPU and memory use of an idle cluster";

/// The arguments of `quorate bench`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BenchArgs {
    /// Measure the running cluster at these addresses.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', conflicts_with_all = ["cluster", "idle", "dir"])]
    nodes: Vec<String>,
    /// Start and measure a temporary three-node cluster (the default).
    #[arg(long)]
    cluster: bool,
    /// Where to create the cluster's directory [default: the system's temporary directory].
    #[arg(long, value_name = "PATH")]
    dir: Option<PathBuf>,
    /// Measure the startup time and resource use of an idle cluster.
    #[arg(long, conflicts_with_all = ["messages", "producers", "consumers"])]
    idle: bool,
    /// Offer ten times the peak load for this long.
    ///
    /// First finds the peak throughput of the other settings. Then uses ten times as many publishers, and reports the
    /// throughput and the memory use of the nodes.
    #[arg(long, value_name = "DURATION", value_parser = quorate_client::syntax::parse_duration, conflicts_with_all = ["idle", "messages", "rate"])]
    overload: Option<Duration>,
    /// Number of publishers, each with its own session.
    #[arg(long, value_name = "N", default_value_t = 1)]
    producers: u32,
    /// Maximum unconfirmed messages per publisher; 1 waits for each confirm.
    #[arg(long, value_name = "N", default_value_t = 4096)]
    window: u32,
    /// Message size in bytes, at least 16.
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    message_bytes: usize,
    /// How long to publish, or to watch with --idle.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = quorate_client::syntax::parse_duration)]
    duration: Duration,
    /// Publish this many messages, however long it takes.
    #[arg(long, value_name = "N", conflicts_with = "duration")]
    messages: Option<u64>,
    /// Publish this many messages per second [default: as fast as possible].
    ///
    /// The rate is kept even if the cluster falls behind. Latency is measured from the time when each message was due.
    #[arg(long, value_name = "PER SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Number of topics to spread the messages over.
    #[arg(long, value_name = "N", default_value_t = 1)]
    topics: u32,
    /// Queues per topic [default: 1 with consumers, otherwise 0].
    ///
    /// Each queue receives every message. Queues without consumers build up a backlog.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    queues: Option<u32>,
    /// Consumers per queue; 0 measures only publishing.
    #[arg(long, value_name = "N", default_value_t = 0)]
    consumers: u32,
    /// Maximum unsettled messages per consumer.
    #[arg(long, value_name = "N", default_value_t = 10_000)]
    credit: u32,
    #[command(flatten)]
    access: AccessArgs,
}

/// Runs the command.
pub(crate) fn run(args: BenchArgs, output: Output) -> Work<'static> {
    Box::pin(execute(args, output))
}

async fn execute(args: BenchArgs, output: Output) -> Result<(), Failure> {
    output.warn_of_slow_build();

    // Dropping the future kills the nodes of a temporary cluster.
    Signals::catch()?.cancel_on_signal(measure(&args, output)).await.unwrap_or(Err(Failure::Interrupted))
}

async fn measure(args: &BenchArgs, output: Output) -> Result<(), Failure> {
    if args.idle {
        return idle::run(args.dir.as_deref(), args.duration, output).await;
    }
    if let Some(duration) = args.overload {
        return overload::run(args, duration, output).await;
    }
    let load = requested_load(args);
    let report =
        with_cluster(args, output, async |cluster| measure_load(&load, cluster, output).await).await?;
    output.result(format_report(&report), &report)
}

/// Runs `work` on the cluster from `--nodes`, or on a temporary cluster.
async fn with_cluster<R>(
    args: &BenchArgs,
    output: Output,
    work: impl AsyncFnOnce(&ClusterTarget) -> Result<R, Failure>,
) -> Result<R, Failure> {
    if !args.nodes.is_empty() {
        return work(&ClusterTarget::new(args.nodes.clone(), &args.access)?).await;
    }
    let spinner = output.spinner("starting three nodes");
    let cluster = TempCluster::start(3, args.dir.as_deref(), &[]).await?;
    spinner.finish_and_clear();
    let result = work(&ClusterTarget::without_auth(cluster.processes.addresses())).await;
    cluster.stop(false).await?;
    result
}

/// Returns the load that the options describe.
fn requested_load(args: &BenchArgs) -> Load {
    Load {
        // A new topic keeps existing messages out of the measurement, and is deleted afterwards.
        topic: format!("bench-{}", std::process::id()),
        routing_key: "bench".to_owned(),
        producers: args.producers,
        window: args.window,
        message_bytes: args.message_bytes,
        until: args.messages.map_or(StopCondition::Elapsed(args.duration), StopCondition::Messages),
        consumers: args.consumers,
        credit: args.credit,
        topics: args.topics,
        pace: args.rate.map_or(Pace::ClosedLoop, |per_second| Pace::OpenLoop { per_second }),
        queues: args.queues.unwrap_or(u32::from(args.consumers > 0)),
        consume_after_publishing: false,
    }
}

/// Creates the topics and queues of `load`, measures the load, and deletes them again.
async fn measure_load(load: &Load, cluster: &ClusterTarget, output: Output) -> Result<Report, Failure> {
    let clients = (0..cluster.nodes.len()).map(|i| cluster.client(i));
    let target = Quorate::new(clients.collect::<Result<Vec<_>, _>>()?);
    let is_message_count = matches!(load.until, StopCondition::Messages(_));
    let length = match load.until {
        StopCondition::Elapsed(duration) => u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
        StopCondition::Messages(messages) => messages,
    };
    let bar = output.bar(length, "publishing");
    let progress = |sample: Progress| {
        let elapsed = u64::try_from(sample.elapsed.as_millis()).unwrap_or(u64::MAX);
        bar.set_position(if is_message_count { sample.confirmed } else { elapsed.min(length) });
        bar.set_message(format!("{} confirmed, {} delivered", sample.confirmed, sample.delivered));
    };
    let measurement = async {
        target.prepare(&load.layout()).await.map_err(BenchError::Prepare)?;
        quorate_bench::run(&target, load, progress).await
    };
    let report = measurement.await;
    bar.finish_and_clear();
    target.remove(&load.layout()).await?;
    Ok(report?)
}

fn format_report(report: &Report) -> String {
    let row = |name: &str, stage: &StageStats| {
        let latency = &stage.latency_ms;
        let mut row = vec![
            name.to_owned(),
            stage.messages.to_string(),
            format!("{:.0}", stage.messages_per_second),
            format!("{:.1}", stage.megabytes_per_second),
        ];
        row.extend([latency.p50, latency.p99, latency.p999, latency.max].map(|ms| format!("{ms:.2}")));
        row
    };
    let mut rows = vec![row("confirmed", &report.publish)];
    rows.extend(report.deliver.as_ref().map(|stage| row("delivered", stage)));
    let header = ["", "MESSAGES", "PER SECOND", "MB/S", "P50 MS", "P99 MS", "P99.9 MS", "MAX MS"];
    let Report { producers, window, message_bytes, .. } = report;
    format!(
        "{producers} producer(s), window {window}, {message_bytes} bytes per message\n{}",
        table(&header, rows)
    )
}
