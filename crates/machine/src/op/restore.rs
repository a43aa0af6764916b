//! The arguments and the progress of a restore.

pub use super::content_hash::ContentHash;

use crate::Link;
use crate::rows::{self, RowKey};
use bytes::Bytes;
use quorate_types::{Millis, NodeId, VhostId, VhostName};
use serde::{Deserialize, Serialize};

/// A random id that distinguishes one restore from all others.
pub type RestoreToken = [u8; 16];

/// One step of the restore of a virtual host. Answer: [`crate::Answer::Restored`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The restore that this step belongs to.
    pub token: RestoreToken,
    /// The number of the step, from 0. A step that was already applied is answered but not applied again.
    /// A step that skips a number is refused.
    pub number: u64,
    /// The content of the step.
    pub step: RestoreStep,
}

/// The content of one restore step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStep {
    /// The first step, which starts the restore. The virtual host must be empty.
    Begin(VhostHeader),
    /// Loads rows of any kind except block rows.
    Rows(Vec<EncodedRow>),
    /// Loads block rows. The log entry's block contains their payloads, in the same order.
    Blocks(Vec<RestoreEntry>),
    /// The last step, which checks the rows and makes the virtual host operational.
    End,
}

/// The data that a virtual host needs before it can load the rows of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VhostHeader {
    /// The log time of the backup. The restored virtual host's log time is advanced to at least this value.
    pub now: Millis,
    /// The last topic id that was assigned.
    pub last_topic: u64,
    /// The last queue id that was assigned.
    pub last_queue: u64,
    /// The last binding number that was assigned.
    pub last_binding: u64,
    /// Number of producers in the backup.
    pub producers: u64,
}

/// A row of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodedRow {
    /// The encoded key.
    pub key: Vec<u8>,
    /// The encoded value.
    pub value: Bytes,
}

/// Topic blocks that share one contiguous piece of payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreEntry {
    /// The rows of the blocks.
    pub rows: Vec<EncodedRow>,
    /// Length of the payload, in bytes.
    pub fragment_bytes: u32,
}

/// The operations of the system group for a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VhostRestore {
    /// Creates a virtual host that stays closed until its restore is complete. Does nothing if this restore has already
    /// created it. Answer: [`crate::Answer::VhostCreated`].
    ///
    /// If another virtual host has this name, the operation is refused unless `replaces` identifies that virtual host, which
    /// is then deleted first. The proposer must have closed it, as for a deletion.
    Begin {
        /// The name of the virtual host.
        vhost: VhostName,
        /// The restore that creates the virtual host.
        token: RestoreToken,
        /// The id of the existing, empty virtual host to replace, and the revision at which it was closed.
        replaces: Option<(VhostId, u64)>,
        /// These nodes get replicas only if there are too few others.
        silent_nodes: Vec<NodeId>,
    },
    /// Opens the virtual host after its content has been restored.
    Open {
        /// The virtual host to open.
        id: VhostId,
        /// The restore that created the virtual host.
        token: RestoreToken,
    },
    /// Aborts the restore and deletes the virtual host with all of its data. If that is the virtual host `/`, it is
    /// created again, empty. Refused if the virtual host has already been opened.
    Abort {
        /// The virtual host that is being restored.
        id: VhostId,
    },
}

impl Restore {
    /// The links that this step would store. The virtual host refuses a step with a row that cannot be decoded.
    pub fn links(&self) -> impl Iterator<Item = Link> {
        self.rows().filter_map(|row| {
            let key = RowKey::decode(&row.key).filter(|key| matches!(key, RowKey::Link(_)))?;
            rows::decode(key, &row.value).ok()
        })
    }

    /// Number of bytes of the entry block that belong to this step.
    pub(crate) fn fragment_bytes(&self) -> u64 {
        self.entries().iter().map(|entry| u64::from(entry.fragment_bytes)).sum()
    }

    /// The approximate memory of the step, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let rows: usize = self.rows().map(|row| size_of_val(row) + row.key.len() + row.value.len()).sum();
        size_of::<Self>() + size_of_val(self.entries()) + rows
    }

    fn entries(&self) -> &[RestoreEntry] {
        if let RestoreStep::Blocks(entries) = &self.step { entries } else { &[] }
    }

    /// All rows of the step, including the rows of its entries.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &EncodedRow> {
        let rows: &[EncodedRow] = if let RestoreStep::Rows(rows) = &self.step { rows } else { &[] };
        rows.iter().chain(self.entries().iter().flat_map(|entry| &entry.rows))
    }
}

/// The progress of the restore of a virtual host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestoreProgress {
    pub(crate) token: RestoreToken,
    /// The number of the next step.
    pub(crate) next_step: u64,
    /// The last session id before the restore. The restored producers receive the ids that follow it.
    pub(crate) last_session_before: u64,
    /// Number of producers that the backup's header declares.
    pub(crate) producers: u64,
    /// The hash of the rows that have been loaded so far.
    pub(crate) hash: ContentHash,
    pub(crate) is_complete: bool,
    /// Whether a step had invalid or inconsistent rows. The only way forward is to delete the virtual host.
    pub(crate) is_failed: bool,
}
