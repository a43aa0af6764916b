//! The `compare` binary: runs the same workloads against Quorate, other brokers and the *floor*, a minimal replicated
//! log that serves as a baseline. With `--against` it compares two Quorate binaries instead: see [`against`].
//!
//! `cargo build --profile dist && cargo run --release -p quorate-bench --features compare --bin compare -- --help`

mod against;
mod backlog;
mod brokers;
mod disk;
mod failover;
mod faults;
mod measure;
mod peers;
mod plot;
mod report;
mod results;
mod scenario_tables;
mod workloads;

use anyhow::{Context, Result, bail, ensure};
use brokers::{Binaries, Broker};
use clap::builder::ArgPredicate;
use clap::{Parser, Subcommand};
use quorate_bench::FloorConfig;
use results::Results;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const EXAMPLES: &str = "\
In each round, every broker is started, measured under the workloads that it supports, and stopped. The medians over
the rounds are printed, and written to --out together with all measurements. The client and the nodes share this
machine, so compare only numbers from the same run. Brokers that are not installed are skipped; peers.sh installs
them into a separate directory.

Examples:
  compare --rounds 1 --brokers quorate,floor
  compare --rounds 3 --peers-root /opt/peers --out docs/reference
  compare --workloads w64,w4096 --seconds 10
  compare --against /tmp/before/quorate --workloads w1,e2e
  compare --rounds 1 --brokers quorate,floor --out docs/reference backlog --bytes 5GB
  compare --rounds 1 --brokers quorate backlog --messages 5000000
  compare --brokers quorate,jetstream-always --peers-root /opt/peers --out docs/reference failover
  compare --rounds 0 --out docs/reference    (regenerates the pages from benchmarks.json)";

#[derive(Parser, Debug)]
#[command(name = "compare", about = "Run the same workloads against several brokers", after_help = EXAMPLES)]
struct Args {
    /// Number of times that each measurement is repeated.
    #[arg(
        long,
        global = true,
        default_value_t = 3,
        default_value_if("against", ArgPredicate::IsPresent, "6")
    )]
    rounds: u32,
    /// Brokers to measure.
    #[arg(long, global = true, value_enum, value_delimiter = ',', default_values_t = Broker::defaults())]
    brokers: Vec<Broker>,
    /// Names of the workloads to run. Default: all.
    #[arg(
        long,
        value_delimiter = ',',
        default_value_if("against", ArgPredicate::IsPresent, against::WORKLOADS)
    )]
    workloads: Vec<String>,
    /// Publishing time of each workload, in seconds.
    #[arg(long, default_value_t = 5, default_value_if("against", ArgPredicate::IsPresent, "3"))]
    seconds: u64,
    /// Root directory in which peers.sh installed NATS and RabbitMQ. Default: the system's packages.
    #[arg(long, global = true, value_name = "DIRECTORY")]
    peers_root: Option<PathBuf>,
    /// Path of the `quorate` binary. Default: the output of `cargo build --profile dist`.
    #[arg(long, global = true, value_name = "PATH")]
    quorate: Option<PathBuf>,
    /// Check whether `--quorate` is slower than this Quorate binary.
    ///
    /// Runs both binaries alternately, prints the ratio of their medians for each workload, and exits with 1 if a
    /// workload is slower. A ratio below 1 means that `--quorate` is slower. A ratio below 0.97 is measured a second
    /// time, and counts only if it is below 0.97 again. This needs at least 5 rounds: with fewer, only ratios are
    /// printed.
    ///
    /// Defaults with this option: 6 rounds, 3 seconds, and ten workloads that cover publishing, delivery and latency. They
    /// take about 12 minutes, and up to twice as long if workloads are measured a second time.
    #[arg(long, value_name = "PATH", conflicts_with = "brokers")]
    against: Option<PathBuf>,
    /// Directory for the brokers' data. Default: the system's temporary directory.
    #[arg(long, global = true, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
    /// Directory for the Markdown pages, the charts and benchmarks.json.
    ///
    /// Earlier results in benchmarks.json are retained unless this run measures the same workloads again.
    #[arg(long, global = true, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    #[command(subcommand)]
    mode: Option<Mode>,
}

#[derive(Subcommand, Debug)]
enum Mode {
    /// Measure the time until confirms resume after the leader fails.
    ///
    /// Also counts lost and duplicated messages. Always runs one round.
    Failover {
        /// Number of times that the leader is killed.
        #[arg(long, default_value_t = 20)]
        kills: u32,
        /// Number of times that the leader is paused for five seconds.
        #[arg(long, default_value_t = 5)]
        pauses: u32,
        /// Messages published per second.
        #[arg(long, default_value_t = 1_000)]
        rate: u32,
    },
    /// Publish a backlog, then drain it; measure rates, memory and disk usage.
    Backlog {
        /// Total payload to publish, such as 5GB or 300MB.
        #[arg(long, value_parser = backlog::parse_bytes, default_value = "5GB")]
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
    },
    /// Run one process of the floor.
    #[command(hide = true)]
    FloorNode {
        #[arg(long)]
        listen: SocketAddr,
        #[arg(long, value_delimiter = ',')]
        followers: Vec<SocketAddr>,
        #[arg(long)]
        file: PathBuf,
        #[arg(long)]
        keep: bool,
    },
}

