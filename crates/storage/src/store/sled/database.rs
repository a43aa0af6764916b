//! A sled 0.34 database, with workarounds for the durability and memory problems that were measured in it.
//!
//! A batch that is too large for one sled batch is first written to a separate tree as an *intent*, and then applied in
//! parts. After a crash, the next start applies a complete intent and discards an incomplete one.

use super::list_matching;
use crate::store::pages::Pages;
use crate::store::{Change, Pair, StoreError, broken, take_rows};
use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The size of sled's segments, fixed when the database is created. sled puts tree nodes above a quarter of this size
/// in blob files, which it never syncs. With 8 MiB, no tree node comes near that size.
const SEGMENT_BYTES: usize = 8 << 20;
/// The size of sled's cache. sled exceeds it considerably, and an idle Quorate process must stay under 40 MB in total.
const CACHE_BYTES: u64 = 16 << 20;
/// The interval of sled's flush thread, which also cleans its segments.
const FLUSH_EVERY_MS: u64 = 500;

/// A batch with more rows than this, or more bytes than [`SINGLE_BATCH_BYTES_MAX`], is applied through an intent. Until
/// a batch ends, sled keeps in memory both the new bytes and about 10 KiB for each replaced page, and every row may be
/// in a different page.
const SINGLE_BATCH_ROWS_MAX: usize = 16_384;
const SINGLE_BATCH_BYTES_MAX: usize = 32 << 20;
/// A part of a large batch ends at this many rows or at [`PART_BYTES`], whichever comes first.
const PART_ROWS: usize = 4_096;
const PART_BYTES: usize = 8 << 20;
/// The name of the tree that holds the rows.
const ROWS: &str = "rows";
/// The name of the tree that holds the intent. Each change has the key `ROW` + key and the value `PUT` + value or
/// `REMOVE`. The key `COMPLETE` is added when all changes are durable.
const INTENT: &str = "intent";
const COMPLETE: &[u8] = &[0];
const ROW: u8 = 1;
const REMOVE: u8 = 0;
const PUT: u8 = 1;
/// Number of crossbeam collections between two pauses. Each frees up to 512 objects, and a written page leaves two or three.
const COLLECTIONS_PER_ATTEMPT: usize = 128;
/// The pause while one of sled's threads may still read the garbage.
const COLLECTION_PAUSE: Duration = Duration::from_millis(2);
/// After this many attempts, about a second, the garbage is left for the next write.
const COLLECTION_ATTEMPTS_MAX: usize = 500;

/// An open sled database. All calls go through [`Database::run_guarded`], which rejects them after the first failure.
pub(super) struct Database {
    db: sled::Db,
    rows: Pages,
    /// The changes of a large batch that has not been applied completely.
    intent: Pages,
    /// A handle to sled's data file, used to sync it. sled's `flush` does not make the file durable on Linux.
    file: File,
    has_failed: bool,
}

impl Database {
    pub(super) fn open(path: &Path) -> Result<Self, StoreError> {
        fs::create_dir_all(path).map_err(broken)?;
        remove_unfinished_snapshots(path).map_err(broken)?;
        await_lock(path).map_err(broken)?;
        // On damaged files, sled panics about as often as it returns an error.
        let opened = catch_unwind(|| {
            sled::Config::new()
                .path(path)
                .segment_size(SEGMENT_BYTES)
                .cache_capacity(CACHE_BYTES)
                .flush_every_ms(Some(FLUSH_EVERY_MS))
                .mode(sled::Mode::LowSpace)
                .open()
                .and_then(|db| Ok((Pages(db.open_tree(ROWS)?), Pages(db.open_tree(INTENT)?), db)))
        });
        let (rows, intent, db) =
            opened.map_err(|_| broken("sled panicked while opening"))?.map_err(broken)?;
        let file = File::open(path.join("db")).map_err(broken)?;
        let mut opened = Self { db, rows, intent, file, has_failed: false };
        opened.run_guarded(|database| {
            database.flush()?;
            if database.intent.get(COMPLETE)?.is_some() {
                database.apply_intent()?;
            }
            database.clear_intent()?;
            // Make the names of the new files and of the new directory durable.
            for dir in [Some(path), path.parent()].into_iter().flatten() {
                File::open(dir).and_then(|dir| dir.sync_all()).map_err(broken)?;
            }
            Ok(())
        })?;
        Ok(opened)
    }

    /// Runs `call` and turns a panic into an error. After the first error, all later calls fail.
    pub(super) fn run_guarded<T>(
        &mut self,
        call: impl FnOnce(&Self) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if self.has_failed {
            return Err(StoreError::Closed);
        }
        let result =
            catch_unwind(AssertUnwindSafe(|| call(self))).unwrap_or_else(|_| Err(broken("sled panicked")));
        self.has_failed = result.is_err();
        result
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.rows.get(key)
    }

    pub(super) fn scan(&self, from: &[u8], to: &[u8], bytes_max: usize) -> Result<Vec<Pair>, StoreError> {
        take_rows(self.rows.iter_from(from), to, bytes_max)
    }

