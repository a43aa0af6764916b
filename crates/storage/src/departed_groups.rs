//! The file that records the vote and the last log ID of each group whose replica was removed from this node.
//!
//! A replica that returns to this disk is the same Raft voter as before, and Raft relies on a voter remembering its
//! vote and its log (Raft §5.2, §5.4.1). An entry may have been committed because this replica stored it, so the
//! replica must not help to elect a candidate that lacks the entry. The vote and the last log ID are enough to prevent
//! that, so all other data of a removed replica is deleted.

use crate::disk::Disk;
use crate::envelope::{Encoder, Malformed, unseal};
use crate::error::{OpenError, Result, corrupt, io};
use crate::file;
use crate::log::END_FILE;
use quorate_types::{GroupId, LogId};
use std::collections::BTreeMap;

/// The name of the file. Every change rewrites the whole file, which is cheap because a node has few departed groups.
pub(crate) const DEPARTED_GROUPS_FILE: &str = "departed-groups";
const VERSION: u8 = 1;

/// The Raft state that is retained after a group's replica was removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DepartedGroup {
    pub(crate) vote: Option<Vec<u8>>,
    /// The ID of the last entry in the removed replica's log.
    pub(crate) last: Option<LogId>,
}

/// The retained state of all groups that were removed from this node.
pub(crate) type DepartedGroups = BTreeMap<GroupId, DepartedGroup>;

/// Reads the file, or creates it in a new data directory. It is created before the log, so that its loss is noticed.
///
/// # Errors
/// If the file is damaged or lost.
pub(crate) async fn open(disk: &dyn Disk) -> Result<DepartedGroups, OpenError> {
    if let Some(bytes) = file::read_checked(disk, DEPARTED_GROUPS_FILE).await? {
        return Ok(decode(&bytes).map_err(|reason| corrupt(DEPARTED_GROUPS_FILE, 0, reason))?);
    }

    let names = disk.list("").await.map_err(io("listing", "the data directory"))?;
    if names.iter().any(|name| name == END_FILE) {
        return Err(OpenError::LogLost {
            path: DEPARTED_GROUPS_FILE,
            reason: "the votes of former replicas are missing",
        });
    }

    write(disk, &DepartedGroups::new()).await?;
    Ok(DepartedGroups::new())
}

/// Replaces the file. Durable on return.
pub(crate) async fn write(disk: &dyn Disk, groups: &DepartedGroups) -> Result<()> {
    file::replace_checked(disk, DEPARTED_GROUPS_FILE, &encode(groups)).await
}

pub(crate) fn encode(groups: &DepartedGroups) -> Vec<u8> {
    let encode_group = |encoder: Encoder, (group, departed): (&GroupId, &DepartedGroup)| {
        encoder.u64(group.get()).optional(departed.vote.as_deref()).log_id(departed.last)
    };
    groups.iter().fold(Encoder::new(VERSION), encode_group).seal()
}

pub(crate) fn decode(bytes: &[u8]) -> Result<DepartedGroups, Malformed> {
    let mut fields = unseal(bytes, VERSION)?;
    let mut groups = DepartedGroups::new();
    while !fields.is_empty() {
        let group = GroupId::new(fields.u64()?);
        let departed = DepartedGroup { vote: fields.optional()?.map(<[u8]>::to_vec), last: fields.log_id()? };
        groups.insert(group, departed);
    }
    Ok(groups)
}
