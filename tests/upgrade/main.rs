//! The rolling upgrade test: `cargo xtask check upgrade`.
//!
//! Upgrades a cluster of real processes node by node, under load, from the binary of the last release to the binary of
//! this tree, and checks that clients are not affected. It is a separate command because it builds two binaries.

#![allow(unreachable_pub, reason = "a test target exports nothing; `pub` marks items shared with `e2e`")]

mod binaries;
mod checks;
mod cluster;
mod contract;
mod fixture;
#[allow(dead_code, unused_imports, reason = "`e2e` uses the rest")]
#[path = "../e2e/flows/mod.rs"]
mod flows;
#[allow(dead_code, unused_imports, reason = "`e2e` uses the rest")]
#[allow(clippy::expect_used, reason = "tests fail by panicking")]
#[path = "../e2e/harness/mod.rs"]
mod harness;
mod load;
mod progress;
mod scenario;
mod traffic;
mod versions;

use anyhow::{Context, Result};
use binaries::{Binaries, LAST_RELEASE};
use clap::{Parser, ValueEnum};
use cluster::MixedCluster;
use fixture::Fixture;
use load::LoadOptions;
use progress::{elapsed, say};
use scenario::{Scenario, Stats};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use traffic::Traffic;

/// Upgrade three nodes from the last release to this tree, under load.
///
/// Clients of gRPC, AMQP 0-9-1, AMQP 1.0 and MQTT publish and consume throughout, and a shovel copies messages. Nodes are also
/// killed, downgraded and upgraded again, and lose their disks and recover from a node with the other version. At each stage,
/// operations must work through every node. Afterwards the contract of all protocols runs under a leader of each version.
///
/// Exits with status 1 if a message was lost or stored twice, or if replicas diverge.
#[derive(Debug, Parser)]
struct Arguments {
    /// The commit from which to build the older binary.
    #[arg(long, value_name = "COMMIT", default_value = LAST_RELEASE)]
    older: String,

    /// Use this older binary instead of building a commit.
    #[arg(long, value_name = "PATH", conflicts_with = "older")]
    older_bin: Option<PathBuf>,

    /// Use this newer binary instead of building this tree.
    #[arg(long, value_name = "PATH")]
    newer_bin: Option<PathBuf>,

    /// Duration of one run of `quorate prove`. It is repeated until the upgrade has finished.
    #[arg(long, value_name = "DURATION", default_value = "45s", value_parser = humantime::parse_duration)]
    duration: Duration,

    /// Messages per second from the gRPC clients. More would overload unoptimised nodes on two cores.
    #[arg(long, value_name = "N", default_value_t = 10)]
    rate: u32,

    /// Run only this part.
    #[arg(long, value_name = "PART")]
    only: Option<Part>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Traffic,
    Contract,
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

    if arguments.only != Some(Part::Contract) {
        let options = LoadOptions { duration: arguments.duration, messages_per_second: arguments.rate };
        upgrade(&binaries, options).await?;
    }
    if arguments.only != Some(Part::Traffic) {
        contract::check(&binaries).await?;
    }
    Ok(())
}

async fn upgrade(binaries: &Binaries, options: LoadOptions) -> Result<()> {
    let mut mixed = MixedCluster::start(binaries.clone()).await.context("starting the older binary")?;
    let older_version = versions::supported_version(&mixed.cluster).await?;
    say!("started three nodes with the older binary, which has version {older_version} of the state machine");

    let fixture = Fixture::create(&mixed.cluster.client(0)?).await.context("creating the fixture")?;
    let leader = mixed.preferred_leader().await?;
    let mut traffic = Traffic::start(&mixed.cluster, binaries.clone(), options).await?;

    let mut scenario =
        Scenario { mixed: &mut mixed, traffic: &mut traffic, older_version, leader, stats: Stats::default() };
    let result = scenario.run().await;
    let Stats { upgrades, downgrades, kills, wipes } = scenario.stats;
    if result.is_err() {
        traffic.interrupt().await;
        return result;
    }

    say!("upgrade complete; waiting for the traffic to finish and report");
    let summary = traffic.finish(&mixed.cluster).await?;
    fixture.check(&mixed.cluster.client(0)?).await.context("checking the data from before the upgrade")?;
    mixed.cluster.finish().await?;

    println!("{upgrades} upgrades and {downgrades} downgrades of a node, {kills} kills, {wipes} lost disks");
    println!("{}", summary.join("\n"));
    println!(
        "No messages were lost or stored twice, the replicas agree, and the data from before the upgrade is intact."
    );
    Ok(())
}
