//! Repair of the log from other replicas.
//!
//! The storage reports the damaged entries that it finds, and one task per node ([`run`]) repairs them. Any replica
//! that has the entry can supply it, not only the leader. A node answers from its storage, even if it is not running
//! the group. So replicas that are damaged in different places can repair each other before any of them starts.
//!
//! A group starts only when all entries after its checkpoint (the last state written to the row store) are intact.
//! Those entries may be uncommitted, and a leader that cannot read them could neither commit nor replace them. The
//! first entry of the log must be intact too, because openraft reads it at startup. Entries up to the checkpoint are
//! committed, so the group runs during their repair, and only reads of a damaged entry wait.
//!
//! If no replica supplies the entry, the node tries each of these fallbacks whose condition holds:
//! 1. If the checkpoint covers the entry, it purges the log up to the entry. That is enough unless the entry's messages
//!    are still needed.
//! 2. If the entry is after the checkpoint and the group cannot start, it installs a snapshot from a member that has
//!    purged the entry, or truncates the entry if it was never committed. A running group that is stuck before such a purged
//!    entry cannot install a snapshot, so the node stops, and does this at its next start.
//! 3. After [`GIVE_UP_AFTER`], it marks the entry as lost, so that reads of its messages fail. A group that cannot start
//!    without the entry stays stopped until a recovery.
//!
//! Truncation and step 3 happen only if all other voters have answered and no member has purged the entry.

use crate::codec;
use crate::error::Failure;
use crate::group::members_of;
use crate::network::{request_entry, request_snapshot};
use crate::registry::RegistryState;
use crate::status::Members;
use crate::type_config::{Membership, Payload, log_id};
use futures::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use quorate_storage::{DamagedEntry, FoundEntry, Storage, StorageError};
use quorate_types::{GroupId, LogId, Voter};
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time between two attempts to find an entry that no replica had, or whose replicas did not answer.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// How long an entry must be irreparable before it counts as lost. Within this time a new leader replaces an uncommitted
/// entry, and a checkpoint releases message payloads that are no longer needed.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);

/// Number of entries that are fetched at the same time. Their copies usually take at most 64 MiB from each member.
const CONCURRENT_ENTRIES: usize = 16;

/// The answer of each other member to a request for an entry, or `None` if it did not answer.
type Answers = BTreeMap<Voter, Option<FoundEntry>>;

/// The result of one attempt to repair an entry.
enum RepairOutcome {
    Repaired,
    /// Another attempt may succeed.
    Pending,
    /// All voters have answered, and none of them can help.
    Irreparable,
    /// The running group has not applied the entry, and a member has purged it.
    NeedsSnapshot,
}

/// Repairs damaged entries until the storage stops or the registry is dropped.
pub(crate) async fn run(weak: Weak<RegistryState>) {
    let Some(mut damage) = weak.upgrade().map(|registry| registry.storage.log().watch_damage()) else {
        return;
    };
    let mut irreparable_since = BTreeMap::new();
    loop {
        damage.mark_unchanged();
        let Some(registry) = weak.upgrade() else { return };
        let Ok(remaining) = repair_all(&registry, &mut irreparable_since).await else { return };
        drop(registry);
        if remaining > 0 {
            sleep(RETRY_AFTER).await;
        } else if damage.changed().await.is_err() {
            return;
        }
    }
}

/// Makes one attempt to repair each damaged entry, and returns how many remain. `irreparable_since` has the time at which
/// each entry was first found to be irreparable.
async fn repair_all(
    registry: &Arc<RegistryState>,
    irreparable_since: &mut BTreeMap<(GroupId, u64), Instant>,
) -> Result<usize, StorageError> {
    let damaged = registry.storage.log().damaged();
    let mut members_by_group = BTreeMap::new();
    for entry in &damaged {
        if let Entry::Vacant(vacant) = members_by_group.entry(entry.group) {
            vacant.insert(members(registry, entry.group).await?);
        }
    }

    let fetches: Vec<_> =
        damaged.iter().map(|entry| fetch(registry, entry, &members_by_group[&entry.group])).collect();
    let results: Vec<_> = stream::iter(fetches).buffered(CONCURRENT_ENTRIES).try_collect().await?;

    let previous_round = std::mem::take(irreparable_since);
    let mut remaining = 0;
    for (entry, answers) in damaged.iter().zip(results) {
        let Some(answers) = answers else { continue };
        match try_fallbacks(registry, entry, &members_by_group[&entry.group], &answers).await? {
            RepairOutcome::Repaired => continue,
            RepairOutcome::Pending => {}
            outcome @ (RepairOutcome::Irreparable | RepairOutcome::NeedsSnapshot) => {
                let key = (entry.group, entry.id.index);
                let since = previous_round.get(&key).copied().unwrap_or_else(Instant::now);
                irreparable_since.insert(key, since);
                if since.elapsed() >= GIVE_UP_AFTER {
                    give_up(registry, entry, outcome);
                }
            }
        }
        remaining += 1;
    }
    Ok(remaining)
}