    #[cfg(test)]
    pub(super) fn overwrite_pages(&self, page: &[u8]) {
        for name in self.rows.0.iter().keys() {
            self.rows.0.insert(name.unwrap(), page).unwrap();
        }
        self.flush().unwrap();
    }

    /// Applies a batch atomically, even across a crash. Durable on return.
    pub(super) fn apply(&self, changes: Vec<Change>) -> Result<(), StoreError> {
        let bytes: usize = changes.iter().map(bytes_of).sum();
        if changes.len() <= SINGLE_BATCH_ROWS_MAX && bytes <= SINGLE_BATCH_BYTES_MAX {
            return self.write(&self.rows, changes);
        }
        self.write_intent(changes)?;
        self.apply_intent()?;
        self.clear_intent()
    }

    /// Writes a batch to the intent tree and marks it as complete. From then on the batch is certain to be applied, at
    /// the latest by the next start.
    fn write_intent(&self, changes: Vec<Change>) -> Result<(), StoreError> {
        self.write_in_parts(&self.intent, changes.into_iter().map(|change| Ok(encode_intent_row(change))))?;
        self.write(&self.intent, vec![(COMPLETE.to_vec(), Some(Vec::new()))])
    }

    /// Applies the intent, and then durably removes its `COMPLETE` key. Otherwise a restart could apply the intent
    /// again and undo a later batch.
    fn apply_intent(&self) -> Result<(), StoreError> {
        let encoded = self.intent.iter_from(&[ROW]);
        self.write_in_parts(&self.rows, encoded.map(|row| row.and_then(intent_row_to_change)))?;
        self.write(&self.intent, vec![(COMPLETE.to_vec(), None)])
    }

    /// Deletes an intent that has been applied or was never completed.
    fn clear_intent(&self) -> Result<(), StoreError> {
        let encoded = self.intent.iter_from(&[]);
        self.write_in_parts(&self.intent, encoded.map(|row| row.map(|(key, _)| (key, None))))
    }

    /// Applies changes to a tree in parts, syncing after each part. The syncs are needed because sled reuses the space
    /// of moved tree nodes as soon as it considers the new copies stable, which is before they are durable.
    fn write_in_parts(
        &self,
        tree: &Pages,
        mut changes: impl Iterator<Item = Result<Change, StoreError>>,
    ) -> Result<(), StoreError> {
        loop {
            let (mut part, mut bytes) = (Vec::new(), 0);
            while part.len() < PART_ROWS
                && bytes < PART_BYTES
                && let Some(change) = changes.next().transpose()?
            {
                bytes += bytes_of(&change);
                part.push(change);
            }
            if part.is_empty() {
                return Ok(());
            }
            self.write(tree, part)?;
        }
    }

    /// Applies changes to a tree atomically. Durable on return.
    fn write(&self, tree: &Pages, changes: Vec<Change>) -> Result<(), StoreError> {
        let written_pages = tree.apply(changes)?;
        self.flush()?;

        if written_pages > 0 {
            collect_garbage();
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.db.flush().map_err(broken)?;
        self.file.sync_data().map_err(broken)
    }
}

fn bytes_of((key, value): &Change) -> usize {
    key.len() + value.as_ref().map_or(0, Vec::len)
}

/// Encodes a change as a row of the intent tree.
fn encode_intent_row((key, value): Change) -> Change {
    let encoded = value.map_or_else(|| vec![REMOVE], |value| [&[PUT], value.as_slice()].concat());
    ([&[ROW], key.as_slice()].concat(), Some(encoded))
}

/// Decodes a row of the intent tree into a change.
fn intent_row_to_change((key, encoded): Pair) -> Result<Change, StoreError> {
    let key = key.strip_prefix(&[ROW]).map(<[u8]>::to_vec);
    let value = match encoded.split_first() {
        Some((&REMOVE, [])) => Some(None),
        Some((&PUT, value)) => Some(Some(value.to_vec())),
        _ => None,
    };
    key.zip(value).ok_or_else(|| broken("a row of an intent is malformed"))
}

/// Frees the garbage of earlier writes. sled copies the tree node of each written page and hands the old one to
/// crossbeam, which collects only once in 128 calls of `pin` on a thread. A thread that pins once per batch would create
/// garbage faster than it is freed.
#[expect(
    clippy::disallowed_methods,
    reason = "crossbeam has no event to wait for, and the store has its own thread"
)]
fn collect_garbage() {
    // Garbage is freed in order, so the marker is freed last.
    let marker = Arc::new(());
    let watched = Arc::downgrade(&marker);
    crossbeam_epoch::pin().defer(move || drop(marker));

    for _ in 0..COLLECTION_ATTEMPTS_MAX {
        for _ in 0..COLLECTIONS_PER_ATTEMPT {
            crossbeam_epoch::pin().flush();
            if watched.strong_count() == 0 {
                return;
            }
        }
        std::thread::sleep(COLLECTION_PAUSE);
    }
}

