//! Finds the files of the repository. All paths are relative to its root.

use crate::workspace::{command, execute, read_output};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the files that git tracks or would add, in order.
pub(super) fn list(root: &Path, work_directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut listing = git(root);

    // An unpacked archive is not a repository, and git needs one to apply the `.gitignore` files.
    if !root.join(".git").exists() {
        let empty = work_directory.join("empty.git");
        execute(git(root).args(["init", "--quiet", "--bare"]).arg(&empty))?;
        listing.arg("--git-dir").arg(empty).arg("--work-tree=.");
    }

    listing.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let output = read_output(&mut listing)?;

    // The index still has a file whose deletion is not staged.
    let paths = output.split(|byte| *byte == 0).map(|name| PathBuf::from(OsStr::from_bytes(name)));
    let existing = BTreeSet::from_iter(paths.filter(|path| root.join(path).is_file()));
    Ok(Vec::from_iter(existing))
}

/// A git command for the repository in `root`, even in a hook, whose variables name another one.
pub(super) fn git(root: &Path) -> Command {
    let mut git = command("git");
    git.current_dir(root).env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    git
}

pub(super) fn directory_of(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

/// Groups files by the directory that `key` returns for each.
pub(super) fn group<'a>(
    files: &[&'a Path],
    key: impl Fn(&'a Path) -> &'a Path,
) -> BTreeMap<&'a Path, Vec<&'a Path>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for &file in files {
        groups.entry(key(file)).or_default().push(file);
    }
    groups
}

/// Returns the nearest directory above a file that has a manifest such as `pom.xml`.
pub(super) fn project_of<'a>(file: &'a Path, manifest: &str, all_files: &[PathBuf]) -> Option<&'a Path> {
    file.ancestors().skip(1).find(|directory| all_files.contains(&directory.join(manifest)))
}