fn give_up(registry: &RegistryState, entry: &DamagedEntry, outcome: RepairOutcome) {
    let (group, index) = (entry.group, entry.id.index);
    if matches!(outcome, RepairOutcome::NeedsSnapshot) {
        registry.fail(Failure::NeedsSnapshot { group, index });
    } else if registry.storage.log().mark_lost(entry) {
        tracing::error!(%group, index, "no node has an intact copy of a damaged entry; reads of its messages fail");
    }
}

/// Verifies the first entry of a group's log and the entries after its checkpoint, and returns whether the group can
/// start.
///
/// # Errors
/// If the storage has failed.
pub(crate) async fn can_start(registry: &RegistryState, id: GroupId) -> Result<bool, StorageError> {
    if is_blocked_by_damage(registry, id).await {
        return Ok(false);
    }
    let storage = registry.storage.group(id);
    let (applied, _) = storage.checkpoint_metadata().await;
    storage.readable_entry(storage.first()).await?;
    storage.verify_after(applied.map(|applied| applied.index)).await?;
    Ok(!is_blocked_by_damage(registry, id).await)
}

/// Returns whether a group is stopped and cannot start until its log is repaired. Considers only the damage that the
/// storage has already found.
pub(crate) async fn is_blocked_by_damage(registry: &RegistryState, id: GroupId) -> bool {
    let damaged = registry.storage.log().damaged();
    if registry.get(id).is_some() || damaged.iter().all(|entry| entry.group != id) {
        return false;
    }
    let storage = registry.storage.group(id);
    let (applied, _) = storage.checkpoint_metadata().await;
    // At startup openraft reads the first entry of the log, and all entries that may be uncommitted.
    let is_needed = |index| index == storage.first() || is_after(index, applied);
    damaged.iter().any(|entry| entry.group == id && is_needed(entry.id.index))
}

fn is_after(index: u64, applied: Option<LogId>) -> bool {
    applied.is_none_or(|applied| applied.index < index)
}

/// Asks all other members for an entry at once, and rewrites it with the first intact copy. Returns `None` if that
/// repaired the entry.
async fn fetch(
    registry: &RegistryState,
    entry: &DamagedEntry,
    members: &Members,
) -> Result<Option<Answers>, StorageError> {
    let mut requests = FuturesUnordered::new();
    for member in members.all().filter(|member| *member != registry.peers.me) {
        requests.push(async move { (member, request_entry(&registry.peers, member, entry).await) });
    }

    let mut answers = Answers::new();
    while let Some((member, answer)) = requests.next().await {
        match &answer {
            Ok(FoundEntry::Intact(bytes)) if registry.storage.log().repair(entry, bytes.clone()).await? => {
                tracing::info!(group = %entry.group, index = entry.id.index, from = %member, "a damaged entry was repaired");
                return Ok(None);
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%member, %error, "a member did not answer a request for an entry"),
        }
        answers.insert(member, answer.ok());
    }
    Ok(Some(answers))
}

