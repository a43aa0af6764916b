//! Small files that are protected by a checksum and replaced atomically.

use crate::disk::{Disk, unreadable};
use crate::envelope::{Encoder, Malformed, unseal};
use crate::error::{Result, corrupt, io};
use bytes::Bytes;
use std::io::ErrorKind;

const VERSION: u8 = 1;
/// Upper bound on the size of a checksummed file. The largest is the index of a segment that is full of tiny records.
const BYTES_MAX: u64 = 256 << 20;

/// Reads a file that [`replace_checked`] wrote. Returns `None` if the file does not exist.
///
/// # Errors
/// [`StorageError::Corrupt`](crate::StorageError::Corrupt) if the file is damaged or has an unreadable sector.
/// `StorageError::Io` if another disk operation fails.
pub async fn read_checked(disk: &dyn Disk, path: &str) -> Result<Option<Vec<u8>>> {
    let file = match disk.open(path, false).await {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io("opening", path)(error)),
    };
    let len = file.size().await.map_err(io("measuring", path))?;
    let len = usize::try_from(len.min(BYTES_MAX)).map_err(|_| corrupt(path, 0, Malformed::Length))?;
    let bytes = unreadable::read(&*file, 0, len).await.map_err(io("reading", path))?;
    let parse_content = |bytes: &[u8]| {
        let mut fields = unseal(bytes, VERSION)?;
        let content = fields.bytes()?.to_vec();
        fields.end()?;
        Ok(content)
    };
    parse_content(&bytes).map(Some).map_err(|reason| corrupt(path, 0, reason))
}

/// Atomically replaces the content of `path`. After a power cut the file holds either the old or the new content. The
/// new content is durable on return.
///
/// # Errors
/// `StorageError::Io` if a disk operation fails. The file then still holds the old or the new content in full.
pub async fn replace_checked(disk: &dyn Disk, path: &str, content: &[u8]) -> Result<()> {
    replace(disk, path, Encoder::new(VERSION).bytes(content).seal().into()).await
}

/// Like [`replace_checked`], for content that has its own checksums.
pub(crate) async fn replace(disk: &dyn Disk, path: &str, content: Bytes) -> Result<()> {
    let temp_path = format!("{path}.tmp");
    let file = disk.open(&temp_path, true).await.map_err(io("creating", &temp_path))?;
    file.truncate(0).await.map_err(io("emptying", &temp_path))?;
    file.write_at(0, content).await.map_err(io("writing", &temp_path))?;
    file.sync().await.map_err(io("syncing", &temp_path))?;
    disk.rename(&temp_path, path).await.map_err(io("renaming", &temp_path))?;
    let dir = path.rsplit_once('/').map_or("", |(dir, _)| dir);
    disk.sync_dir(dir).await.map_err(io("syncing", dir))
}

/// Deletes a file if it exists. The deletion is durable after the next sync of the directory.
///
/// # Errors
/// If the disk fails.
pub async fn remove_if_exists(disk: &dyn Disk, path: &str) -> Result<()> {
    match disk.remove(path).await {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io("removing", path)(error)),
        _ => Ok(()),
    }
}

/// Deletes a file at the top of the data directory, if it exists. Durable on return.
///
/// # Errors
/// If the disk fails.
pub async fn remove_durably(disk: &dyn Disk, name: &str) -> Result<()> {
    remove_if_exists(disk, name).await?;
    disk.sync_dir("").await.map_err(io("syncing", "the data directory"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StorageError;
    use crate::disk::SimDisk;

    #[tokio::test]
    async fn replace_is_atomic_across_power_cut() {
        for seed in 0..200 {
            let disk = SimDisk::new(seed);
            replace_checked(&*disk.mount(), "identity", b"old").await.unwrap();
            disk.cut_power_after(seed % 9);
            let replaced = replace_checked(&*disk.mount(), "identity", b"new").await.is_ok();
            disk.crash();
            let found = read_checked(&*disk.mount(), "identity").await.unwrap().unwrap();
            assert!(found == b"new" || (!replaced && found == b"old"), "seed {seed}: {found:?}");
        }
    }

    #[tokio::test]
    async fn read_rejects_flipped_bit_and_returns_none_for_missing_file() {
        let disk = SimDisk::new(1);
        assert!(read_checked(&*disk.mount(), "identity").await.unwrap().is_none());
        replace_checked(&*disk.mount(), "identity", b"me").await.unwrap();
        disk.flip_bit("identity", 6, 0).unwrap();
        let error = read_checked(&*disk.mount(), "identity").await.unwrap_err();
        assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
    }
}
