//! Measures the disk usage of a directory and the number of bytes written to its block device.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The unit of `st_blocks` and of the kernel's block device statistics, regardless of the real sector size (stat(2),
/// `Documentation/block/stat.rst`).
const BLOCK_BYTES: u64 = 512;

/// Returns the bytes allocated to all files below a directory. Files that are deleted during the scan count as zero.
pub(crate) fn used_bytes(directory: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else { return 0 };
    let entry_bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(data) if data.is_dir() => used_bytes(&entry.path()),
        Ok(data) => data.blocks() * BLOCK_BYTES,
        Err(_) => 0,
    };
    entries.flatten().map(entry_bytes).sum()
}

/// Syncs the directory's file system and returns the bytes written to its block device since boot, or `None` if the
/// device has no statistics.
///
/// Per-process counters are not accurate enough: a kernel with large folios counts a full folio, up to 2 MiB, for each
/// small write.
pub(crate) fn written_bytes(directory: &Path) -> Option<u64> {
    rustix::fs::syncfs(File::open(directory).ok()?).ok()?;
    let device = std::fs::metadata(directory).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let counts = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    parse_sectors_written(&counts).map(|sectors| sectors * BLOCK_BYTES)
}

/// Parses the number of sectors written, which is the seventh field of a block device's `stat` file.
fn parse_sectors_written(counts: &str) -> Option<u64> {
    counts.split_ascii_whitespace().nth(6)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sectors_written_is_the_seventh_field() {
        assert_eq!(
            parse_sectors_written(
                " 3807079    72219 126203562  4022764 11024824   580300 952336416  1393314 0"
            ),
            Some(952_336_416)
        );
        assert_eq!(parse_sectors_written("1 2 3"), None);
    }

    #[test]
    fn usage_includes_subdirectories() {
        let dir = tempfile::tempdir().unwrap();
        let below = dir.path().join("below");
        std::fs::create_dir(&below).unwrap();
        let file = below.join("file");
        std::fs::write(&file, vec![1; 100_000]).unwrap();
        File::open(&file).unwrap().sync_all().unwrap();
        assert!((100_000..300_000).contains(&used_bytes(dir.path())), "{}", used_bytes(dir.path()));
        std::fs::remove_file(&file).unwrap();
        assert_eq!(used_bytes(dir.path()), 0);
    }
}
