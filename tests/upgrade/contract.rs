//! Runs the contract of `tests/e2e` in mixed clusters.

use super::binaries::Binaries;
use super::progress::say;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use tokio::process::Command;

/// Runs each rule twice: through a node of each version, under a leader of the other one.
pub(crate) async fn check(binaries: &Binaries) -> Result<()> {
    say!("running the contract through a newer node, under an older leader");
    run(&binaries.newer, &binaries.older).await.context("under an older leader")?;

    say!("running the contract through an older node, under a newer leader");
    run(&binaries.older, &binaries.newer).await.context("under a newer leader")
}

async fn run(gateway: &Path, leader: &Path) -> Result<()> {
    let mut cargo = super::harness::cargo();
    cargo.args(["test", "--quiet", "--workspace", "--test", "e2e", "contract::"]);
    cargo.env("QUORATE_BIN", gateway).env("QUORATE_LEADER_BIN", leader);

    let status = Command::from(cargo).status().await.context("running cargo")?;
    ensure!(status.success(), "the contract has failed with {status}");
    Ok(())
}
