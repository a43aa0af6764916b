//! Runs the code blocks of the operations guide that are marked `sh run`, in order, in one shell.
//!
//! To add a section, append it to one of [`PAGES`] and start its runnable blocks with "```sh run". A block can use
//! what earlier blocks set up: a cluster whose addresses are in `QUORATE_NODES`, the functions `start`, `stop` and
//! `address`, and a temporary working directory. Each section must leave the cluster healthy.

use crate::harness::{TestLock, free_block, quorate};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// The timeout for the whole script, which takes about a minute on an idle host.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(600);
/// Number of consecutive ports that the guide uses.
const PORTS: u16 = 50;
/// The pages in docs/operations that have runnable blocks, in the order in which they are run.
const PAGES: [&str; 2] = ["scaling-and-upgrades.md", "backup.md"];

/// Returns the blocks marked `sh run`, in order.
fn blocks(document: &str) -> Vec<&str> {
    document.split("```sh run\n").skip(1).filter_map(|block| block.split("\n```").next()).collect()
}

/// Kills the shell's process group on drop, whether the test passes or fails.
struct ShellGuard(Pid);

impl Drop for ShellGuard {
    fn drop(&mut self) {
        // After a successful run the processes have already exited.
        let _ = kill_process_group(self.0, Signal::KILL);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn commands_in_operations_guide_work() -> Result<()> {
    let _lock = TestLock::shared()?;
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operations");
    let mut document = String::new();
    for page in PAGES {
        let text = std::fs::read_to_string(guide.join(page))?;
        ensure!(!blocks(&text).is_empty(), "{page} has no runnable block");
        document += &text;
    }
    let blocks = blocks(&document);
    ensure!(blocks.len() > 6, "the blocks were not found: {blocks:?}");
    // Leadership may still be rebalancing, so retry the status command as a reader of the document would.
    let retry_status = "\nuntil quorate cluster status; do sleep 1; done\n";
    let script = format!("set -eux\n{}\nkill -9 $(cat node-*.pid) 2>/dev/null || true\n", blocks.join("\n"))
        .replace("\nquorate cluster status\n", retry_status);

    let directory = tempfile::Builder::new().prefix("quorate-operations-").tempdir()?;
    let binary_directory = quorate().parent().map(Path::to_owned);
    let path = std::env::join_paths(
        binary_directory.into_iter().chain(std::env::split_paths(&std::env::var("PATH")?)),
    )?;
    let inherited_env =
        std::env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("QUORATE_"));
    let mut bash = Command::new("bash");
    bash.args(["-c", &script]).current_dir(directory.path()).env_clear().envs(inherited_env);
    bash.env("PATH", path).env("PORTS", free_block(PORTS)?.to_string());
    bash.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let child = bash.spawn().context("starting bash")?;
    let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    let _shell = ShellGuard(pid.context("the shell has no process ID")?);
    let output =
        timeout(SCRIPT_TIMEOUT, child.wait_with_output()).await.context("the script timed out")??;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        for entry in std::fs::read_dir(directory.path())?.flatten() {
            let log = std::fs::read_to_string(entry.path()).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(30)..].join("\n");
            eprintln!("--- the end of {} ---\n{tail}", entry.path().display());
        }
    }
    let stdout = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "the script failed with {}:\n{stdout}\n{stderr}", output.status);
    ensure!(stdout.matches("no problems found").count() >= 3, "{stdout}");
    ensure!(stdout.contains("a book"), "the message published at the start is missing:\n{stdout}");
    Ok(())
}

#[test]
fn only_marked_blocks_are_run() {
    assert_eq!(blocks("```sh\nno\n```\n```sh run\na\nb\n```\ntext\n```sh run\nc\n```\n"), ["a\nb", "c"]);
}
