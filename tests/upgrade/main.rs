//! The rolling upgrade test: `cargo xtask check upgrade`.
//!
//! Upgrades a cluster of real processes node by node, under load, from the binary of an older commit to the binary of
//! this tree, and checks that clients are not affected. It is a separate command because it builds two binaries.

mod binaries;
mod checks;
mod cluster;
mod fixture;
mod load;
mod progress;
mod scenario;

use anyhow::{Context, Result};
use binaries::{Binaries, OLDER_COMMIT};
use clap::Parser;
use cluster::Cluster;
use fixture::Fixture;
use load::{Load, LoadOptions, Report};
use progress::{elapsed, say};
use scenario::{Scenario, Stats};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Upgrade three nodes from an older commit to this tree, under load.
///
/// Clients of both versions publish, consume and commit throughout. Nodes are also downgraded and upgraded again, and
/// lose their disks and recover from a node with the other version. At each stage, operations must work through every
/// node.
///
/// Exits with status 1 if a message was lost or duplicated, or if replicas diverge.
#[derive(Debug, Parser)]
struct Arguments {
    /// The commit from which to build the older binary.
    #[arg(long, value_name = "COMMIT", default_value = OLDER_COMMIT)]
    older: String,

    /// Use this older binary instead of building a commit.
    #[arg(long, value_name = "PATH", conflicts_with = "older")]
    older_bin: Option<PathBuf>,

    /// Use this newer binary instead of building this tree.
    #[arg(long, value_name = "PATH")]
    newer_bin: Option<PathBuf>,

    /// Duration of the load. The upgrade must finish within this time.
    #[arg(long, value_name = "DURATION", default_value = "4m", value_parser = humantime::parse_duration)]
    duration: Duration,

    /// Messages per second from the clients of each version. More would overload unoptimised nodes on two cores.
    #[arg(long, value_name = "N", default_value_t = 30)]
    rate: u32,

    /// Keep data and logs even if the test passes.
    #[arg(long)]
    keep: bool,
}

#[tokio::main]
async fn main() -> ExitCode {
    elapsed();
    match run(&Arguments::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &Arguments) -> Result<()> {
    let older = match &arguments.older_bin {
        Some(path) => binaries::resolve(path)?,
        None => binaries::build_commit(&arguments.older)?,
    };
    let newer = match &arguments.newer_bin {
        Some(path) => binaries::resolve(path)?,
        None => binaries::build_this_tree()?,
    };
    let binaries = Binaries { older, newer };
    let mut cluster = Cluster::start(&binaries).await.context("starting the older binary")?;
    say!("started three nodes with the older binary: {}", cluster.addresses().join(", "));
    let upgraded = upgrade(&mut cluster, &binaries, arguments).await;
    if arguments.keep || upgraded.is_err() {
        cluster.keep_files();
        say!("data and logs are in {}", cluster.directory().display());
    }
    upgraded
}

async fn upgrade(cluster: &mut Cluster, binaries: &Binaries, arguments: &Arguments) -> Result<()> {
    let fixture = Fixture::create(&cluster.client()?).await.context("creating the fixture")?;
    let options = LoadOptions { duration: arguments.duration, messages_per_second: arguments.rate };
    let (nodes, directory) = (cluster.addresses(), cluster.directory());
    let mut loads = vec![
        Load::start("older", &binaries.older, &nodes, options, &directory)?,
        Load::start("newer", &binaries.newer, &nodes, options, &directory)?,
    ];
    let mut scenario = Scenario { cluster, loads: &mut loads, stats: Stats::default() };
    let result = scenario.run().await;
    let stats = scenario.stats;
    if result.is_err() {
        for load in loads {
            load.interrupt().await;
        }
        return result;
    }
    say!("upgrade complete; waiting for the load to finish and report");
    let mut reports: Vec<Report> = Vec::new();
    for load in loads {
        reports.push(load.finish().await?);
    }
    reports.iter().try_for_each(Report::check)?;
    fixture.check(&cluster.client()?).await.context("checking the data from before the upgrade")?;
    let status = cluster.wait_equal().await?;
    cluster.stop().await?;
    cluster.check_logs()?;
    println!(
        "{} upgrades and {} downgrades of a node, {} lost disks, {} snapshots sent; led by {:?} while mixed",
        stats.upgrades, stats.downgrades, stats.wipes, stats.snapshots, stats.led_by
    );
    for report in &reports {
        println!("{}", report.summary()?);
    }
    for group in &status.groups {
        let state = group.replicas.first().map_or(0, |replica| replica.state_hash);
        println!(
            "group {}: version {}, {} replicas with state {state:016x} after entry {}",
            group.id,
            group.machine_version,
            group.replicas.len(),
            group.commit_index
        );
    }
    println!("No messages were lost or duplicated, and the data from before the upgrade is intact.");
    Ok(())
}
