//! The `sim` binary: runs a range of seeds, replays one seed, or checks that the planted bugs are detected.
//!
//! `cargo test` builds it as `target/debug/sim`.

mod progress;
mod resume;

use anyhow::{Context, Result, bail};
use clap::Parser;
use progress::Progress;
use quorate_sim::{BUGS, Plan, Pool, Report, RunOptions, find_bug, run};
use resume::Resume;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::Instant;

/// A planted bug counts as undetected after this many seeds.
const SEEDS_PER_BUG: u64 = 300;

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
    #[arg(long, value_parser = parse_range, default_value = "1..200")]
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

    /// Enable this planted bug; --bugs prints the names.
    #[arg(long, value_parser = parse_bug)]
    bug: Option<&'static str>,

    /// Enable each planted bug in turn and check that it is detected.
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
    find_bug(name).ok_or_else(|| format!("unknown planted bug; valid names: {}", BUGS.join(", ")))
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
    let plan = Plan::from_seed(seed, Duration::from_secs(arguments.chaos));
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
    progress.print_probes();
    if let Some(path) = &arguments.resume {
        println!("{}: {}", path.display(), resume.summary());
    }
    Ok(resume.all_passed(from, to))
}

/// Runs seeds for each planted bug until one detects it. Returns whether all bugs were detected.
fn check_planted_bugs(arguments: &Arguments) -> Result<bool> {
    let mut seeds_needed = Vec::new();
    for name in BUGS {
        let pool = Pool { bug: Some(name), ..pool(arguments)? };
        let detected = first_detection(&pool, arguments.seeds.0);
        match &detected {
            Some((seeds, report)) => {
                let detail = report.violation.as_ref().map(ToString::to_string).unwrap_or_default();
                println!("{seeds:>4} seeds: {name}: {}", detail.chars().take(110).collect::<String>());
                seeds_needed.push(*seeds);
            }
            None => println!("   never: {name}: not detected in {SEEDS_PER_BUG} seeds"),
        }
    }
    seeds_needed.sort_unstable();
    let median = seeds_needed.get(seeds_needed.len() / 2).copied().unwrap_or(u64::MAX);
    println!(
        "{} of {} planted bugs detected, after a median of {median} seeds",
        seeds_needed.len(),
        BUGS.len()
    );
    if seeds_needed.is_empty() {
        bail!("no planted bug was detected: this build probably does not contain them");
    }
    Ok(seeds_needed.len() == BUGS.len())
}

/// Returns the number of seeds needed to detect the pool's bug, and the report of the seed that detected it. Prefers
/// the lowest seed, so that the result is repeatable.
fn first_detection(pool: &Pool, from: u64) -> Option<(u64, Report)> {
    let mut detected: Option<Report> = None;
    pool.run(from..from + SEEDS_PER_BUG, |report| {
        let first = detected.as_ref().is_none_or(|detected| report.seed < detected.seed);
        if report.violation.is_some() && first {
            detected = Some(report);
        }
        detected.is_none()
    });
    detected.map(|report| (report.seed - from + 1, report))
}
