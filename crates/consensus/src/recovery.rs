//! Recovery of a group that has permanently lost its majority.
//!
//! A group without a majority cannot commit any entry, not even a membership change. Recovery makes a stopped node the
//! only voter of the groups on its disk, by appending an entry that no majority has agreed to. This is safe only if no
//! former voter can take part again. The caller ensures that by giving the cluster a new id, because nodes refuse
//! frames from another cluster. In a running cluster, [`copy_to_new_group`] gives the group a new id instead.
//!
//! Recovery works on a *salvaged* storage ([`Storage::salvage`]): one that was opened despite damage, with
//! the records that could still be read.

use crate::codec;
use crate::error::StartError;
use crate::replica::checkpointed_machine;
use crate::type_config::{LeaderId, Membership, Payload, SnapshotMeta, StoredMembership, Vote, raft_log_id};
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_machine::{Envelope, Machine, Origin, VhostOp, entry};
use quorate_storage::{DamagedEntry, GroupStorage, Record, Row, Storage, StorageError};
use quorate_types::{GroupId, LogId, Millis, Voter};
use std::collections::BTreeSet;

/// A copy waits for the disk after this many bytes, which bounds its memory.
const COPY_SYNC_BYTES: usize = 8 << 20;

/// The plan for the recovery of one group from a salvaged storage. Only [`GroupRecovery::run`] writes to the disk.
pub struct GroupRecovery {
    /// Index of the last entry that is kept, committed or not. All kept entries become committed.
    pub last_index: u64,
    /// Indexes of the kept entries whose messages have lost their content. The state may not need all of them.
    pub lost_blocks: BTreeSet<u64>,
    /// Number of entries after the kept ones.
    pub cut_entries: u64,
    storage: Storage,
    group: GroupStorage,
    /// The bytes that replace each damaged entry.
    replacements: Vec<(DamagedEntry, Bytes)>,
}

struct Replay {
    machine: Machine,
    /// The entry at which the replay has ended, because it needs lost headers.
    first_unroutable: Option<u64>,
}

