//! `quorate prove`: checks the delivery guarantees under load and faults. The test itself is in [`quorate_prove`].

use crate::commands::choices::{Choices, one_of};
use crate::connect::access::{AccessArgs, ClusterTarget};
use crate::output::Output;
use crate::output::failure::Failure;
use crate::process::runtime::Work;
use crate::process::signals::Signals;
use crate::process::temp_cluster::TempCluster;
use clap::Args;
use indicatif::ProgressBar;
use quorate_client::OsEntropy;
use quorate_prove::{Cluster, Nemesis, Progress, Protocol, Report, Trial, TrialOptions, work};
use quorate_types::Entropy;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;

/// Disables the free disk space limit, so that a nearly full disk cannot stop the test. That limit has its own tests.
const NODE_ARGUMENTS: &[&str] = &["--disk-free-bytes-min=0"];

const EXAMPLES: &str = "\
Checks that a confirmed message is never lost, stored twice, or delivered again after its ack is committed,
and that each publisher's messages arrive in order.

Starts three nodes in a temporary directory, and publishes and consumes through all of them while it kills,
pauses and restarts nodes at random. Then it reads everything back and prints a report. The exit status is 0
if all checks passed, 1 if one failed (the logs are kept), and 3 if the run was inconclusive.

Examples:
  quorate prove                                     60 s, a new seed
  quorate prove --duration 10m --seed 42            repeat the faults of seed 42
  quorate prove --exactly-once                      also kill workers that move messages
  quorate prove --protocol amqp --exactly-once      the same with AMQP clients and transactions
  quorate prove --protocol mqtt                     MQTT sessions with QoS 1 and 2, and wills
  quorate prove --nodes 10.0.0.1:7411,10.0.0.2:7411,10.0.0.3:7411
                                                    audit a running cluster; nothing is killed";

const PROTOCOLS: Choices<Protocol> = &[
    ("grpc", Protocol::Grpc, "Quorate's own protocol"),
    ("amqp", Protocol::Amqp, "AMQP 0-9-1, with confirms and transactions"),
    ("mqtt", Protocol::Mqtt, "MQTT 5, with QoS 1 and 2, persistent sessions and wills"),
];

/// The arguments of `quorate prove`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ProveArgs {
    #[command(flatten)]
    options: TrialArgs,
    /// Seed that determines the faults [default: random].
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Check the running cluster at these addresses, without injecting faults.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', conflicts_with_all = ["seed", "dir"])]
    nodes: Vec<String>,
    /// Where to create the cluster's directory [default: the system's temporary directory].
    #[arg(long, value_name = "PATH")]
    dir: Option<PathBuf>,
    /// Keep the data and logs after a successful run.
    ///
    /// With --nodes, keeps the topic.
    #[arg(long)]
    keep: bool,
    /// Run as a worker process of --exactly-once.
    #[arg(long, hide = true, num_args = 2, value_names = ["QUEUE", "TOPIC"], requires = "nodes")]
    worker: Vec<String>,
    #[command(flatten)]
    access: AccessArgs,
}

/// The load and duration of a trial.
#[derive(Args, Clone, Copy, Debug)]
struct TrialArgs {
    /// How long to publish and inject faults.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = quorate_client::syntax::parse_duration)]
    duration: Duration,
    /// How publishers and consumers connect.
    #[arg(long, default_value = "grpc", value_parser = one_of(PROTOCOLS))]
    protocol: Protocol,
    /// Also check that workers move each message exactly once.
    ///
    /// Workers publish each message to another topic and ack it in the same commit. They are killed at random.
    #[arg(long)]
    exactly_once: bool,
    /// Number of publishers, each with its own client and session.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    publishers: u32,
    /// Messages per second, over all publishers.
    #[arg(long, value_name = "N", default_value_t = 2_000)]
    rate: u32,
    /// Message size in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    message_bytes: usize,
}

impl From<TrialArgs> for TrialOptions {
    fn from(args: TrialArgs) -> Self {
        let TrialArgs { duration, protocol, exactly_once, publishers, rate, message_bytes } = args;
        Self { duration, protocol, exactly_once, publishers, rate, message_bytes }
    }
}

/// Runs the command.
pub(crate) fn run(args: ProveArgs, output: Output) -> Work<'static> {
    Box::pin(execute(args, output))
}

async fn execute(args: ProveArgs, output: Output) -> Result<(), Failure> {
    if let [queue, topic] = &args.worker[..] {
        let target = ClusterTarget::new(args.nodes.clone(), &args.access)?;
        return Ok(work(&target.client(0)?, queue, topic).await?);
    }

    check_protocol(&args)?;

    let signals = Signals::catch()?;
    let proving =
        async { if args.nodes.is_empty() { prove(&args, output).await } else { audit(&args, output).await } };
    // Dropping the future kills the nodes of a temporary cluster.
    signals.cancel_on_signal(proving).await.unwrap_or(Err(Failure::Interrupted))
}

