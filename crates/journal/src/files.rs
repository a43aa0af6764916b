//! The files of the journal. Their names say which group and which log entries they have.

use crate::search::Position;
use bytes::Bytes;
use quorate_storage::Disk;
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