impl GroupRecovery {
    /// Plans the recovery by reading the group's whole log. `cut_entries` is the number of entries that the salvage has
    /// already removed. Returns `None` if no entry can be kept.
    ///
    /// A damaged entry keeps its operations, and loses only the content of its messages. If the operations are
    /// unreadable too and the checkpoint does not include them, the log is cut before that entry. Otherwise later
    /// operations would run on a different state, and could settle the wrong messages. The log is also cut if the lost
    /// content has decided where the messages went.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn plan(
        storage: &Storage,
        id: GroupId,
        cut_entries: u64,
    ) -> BoxFuture<'_, Result<Option<Self>, StorageError>> {
        Box::pin(async move {
            let group = storage.group(id);
            let Some(last) = group.last() else { return Ok(None) };
            group.verify_after(None).await?;
            let mut last_index = last_consistent_index(&group, last.index).await?;
            let (mut lost_blocks, mut replacements) = (BTreeSet::new(), Vec::new());
            let mut damaged_entries = storage.log().damaged();
            damaged_entries.retain(|damaged| damaged.group == id && damaged.id.index <= last_index);
            for damaged in damaged_entries {
                // The checkpoint covers the entries before `first`, so their operations are not needed.
                let bytes = if damaged.id.index < group.first() {
                    Some(entry::lost_placeholder())
                } else {
                    storage
                        .log()
                        .read_damaged(&damaged)
                        .await
                        .and_then(|remains| entry::with_lost_block(&remains))
                };
                let Some(bytes) = bytes else {
                    let Some(previous_index) = damaged.id.index.checked_sub(1) else { return Ok(None) };
                    last_index = previous_index;
                    break;
                };
                lost_blocks.insert(damaged.id.index);
                replacements.push((damaged, bytes));
            }
            let (storage, cut_entries) = (storage.clone(), cut_entries + last.index - last_index);
            let mut plan = Self { last_index, lost_blocks, cut_entries, storage, group, replacements };

            // A state that cannot be read is reported when it is needed.
            if !plan.lost_blocks.is_empty()
                && let Ok(Replay { first_unroutable: Some(index), .. }) = plan.replay().await
            {
                plan.cut_before(index);
            }
            Ok(Some(plan))
        })
    }

    /// Computes the state of the group after its last kept entry.
    ///
    /// # Errors
    /// When rows or entries cannot be read.
    pub fn newest_state(&self) -> BoxFuture<'_, Result<Machine, StartError>> {
        Box::pin(async move { Ok(self.replay().await?.machine) })
    }

    fn cut_before(&mut self, index: u64) {
        self.cut_entries += self.last_index + 1 - index;
        self.last_index = index - 1;
        self.lost_blocks.retain(|lost| *lost < index);
        self.replacements.retain(|(damaged, _)| damaged.id.index < index);
    }

    async fn replay(&self) -> Result<Replay, StartError> {
        let id = self.group.id();
        let unreadable = |source| StartError::Storage { group: id, source };
        let recovered = self.group.recovered().await.map_err(unreadable)?;
        let mut machine = checkpointed_machine(id, recovered.applied, recovered.rows)?;
        for index in self.group.first()..=self.last_index {
            let record = self.group.readable_entry(index).await.map_err(unreadable)?;
            let replaced = self.replacements.iter().find(|(damaged, _)| damaged.id.index == index);
            let replaced = replaced.map(|(damaged, bytes)| (damaged.id, bytes.clone()));
            let Some((log_id, bytes)) = record.map(|record| (record.id, record.bytes)).or(replaced) else {
                break;
            };
            let Some(batch) = codec::extract_batch(bytes).and_then(|bytes| entry::decode(bytes).ok()) else {
                machine.skip(log_id);
                continue;
            };

            if machine.apply(log_id, &batch).depends_on_block && self.lost_blocks.contains(&index) {
                return Ok(Replay { machine, first_unroutable: Some(index) });
            }
        }
        Ok(Replay { machine, first_unroutable: None })
    }

    /// Queues the blocks of the entries at `indexes` as received blocks of `target`.
    async fn copy_blocks(&self, indexes: &[u64], target: &GroupStorage) -> Result<(), StorageError> {
        let mut unsynced_bytes = 0;
        for index in indexes {
            let replaced = self.replacements.iter().find(|(damaged, _)| damaged.id.index == *index);
            let block = match replaced {
                Some((damaged, bytes)) => Some((damaged.id, bytes.clone())),
                None => self.group.entry_record(*index).await?.map(|record| (record.id, record.bytes)),
            };
            // The install refuses a state whose blocks are missing.
            let Some((id, bytes)) = block else { continue };

            unsynced_bytes += bytes.len();
            target.receive_block(id, bytes)?;
            if unsynced_bytes >= COPY_SYNC_BYTES {
                target.sync().await?;
                unsynced_bytes = 0;
            }
        }
        Ok(())
    }

    /// Carries out the plan, and makes `me` the only voter. If there is an encoded batch, the group applies it before it serves
    /// anything else. Durable on return. Call [`Storage::accept_salvage`] first.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn run(self, me: Voter, first_batch: Option<Bytes>) -> BoxFuture<'static, Result<(), StorageError>> {
        Box::pin(async move {
            for (damaged, bytes) in self.replacements {
                self.storage.log().replace(&damaged, bytes).await?;
            }
            self.group.truncate_after(Some(self.last_index)).await?;
            // Write a snapshot for new replicas to start from, because the entries before the checkpoint may be unreadable.
            self.group.purge_to_checkpoint().await?;
            make_only_voter(&self.group, me, first_batch).await
        })
    }
}

/// Discards everything that this stopped node has of a group, and creates the group again with `me` as its only voter and
/// `first_batch` as its only batch. Durable on return, and may be repeated. Call [`Storage::accept_salvage`] first.
///
/// # Errors
/// If the disk fails.
pub fn start_empty(
    storage: &Storage,
    id: GroupId,
    me: Voter,
    first_batch: Option<Bytes>,
) -> BoxFuture<'_, Result<(), StorageError>> {
    Box::pin(async move {
        storage.remove_group(id).await?;
        storage.forget_departed_groups(|departed| departed == id).await?;

        make_only_voter(&storage.group(id), me, first_batch).await
    })
}

