//! The `compare` binary: runs the same workloads against Quorate, other brokers and the *floor*, a minimal replicated
//! log that serves as a baseline. With `--against` it compares two Quorate binaries instead: see [`against`].
//!
//! `docs/reference/benchmarks-details.md` has the commands that build and run it.

mod against;
mod amqp;
mod backlog;
mod brokers;
mod disk;
mod everyday;
mod failover;
mod faults;
mod links;
mod measure;
mod memory;
mod mqtt;
mod ordinary;
mod peers;
mod perf_test;
mod plot;
mod report;
mod results;
mod scaling;
mod scenario_tables;
mod targets;
mod workloads;

use anyhow::{Context, Result, bail, ensure};
use brokers::{Broker, Paths};
use clap::builder::ArgPredicate;
use clap::{Parser, Subcommand};
use results::Results;
use std::path::PathBuf;
use std::time::Duration;
use targets::{FloorConfig, serve_floor};
use tokio::signal::unix::{SignalKind, signal};

const EXAMPLES: &str = "\
In each round, every broker is started, measured under the workloads that it supports, and stopped. The medians over
the rounds are printed, and written to --out together with all measurements. The client and the nodes share this
machine, so compare only numbers from the same run. Brokers that are not installed are skipped; peers.sh installs
them into a separate directory.

Examples:
  compare --rounds 1 --brokers quorate,floor
  compare --rounds 5 --peers-root /opt/peers --out docs/reference --commit 1a2b3c4d
  compare --workloads w64,w4096 --seconds 10
  compare --brokers quorate-amqp,quorate-amqp10,rabbitmq-amqp10 --workloads w64,e2e
  compare --against /tmp/before/quorate --workloads w1,e2e
  compare --lavinmq /opt/lavinmq/bin/lavinmq ordinary
  compare --against /tmp/before/quorate ordinary --no-peers confirm get
  compare --rounds 2 amqp
  compare --rounds 2 everyday
  compare --rounds 1 links
  compare --rounds 2 mqtt
  compare --rounds 1 --brokers quorate,floor backlog --bytes 5GB
  compare --rounds 1 --brokers quorate backlog --messages 5000000
  compare --brokers quorate memory
  compare --brokers quorate,jetstream-always --peers-root /opt/peers failover";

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
    /// Brokers to measure. With --against, quorate-amqp runs every workload over AMQP.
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
    #[command(flatten)]
    paths: Paths,
    /// Directory for the charts and benchmarks.json. The results in its benchmarks.md are updated.
    ///
    /// Earlier results of the same commit are retained unless this run measures the same workloads again.
    #[arg(long, global = true, value_name = "DIRECTORY", requires = "commit")]
    out: Option<PathBuf>,
    /// The commit from which Quorate was built. benchmarks.json records it.
    #[arg(long, global = true)]
    commit: Option<String>,
    #[command(subcommand)]
    mode: Option<Mode>,
}

#[derive(Subcommand, Debug)]
enum Mode {
    /// Measure the time until confirms resume after the leader fails.
    ///
    /// Also counts lost and duplicated messages. Always runs one round.
    Failover(failover::Plan),
    /// Publish a backlog, then drain it; measure rates, memory and disk usage.
    Backlog(backlog::Plan),
    /// Measure the memory of a waiting message, the time of a restart and the memory of a backup.
    ///
    /// Always runs one round. With the defaults it needs 12 GB of disk space.
    Memory(memory::Plan),
    /// Compare Quorate's AMQP port with its gRPC port and with RabbitMQ.
    ///
    /// Measures confirmed publishes at window 1,024, the memory of an idle connection, and how fast 64 connections
    /// create and delete temporary queues.
    Amqp,
    /// Compare Quorate with RabbitMQ in polls, replies, short connections, mixed sizes and backlogs.
    Everyday,
    /// Measure ordinary clients of AMQP and MQTT, which send each message by itself. Needs Go.
    ///
    /// Runs Quorate through its leader and through a follower, the binary of --lavinmq, RabbitMQ with classic queues, and Mosquitto
    /// if it is on the PATH.
    Ordinary(ordinary::Plan),
    /// Measure MQTT with QoS 1, from 100 publishers to one persistent session.
    ///
    /// Runs Quorate, RabbitMQ with a quorum queue, and Mosquitto if it is on the PATH.
    Mqtt,
    /// Measure Quorate and RabbitMQ with RabbitMQ's tool PerfTest. Needs Java.
    PerfTest(perf_test::Plan),
    /// Measure the CPU time of Quorate's busiest node with 3, 6 and 9 nodes.
    Scaling,
    /// Measure a shovel between two clusters of Quorate and of RabbitMQ, and the CPU time of idle links.
    ///
    /// Exits with 1 unless Quorate moves five times as many messages, and the idle links cost at most 2 % of a core.
    Links(links::Plan),
    /// Run one process of the floor.
    #[command(hide = true)]
    FloorNode(FloorConfig),
}

