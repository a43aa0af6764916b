//! Writes the frames to files, and keeps the files within their limit. A failure of the disk only leaves a gap.

use crate::codec::Frame;
use crate::files::{DIRECTORY, JournalFile};
use crate::journal::{GroupJournal, Journal};
use crate::search::Position;
use parking_lot::Mutex;
use quorate_types::GroupId;
use std::collections::BinaryHeap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::timeout;

/// A crash loses the events of at most this time. The replay of the log usually reports them again.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// The default size is the lower of these bytes and this fraction of the disk.
const DEFAULT_BYTES: u64 = 1 << 30;
const DISK_DIVISOR: u64 = 50;

/// A file ends at the lower of these bytes and this fraction of the journal. Files are read and deleted whole.
const FILE_BYTES: u64 = 2 << 20;
const FILE_DIVISOR: u64 = 32;

/// The first sealed frames of a group, as one write.
struct Append {
    file: JournalFile,
    bytes: Vec<u8>,
    frames: usize,
    entries: u64,
    last_index: u64,
}

impl Journal {
    /// Writes the journal until `stop` completes. A write that has begun is finished first.
    pub async fn run(self: Arc<Self>, stop: impl Future<Output = ()>) {
        let mut stop = pin!(stop);
        if let Err(error) = self.load().await {
            tracing::warn!(%error, "the journal cannot be read, so traces will have a gap");
        }
        self.is_loaded.set(()).ok();

        loop {
            self.flush().await;

            let is_due = async {
                self.has_work.notified().await;
                timeout(FLUSH_INTERVAL, self.is_urgent.notified()).await.ok();
            };
            tokio::select! {
                biased;
                () = &mut stop => return,
                () = is_due => {}
            }
        }
    }

    /// Writes everything, and syncs the newest file of each group. Call this after the replicas have stopped.
    pub async fn close(&self) {
        self.is_loaded.wait().await;
        self.flush().await;

        let groups = self.groups.lock().clone();
        for journal in groups.values() {
            let file = journal.lock().appendable_file();

            if let Some(file) = file
                && let Ok(opened) = self.disk.open(&file.path(), false).await
            {
                opened.sync().await.ok();
            }
        }
        self.disk.sync_dir(DIRECTORY).await.ok();
    }

    async fn load(&self) -> io::Result<()> {
        let files = JournalFile::list(&*self.disk).await?;

        for files in files.chunk_by(|one, other| one.group == other.group) {
            let newest = files[files.len() - 1];
            let content = newest.read(&*self.disk).await;
            let last_index = Frame::decode_all(&content).last().map_or(0, |frame| frame.last.index);

            let journal = self.group(newest.group);
            let mut journal = journal.lock();
            journal.files.extend(files);
            journal.written_index = last_index.max(newest.first.index.saturating_sub(1));
        }
        Ok(())
    }

    pub(crate) async fn flush(&self) {
        let _only_writer = self.writing.lock().await;
        let configured = match self.bytes_max {
            Some(bytes) => bytes,
            None => DEFAULT_BYTES.min(self.disk.total_bytes().await.unwrap_or(u64::MAX) / DISK_DIVISOR),
        };
        let bytes_max = configured.min(self.room_bytes.load(Relaxed));

        let groups = self.groups.lock().clone();
        for (group, journal) in groups {
            let outdated = self.take_outdated_files(group, &mut journal.lock());
            self.delete(outdated).await;
            self.write_group(group, &journal, bytes_max).await;
        }

        self.delete(self.take_excess_files(bytes_max)).await;
    }

