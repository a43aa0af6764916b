//! The journal of one node, and the part of it that is still in memory.

use crate::files::JournalFile;
use crate::frame_builder::{FrameBuilder, SealedFrame};
use crate::search::Position;
use parking_lot::Mutex;
use quorate_machine::{EntryEvents, block};
use quorate_storage::Disk;
use quorate_types::{ClusterId, ConsumerId, GroupId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;
use tokio::sync::{Notify, SetOnce};
use tokio::time::Instant;

/// A frame ends at this size. A search decodes a whole frame to find one event.
const FRAME_BYTES: usize = 64 << 10;

/// The writer starts early if this many bytes wait for it.
const FLUSH_BYTES: usize = 1 << 20;

/// If more bytes wait for the writer, busy groups skip entries. The fastest node needs a few seconds to fill them.
const UNWRITTEN_BYTES_MAX: usize = 16 << 20;

/// A journal of this size is kept when the disk is low. Deleting it would free too little space to matter.
const KEPT_BYTES: u64 = 64 << 20;

/// The name of a detached consumer is kept at least this long, because its last settlements may not be applied yet.
const NAME_GRACE: Duration = Duration::from_secs(10);

/// The journal of all replicas of a node. [`Journal::run`] writes it.
pub struct Journal {
    pub(crate) disk: Arc<dyn Disk>,
    cluster: ClusterId,
    /// The configured size, or `None` for the default.
    pub(crate) bytes_max: Option<u64>,
    pub(crate) groups: Mutex<BTreeMap<GroupId, Arc<Mutex<GroupJournal>>>>,
    /// The size for which the disk has room.
    pub(crate) room_bytes: AtomicU64,
    /// Whether the journal has ever shrunk to that size. Only the first time is logged.
    has_yielded: AtomicBool,
    pub(crate) disk_bytes: AtomicU64,
    pub(crate) unwritten_bytes: AtomicUsize,
    pub(crate) skipped_entries: AtomicU64,
    /// Wakes the writer, which then waits a while for more work.
    pub(crate) has_work: Notify,
    /// Ends that wait.
    pub(crate) is_urgent: Notify,
    /// Set when the writer has listed the files.
    pub(crate) is_loaded: SetOnce<()>,
    pub(crate) writing: tokio::sync::Mutex<()>,
    pub(crate) reading: tokio::sync::Mutex<()>,
}

/// The figures of a journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalStats {
    /// The size of its files.
    pub bytes: u64,
    /// Number of log entries that it has left out since the node started, because the disk was slow, full or failing.
    pub skipped_entries: u64,
}

#[derive(Default)]
pub(crate) struct GroupJournal {
    /// See [`JournalFile::history`]. `None` until the first entry.
    pub(crate) history: Option<u64>,
    pub(crate) files: VecDeque<JournalFile>,
    /// The last entry in the files.
    pub(crate) written_index: u64,
    /// Whether the writer may append to the last file. After a crash or an error, its end may be torn.
    pub(crate) can_append: bool,
    pub(crate) sealed: VecDeque<SealedFrame>,
    pub(crate) open: Option<Box<FrameBuilder>>,
    pub(crate) consumers: ConsumerNames,
    /// The group has left this node.
    pub(crate) is_removed: bool,
}

/// The names of the consumers on this node.
#[derive(Default)]
pub(crate) struct ConsumerNames {
    current: BTreeMap<ConsumerId, Arc<str>>,
    detached: BTreeMap<ConsumerId, Arc<str>>,
    swept_at: Option<Instant>,
}

impl ConsumerNames {
    pub(crate) fn get(&self, id: ConsumerId) -> Option<&str> {
        self.current.get(&id).or_else(|| self.detached.get(&id)).map(|name| &**name)
    }

    fn insert(&mut self, id: ConsumerId, name: Arc<str>) {
        if self.swept_at.is_none_or(|at| at.elapsed() > NAME_GRACE) {
            self.detached = self.current.extract_if(.., |_, name| Arc::strong_count(name) == 1).collect();
            self.swept_at = Some(Instant::now());
        }
        self.current.insert(id, name);
    }
}

