//! The list of files that the linters do not check, and the rule that it may only shrink.
//!
//! A clone may have no history, so the list cannot be compared with an earlier commit. Instead, each entry must be one of
//! the original entries, whose hashes are in a file that never changes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub(super) const LIST: &str = ".ci/linters/exempt.txt";

/// The hashes of the original entries.
const ORIGINALS: &str = include_str!("original_exemptions.txt");

/// Returns the files that the list does not name.
///
/// # Errors
///
/// Returns a message for the user if the list has a new entry, or an entry without a file.
pub(super) fn subtract<'a>(list: &str, files: &'a [PathBuf]) -> Result<Vec<&'a Path>, String> {
    let originals = BTreeSet::from_iter(content_lines(ORIGINALS).flat_map(str::split_whitespace));
    let mut remaining = BTreeSet::from_iter(files.iter().map(PathBuf::as_path));
    let mut problems = Vec::new();

    for entry in content_lines(list) {
        if !originals.contains(hash(entry).as_str()) {
            problems.push(format!("{entry} is new, and the list may only shrink"));
        } else if !remaining.remove(Path::new(entry)) {
            problems.push(format!("{entry} does not exist, or is listed twice"));
        }
    }

    if !problems.is_empty() {
        return Err(format!("delete these entries from {LIST}:\n  {}", problems.join("\n  ")));
    }
    Ok(Vec::from_iter(remaining))
}

fn content_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// FNV-1a with 64 bits. The hasher of the standard library may change between releases of Rust.
fn hash(text: &str) -> String {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;

    let value = text.bytes().fold(OFFSET_BASIS, |value, byte| (value ^ u64::from(byte)).wrapping_mul(PRIME));
    format!("{value:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files() -> [PathBuf; 3] {
        [".ci/run", "examples/python/new.py", "examples/python/tour.py"].map(PathBuf::from)
    }

    #[test]
    fn original_entries_never_change() {
        assert_eq!(
            hash(ORIGINALS),
            "55daa99bc509c101",
            "no file may become exempt: make it pass the linters"
        );
    }

    #[test]
    fn file_is_checked_once_its_entry_is_deleted() {
        let files = files();

        assert_eq!(subtract("# Comment\n.ci/run\nexamples/python/tour.py\n", &files).unwrap(), [&files[1]]);
        assert_eq!(subtract(".ci/run\n", &files).unwrap(), [&files[1], &files[2]]);
    }

    #[test]
    fn new_entry_is_refused_even_in_the_place_of_another() {
        let message = subtract(".ci/run\nexamples/python/new.py\n", &files()).unwrap_err();

        assert!(message.ends_with(":\n  examples/python/new.py is new, and the list may only shrink"));
    }

    #[test]
    fn entry_without_a_file_is_refused() {
        let message = subtract(".ci/run\nexamples/python/worker.py\n", &files()).unwrap_err();

        assert!(message.contains("examples/python/worker.py does not exist"));
    }
}
