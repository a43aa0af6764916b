//! Finds the files that releases have frozen (`tests/frozen/README.md`).

use std::path::{Path, PathBuf};
use std::{env, fs};

/// Returns the folder of each release, ordered by name. The release that is being frozen is left out.
///
/// # Panics
/// If no release is frozen, because a test of all releases could then not fail.
pub fn frozen_releases() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/frozen");
    let paths = fs::read_dir(&root).into_iter().flatten().flatten().map(|entry| entry.path());

    let is_new = |path: &Path| folder_to_freeze().is_some_and(|new| new.file_name() == path.file_name());
    let mut releases = Vec::from_iter(paths.filter(|path| path.is_dir() && !is_new(path)));
    releases.sort();
    assert!(!releases.is_empty(), "{} has no release", root.display());
    releases
}

/// Returns the folder of the new release while `cargo xtask freeze` runs, and otherwise `None`.
pub fn folder_to_freeze() -> Option<PathBuf> {
    env::var_os("QUORATE_FREEZE").map(PathBuf::from)
}
