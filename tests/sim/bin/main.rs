//! The `sim` binary: runs a range of seeds, replays one seed, or checks that the planted bugs are detected.
//!
//! `cargo test` builds it as `target/debug/sim`.

mod progress;
mod resume;

use anyhow::{Context, Result};
use clap::Parser;
use progress::Progress;
use quorate_sim::{BUGS, Pool, RunOptions, find_bug, run};
use resume::Resume;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::Instant;

/// Simulate whole clusters under random faults. The same seed always gives the same run.
///
/// Each run forms a cluster, injects faults while clients use it, ends all faults, waits for the cluster to
/// become idle, and checks the invariants. Exits with status 1 if an invariant is violated.
#[derive(Debug, Parser)]
struct Arguments {
    /// Replay one seed and print all of its events.
    #[arg(long, conflicts_with_all = ["seeds", "minutes", "bugs"])]
    seed: Option<u64>,

    /// Inclusive range of seeds to run, such as 1..200.
    #[arg(long, value_parser = parse_range, default_value = "1..1000")]
    seeds: (u64, u64),

    /// Run for this many minutes, starting at the first seed of --seeds.
    #[arg(long)]
    minutes: Option<u64>,

    /// Record finished seeds in this file, and skip those it already lists. A recorded failure still fails the run.
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,

    /// Length of the fault phase, in simulated seconds.
    #[arg(long, default_value_t = 10)]
    chaos: u64,

    /// Let faults strike any set of nodes, and let an operator follow the status.
    #[arg(long, conflicts_with_all = ["bugs", "resume"])]
    operator: bool,

    /// Enable this planted bug; --bugs prints the names.
    #[arg(long, value_parser = parse_bug)]
    bug: Option<&'static str>,

    /// Check that each planted bug is detected, or only that of --bug. Starts at the first seed of --seeds.
    #[arg(long)]
    bugs: bool,

    /// Number of parallel processes. Default: one per core.
    #[arg(long)]
    jobs: Option<usize>,

    /// With --seed: also print the nodes' logs, filtered as in quorate=debug.
    #[arg(long, value_name = "FILTER", requires = "seed")]
    log: Option<String>,

    /// With --seed: print only the report, as JSON. Used for the child processes of --seeds.
    #[arg(long, requires = "seed", hide = true)]
    one: bool,
}

fn parse_range(text: &str) -> Result<(u64, u64), String> {
    let (from, to) = text.split_once("..").ok_or("expected a range of seeds, such as 1..200")?;
    let number =
        |text: &str| text.trim_start_matches('=').parse::<u64>().map_err(|e| format!("{text:?}: {e}"));
    let (from, to) = (number(from)?, number(to)?);
    if from > to {
        Err(format!("the first seed ({from}) is greater than the last ({to})"))
    } else {
        Ok((from, to))
    }
}

fn parse_bug(name: &str) -> Result<&'static str, String> {
    let names = Vec::from_iter(BUGS.iter().map(|bug| bug.name)).join(", ");

    find_bug(name).map(|bug| bug.name).ok_or(format!("unknown planted bug; valid names: {names}"))
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    let passed = match arguments.seed {
        Some(seed) => replay(&arguments, seed)?,
        None if arguments.bugs => check_planted_bugs(&arguments)?,
        None => run_seeds(&arguments)?,
    };
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs one seed in this process. Returns whether it passed.
fn replay(arguments: &Arguments, seed: u64) -> Result<bool> {
    if let Some(filter) = &arguments.log {
        tracing_subscriber::fmt().with_env_filter(filter).without_time().with_ansi(false).init();
    }
    let plan = pool(arguments)?.plan(seed);
    let report = run(RunOptions { plan, bug: arguments.bug, print: !arguments.one });
    if arguments.one {
        println!("{}", serde_json::to_string(&report)?);
    } else {
        println!("trace {:016x}, {:?} simulated", report.trace_hash, report.simulated);
        println!("{}", report.explain(arguments.bug));
    }
    Ok(report.violation.is_none())
}

fn pool(arguments: &Arguments) -> Result<Pool> {
    let binary = std::env::current_exe().context("cannot find the path of the sim binary")?;
    let mut pool = Pool::new(&binary);
    pool.fault_duration = Duration::from_secs(arguments.chaos);
    pool.bug = arguments.bug;
    pool.has_operator = arguments.operator;
    pool.jobs = arguments.jobs.unwrap_or(pool.jobs).max(1);
    Ok(pool)
}

/// Runs a range of seeds, each in its own process. Returns whether all of them passed.
fn run_seeds(arguments: &Arguments) -> Result<bool> {
    let (from, to) = arguments.seeds;
    let to = if arguments.minutes.is_some() { u64::MAX } else { to };
    let deadline = arguments.minutes.map(|minutes| Instant::now() + Duration::from_secs(minutes * 60));
    let mut resume = match &arguments.resume {
        Some(path) => Resume::open(path, arguments.bug)?,
        None => Resume::default(),
    };
    let done = resume.clone();
    let seeds = (from..=to)
        .filter(move |seed| !done.is_done(*seed))
        .take_while(move |_| deadline.is_none_or(|deadline| Instant::now() < deadline));
    let mut progress =
        Progress::new(if deadline.is_some() { None } else { Some(resume.remaining(from, to)) });
    let mut saved = Ok(());
    pool(arguments)?.run(seeds, |report| {
        progress.add(&report, arguments.bug);
        saved = resume.record(&report);
        saved.is_ok()
    });
    saved.context("cannot update the --resume file")?;
    progress.print_totals();
    progress.print_probes(arguments.operator);
    if let Some(path) = &arguments.resume {
        println!("{}: {}", path.display(), resume.summary());
    }
    Ok(resume.all_passed(from, to))
}

/// Runs seeds for each planted bug until one detects it. Returns whether all bugs were detected.
fn check_planted_bugs(arguments: &Arguments) -> Result<bool> {
    let mut are_all_detected = true;

    for bug in BUGS.iter().filter(|bug| arguments.bug.is_none_or(|name| name == bug.name)) {
        match bug.search(pool(arguments)?, arguments.seeds.0) {
            Ok(detection) => println!("{detection}"),
            Err(error) => {
                println!("   FAILED: {error}");
                are_all_detected = false;
            }
        }
    }
    Ok(are_all_detected)
}
