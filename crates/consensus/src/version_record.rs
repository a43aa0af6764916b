//! [`VersionRecord`]: lets a node record which version of the state machine its disk needs.

use crate::type_config::{Entry, Payload};
use futures::future::BoxFuture;
use quorate_machine::{Machine, Op, entry};
use std::io;

/// The node's durable record of the highest state machine version in any of its groups.
///
/// A replica raises the record before it stores an entry or a snapshot of a higher version. So an older binary can refuse the
/// data directory before it opens the storage.
pub trait VersionRecord: Send + Sync + 'static {
    /// The version that is durably recorded.
    fn version(&self) -> u32;

    /// Records `version`, unless a higher one is recorded. Durable on return.
    ///
    /// # Errors
    /// If the disk fails. The node must then stop.
    fn raise(&self, version: u32) -> BoxFuture<'_, io::Result<()>>;
}

impl dyn VersionRecord {
    /// Whether the record covers everything that this binary can apply. That is so except during an upgrade.
    pub(crate) fn is_newest(&self) -> bool {
        self.version() >= Machine::VERSION
    }

    /// Raises the record to `version` if it is lower.
    pub(crate) async fn cover(&self, version: u32) -> io::Result<()> {
        if version > self.version() { self.raise(version).await } else { Ok(()) }
    }

    /// Raises the record to the highest version to which `entries` raise their group.
    pub(crate) async fn cover_entries(&self, entries: &[Entry]) -> io::Result<()> {
        // Decoding every entry twice would slow down each replica.
        if self.is_newest() {
            return Ok(());
        }

        self.cover(entries.iter().filter_map(raised_version).max().unwrap_or_default()).await
    }
}

/// `None` also for an entry that cannot be decoded. The replica stops when it has to apply that entry.
fn raised_version(raft_entry: &Entry) -> Option<u32> {
    let Payload::Normal(data) = &raft_entry.payload else { return None };
    let batch = entry::decode(data.bytes.clone()).ok()?;

    let versions = batch.ops.iter().filter_map(|envelope| match envelope.op {
        Op::RaiseVersion { to } => Some(to),
        _ => None,
    });
    versions.max()
}
