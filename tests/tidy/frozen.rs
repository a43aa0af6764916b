//! The files of a release never change (`tests/frozen/README.md`). The tests that compare the code with them could otherwise be
//! made to pass by writing them again.

use crate::source::Violation;
use anyhow::Result;
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::xxh3_128;

const FOLDER: &str = "tests/frozen";
/// Has a line for each frozen file: its digest and its path in [`FOLDER`].
const DIGESTS: &str = "tests/frozen/digests.txt";

/// Every clone carries the files of all releases.
const RELEASE_BYTES_MAX: u64 = 2_000_000;

/// The digests of files, by their paths in [`FOLDER`].
type Digests = BTreeMap<String, String>;

/// Checks that the folder of each release has exactly its listed files, and that every earlier release in the changelog has one.
pub fn check(root: &Path, changelog: &str) -> Result<Vec<Violation>> {
    let listed = fs::read_to_string(root.join(DIGESTS))?;
    let listed = listed.lines().filter_map(|line| line.split_once("  "));
    let listed: Digests = listed.map(|(digest, path)| (path.to_owned(), digest.to_owned())).collect();

    let mut found = Digests::new();
    let mut violations = Vec::new();
    for release in quorate_fuzz::frozen_releases() {
        found.extend(digests_of(&release)?);

        let bytes = files_in(&release)?.iter().map(|file| Ok(file.metadata()?.len())).sum::<Result<u64>>()?;
        if bytes > RELEASE_BYTES_MAX {
            violations
                .push(violation(&name_of(&release), &format!("has {bytes} bytes, which is above 2 MB")));
        }
    }

    violations.extend(differences(&listed, &found));
    violations.extend(missing_releases(changelog, env!("CARGO_PKG_VERSION"), &listed));
    Ok(violations)
}

/// Adds the files of a new release to the list.
pub fn seal(root: &Path, release: &Path) -> Result<()> {
    let mut list = OpenOptions::new().append(true).open(root.join(DIGESTS))?;

    for (path, digest) in digests_of(release)? {
        writeln!(list, "{digest}  {path}")?;
    }
    Ok(())
}

fn differences(listed: &Digests, found: &Digests) -> Vec<Violation> {
    let changed = listed.iter().filter(|(path, digest)| found.get(*path) != Some(digest));
    let added = found.keys().filter(|path| !listed.contains_key(*path));

    changed
        .map(|(path, _)| {
            violation(path, "is released, and must stay as it was: restore it, and change the code instead")
        })
        .chain(added.map(|path| violation(path, "is not a part of its release: remove it")))
        .collect()
}

fn missing_releases(changelog: &str, current: &str, listed: &Digests) -> Vec<Violation> {
    let releases = changelog.lines().filter_map(|line| Some(line.strip_prefix("## [")?.split_once(']')?.0));
    let is_frozen = |release: &str| listed.keys().any(|path| Path::new(path).starts_with(release));

    releases
        .filter(|release| *release != current && !is_frozen(release))
        .map(|release| {
            violation(release, "is missing: run `cargo xtask freeze` at the commit of that release")
        })
        .collect()
}

fn digests_of(release: &Path) -> Result<Digests> {
    let mut digests = Digests::new();

    for file in files_in(release)? {
        let path = format!("{}/{}", name_of(release), file.strip_prefix(release)?.display());
        digests.insert(path, format!("{:032x}", xxh3_128(&fs::read(&file)?)));
    }
    Ok(digests)
}

fn files_in(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();

    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        files.extend(if path.is_dir() { files_in(&path)? } else { vec![path] });
    }
    Ok(files)
}

fn name_of(release: &Path) -> String {
    release.file_name().unwrap_or_default().display().to_string()
}

fn violation(path: &str, message: &str) -> Violation {
    Violation { path: Path::new(FOLDER).join(path), line: 1, message: message.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digests(files: &[(&str, &str)]) -> Digests {
        files.iter().map(|(path, digest)| ((*path).to_owned(), (*digest).to_owned())).collect()
    }

    #[test]
    fn changed_removed_and_added_files_are_violations() {
        let listed = digests(&[("1.0.0/same", "1"), ("1.0.0/changed", "2"), ("1.0.0/removed", "3")]);
        let found = digests(&[("1.0.0/same", "1"), ("1.0.0/changed", "9"), ("1.0.0/added", "4")]);

        let names = Vec::from_iter(differences(&listed, &found).iter().map(|found| name_of(&found.path)));
        assert_eq!(names, ["changed", "removed", "added"]);
    }

    #[test]
    fn earlier_release_without_files_is_a_violation() {
        let changelog = "## [1.2.0]\n\n## [1.1.0]\n\n## [1.0.0]\n";
        let missing = missing_releases(changelog, "1.2.0", &digests(&[("1.0.0/logs.gz", "1")]));

        assert_eq!(Vec::from_iter(missing.iter().map(|found| name_of(&found.path))), ["1.1.0"]);
    }
}