fn main() -> Result<()> {
    let mut args = Args::parse();
    let mode = args.mode.take();
    if let Some(Mode::FloorNode(node)) = mode {
        return serve_floor(&node).with_context(|| format!("floor process at {} failed", node.listen));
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
        Some(Mode::Ordinary(plan)) => run_ordinary(args, &plan).await,
        Some(_) if args.paths.against.is_some() => {
            bail!("--against compares workloads only: use it with `ordinary`, or without a subcommand")
        }
        Some(Mode::Failover(plan)) => run_failovers(args, plan).await,
        Some(Mode::Backlog(plan)) => run_backlogs(args, plan).await,
        Some(Mode::Memory(plan)) => run_memory(args, &plan).await,
        Some(Mode::Amqp) => run_amqp(args).await,
        Some(Mode::Everyday) => run_everyday(args).await,
        Some(Mode::Mqtt) => run_mqtt(args).await,
        Some(Mode::PerfTest(plan)) => run_perf_test(args, &plan).await,
        Some(Mode::Links(plan)) => links::compare(args.rounds, &args.brokers, plan, &args.paths).await,
        Some(Mode::Scaling) => {
            print!("{}", scaling::table(args.rounds, Duration::from_secs(args.seconds), &args.paths).await?);
            Ok(())
        }
        _ if args.paths.against.is_some() => compare_binaries(args).await,
        _ => compare(args).await,
    }
}

impl Args {
    /// Prints the results and writes them to `--out`, if given.
    fn report(&self, results: Results) -> Result<()> {
        println!("{}", report::tables(&results));
        self.write(results)
    }

    /// Writes the results to `--out`, if given.
    fn write(&self, mut results: Results) -> Result<()> {
        let Some(out) = &self.out else { return Ok(()) };
        results.commit = self.commit.clone().unwrap_or_default();
        results.about = vec![report::describe_machine()];
        results.about.extend(peers::versions(self.paths.peers_root.as_deref()));
        report::write(results, out)
    }
}

async fn compare(args: &Args) -> Result<()> {
    let workloads = workloads::select(&args.workloads, Duration::from_secs(args.seconds))?;
    let mut results = Results::default();
    for round in 1..=args.rounds {
        for &broker in &args.brokers {
            let label = format!("{round}/{}", args.rounds);
            let outcome = measure::run_round(&label, &[broker], &args.paths, &workloads, &mut results).await;
            unwrap_or_report(broker, outcome);
        }
    }
    args.report(results)
}

/// Compares Quorate with the binary given by `--against`. Fails if a workload is slower or a measurement failed.
async fn compare_binaries(args: &Args) -> Result<()> {
    let mut workloads = workloads::select(&args.workloads, Duration::from_secs(args.seconds))?;
    let only_amqp = args.brokers == [Broker::QuorateAmqp];
    for workload in &mut workloads {
        workload.forces_amqp = only_amqp || against::AMQP_WORKLOADS.contains(&workload.name);
    }

    let comparison = against::compare(args.rounds, &args.paths, &workloads).await?;
    println!("{comparison}");
    let outcome = comparison.check();
    args.write(comparison.results)?;
    outcome
}

async fn run_backlogs(args: &Args, plan: backlog::Plan) -> Result<()> {
    let mut results = Results::default();
    for round in 1..=args.rounds {
        for &broker in &args.brokers {
            if let Some(backlog) = unwrap_or_report(broker, backlog::measure(broker, plan, &args.paths).await)
            {
                eprintln!("{round}/{} {}", args.rounds, backlog.summary_line());
                results.backlogs.push(backlog);
            }
        }
    }
    args.report(results)
}

async fn run_memory(args: &Args, plan: &memory::Plan) -> Result<()> {
    let mut results = Results::default();

    for &broker in &args.brokers {
        for &kind in &plan.kinds {
            if let Some(result) =
                unwrap_or_report(broker, memory::measure(broker, kind, plan, &args.paths).await)
            {
                eprintln!(
                    "{}, {}: {:.1} bytes for each message",
                    broker.title(),
                    kind.title(),
                    result.bytes_per_message()
                );
                results.memory.push(result);
            }
        }
    }

    args.report(results)
}

