//! The file system behind the simulated disk. For each file and name it tracks both the current state, which a process
//! sees, and the durable state, which survives a power cut.

use super::rng::Rng;
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The unit that a disk writes atomically, in bytes.
const SECTOR: usize = 512;
/// The unit that the kernel reads, in bytes.
const PAGE: usize = 4096;

/// An unsynced change to the content of a file.
#[derive(Clone, Debug)]
enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    Truncate(usize),
}

impl Change {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Write { offset, bytes } => {
                let end = offset + bytes.len();
                content.resize(content.len().max(end), 0);
                content[*offset..end].copy_from_slice(bytes);
            }
            Self::Truncate(len) => content.resize(*len, 0),
        }
    }

    /// Applies a random subset of the sectors of a write, as a power cut may.
    fn apply_torn(&self, content: &mut Vec<u8>, rng: &mut Rng) {
        let Self::Write { offset, bytes } = self else {
            return self.apply(content);
        };
        let (mut offset, mut rest) = (*offset, bytes.as_slice());
        while !rest.is_empty() {
            let (in_sector, later) = rest.split_at(rest.len().min(SECTOR - offset % SECTOR));
            if rng.one_in(2) {
                Self::Write { offset, bytes: in_sector.to_vec() }.apply(content);
            }
            offset += in_sector.len();
            rest = later;
        }
    }
}

/// One file.
#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    durable: Vec<u8>,
    current: Vec<u8>,
    pending: Vec<Change>,
    /// The offset of the last write that was not all zeros.
    last_write_offset: usize,
    failures: Failures,
    /// Pages with a sector that cannot be read.
    lost_pages: BTreeSet<usize>,
}

impl Inode {
    /// Returns the current content.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.current
    }

    /// Reads up to `len` bytes. Fails with `EIO` if they contain an unreadable sector.
    pub(super) fn read(&self, offset: u64, len: usize) -> io::Result<&[u8]> {
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(self.current.len());
        let to = from.saturating_add(len).min(self.current.len());
        if from < to && self.lost_pages.range(from / PAGE..to.div_ceil(PAGE)).next().is_some() {
            return Err(Errno::IO.into());
        }
        Ok(&self.current[from..to])
    }

    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.remap_pages(offset, offset + bytes.len())?;
        if bytes.iter().any(|byte| *byte != 0) {
            self.last_write_offset = offset;
        }
        let change = Change::Write { offset, bytes: bytes.to_vec() };
        change.apply(&mut self.current);
        self.pending.push(change);
        Ok(())
    }

    pub(super) fn truncate(&mut self, len: usize) {
        self.current.resize(len, 0);
        self.pending.push(Change::Truncate(len));
    }

    /// Makes a random part of the last unsynced change durable. The rest of it is never written.
    pub(super) fn tear_last_change(&mut self, rng: &mut Rng) {
        if let Some(change) = self.pending.pop() {
            change.apply_torn(&mut self.durable, rng);
        }
    }

    /// Returns the number of failures that a new handle of the file treats as already reported. See [`Failures`].
    pub(super) fn failures_reported_at_open(&self) -> u64 {
        self.failures.count - u64::from(self.failures.has_unreported)
    }

    /// Makes the pending changes durable. Returns false if the file has a write failure that this handle has not
    /// reported yet, and marks the failure as reported.
    pub(super) fn sync(&mut self, reported_failures: &mut u64) -> bool {
        for change in std::mem::take(&mut self.pending) {
            change.apply(&mut self.durable);
        }
        let has_new_failure = *reported_failures != self.failures.count;
        self.failures.has_unreported &= !has_new_failure;
        *reported_failures = self.failures.count;
        !has_new_failure
    }

    /// Simulates a failed writeback. As on Linux ("fsyncgate"), the pending bytes stay readable but are never written.
    pub(super) fn fail_write(&mut self) {
        self.pending.clear();
        self.failures.count += u64::from(!self.failures.has_unreported);
        self.failures.has_unreported = true;
    }

    /// Flips one bit in both the current and the durable content.
    pub(super) fn flip_bit(&mut self, offset: usize, bit: u8) {
        for byte in [self.current.get_mut(offset), self.durable.get_mut(offset)].into_iter().flatten() {
            *byte ^= 1 << (bit % 8);
        }
    }

    /// Overwrites the sector that contains `offset` with zeros, in both the current and the durable content.
    pub(super) fn zero_sector(&mut self, offset: usize) {
        for content in [&mut self.current, &mut self.durable] {
            content.iter_mut().skip(offset / SECTOR * SECTOR).take(SECTOR).for_each(|byte| *byte = 0);
        }
    }

    /// Makes the whole page that contains `offset` unreadable.
    pub(super) fn lose_sector(&mut self, offset: u64) {
        self.lost_pages.insert(usize::try_from(offset).unwrap_or(usize::MAX) / PAGE);
    }

    /// Truncates both the current and the durable content.
    pub(super) fn truncate_durably(&mut self, len: usize) {
        self.current.truncate(len);
        self.durable.truncate(len);
        self.pending.clear();
    }

    /// Makes unreadable pages readable again if a write covers them completely, as a device does by remapping the
    /// sector. A partial write of such a page fails, because it would have to read the rest.
    fn remap_pages(&mut self, from: usize, to: usize) -> io::Result<()> {
        let to = if to >= self.current.len() { to.next_multiple_of(PAGE) } else { to };
        let touched_pages: Vec<usize> =
            self.lost_pages.range(from / PAGE..to.div_ceil(PAGE)).copied().collect();
        for page in touched_pages {
            if from > page * PAGE || to < (page + 1) * PAGE {
                return Err(Errno::IO.into());
            }
            self.lost_pages.remove(&page);
        }
        Ok(())
    }
}

