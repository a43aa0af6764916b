//! [`Mirror`]: a stand-in for a data directory, for a dry run that must not write to that directory.

use super::os::{DiskOpenError, LOCK, try_lock};
use crate::{log, snapshot};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

/// Keeps the original directory locked while its mirror is in use.
///
/// The mirror has links to the original files, which [`OsDisk`](super::OsDisk) opens only for reading. The row store is
/// copied, because it writes to its files even when it is only opened.
pub struct Mirror {
    _lock: Option<File>,
}

impl Mirror {
    /// Fills the empty directory `mirror` with the data of the node in `original`.
    ///
    /// # Errors
    /// [`DiskOpenError::Locked`] if a process uses the original, and `Io` if a file cannot be listed, linked or copied.
    pub fn create(original: &Path, mirror: &Path) -> Result<Self, DiskOpenError> {
        let io_error = |source| DiskOpenError::Io { path: original.to_owned(), source };

        let lock = match File::open(original.join(LOCK)) {
            Ok(file) => Some(try_lock(file, original)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(io_error(error)),
        };
        fill(&original.canonicalize().map_err(io_error)?, mirror).map_err(io_error)?;
        Ok(Self { _lock: lock })
    }
}

/// Copies the row store. If it is unreadable, the mirror has none, and its rows are rebuilt from the snapshots.
fn copy_store(from: &Path, to: &Path) -> io::Result<()> {
    copy_tree(from, to).or_else(|_| fs::remove_dir_all(to))
}

fn fill(original: &Path, mirror: &Path) -> io::Result<()> {
    for entry in fs::read_dir(original)? {
        let entry = entry?;
        let (from, to) = (entry.path(), mirror.join(entry.file_name()));

        match entry.file_name().to_str() {
            Some(log::DIR | snapshot::DIR) => link_files(&from, &to)?,
            Some(crate::data_directory::STORE_DIR) => copy_store(&from, &to)?,
            Some(LOCK) => {}
            _ if from.is_file() => symlink(from, to)?,
            _ => {}
        }
    }
    Ok(())
}

fn link_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        symlink(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
