//! A *halted* node runs no group. It stays up, and answers only the status and the commands that lead out.
//!
//! A node halts by restarting, so that no task of its groups remains.

use quorate_storage::{Disk, NewerFormat, StorageError, check_file_format, file};
use serde::{Deserialize, Serialize};

/// The file in the data directory that holds the cause.
const PATH: &str = "halted";

/// Why a node runs no group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Halt {
    /// `quorate cluster recover` has halted it, and has not finished.
    Recovery,
    /// `quorate cluster rebuild` has halted it. It serves again if the other nodes do not agree.
    Rebuild,
    /// Its log has lost writes, and no majority has agreed to rebuild it yet.
    Damaged,
    /// Its replica of the system group differs from the others.
    Diverged,
    /// Its cluster was recovered without it.
    LeftBehind,
    /// Its peers belong to another cluster. It serves again when they no longer do.
    Foreign,
    /// An operator has removed it from the cluster. No survey needs its answers, so it exits.
    Removed,
}

impl Halt {
    /// Checks that this binary knows the stored cause.
    ///
    /// # Errors
    /// If a newer version has stored it.
    pub(crate) async fn check_format(disk: &dyn Disk) -> Result<(), NewerFormat> {
        check_file_format(disk, PATH, |bytes| serde_json::from_slice::<Self>(bytes)).await
    }

    /// The cause that an earlier process has stored. Damage and divergence have their own records in the storage.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) async fn read(disk: &dyn Disk) -> Result<Option<Self>, StorageError> {
        // It would not be safe to serve if the cause is damaged. A recovery leads out of any state.
        match file::read_checked(disk, PATH).await {
            Ok(bytes) => Ok(bytes.map(|bytes| serde_json::from_slice(&bytes).unwrap_or(Self::Recovery))),
            Err(StorageError::Corrupt { .. }) => Ok(Some(Self::Recovery)),
            Err(error) => Err(error),
        }
    }

    /// Makes every later start halt for this cause. Durable on return.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) async fn store(self, disk: &dyn Disk) -> Result<(), StorageError> {
        // A variant without fields always has a JSON form.
        file::replace_checked(disk, PATH, &serde_json::to_vec(&self).unwrap_or_default()).await
    }

    /// Removes the stored cause. Durable on return.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) async fn clear(disk: &dyn Disk) -> Result<(), StorageError> {
        file::remove_durably(disk, PATH).await
    }

    /// The cause as the end of a sentence about the node.
    pub(crate) const fn reason(self) -> &'static str {
        match self {
            Self::Recovery => "a recovery has halted it, and has not finished",
            Self::Rebuild => "it is asking the other nodes to rebuild it",
            Self::Damaged => "its data is damaged",
            Self::Diverged => "its replica of the system group differs from the others",
            Self::LeftBehind => "its cluster was recovered without it",
            Self::Foreign => "its peers belong to another cluster than its data",
            Self::Removed => "it was removed from the cluster",
        }
    }
}

/// Explains why a node has no services. Unless it is halted, it has not found its cluster or loaded the system group.
pub(crate) fn why_not_serving(halt: Option<Halt>) -> String {
    match halt {
        Some(cause) => {
            format!("the node is halted, because {} (see `quorate cluster status`)", cause.reason())
        }
        None => "the node does not belong to a cluster yet".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: [Halt; 7] = [
        Halt::Recovery,
        Halt::Rebuild,
        Halt::Damaged,
        Halt::Diverged,
        Halt::LeftBehind,
        Halt::Foreign,
        Halt::Removed,
    ];

    quorate_fuzz::frozen_format!(
        halt_causes,
        write: || serde_json::to_vec(&RELEASED).unwrap(),
        read: |bytes| assert_eq!(serde_json::from_slice::<Vec<Halt>>(bytes).unwrap(), RELEASED),
    );
}