/// The write failures of a file, modelled on Linux (`errseq_t`, Documentation/core-api/errseq.rst). Each open handle
/// reports a failure once, at its next sync. A handle that is opened later reports it only if no other handle has done
/// so.
#[derive(Clone, Debug, Default)]
struct Failures {
    count: u64,
    has_unreported: bool,
}

/// Paths and their new inodes. `None` removes the path.
type NameChange = Vec<(String, Option<u64>)>;

/// The files of one simulated data directory and its subdirectories. Directories are durable once created.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    /// The inode of each path, as a process sees it.
    names: BTreeMap<String, u64>,
    /// The inode of each path if a power cut loses all unsynced name changes.
    durable_names: BTreeMap<String, u64>,
    /// Name changes whose directory has not been synced. Each is atomic: a rename never leaves both names or neither.
    unsynced_names: Vec<NameChange>,
    dirs: BTreeSet<String>,
}

fn not_found_error(path: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{path}: no such file"))
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

fn apply_name_change(names: &mut BTreeMap<String, u64>, name_change: &[(String, Option<u64>)]) {
    for (path, inode) in name_change {
        match inode {
            Some(inode) => names.insert(path.clone(), *inode),
            None => names.remove(path),
        };
    }
}

impl Files {
    pub(super) fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        if !dir.is_empty() && !self.dirs.contains(dir) {
            return Err(not_found_error(dir));
        }
        let child_name =
            |path: &String| (parent(path) == dir).then(|| path.rsplit('/').next().unwrap_or(path).to_owned());
        let names: BTreeSet<String> = self.names.keys().chain(&self.dirs).filter_map(child_name).collect();
        Ok(names.into_iter().collect())
    }

    pub(super) fn open(&mut self, path: &str, create: bool) -> io::Result<u64> {
        if let Some(inode) = self.names.get(path) {
            return Ok(*inode);
        }
        if !create || (!parent(path).is_empty() && !self.dirs.contains(parent(path))) {
            return Err(not_found_error(path));
        }
        self.next_inode += 1;
        self.inodes.insert(self.next_inode, Inode::default());
        self.change_names(vec![(path.to_owned(), Some(self.next_inode))]);
        Ok(self.next_inode)
    }

    pub(super) fn create_dir(&mut self, path: &str) {
        let mut dir = path;
        while !dir.is_empty() {
            self.dirs.insert(dir.to_owned());
            dir = parent(dir);
        }
    }

    pub(super) fn remove(&mut self, path: &str) -> io::Result<()> {
        self.names.get(path).ok_or_else(|| not_found_error(path))?;
        self.change_names(vec![(path.to_owned(), None)]);
        Ok(())
    }

    /// Deletes a file, or the files in a directory, from both the current and the durable names.
    pub(super) fn delete_durably(&mut self, path: &str) {
        let is_kept = |name: &String| name != path && parent(name) != path;
        self.names.retain(|name, _| is_kept(name));
        self.durable_names.retain(|name, _| is_kept(name));
        self.unsynced_names.retain(|change| change.iter().all(|(name, _)| is_kept(name)));
        self.dirs.remove(path);
    }

    fn change_names(&mut self, name_change: NameChange) {
        apply_name_change(&mut self.names, &name_change);
        self.unsynced_names.push(name_change);
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        if let Some(inode) = self.names.get(from).copied() {
            self.change_names(vec![(from.to_owned(), None), (to.to_owned(), Some(inode))]);
            return Ok(());
        }
        if !self.dirs.contains(from) {
            return Err(not_found_error(from));
        }
        // A directory rename is atomic, and makes itself and all unsynced name changes durable at once. No test
        // needs a power cut in the middle of a directory rename.
        for name_change in std::mem::take(&mut self.unsynced_names) {
            apply_name_change(&mut self.durable_names, &name_change);
        }
        let renamed = |path: &String| match path.strip_prefix(from) {
            Some(rest) if rest.is_empty() || rest.starts_with('/') => format!("{to}{rest}"),
            _ => path.clone(),
        };
        for names in [&mut self.names, &mut self.durable_names] {
            *names = names.iter().map(|(path, inode)| (renamed(path), *inode)).collect();
        }
        self.dirs = self.dirs.iter().map(renamed).collect();
        Ok(())
    }

    pub(super) fn sync_dir(&mut self, dir: &str) {
        let is_in_dir = |change: &mut NameChange| change.iter().any(|(path, _)| parent(path) == dir);
        for name_change in self.unsynced_names.extract_if(.., is_in_dir) {
            apply_name_change(&mut self.durable_names, &name_change);
        }
        self.drop_unlinked();
    }

    pub(super) fn inode(&mut self, inode: u64) -> io::Result<&mut Inode> {
        self.inodes.get_mut(&inode).ok_or_else(|| io::Error::other("the file no longer exists"))
    }

    pub(super) fn inode_at(&mut self, path: &str) -> io::Result<&mut Inode> {
        let inode = self.open(path, false)?;
        self.inode(inode)
    }

    /// Returns the path, the length and the offset of the last non-zero write of each file.
    pub(super) fn extents(&self) -> Vec<(String, u64, u64)> {
        let extent = |(path, inode): (&String, &u64)| {
            let inode = self.inodes.get(inode)?;
            Some((path.clone(), inode.current.len() as u64, inode.last_write_offset as u64))
        };
        self.names.iter().filter_map(extent).collect()
    }

    /// Returns the total size of all files in bytes.
    pub(super) fn used_bytes(&self) -> u64 {
        let linked_inodes = self.names.values().filter_map(|inode| self.inodes.get(inode));
        linked_inodes.map(|inode| inode.current.len() as u64).sum()
    }

    /// Simulates a power cut: each unsynced change is independently lost, kept or torn.
    pub(super) fn cut_power(&mut self, rng: &mut Rng) {
        self.resolve_unsynced_names(rng);
        for inode in self.inodes.values_mut() {
            for change in std::mem::take(&mut inode.pending) {
                match rng.below(4) {
                    0 => change.apply(&mut inode.durable),
                    1 => change.apply_torn(&mut inode.durable, rng),
                    _ => {}
                }
            }
            inode.current.clone_from(&inode.durable);
            inode.failures = Failures::default();
        }
        self.drop_unlinked();
    }

    /// Randomly keeps or discards each unsynced name change.
    fn resolve_unsynced_names(&mut self, rng: &mut Rng) {
        for name_change in std::mem::take(&mut self.unsynced_names) {
            if rng.one_in(2) {
                apply_name_change(&mut self.durable_names, &name_change);
            }
        }
        self.names.clone_from(&self.durable_names);
    }

    fn drop_unlinked(&mut self) {
        // POSIX keeps an unlinked file readable while it is open. Open handles are not tracked, so up to 64 such files
        // are kept.
        let unsynced_inodes = self.unsynced_names.iter().flatten().filter_map(|(_, inode)| *inode);
        let linked_inodes: BTreeSet<u64> =
            self.names.values().chain(self.durable_names.values()).copied().chain(unsynced_inodes).collect();
        if self.inodes.len() > linked_inodes.len() + 64 {
            self.inodes.retain(|inode, _| linked_inodes.contains(inode));
        }
    }
}