/// Creates the replica of group `to` from this node's stopped replica of group `from`, with `me` as its only voter. All entries
/// of `from` are applied, committed or not, and a new timeline begins.
/// Atomic, and durable on return. Does nothing if `from` has no entries.
///
/// # Errors
/// If the disk fails, or the state of `from` cannot be read.
pub fn copy_to_new_group(
    storage: &Storage,
    from: GroupId,
    to: GroupId,
    me: Voter,
    now: Millis,
) -> BoxFuture<'_, Result<(), StartError>> {
    Box::pin(async move {
        let failed = |source| StartError::Storage { group: from, source };
        let source = storage.group(from);
        let target = storage.group(to);

        // A plan needs a log that begins right after the checkpoint.
        source.purge_to_checkpoint().await.map_err(failed)?;
        let Some(plan) = GroupRecovery::plan(storage, from, 0).await.map_err(failed)? else { return Ok(()) };
        let mut machine = plan.newest_state().await?;
        let Some(mut last) = machine.applied() else { return Ok(()) };

        let op = VhostOp::BeginTimeline { at: now, is_copy: false }.into();
        if let Ok(batch) = entry::decode(entry::encode_parts(
            machine.now(),
            &[Envelope { origin: Origin::Unnumbered, op }],
            &[],
        )) {
            last.index += 1;
            machine.apply(last, &batch);
        }

        let live_blocks = machine.live_blocks();
        plan.copy_blocks(&live_blocks, &target).await.map_err(failed)?;

        // A replica must not have entries of a term later than that of its vote.
        let vote = Vote { leader_id: LeaderId { term: last.term + 1, voted_for: me }, committed: false };
        target.save_vote(codec::encode_vote(&vote)).await.map_err(failed)?;

        let last_log_id = Some(raft_log_id(last));
        let meta =
            SnapshotMeta { last_log_id, last_membership: StoredMembership::new(last_log_id, only_voter(me)) };
        let rows = machine.image().into_iter().map(|(key, value)| Row { key, value: value.into() }).collect();
        target.install(codec::encode_snapshot_meta(&meta), last, rows, live_blocks).await.map_err(failed)
    })
}

fn only_voter(me: Voter) -> Membership {
    Membership::new_with_defaults(vec![BTreeSet::from([me])], [me])
}

/// Returns the last index up to which the salvaged log is consistent.
///
/// Every term begins with a blank or membership entry. If a term begins with a batch, its first entries are lost, and
/// the salvage has filled the gap with old entries that had been truncated.
async fn last_consistent_index(group: &GroupStorage, last_index: u64) -> Result<u64, StorageError> {
    for end_of_term in group.last_of_terms(group.first(), last_index) {
        let next = group.readable_entry(end_of_term.index + 1).await?;
        if next.is_some_and(|record| codec::extract_batch(record.bytes).is_some()) {
            return Ok(end_of_term.index);
        }
    }
    Ok(last_index)
}

/// Makes `me` the only voter of a group on the disk of this stopped node. Durable on return, and may be repeated.
///
/// Appends a membership entry and `first_batch`, in a term that no former voter has seen. When the node starts, it elects itself and
/// commits all entries on its disk.
async fn make_only_voter(
    group: &GroupStorage,
    me: Voter,
    first_batch: Option<Bytes>,
) -> Result<(), StorageError> {
    let last = group.last();
    let last_vote = group.vote().and_then(|vote| codec::decode_vote(vote.into()).ok());
    let last_term = last_vote.map_or(0, |vote| vote.leader_id.term).max(last.map_or(0, |last| last.term));
    let id = LogId { term: last_term + 1, index: last.map_or(0, |last| last.index + 1) };
    // Save the vote first: a replica must not have entries of a term later than that of its vote.
    let leader_id = LeaderId { term: id.term, voted_for: me };
    group.save_vote(codec::encode_vote(&Vote { leader_id, committed: false })).await?;

    let (bytes, has_block) = codec::encode_payload(&Payload::Membership(only_voter(me)));
    let mut records = vec![Record { id, has_block, bytes }];
    records.extend(first_batch.map(|bytes| Record {
        id: LogId { index: id.index + 1, ..id },
        has_block: false,
        bytes,
    }));
    group.append(records, Box::new(drop))?;
    group.sync().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_storage::{SimDisk, SimStore, StorageOptions};
    use quorate_types::Millis;

    #[tokio::test]
    async fn log_ends_before_a_term_whose_first_entry_is_missing() {
        let (disk, store) = (SimDisk::new(1).mount(), SimStore::new(1).mount());
        let storage = Storage::open(disk, store, StorageOptions::default()).await.unwrap();
        let (blank, batch) =
            (codec::encode_payload(&Payload::Blank).0, entry::encode_parts(Millis::new(1), &[], &[]));
        let log = [(1, &blank), (1, &batch), (2, &blank), (2, &batch), (3, &batch), (3, &batch)];
        let record = |(index, (term, bytes)): (u64, (u64, &Bytes))| Record {
            id: LogId { term, index },
            has_block: false,
            bytes: bytes.clone(),
        };
        storage.group(GroupId::SYSTEM).append((0..).zip(log).map(record).collect(), Box::new(drop)).unwrap();
        let plan = GroupRecovery::plan(&storage, GroupId::SYSTEM, 0).await.unwrap().unwrap();
        assert_eq!((plan.last_index, plan.cut_entries), (3, 2));
    }
}
