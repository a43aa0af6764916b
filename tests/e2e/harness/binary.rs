//! Finds, builds and runs the `quorate` binary under test.

use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};
use tokio::time::timeout;

/// The exit code and output of a `quorate` command.
#[derive(Debug)]
pub struct CommandOutput {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

/// A command that takes longer is considered hung. The binary's longest timeout is a third of this, except in `quorate
/// prove`.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns cargo's output directory for the profile with which this test was built.
pub fn target_directory() -> &'static Path {
    // Cargo documents where it puts programs, but not where it puts tests.
    Path::new(env!("CARGO_BIN_EXE_sim")).parent().expect("a program is in a directory")
}

/// Returns the path of the `quorate` binary, and builds it first if it is out of date. `cargo test --workspace` has
/// already built it for the command-line tests. The variable `QUORATE_BIN` selects another binary.
pub fn quorate() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(other) = std::env::var_os("QUORATE_BIN") {
            return other.into();
        }

        let binary = target_directory().join(format!("quorate{}", std::env::consts::EXE_SUFFIX));
        if is_older_than_sources(&binary) {
            build().expect("the quorate binary builds");
        }
        binary
    })
}

/// A cargo command in the root of the repository.
pub fn cargo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(root()).stdin(Stdio::null());
    // `cargo test` describes the package of this test in these variables. Some build scripts read them, and would run again.
    let is_package_variable =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_package_variable)) {
        cargo.env_remove(name);
    }
    cargo
}

fn build() -> Result<()> {
    let mut cargo = cargo();
    // Select the same packages as `cargo test --workspace`. Otherwise dependencies would be rebuilt with other
    // features.
    cargo.args(["test", "--workspace", "--no-run", "--test", "command_line"]);
    if target_directory().ends_with("release") {
        cargo.arg("--release");
    }
    let status = cargo.status().context("running cargo")?;
    ensure!(status.success(), "cargo test --no-run failed with {status}");
    Ok(())
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Folders whose files are not part of the binary.
const NOT_SHIPPED: &[&str] = &["tests", "benches", "examples"];

/// Whether the binary is missing or older than a source file. Testing a stale binary would prove nothing.
fn is_older_than_sources(binary: &Path) -> bool {
    let built = binary.metadata().and_then(|m| m.modified());
    built.map_or(true, |built| {
        newest_source_time(&root().join("crates")).max(newest_source_time(&root().join("proto")))
            > Some(built)
    })
}

fn newest_source_time(directory: &Path) -> Option<SystemTime> {
    let entries = std::fs::read_dir(directory).ok()?.flatten().map(|e| e.path());
    let times = entries.filter_map(|path| {
        let relevant = path.extension().is_some_and(|e| e == "rs" || e == "proto");
        if path.is_dir() {
            let is_shipped = !NOT_SHIPPED.iter().any(|folder| path.ends_with(folder));
            is_shipped.then(|| newest_source_time(&path)).flatten()
        } else {
            path.metadata().and_then(|m| m.modified()).ok().filter(|_| relevant)
        }
    });
    times.max()
}

/// Runs a `quorate` command to completion, without a terminal and without `QUORATE_*` environment variables.
pub async fn run(arguments: &[&str]) -> Result<CommandOutput> {
    run_with_timeout(COMMAND_TIMEOUT, arguments).await
}

/// Like [`run`], with a custom timeout.
pub async fn run_with_timeout(limit: Duration, arguments: &[&str]) -> Result<CommandOutput> {
    run_command(limit, &[], arguments).await
}

/// Like [`run`], with these environment variables.
pub async fn run_with_variables(variables: &[(String, String)], arguments: &[&str]) -> Result<CommandOutput> {
    run_command(COMMAND_TIMEOUT, variables, arguments).await
}

async fn run_command(
    limit: Duration,
    variables: &[(String, String)],
    arguments: &[&str],
) -> Result<CommandOutput> {
    let mut command = tokio::process::Command::new(quorate());
    let inherited_env =
        std::env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("QUORATE_"));
    command.args(arguments).env_clear().envs(inherited_env).stdin(Stdio::null()).kill_on_drop(true);
    command.envs(variables.iter().cloned());

    let output = timeout(limit, command.output()).await;
    let output = output.with_context(|| format!("quorate {} timed out", arguments.join(" ")))??;
    Ok(CommandOutput {
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}
