//! `quorate prove`: checks the delivery guarantees under load and faults. The test itself is in [`crate::prove`].

use crate::connect::access::{AccessArgs, ClusterTarget};
use crate::connect::clients::client_starting_at;
use crate::output::Output;
use crate::output::failure::Failure;
use crate::process::runtime::Work;
use crate::process::signals::Signals;
use crate::process::temp_cluster::TempCluster;
use crate::prove::{Nemesis, Protocol, Report, Trial, TrialOptions, work};
use clap::Args;
use quorate_client::OsEntropy;
use quorate_types::Entropy;
use std::path::PathBuf;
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

/// The arguments of `quorate prove`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ProveArgs {
    #[command(flatten)]
    options: TrialOptions,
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

/// Runs the command.
pub(crate) fn run(args: ProveArgs, output: Output) -> Work<'static> {
    Box::pin(execute(args, output))
}

async fn execute(args: ProveArgs, output: Output) -> Result<(), Failure> {
    if let [queue, topic] = &args.worker[..] {
        let target = ClusterTarget::new(args.nodes.clone(), &args.access)?;
        return work(&client_starting_at(&target, 0)?, queue, topic).await;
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
    let target = ClusterTarget::without_auth(cluster.processes.addresses());
    let addresses = match args.options.protocol {
        Protocol::Grpc => Vec::new(),
        Protocol::Amqp => cluster.processes.amqp_addresses(),
        Protocol::Mqtt => cluster.processes.mqtt_addresses(),
    };
    let trial = Trial::new(args.options, target, addresses, output);
    let nemesis = Nemesis::new(&mut cluster.processes, seed, &directory)?;
    let report = trial.run(Some(nemesis), seed, Some(&directory)).await;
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
    let target = ClusterTarget::new(args.nodes.clone(), &args.access)?;
    let trial = Trial::new(args.options, target, Vec::new(), output);
    let report = trial.run(None, OsEntropy.next_u64(), directory.as_ref().map(TempDir::path)).await?;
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