fn check_protocol(args: &ProveArgs) -> Result<(), Failure> {
    let problem = match args.options.protocol {
        Protocol::Amqp | Protocol::Mqtt if !args.nodes.is_empty() => {
            "this protocol needs a cluster of its own: leave out --nodes"
        }
        Protocol::Mqtt if args.options.exactly_once => {
            "MQTT has no transactions, and QoS 2 is always checked: leave out --exactly-once"
        }
        Protocol::Amqp | Protocol::Mqtt | Protocol::Grpc => return Ok(()),
    };
    Err(Failure::Usage(problem.to_owned()))
}

/// Runs the test with faults, on a temporary cluster.
async fn prove(args: &ProveArgs, output: Output) -> Result<(), Failure> {
    let seed = args.seed.unwrap_or_else(|| OsEntropy.next_u64() % 1_000_000);
    output
        .note(format!("seed {seed}: three nodes, {} s of kills and pauses", args.options.duration.as_secs()));
    let spinner = output.spinner("starting three nodes");
    let mut cluster = TempCluster::start(3, args.dir.as_deref(), NODE_ARGUMENTS).await?;
    spinner.finish_and_clear();
    let directory = cluster.directory.path().to_owned();
    let target = Cluster { nodes: cluster.processes.addresses(), ..Cluster::default() };
    let addresses = match args.options.protocol {
        Protocol::Grpc => Vec::new(),
        Protocol::Amqp => cluster.processes.amqp_addresses(),
        Protocol::Mqtt => cluster.processes.mqtt_addresses(),
    };
    let trial = Trial::new(args.options.into(), target, addresses);
    let nemesis = Nemesis::new(&mut cluster.processes, seed, &directory)?;
    let report = trial.run(Some(nemesis), seed, Some(&directory), &mut ProgressDisplay::new(output)).await;
    let keep = args.keep || !report.as_ref().is_ok_and(|r| r.passed);
    if let Some(kept_directory) = cluster.stop(keep).await? {
        output.note(format!("data, logs and faults.log are in {}", kept_directory.display()));
    }
    let mut report = report?;
    report.seed = Some(seed);
    print_verdict(&report, output)
}

/// Runs the test without faults, on the running cluster from `--nodes`.
async fn audit(args: &ProveArgs, output: Output) -> Result<(), Failure> {
    output.note(format!("auditing {} for {} s", args.nodes.join(", "), args.options.duration.as_secs()));
    // The directory is only for the workers' logs, so it is optional: the container image has no writable temporary
    // directory.
    let directory = TempDir::with_prefix("quorate-prove-").ok();
    let target = Cluster {
        nodes: args.nodes.clone(),
        options: args.access.options()?,
        worker_arguments: args.access.arguments(),
    };
    let trial = Trial::new(args.options.into(), target, Vec::new());
    let logs = directory.as_ref().map(TempDir::path);
    let report = trial.run(None, OsEntropy.next_u64(), logs, &mut ProgressDisplay::new(output)).await?;
    if !args.keep && report.passed {
        trial.clean_up().await?;
    }
    print_verdict(&report, output)
}

fn print_verdict(report: &Report, output: Output) -> Result<(), Failure> {
    output.result(report.text(), report)?;
    if !report.passed {
        let (lost, duplicates, out_of_order) = (report.lost, report.duplicates, report.out_of_order);
        let text = format!(
            "{lost} lost, {duplicates} duplicates, {out_of_order} out of order; see the report above"
        );
        return Err(Failure::GuaranteeViolated(text));
    }
    if report.counts.confirmed == 0 {
        return Err(Failure::Inconclusive("no message was confirmed".to_owned()));
    }
    output.note("\nAll checks passed.");
    Ok(())
}

/// Shows the current step of a trial as a bar or a spinner. Dropping the display clears it.
struct ProgressDisplay {
    output: Output,
    bar: ProgressBar,
}

impl ProgressDisplay {
    fn new(output: Output) -> Self {
        Self { output, bar: ProgressBar::hidden() }
    }
}

impl Progress for ProgressDisplay {
    fn begin_step(&mut self, text: &str, duration: Option<Duration>) {
        self.bar = match duration {
            Some(duration) => self.output.bar(milliseconds(duration), text),
            None => self.output.spinner(text),
        };
    }

    fn set_text(&mut self, text: &str) {
        self.bar.set_message(text.to_owned());
    }

    fn set_elapsed(&mut self, elapsed: Duration) {
        self.bar.set_position(milliseconds(elapsed));
    }

    fn end_step(&mut self) {
        self.bar.finish_and_clear();
    }

    fn note(&mut self, text: &str) {
        self.output.note(text);
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