async fn run_amqp(args: &Args) -> Result<()> {
    let duration = Duration::from_secs(args.seconds);
    let mut results = Results::default();

    for _ in 0..args.rounds {
        for broker in amqp::BROKERS.into_iter().filter(|broker| args.brokers.contains(broker)) {
            let result = amqp::measure(broker, duration, &args.paths).await;
            results.amqp.extend(unwrap_or_report(broker, result));
        }
    }

    args.report(results)
}

async fn run_everyday(args: &Args) -> Result<()> {
    let mut results = Results::default();

    for _ in 0..args.rounds {
        for broker in perf_test::BROKERS.into_iter().filter(|broker| args.brokers.contains(broker)) {
            let result = everyday::measure(broker, Duration::from_secs(args.seconds), &args.paths).await;
            results.everyday.extend(unwrap_or_report(broker, result));
        }
    }
    args.report(results)
}

async fn run_ordinary(args: &Args, plan: &ordinary::Plan) -> Result<()> {
    let benchmark =
        ordinary::Benchmark::prepare(plan, Duration::from_secs(args.seconds), &args.paths).await?;
    let mut results = Results::default();

    for _ in 0..args.rounds {
        for &broker in &benchmark.brokers {
            results.ordinary.extend(unwrap_or_report(broker, benchmark.measure(broker).await));
        }
    }
    args.report(results)
}

async fn run_mqtt(args: &Args) -> Result<()> {
    let is_selected = |broker: &Broker| *broker == Broker::Mosquitto || args.brokers.contains(broker);
    let mut results = Results::default();

    for _ in 0..args.rounds {
        for broker in mqtt::BROKERS.into_iter().filter(is_selected) {
            let result = mqtt::measure(broker, Duration::from_secs(args.seconds), &args.paths).await;
            results.mqtt.extend(unwrap_or_report(broker, result));
        }
    }

    args.report(results)
}

async fn run_perf_test(args: &Args, plan: &perf_test::Plan) -> Result<()> {
    let mut results = Results::default();

    for _ in 0..args.rounds {
        for broker in perf_test::BROKERS.into_iter().filter(|broker| args.brokers.contains(broker)) {
            let result = perf_test::measure(broker, plan, &args.paths).await;
            results.perf_test.extend(unwrap_or_report(broker, result));
        }
    }

    args.report(results)
}

async fn run_failovers(args: &Args, plan: failover::Plan) -> Result<()> {
    let mut results = Results::default();
    for &broker in &args.brokers {
        if let Some(outcome) = unwrap_or_report(broker, failover::measure(broker, plan, &args.paths).await) {
            eprintln!("{}", outcome.summary_line());
            results.failovers.push(outcome);
        }
    }
    let quorate = results.failovers.iter().find(|o| o.broker == Broker::Quorate);
    let is_missing = quorate.is_none() && args.brokers.contains(&Broker::Quorate);
    let guarantee_violated = quorate.is_some_and(|outcome| !outcome.guarantees_hold());
    args.report(results)?;
    ensure!(!is_missing, "the run against Quorate failed, so its guarantees were not checked");
    ensure!(!guarantee_violated, "Quorate lost a message, stored one twice, or delivered one after its ack");
    Ok(())
}

/// Unwraps `result`. On error, prints the error and returns the default, so that the other brokers are still measured.
fn unwrap_or_report<T: Default>(broker: Broker, result: Result<T>) -> T {
    result.inspect_err(|error| eprintln!("FAILED: {}: {error:#}", broker.title())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn against_has_its_own_defaults() {
        let args = Args::try_parse_from(["compare", "--against", "quorate"]).unwrap();
        assert_eq!((args.rounds, args.seconds), (6, 3));
        let workloads = workloads::select(&args.workloads, Duration::ZERO).unwrap();
        assert_eq!(workloads.len(), 13);

        let args =
            Args::try_parse_from(["compare", "--against", "quorate", "--workloads", "w1,e2e"]).unwrap();
        assert_eq!(args.workloads, ["w1", "e2e"]);
        let args = Args::try_parse_from(["compare"]).unwrap();
        assert_eq!((args.rounds, args.seconds, args.workloads.len()), (3, 5, 0));
    }
}