    async fn write_group(&self, group: GroupId, journal: &Mutex<GroupJournal>, bytes_max: u64) {
        self.seal(&mut journal.lock());
        // Frames that arrive from now on must not keep the other groups waiting.
        let mut frames_left = journal.lock().sealed.len();

        while frames_left > 0 {
            let Some(append) = journal.lock().next_append(group, FILE_BYTES.min(bytes_max / FILE_DIVISOR))
            else {
                return;
            };
            let Append { file, bytes, frames, entries, last_index } = append;
            let length = bytes.len() as u64;
            let is_tried = length > 0 && bytes_max > 0;
            let is_written = is_tried && self.write(&file, bytes).await.is_ok();

            let journal = &mut *journal.lock();
            if is_tried {
                journal.files.pop_back_if(|last| last.path() == file.path());
                journal.files.push_back(JournalFile { bytes: file.bytes + length, ..file });
                journal.can_append = is_written;
                journal.written_index = last_index;
            }
            if !is_written {
                self.skipped_entries.fetch_add(entries, Relaxed);
            }
            if journal.history != Some(file.history) {
                return;
            }
            self.drop_sealed(journal, frames.min(journal.sealed.len()));
            frames_left = frames_left.saturating_sub(frames);
        }
    }

    async fn write(&self, file: &JournalFile, bytes: Vec<u8>) -> io::Result<()> {
        if file.bytes == 0 {
            self.disk.create_dir(DIRECTORY).await?;
        }
        self.disk.open(&file.path(), file.bytes == 0).await?.write_at(file.bytes, bytes.into()).await
    }

    /// The files of a group that has left this node, or has gone back in time.
    fn take_outdated_files(&self, group: GroupId, journal: &mut GroupJournal) -> Vec<JournalFile> {
        if journal.is_removed {
            self.groups.lock().remove(&group);
            self.drop_unwritten(journal);
        } else if journal
            .history
            .is_none_or(|history| journal.files.iter().all(|file| file.history == history))
        {
            return Vec::new();
        }

        journal.written_index = 0;
        journal.files.drain(..).collect()
    }

    /// The largest group loses its oldest file, so that a busy virtual host cannot erase the history of another.
    fn take_excess_files(&self, bytes_max: u64) -> Vec<JournalFile> {
        let groups = self.groups.lock().clone();
        let mut sizes: BinaryHeap<(u64, GroupId)> = groups
            .iter()
            .map(|(group, journal)| (journal.lock().files.iter().map(JournalFile::disk_bytes).sum(), *group))
            .collect();
        let mut total: u64 = sizes.iter().map(|(bytes, _)| bytes).sum();

        let mut excess = Vec::new();
        while total > bytes_max
            && let Some((bytes, group)) = sizes.pop()
            && let Some(oldest) = groups[&group].lock().files.pop_front()
        {
            total -= oldest.disk_bytes();
            sizes.push((bytes - oldest.disk_bytes(), group));
            excess.push(oldest);
        }

        self.disk_bytes.store(total, Relaxed);
        excess
    }

    async fn delete(&self, files: Vec<JournalFile>) {
        for file in files {
            // If this fails, the next start finds the file again.
            self.disk.remove(&file.path()).await.ok();
        }
    }
}

impl GroupJournal {
    fn appendable_file(&self) -> Option<JournalFile> {
        self.files.back().copied().filter(|_| self.can_append)
    }

    /// Leaves out the frames that a replay of the log has repeated. `None` while outdated files exist.
    fn next_append(&self, group: GroupId, file_bytes_max: u64) -> Option<Append> {
        let history =
            self.history.filter(|history| self.files.back().is_none_or(|last| last.history == *history))?;
        let first = self.sealed.front()?.first;
        let first = Position { index: first.index.max(self.written_index + 1), ..first };

        let file = self.appendable_file().filter(|file| file.bytes < file_bytes_max);
        let file = file.unwrap_or(JournalFile { group, first, history, bytes: 0 });
        let mut append =
            Append { file, bytes: Vec::new(), frames: 0, entries: 0, last_index: self.written_index };

        for frame in &self.sealed {
            append.frames += 1;

            if frame.last_index > append.last_index {
                append.bytes.extend_from_slice(&frame.bytes);
                append.entries += frame.last_index - frame.first.index + 1;
                append.last_index = frame.last_index;
            }
            if file.bytes + append.bytes.len() as u64 >= file_bytes_max {
                break;
            }
        }
        Some(append)
    }
}