impl Journal {
    /// `bytes_max` bounds the files of all groups, and 0 switches the journal off. The default is 1 GiB, or 2 % of the disk if that is less.
    pub fn new(disk: Arc<dyn Disk>, cluster: ClusterId, bytes_max: Option<u64>) -> Arc<Self> {
        Arc::new(Self {
            disk,
            cluster,
            bytes_max,
            groups: Mutex::default(),
            room_bytes: AtomicU64::new(u64::MAX),
            has_yielded: AtomicBool::new(false),
            disk_bytes: AtomicU64::new(0),
            unwritten_bytes: AtomicUsize::new(0),
            skipped_entries: AtomicU64::new(0),
            has_work: Notify::new(),
            is_urgent: Notify::new(),
            is_loaded: SetOnce::new(),
            writing: tokio::sync::Mutex::default(),
            reading: tokio::sync::Mutex::default(),
        })
    }

    /// Records an applied entry in memory. Never waits for the disk: if the writer is far behind, the entry becomes a gap.
    pub fn record(&self, group: GroupId, entry: &EntryEvents<'_>) {
        // The IDs of a lost block are unknown.
        if self.bytes_max == Some(0) || block::is_lost(entry.block) {
            return;
        }
        let journal = self.group(group);
        let journal = &mut *journal.lock();

        let history = self.history_of(entry.timeline);
        if journal.history.replace(history) != Some(history) {
            self.drop_unwritten(journal);
        }
        if journal
            .open
            .as_ref()
            .is_some_and(|open| open.last.index + 1 != entry.index || open.bytes() >= FRAME_BYTES)
        {
            self.seal(journal);
        }
        if self.unwritten_bytes.load(Relaxed) > UNWRITTEN_BYTES_MAX && journal.sealed.len() > 1 {
            self.skipped_entries.fetch_add(1, Relaxed);
            return;
        }

        let open = journal.open.get_or_insert_with(|| {
            self.has_work.notify_one();
            FrameBuilder::new(Position { index: entry.index, at: entry.at })
        });
        open.add(entry, &journal.consumers);
    }

    /// Names a consumer of this node in its events. Keep the result while the consumer is attached.
    pub fn name_consumer(&self, group: GroupId, id: ConsumerId, name: &str) -> Arc<str> {
        let name = Arc::from(name);

        self.group(group).lock().consumers.insert(id, Arc::clone(&name));
        name
    }

    /// Deletes the journal of a group that has left this node, in the background.
    pub fn remove_group(&self, group: GroupId) {
        self.group(group).lock().is_removed = true;
        self.flush_soon();
    }

    /// Limits the journal to half of the space above `free_bytes_min`, but not to less than 64 MiB. So it shrinks before the node
    /// refuses publishes. Returns the bytes that this call is about to free.
    pub fn yield_space(&self, free_bytes: u64, free_bytes_min: u64) -> u64 {
        let used = self.disk_bytes.load(Relaxed);
        let spare = free_bytes.saturating_add(used).saturating_sub(free_bytes_min);
        let room = KEPT_BYTES.max(spare / 2);
        let earlier_room = self.room_bytes.swap(room, Relaxed);

        if used > room {
            if !self.has_yielded.swap(true, Relaxed) {
                tracing::warn!("the disk is low, so the journal shrinks and traces reach less far back");
            }
            self.flush_soon();
        }
        used.min(earlier_room).saturating_sub(room)
    }

    /// The current figures.
    pub fn stats(&self) -> JournalStats {
        JournalStats {
            bytes: self.disk_bytes.load(Relaxed),
            skipped_entries: self.skipped_entries.load(Relaxed),
        }
    }

    pub(crate) fn group(&self, group: GroupId) -> Arc<Mutex<GroupJournal>> {
        Arc::clone(self.groups.lock().entry(group).or_default())
    }

    pub(crate) fn history_of(&self, timeline: u64) -> u64 {
        self.cluster.low_bits() ^ timeline
    }

    pub(crate) fn seal(&self, journal: &mut GroupJournal) {
        let Some(frame) = journal.open.take().map(|open| open.seal()) else { return };

        if self.unwritten_bytes.fetch_add(frame.bytes.len(), Relaxed) > FLUSH_BYTES {
            self.flush_soon();
        }
        journal.sealed.push_back(frame);
    }

    pub(crate) fn drop_unwritten(&self, journal: &mut GroupJournal) {
        journal.open = None;
        self.drop_sealed(journal, journal.sealed.len());
    }

    pub(crate) fn drop_sealed(&self, journal: &mut GroupJournal, count: usize) {
        self.unwritten_bytes
            .fetch_sub(journal.sealed.drain(..count).map(|frame| frame.bytes.len()).sum(), Relaxed);
    }

    fn flush_soon(&self) {
        self.has_work.notify_one();
        self.is_urgent.notify_one();
    }
}
