//! Builds the two `quorate` binaries: the older one from the last release, the newer one from this tree.

use super::progress::say;
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The commit of the last release, 0.1.0. Change it only after the next release.
pub(crate) const LAST_RELEASE: &str = "7441d6e4db2dc3c23607d745fd3e8e10acde0d18";

/// The paths of both binaries.
#[derive(Clone, Debug)]
pub(crate) struct Binaries {
    pub(crate) older: PathBuf,
    pub(crate) newer: PathBuf,
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The build directory. Separate from that of the tests, which are built with other features.
fn target() -> PathBuf {
    root().join("target").join("upgrade")
}

/// Builds the binary of a commit, or reuses it if it was built before.
pub(crate) fn build_commit(commit: &str) -> Result<PathBuf> {
    let commit = git(&["rev-parse", "--verify", &format!("{commit}^{{commit}}")])?;
    let binary = target().join(format!("quorate-{commit}"));
    if binary.exists() {
        return Ok(binary);
    }
    let tree = Worktree::check_out(&commit)?;
    say!("building the older binary from commit {commit}; this takes a few minutes the first time");
    build(&tree.path, "older", &binary)?;
    Ok(binary)
}

/// Builds the binary of this tree.
pub(crate) fn build_this_tree() -> Result<PathBuf> {
    let binary = target().join("quorate-newer");
    say!("building the newer binary from this tree");
    build(&root(), "newer", &binary)?;
    Ok(binary)
}

/// Makes a user-supplied path absolute, so that it works from any working directory.
pub(crate) fn resolve(path: &Path) -> Result<PathBuf> {
    path.canonicalize().with_context(|| format!("cannot find the binary {}", path.display()))
}

/// Builds `tree` and copies the result to `binary`. Each tree needs its own target directory: cargo does not
/// distinguish crates by the location of their workspace, and would reuse the other tree's artifacts.
fn build(tree: &Path, name: &str, binary: &Path) -> Result<()> {
    let target_directory = target().join(name);
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--locked", "--package", "quorate-cli", "--bin", "quorate"]).current_dir(tree);
    cargo.env("CARGO_TARGET_DIR", &target_directory).stdin(Stdio::null());
    let status = cargo.status().context("running cargo")?;
    ensure!(status.success(), "cargo build in {} failed with {status}", tree.display());
    // Copy and rename, because the old file may be executing and must not be overwritten.
    let new = binary.with_extension("new");
    std::fs::copy(target_directory.join("debug").join("quorate"), &new).context("copying the binary")?;
    std::fs::rename(&new, binary)?;
    Ok(())
}

fn git(arguments: &[&str]) -> Result<String> {
    let output = Command::new("git").args(arguments).current_dir(root()).output().context("running git")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "git {}: {}", arguments.join(" "), stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// A temporary git worktree, which is removed on drop.
struct Worktree {
    path: PathBuf,
    _directory: tempfile::TempDir,
}

impl Worktree {
    /// Checks out `commit` outside this tree, so that it does not inherit this tree's cargo configuration.
    fn check_out(commit: &str) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("quorate-upgrade-").tempdir()?;
        let path = directory.path().join("tree");
        git(&["worktree", "add", "--detach", &path.to_string_lossy(), commit])?;
        Ok(Self { path, _directory: directory })
    }
}

impl Drop for Worktree {
    fn drop(&mut self) {
        // If this fails, `git worktree prune` removes the leftovers.
        if let Err(error) = git(&["worktree", "remove", "--force", &self.path.to_string_lossy()]) {
            say!("the worktree was not removed: {error:#}");
        }
    }
}
