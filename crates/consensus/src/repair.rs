//! Repair of the log from other replicas.
//!
//! The storage reports each entry whose bytes on this disk are damaged. Any replica that has the entry can replace them, whoever leads:
//! the other node answers from its storage, so it need not run the group. That way all replicas of a group can be damaged in different
//! places and repair each other before any of them starts.
//!
//! A group starts only when everything after its checkpoint is whole: those entries may not be committed, and a leader that cannot read
//! them could neither commit nor replace them. Before the checkpoint all entries are committed, so the group runs during the repair,
//! and only reads of the damaged entry wait.
//!
//! If no replica has the entry, the node tries these in turn: it purges an entry that it has applied, installs a snapshot, corrects a
//! flipped bit, or cuts off an entry that was never committed. If none of them applies, the node stops.

use crate::codec;
use crate::error::Failure;
use crate::group::members_of;
use crate::network::{ask_for_entry, ask_for_snapshot};
use crate::registry::Groups;
use crate::status::Members;
use crate::type_config::{Membership, Payload, log_id};
use quorate_storage::{DamagedEntry, FoundEntry, StorageError};
use quorate_types::{GroupId, LogId, Voter};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time between two attempts to find an entry that no replica had, or whose replicas did not answer.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// How long an entry must be irreparable before the node stops. Within this time a new leader replaces an uncommitted entry, and a
/// checkpoint releases a block that is not needed any more.
const STOP_AFTER: Duration = Duration::from_secs(10);

/// The result of one attempt to repair an entry.
enum Attempt {
    Repaired,
    /// Another attempt may succeed.
    Pending,
    /// All voters have answered, and none of them can help.
    Irreparable,
}

/// Repairs damaged entries until the storage stops or the registry is dropped.
pub(crate) async fn run(groups: Weak<Groups>) {
    let Some(mut damage) = groups.upgrade().map(|groups| groups.storage().damage()) else { return };
    let mut irreparable_since = BTreeMap::new();
    loop {
        damage.mark_unchanged();
        let Some(all) = groups.upgrade() else { return };
        let earlier = std::mem::take(&mut irreparable_since);
        let mut remaining = 0;
        for entry in all.storage().damaged() {
            let (group, index) = (entry.group, entry.id.index);
            match repair(&all, &entry).await {
                Ok(Attempt::Repaired) => continue,
                Ok(Attempt::Pending) => {}
                Ok(Attempt::Irreparable) => {
                    let since = earlier.get(&(group, index)).copied().unwrap_or_else(Instant::now);
                    if since.elapsed() >= STOP_AFTER {
                        return all.fail(Failure::Irreparable { group, index });
                    }
                    irreparable_since.insert((group, index), since);
                }
                Err(_) => return,
            }
            remaining += 1;
        }
        drop(all);
        if remaining > 0 {
            sleep(RETRY_AFTER).await;
        } else if damage.changed().await.is_err() {
            return;
        }
    }
}

/// Whether a group can start: see the module's description. Reads everything after the checkpoint.
///
/// # Errors
/// Only fatal ones.
pub(crate) async fn is_ready(groups: &Groups, id: GroupId) -> Result<bool, StorageError> {
    if is_waiting(groups, id).await {
        return Ok(false);
    }
    let storage = groups.storage().group(id);
    let (applied, _) = storage.progress().await;
    storage.readable_entry(storage.first()).await?;
    storage.verify_after(applied.map(|applied| applied.index)).await?;
    Ok(!is_waiting(groups, id).await)
}

/// Whether a group does not run, and cannot start before its log is repaired.
pub(crate) async fn is_waiting(groups: &Groups, id: GroupId) -> bool {
    let damaged = groups.storage().damaged();
    if groups.get(id).is_some() || damaged.iter().all(|entry| entry.group != id) {
        return false;
    }
    let storage = groups.storage().group(id);
    let (applied, _) = storage.progress().await;
    // Raft reads the first entry of the log when it starts, and all that may not be committed.
    let is_needed = |index| index == storage.first() || is_after(index, applied);
    damaged.iter().any(|entry| entry.group == id && is_needed(entry.id.index))
}

fn is_after(index: u64, applied: Option<LogId>) -> bool {
    applied.is_none_or(|applied| applied.index < index)
}