/// Deletes the `snap.*.generating` files that a full disk leaves behind. sled would mistake them for snapshots and fail
/// to open the database.
fn remove_unfinished_snapshots(path: &Path) -> io::Result<()> {
    let unfinished = list_matching(path, |name| name.starts_with("snap.") && name.ends_with(".generating"))?;
    unfinished.iter().try_for_each(fs::remove_file)
}

/// Waits until the database's file lock is free. The previous user, an exiting sled thread or process, may still hold
/// it. sled does not wait for the lock, and its error looks like damage.
fn await_lock(path: &Path) -> io::Result<()> {
    // On NFS, a file must be open for writing to be locked.
    match File::options().read(true).write(true).open(path.join("db")) {
        Ok(file) => file.lock().and_then(|()| file.unlock()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{list_aside, move_aside};
    use super::*;
    use std::sync::mpsc;
    use std::time::Duration;

    fn row(number: usize, value: &str) -> Change {
        (number.to_be_bytes().to_vec(), Some(value.into()))
    }

    /// Returns a batch that needs an intent. It deletes every third row and sets all others.
    fn large() -> Vec<Change> {
        let change =
            |n: usize| if n.is_multiple_of(3) { (n.to_be_bytes().to_vec(), None) } else { row(n, "new") };
        (0..SINGLE_BATCH_ROWS_MAX + 1).map(change).collect()
    }

    fn old_rows() -> Vec<Change> {
        (0..10).map(|n| row(n, "old")).collect()
    }

    fn count(rows: &Database) -> (usize, usize) {
        let all: Vec<Pair> = rows.rows.iter_from(&[]).map(Result::unwrap).collect();
        let of = |value: &str| all.iter().filter(|(_, v)| v == value.as_bytes()).count();
        (of("old"), of("new"))
    }

    fn intent_row_count(rows: &Database) -> usize {
        rows.intent.iter_from(&[]).count()
    }

    #[test]
    fn open_waits_for_lock_of_previous_user() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        drop(Database::open(&path).unwrap());
        let held = File::open(path.join("db")).unwrap();
        held.lock().unwrap();
        let (done, opened) = mpsc::channel();
        let opening = std::thread::spawn(move || done.send(Database::open(&path).is_ok()).unwrap());
        assert!(opened.recv_timeout(Duration::from_millis(200)).is_err(), "open must wait for the lock");
        drop(held);
        assert!(opened.recv().unwrap());
        opening.join().unwrap();
    }

    #[test]
    fn moving_aside_keeps_earlier_stores() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        for value in ["1", "2", "3"] {
            Database::open(&path).unwrap().apply(vec![row(1, value)]).unwrap();
            move_aside(&path).unwrap();
        }
        for value in ["1", "2", "3"] {
            let rows = Database::open(&dir.path().join(format!("store.aside-{value}"))).unwrap();
            assert_eq!(rows.get(&1_usize.to_be_bytes()).unwrap(), Some(value.into()));
        }
        assert_eq!(list_aside(&path).unwrap().len(), 3);
    }

    const ALL: (usize, usize) = (0, SINGLE_BATCH_ROWS_MAX - SINGLE_BATCH_ROWS_MAX / 3);

    #[test]
    fn large_batch_is_applied_and_leaves_no_intent() {
        let dir = tempfile::tempdir().unwrap();
        let rows = Database::open(&dir.path().join("store")).unwrap();
        rows.apply(old_rows()).unwrap();
        let mut twice = large();
        twice.extend([row(5, "old"), row(5, "new"), row(7, "new"), (3_usize.to_be_bytes().to_vec(), None)]);
        rows.apply(twice).unwrap();
        assert_eq!((count(&rows), intent_row_count(&rows)), (ALL, 0));
    }

    #[test]
    fn interrupted_large_batch_is_discarded_or_completed_at_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        let rows = Database::open(&path).unwrap();
        rows.apply(old_rows()).unwrap();
        rows.write(&rows.intent, large().into_iter().map(encode_intent_row).collect()).unwrap();
        drop(rows);

        let rows = Database::open(&path).unwrap();
        assert_eq!(
            (count(&rows), intent_row_count(&rows)),
            ((10, 0), 0),
            "an incomplete intent is discarded"
        );
        rows.write_intent(large()).unwrap();
        // Simulate a crash after half of the intent was applied.
        rows.write(&rows.rows, large().into_iter().step_by(2).collect()).unwrap();
        drop(rows);

        let rows = Database::open(&path).unwrap();
        assert_eq!((count(&rows), intent_row_count(&rows)), (ALL, 0), "a complete intent is applied");
        rows.write_intent(large()).unwrap();
        rows.apply_intent().unwrap();
        rows.apply(old_rows()).unwrap();
        drop(rows);

        let rows = Database::open(&path).unwrap();
        assert_eq!(count(&rows).0, 10, "an applied intent is not applied again");
        assert_eq!(intent_row_count(&rows), 0);
    }
}
