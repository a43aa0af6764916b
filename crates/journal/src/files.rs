//! The files of the journal. Their names say which group and which log entries they have.

use crate::codec::{VERSION, newer_version};
use crate::search::Position;
use bytes::Bytes;
use quorate_storage::{Disk, NewerFormat};
use quorate_types::{GroupId, Millis};
use std::io;

pub(crate) const DIRECTORY: &str = "journal";

/// A file takes whole blocks of its file system.
const BLOCK_BYTES: u64 = 4_096;

/// No intact file is larger.
const READ_BYTES_MAX: u64 = 64 << 20;

/// Sorts by group, and then by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JournalFile {
    pub(crate) group: GroupId,
    /// The first entry that no earlier file has.
    pub(crate) first: Position,
    /// Differs between clusters, and between the timelines of a virtual host.
    pub(crate) history: u64,
    pub(crate) bytes: u64,
}

/// Checks that no file of the journal has a newer format. Changes nothing. Damage and read errors only leave a gap, so they pass.
///
/// # Errors
/// [`NewerFormat`] for the first such file.
pub async fn check_formats(disk: &dyn Disk) -> Result<(), NewerFormat> {
    let names = disk.list(DIRECTORY).await.unwrap_or_default();

    for file in names.iter().filter_map(|name| JournalFile::with_name(name)) {
        // The first byte spares a start the reading of the whole journal.
        let first_byte = JournalFile { bytes: 1, ..file }.read(disk).await;
        if first_byte.first().is_none_or(|version| *version <= VERSION) {
            continue;
        }

        let content = JournalFile { bytes: READ_BYTES_MAX, ..file }.read(disk).await;
        if let Some(found) = newer_version(&content) {
            let reason = format!("it has format {found}, and deleting it would only leave a gap in traces");
            return Err(NewerFormat { path: file.path(), reason });
        }
        tracing::warn!(
            path = file.path(),
            "a frame of the journal has an unknown format, so traces will have a gap"
        );
    }
    Ok(())
}

impl JournalFile {
    /// Lists all files, in order.
    pub(crate) async fn list(disk: &dyn Disk) -> io::Result<Vec<Self>> {
        disk.create_dir(DIRECTORY).await?;
        let mut files =
            Vec::from_iter(disk.list(DIRECTORY).await?.iter().filter_map(|name| Self::with_name(name)));

        for file in &mut files {
            // A file that cannot be opened is a gap.
            if let Ok(opened) = disk.open(&file.path(), false).await {
                file.bytes = opened.size().await?;
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    pub(crate) fn path(&self) -> String {
        format!("{DIRECTORY}/{}-{}-{}-{}", self.group, self.first.index, self.first.at.get(), self.history)
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.bytes.max(1).next_multiple_of(BLOCK_BYTES)
    }

    /// Empty if the file is unreadable, or was deleted.
    pub(crate) async fn read(&self, disk: &dyn Disk) -> Bytes {
        let Ok(file) = disk.open(&self.path(), false).await else { return Bytes::new() };
        let length = usize::try_from(self.bytes.min(READ_BYTES_MAX)).unwrap_or_default();

        file.read_at(0, length).await.unwrap_or_default()
    }

    fn with_name(name: &str) -> Option<Self> {
        let numbers: Vec<u64> = name.split('-').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        let [group, index, at, history] = numbers[..] else { return None };

        Some(Self {
            group: GroupId::new(group),
            first: Position { index, at: Millis::new(at) },
            history,
            bytes: 0,
        })
    }
}