/// Gets the bytes of an entry from another replica and writes them again, or tries what the module's description lists.
async fn repair(groups: &Arc<Groups>, entry: &DamagedEntry) -> Result<Attempt, StorageError> {
    let (group, index) = (entry.group, entry.id.index);
    let mut members = members(groups, group).await?;
    let is_known = !members.addresses.is_empty();
    members.addresses.remove(&groups.peers().me());
    // The answers of the other voters; `None` for a voter that did not answer.
    let (mut answers, mut purged) = (Vec::new(), Vec::new());
    for (member, address) in &members.addresses {
        let answer = ask_for_entry(groups.peers(), *member, address, entry).await;
        match &answer {
            Ok(FoundEntry::Whole(bytes)) if groups.storage().repair(entry, bytes.clone()).await? => {
                tracing::info!(%group, index, from = %member, "a damaged entry was repaired");
                return Ok(Attempt::Repaired);
            }
            Ok(FoundEntry::Purged) => purged.push((member, address)),
            Ok(_) => {}
            Err(error) => tracing::debug!(%member, %error, "a member did not answer a request for an entry"),
        }
        if members.voters.contains(member) {
            answers.push(answer.ok());
        }
    }
    let successor = purged.iter().map(|(member, _)| **member).find(|member| members.voters.contains(member));
    purge_if_applied(groups, entry, successor).await?;
    let storage = groups.storage().group(group);
    let blocks_start = is_waiting(groups, group).await && is_after(index, storage.progress().await.0);
    for (member, address) in purged.iter().filter(|_| blocks_start) {
        match ask_for_snapshot(groups.peers(), **member, address, group).await {
            Ok(()) => return Ok(Attempt::Repaired),
            Err(error) => tracing::debug!(%member, %error, "a member did not send a snapshot"),
        }
    }
    // A member that has purged the entry is ahead of this replica, which will not need the entry either.
    if !is_known || !purged.is_empty() || answers.contains(&None) {
        return Ok(Attempt::Pending);
    }
    // This replica may be one of the majority that confirmed the entry, unless no other voter has ever had it.
    let never_committed = !answers.is_empty() && answers.iter().flatten().all(|a| *a == FoundEntry::Absent);
    if blocks_start && never_committed {
        tracing::warn!(%group, index, "a damaged entry was never committed: it is cut off");
        storage.truncate_after(index.checked_sub(1)).await?;
        return Ok(Attempt::Repaired);
    }
    let Some(corrected) = groups.storage().corrected(entry).await else { return Ok(Attempt::Irreparable) };
    tracing::warn!(%group, index, "no replica has a damaged entry: its flipped bit is corrected");
    groups.storage().repair(entry, corrected).await?;
    Ok(Attempt::Repaired)
}

/// Begins to purge the log through an entry that this replica has applied, so that Raft never reads it. The entry stays damaged if messages
/// in it are still needed. `successor` is a voter that has purged the entry.
async fn purge_if_applied(
    groups: &Groups,
    entry: &DamagedEntry,
    successor: Option<Voter>,
) -> Result<(), StorageError> {
    let (storage, index) = (groups.storage().group(entry.group), entry.id.index);
    if index < storage.first() || is_after(index, storage.progress().await.0) {
        return Ok(());
    }
    if let Some(group) = groups.get(entry.group) {
        // The calls of Raft fail only when it has ended.
        let raft = group.raft();
        // Raft purges only entries that a snapshot covers. It resumes a purge that it postponed as leader only after a new snapshot.
        let term = group.replica().applied_state().0.map_or(0, |applied| applied.term);
        let snapshot = raft.watch_snapshot_progress().get().as_ref().map(log_id);
        if snapshot.is_none_or(|snapshot| snapshot.index < index || snapshot.term < term) {
            drop(raft.trigger().snapshot().await);
            return Ok(());
        }
        drop(raft.trigger().purge_log(index).await);
        sleep(RETRY_AFTER).await;
        // A leader does not purge an entry that it is reading for a follower, and that read waits for the repair.
        let is_stuck = storage.first() <= index && group.leadership().borrow().me;
        if let Some(successor) = successor.filter(|_| is_stuck) {
            drop(group.transfer_leader(successor).await);
        }
    } else if let Some(_no_start) = groups.prevent_start(entry.group).await {
        storage.purge_to_checkpoint().await?;
    }
    Ok(())
}

/// The members of a group, by what this node knows. The group need not run.
async fn members(groups: &Groups, id: GroupId) -> Result<Members, StorageError> {
    if let Some(group) = groups.get(id) {
        return Ok(group.members());
    }
    let storage = groups.storage().group(id);
    let (applied, meta) = storage.progress().await;
    let stored = meta.and_then(|meta| codec::decode_snapshot_meta(meta.into()).ok());
    let mut membership: Option<Membership> = stored.map(|meta| meta.last_membership.membership().clone());
    // Raft uses the newest membership of the log, committed or not.
    let first = applied.map_or(storage.first(), |applied| applied.index + 1);
    for index in first..storage.last().map_or(0, |last| last.index + 1) {
        let Some(record) = storage.readable_entry(index).await? else { continue };
        if let Ok(Payload::Membership(newer)) = codec::decode_entry(record).map(|entry| entry.payload) {
            membership = Some(newer);
        }
    }
    if let Some(membership) = membership {
        return Ok(members_of(&membership));
    }
    let addresses = groups.first_voters(id);
    Ok(Members { voters: addresses.keys().copied().collect(), addresses, ..Members::default() })
}