/// Tries the fallbacks in the module documentation for an entry that no member has supplied.
async fn try_fallbacks(
    registry: &Arc<RegistryState>,
    entry: &DamagedEntry,
    members: &Members,
    answers: &Answers,
) -> Result<RepairOutcome, StorageError> {
    // The fallback for an earlier entry may have removed this one.
    if !registry.storage.log().damaged().contains(entry) {
        return Ok(RepairOutcome::Repaired);
    }

    let (group, index) = (entry.group, entry.id.index);
    let purged_by: Vec<_> =
        members.all().filter(|member| answers.get(member) == Some(&Some(FoundEntry::Purged))).collect();
    let successor = purged_by.iter().copied().find(|member| members.voters.contains(member));
    purge_if_checkpointed(registry, entry, successor).await?;
    let storage = registry.storage.group(group);
    let prevents_start =
        is_blocked_by_damage(registry, group).await && is_after(index, storage.checkpoint_metadata().await.0);
    for member in purged_by.iter().filter(|_| prevents_start) {
        match request_snapshot(&registry.peers, *member, group).await {
            Ok(()) => return Ok(RepairOutcome::Repaired),
            Err(error) => tracing::debug!(%member, %error, "a member did not send a snapshot"),
        }
    }
    if !purged_by.is_empty()
        && registry.get(group).is_some_and(|running| is_after(index, running.replica().applied_state().0))
    {
        return Ok(RepairOutcome::NeedsSnapshot);
    }

    // If a member has purged the entry, this replica will not need the entry either once it has caught up.
    let answers: Vec<_> = members.voters.iter().filter_map(|voter| answers.get(voter).cloned()).collect();
    if members.voters.is_empty() || !purged_by.is_empty() || answers.contains(&None) {
        return Ok(RepairOutcome::Pending);
    }
    // The entry may be committed if even one other voter has stored it: with this replica, that can be a majority.
    let never_committed = !answers.is_empty() && answers.iter().flatten().all(|a| *a == FoundEntry::Absent);
    if prevents_start && never_committed {
        tracing::warn!(%group, index, "truncating a damaged entry that was never committed");
        storage.truncate_after(index.checked_sub(1)).await?;
        return Ok(RepairOutcome::Repaired);
    }
    Ok(RepairOutcome::Irreparable)
}

/// If the checkpoint covers the damaged entry, starts to purge the log up to the entry, so that Raft never reads it.
/// The entry stays damaged if its messages are still needed. If this replica is the leader and the purge is stuck, it
/// transfers leadership to `successor`, a voter that has purged the entry.
async fn purge_if_checkpointed(
    registry: &RegistryState,
    entry: &DamagedEntry,
    successor: Option<Voter>,
) -> Result<(), StorageError> {
    let (storage, index) = (registry.storage.group(entry.group), entry.id.index);
    if index < storage.first() || is_after(index, storage.checkpoint_metadata().await.0) {
        return Ok(());
    }
    if let Some(group) = registry.get(entry.group) {
        // These calls fail only if Raft has stopped.
        let raft = group.raft();
        // Raft purges only entries that a snapshot covers. A purge that Raft postponed as leader resumes only after
        // the next snapshot, so a snapshot from an earlier term is replaced too.
        let term = group.replica().applied_state().0.map_or(0, |applied| applied.term);
        let snapshot = raft.watch_snapshot_progress().get().as_ref().map(log_id);
        if snapshot.is_none_or(|snapshot| snapshot.index < index || snapshot.term < term) {
            drop(raft.trigger().snapshot().await);
            return Ok(());
        }
        drop(raft.trigger().purge_log(index).await);
        sleep(RETRY_AFTER).await;
        // A leader does not purge an entry that it is reading for a follower, and that read waits for the repair.
        let is_stuck = storage.first() <= index && group.leadership().borrow().is_leader;
        if let Some(successor) = successor.filter(|_| is_stuck) {
            drop(group.transfer_leader(successor).await);
        }
    } else if let Some(_start_guard) = registry.prevent_start(entry.group).await {
        storage.purge_to_checkpoint().await?;
    }
    Ok(())
}

/// Returns the newest membership of a group that this node knows, even if the group is not running.
async fn members(registry: &RegistryState, id: GroupId) -> Result<Members, StorageError> {
    if let Some(group) = registry.get(id) {
        return Ok(group.members());
    }
    if let Some(membership) = stored_membership(&registry.storage, id).await? {
        return Ok(members_of(&membership));
    }
    let voters = registry.initial_voters.lock().get(&id).cloned().unwrap_or_default();
    Ok(Members { voters, ..Members::default() })
}

/// Reads the newest membership of a group from the disk. `None` if damage hides it.
pub(crate) async fn stored_membership(
    storage: &Storage,
    id: GroupId,
) -> Result<Option<Membership>, StorageError> {
    let storage = storage.group(id);
    let (applied, meta) = storage.checkpoint_metadata().await;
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
    Ok(membership)
}
