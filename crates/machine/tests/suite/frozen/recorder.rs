//! [`Recorder`]: writes the log of each [`Driver`](crate::common::Driver) to a file, while a release is frozen.

use super::log::{Entry, Log};
use crate::common::raise_to_newest;
use prost::Message;
use quorate_machine::{Batch, Machine};
use quorate_types::{GroupId, Limits, LogId};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, thread};
use xxhash_rust::xxh3::xxh3_64;

/// Names the folder for the logs. Without it, nothing is recorded.
const FOLDER_VARIABLE: &str = "QUORATE_RECORD_LOGS";

/// A replay encodes all rows after each entry, so its time grows with the square of these two limits.
const ENTRIES_MAX: usize = 500;
const LOG_BYTES_MAX: usize = 64 << 10;

pub(crate) struct Recorder {
    folder: PathBuf,
    log: Log,
    bytes: usize,
}

/// Runs the tests of this program again, with a recorder in each driver.
pub(super) fn record_all_tests(folder: &Path) {
    let mut tests = Command::new(env::current_exe().unwrap());
    tests.args(["--quiet", "--skip", "frozen::"]).env(FOLDER_VARIABLE, folder);

    assert!(tests.status().unwrap().success());
}

impl Recorder {
    /// Returns `None` unless logs are being recorded.
    pub(crate) fn start(group: GroupId, limits: &Limits) -> Option<Self> {
        let folder = env::var_os(FOLDER_VARIABLE)?.into();
        let machine = Machine::with_limits(group, limits.clone());
        let log = Log::new(thread::current().name().unwrap_or_default(), &machine);

        let mut recorder = Self { folder, log, bytes: 0 };
        recorder.add(LogId::default(), &raise_to_newest());
        Some(recorder)
    }

    /// Ignores all entries from the first one that exceeds a limit.
    pub(crate) fn add(&mut self, id: LogId, batch: &Batch) {
        if self.bytes > LOG_BYTES_MAX || self.log.entries.len() == ENTRIES_MAX {
            return;
        }

        let entry = Entry::new(id, batch);
        self.bytes += entry.encoded_len();

        // A node stops at an entry that it cannot decode, or that raises to a version which it lacks.
        if !entry.to_batch().is_ok_and(|batch| batch.check_version().is_ok()) {
            self.bytes = LOG_BYTES_MAX + 1;
        }
        if self.bytes <= LOG_BYTES_MAX {
            self.log.entries.push(entry);
        }
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        let bytes = self.log.encode_to_vec();

        fs::write(self.folder.join(format!("{:016x}", xxh3_64(&bytes))), bytes).unwrap();
    }
}