fn main() -> Result<()> {
    let mut args = Args::parse();
    let mode = args.mode.take();
    if let Some(Mode::FloorNode { listen, followers, file, keep }) = mode {
        let node = FloorConfig { listen, followers, file, keep };
        return quorate_bench::serve(&node).with_context(|| format!("floor process at {listen} failed"));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut terminated = signal(SignalKind::terminate())?;
        tokio::select! {
            biased;
            // Dropping the future kills the processes that it started and deletes their files.
            _ = tokio::signal::ctrl_c() => bail!("interrupted: no results were written"),
            _ = terminated.recv() => bail!("terminated: no results were written"),
            result = measure(&args, mode) => result,
        }
    })
}

async fn measure(args: &Args, mode: Option<Mode>) -> Result<()> {
    match mode {
        Some(_) if args.against.is_some() => {
            bail!("--against compares workloads only: use it without a subcommand")
        }
        Some(Mode::Failover { kills, pauses, rate }) => {
            run_failovers(args, failover::Plan { kills, pauses, per_second: rate }).await
        }
        Some(Mode::Backlog { bytes, messages, message_bytes, window }) => {
            let messages = messages.unwrap_or(bytes / message_bytes.max(1) as u64);
            run_backlogs(args, backlog::Plan { messages, message_bytes, window }).await
        }
        _ if args.against.is_some() => compare_binaries(args).await,
        _ => compare(args).await,
    }
}

impl Args {
    fn data_root(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(std::env::temp_dir)
    }

    fn binaries(&self) -> Result<Binaries> {
        Binaries::find(self.quorate.clone(), self.against.clone(), self.peers_root.clone())
    }

    /// Prints the results and writes them to `--out`, if given.
    fn report(&self, results: Results) -> Result<()> {
        println!("{}", report::tables(&results));
        self.write(results)
    }

    /// Writes the results to `--out`, if given.
    fn write(&self, mut results: Results) -> Result<()> {
        let Some(out) = &self.out else { return Ok(()) };
        results.about = vec![report::describe_machine()];
        results.about.extend(peers::versions(self.peers_root.as_deref()));
        report::write(results, out)
    }
}

async fn compare(args: &Args) -> Result<()> {
    let duration = Duration::from_secs(args.seconds);
    let workloads = workloads::select(&args.workloads, duration)?;
    let data_root = args.data_root();
    let binaries = args.binaries()?;
    let mut results = Results::default();
    for round in 1..=args.rounds {
        for broker in &args.brokers {
            let round_future = measure::run_round(
                std::slice::from_ref(broker),
                &binaries,
                &data_root,
                &workloads,
                |measurement| {
                    eprintln!("{round}/{} {}", args.rounds, measurement.summary_line());
                    results.add(measurement);
                },
            );
            // Continue after a failure, because the other brokers' results are still useful.
            if let Err(error) = round_future.await {
                eprintln!("FAILED: {}: {error:#}", broker.title());
            }
        }
    }
    args.report(results)
}

/// Fails if a workload is slower than with the binary given by `--against`.
async fn compare_binaries(args: &Args) -> Result<()> {
    let workloads = workloads::select(&args.workloads, Duration::from_secs(args.seconds))?;
    let comparison = against::compare(args.rounds, &args.binaries()?, &args.data_root(), &workloads).await?;
    println!("{comparison}");
    let outcome = comparison.check();
    args.write(comparison.results)?;
    outcome
}

async fn run_backlogs(args: &Args, plan: backlog::Plan) -> Result<()> {
    let (binaries, data_root) = (args.binaries()?, args.data_root());
    let mut results = Results::default();
    for round in 1..=args.rounds {
        for broker in &args.brokers {
            match backlog::measure(*broker, plan, &binaries, &data_root).await {
                Ok(Some(backlog)) => {
                    eprintln!("{round}/{} {}", args.rounds, backlog.summary_line());
                    results.backlogs.push(backlog);
                }
                Ok(None) => {}
                // Continue after a failure, because the other brokers' results are still useful.
                Err(error) => eprintln!("FAILED: {}: {error:#}", broker.title()),
            }
        }
    }
    args.report(results)
}

async fn run_failovers(args: &Args, plan: failover::Plan) -> Result<()> {
    let (binaries, data_root) = (args.binaries()?, args.data_root());
    let mut results = Results::default();
    for broker in &args.brokers {
        match failover::measure(*broker, plan, &binaries, &data_root).await {
            Ok(Some(outcome)) => {
                eprintln!("{}", outcome.summary_line());
                results.failovers.push(outcome);
            }
            Ok(None) => {}
            Err(error) => eprintln!("FAILED: {}: {error:#}", broker.title()),
        }
    }
    let guarantee_violated =
        results.failovers.iter().any(|o| o.broker == Broker::Quorate && !o.guarantees_hold());
    args.report(results)?;
    ensure!(!guarantee_violated, "Quorate lost a message, stored one twice, or delivered one after its ack");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn against_has_its_own_defaults() {
        let args = Args::try_parse_from(["compare", "--against", "quorate"]).unwrap();
        assert_eq!((args.rounds, args.seconds), (6, 3));
        let workloads = workloads::select(&args.workloads, Duration::ZERO).unwrap();
        assert_eq!(workloads.len(), 10);

        let args =
            Args::try_parse_from(["compare", "--against", "quorate", "--workloads", "w1,e2e"]).unwrap();
        assert_eq!(args.workloads, ["w1", "e2e"]);
        let args = Args::try_parse_from(["compare"]).unwrap();
        assert_eq!((args.rounds, args.seconds, args.workloads.len()), (3, 5, 0));
    }
}
