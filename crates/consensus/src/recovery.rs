//! The part of `quorate cluster recover` that changes the replicas of a halted node.
//!
//! A group without a majority cannot commit any entry, not even a membership change. A recovery therefore holds an election on
//! paper, while no replica runs. One replica, the *source*, appends new voters in a new term. All others neither campaign nor vote
//! for a log without that term, so the next leader has the source's log. This is safe only if no other former voter can take part
//! again. The caller ensures that with a new cluster ID, because nodes refuse frames from another cluster.
//!
//! The storage may be *salvaged* ([`Storage::salvage`]): opened despite damage, with the records that could still be read.

use crate::codec;
use crate::error::StartError;
use crate::group::Group;
use crate::repair::stored_membership;
use crate::replica::checkpointed_machine;
use crate::type_config::{LeaderId, Membership, Payload, Vote};
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_machine::{Batch, Machine, entry};
use quorate_storage::{DamagedEntry, GroupStorage, Record, Storage, StorageError};
use quorate_types::simulation::{self, Fact};
use quorate_types::{GroupId, LogId, Voter};
use std::collections::BTreeSet;

/// The usable part of one stopped replica. Only [`GroupRecovery::repair`] writes to the disk.
pub struct GroupRecovery {
    /// Index of the last entry that is kept, committed or not.
    pub last_index: u64,
    /// Indexes of the kept entries whose messages have lost their content. The state may not need all of them.
    pub lost_blocks: BTreeSet<u64>,
    /// Number of entries after the kept ones.
    pub cut_entries: u64,
    /// Index of the first entry after the checkpoint.
    pub first_unapplied: u64,
    storage: Storage,
    group: GroupStorage,
    /// The bytes that replace each damaged entry.
    replacements: Vec<(DamagedEntry, Bytes)>,
}

/// The term with which a recovery continues a group.
#[derive(Clone, Copy, Debug)]
pub struct NewTerm {
    /// Higher than the term of every entry on the remaining disks.
    pub term: u64,
    /// This node.
    pub me: Voter,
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
            let Some(plan) = Self::unverified(storage, id).await else { return Ok(None) };
            plan.group.verify_after(None).await?;

            Self { cut_entries, ..plan }.without_unusable_entries().await
        })
    }

    /// Like [`Self::plan`], for a node that has not halted yet. It reads only the entries that a recovery could cut. `running` is
    /// the group's replica, if that runs.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn forecast(
        storage: &Storage,
        id: GroupId,
        running: Option<Group>,
    ) -> BoxFuture<'_, Result<Option<Self>, StorageError>> {
        Box::pin(async move {
            // The halt would write this checkpoint too.
            if let Some(group) = running {
                group.replica().checkpoint().await?;
            }

            let Some(plan) = Self::unverified(storage, id).await else { return Ok(None) };
            plan.group.verify_after(plan.first_unapplied.checked_sub(1)).await?;

            plan.without_unusable_entries().await
        })
    }

    async fn without_unusable_entries(mut self) -> Result<Option<Self>, StorageError> {
        self.cut_before(last_consistent_index(&self.group, self.first_unapplied, self.last_index).await? + 1);

        let mut damaged_entries = self.storage.log().damaged();
        damaged_entries
            .retain(|damaged| damaged.group == self.group.id() && damaged.id.index <= self.last_index);
        for damaged in damaged_entries {
            // The operations of an entry that the checkpoint covers are not needed.
            let bytes = if damaged.id.index < self.first_unapplied {
                Some(entry::lost_placeholder())
            } else {
                self.storage
                    .log()
                    .read_damaged(&damaged)
                    .await
                    .and_then(|remains| entry::with_lost_block(&remains))
            };
            let Some(bytes) = bytes else {
                if damaged.id.index == 0 {
                    return Ok(None);
                }
                self.cut_before(damaged.id.index);
                break;
            };
            self.lost_blocks.insert(damaged.id.index);
            self.replacements.push((damaged, bytes));
        }

        // A state that cannot be read is reported when it is needed.
        if !self.lost_blocks.is_empty()
            && let Ok(Replay { first_unroutable: Some(index), .. }) = self.replay().await
        {
            self.cut_before(index);
        }
        Ok(Some(self))
    }

    /// Takes the log as it is, without reading it. [`Self::newest_state`] then ends before the first unreadable entry. The group may
    /// be running. Returns `None` if it has no entry.
    pub async fn unverified(storage: &Storage, id: GroupId) -> Option<Self> {
        let group = storage.group(id);
        let (applied, _) = group.checkpoint_metadata().await;

        Some(Self {
            last_index: group.last()?.index,
            lost_blocks: BTreeSet::new(),
            cut_entries: 0,
            first_unapplied: applied.map_or(0, |applied| applied.index + 1),
            storage: storage.clone(),
            group,
            replacements: Vec::new(),
        })
    }

    /// Computes the state of the group after its last kept entry.
    ///
    /// # Errors
    /// When rows or entries cannot be read.
    pub fn newest_state(&self) -> BoxFuture<'_, Result<Machine, StartError>> {
        Box::pin(async move { Ok(self.replay().await?.machine) })
    }

    /// The voters according to the log: one set, or two while they change. Empty if damage hides them.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn voter_sets(&self) -> Result<Vec<BTreeSet<Voter>>, StorageError> {
        let membership = stored_membership(&self.storage, self.group.id()).await?;
        Ok(membership.map(|membership| membership.get_joint_config().clone()).unwrap_or_default())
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
        for index in recovered.applied.map_or(0, |applied| applied.index + 1)..=self.last_index {
            let record = self.group.readable_entry(index).await.map_err(unreadable)?;
            let replaced = self.replacements.iter().find(|(damaged, _)| damaged.id.index == index);
            let replaced = replaced.map(|(damaged, bytes)| (damaged.id, bytes.clone()));
            let Some((log_id, bytes)) = record.map(|record| (record.id, record.bytes)).or(replaced) else {
                break;
            };
            let Some(bytes) = codec::extract_batch(bytes) else {
                machine.skip(log_id);
                continue;
            };
            let batch = supported_batch(bytes).map_err(|reason| StartError::NewerEntry {
                group: id,
                index,
                reason,
            })?;

            if machine.apply(log_id, &batch).depends_on_block && self.lost_blocks.contains(&index) {
                return Ok(Replay { machine, first_unroutable: Some(index) });
            }
        }
        Ok(Replay { machine, first_unroutable: None })
    }

    /// Reduces the log to its usable part. Durable on return. On a salvaged storage, call [`Storage::accept_salvage`] first.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn repair(self) -> BoxFuture<'static, Result<(), StorageError>> {
        Box::pin(async move {
            for (damaged, bytes) in self.replacements {
                self.storage.log().replace(&damaged, bytes).await?;
            }
            self.group.truncate_after(Some(self.last_index)).await?;

            // Write a snapshot for new replicas to start from, because the entries before the checkpoint may be unreadable.
            self.group.purge_to_checkpoint().await
        })
    }
}

impl NewTerm {
    /// The [catch-up target](GroupStorage::catch_up_target) of all replicas. Only a log with an entry of this term reaches it.
    pub fn catch_up_target(self) -> LogId {
        LogId { term: self.term, index: 0 }
    }

    /// Leaves the replica as a candidate that has lost, so that a former leader does not resume its term. A vote for the source
    /// would make that a candidate in a term in which it has never campaigned. Durable on return, and may be repeated.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn vote(self, group: &GroupStorage) -> Result<(), StorageError> {
        let last_vote = group.vote().and_then(|vote| codec::decode_vote(vote.into()).ok());
        let term = last_vote.map_or(0, |vote| vote.leader_id.term + 1).max(self.term);

        let leader_id = LeaderId { term, voted_for: self.me };
        group.save_vote(codec::encode_vote(&Vote { leader_id, committed: false })).await
    }

    /// Appends the new `voters` and the encoded `first_batch` to the log of this node, which is the source. They commit with all earlier entries when
    /// the group starts. Durable on return, and may be repeated.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn begin(
        self,
        group: &GroupStorage,
        voters: &BTreeSet<Voter>,
        first_batch: Bytes,
    ) -> Result<(), StorageError> {
        // A replica must not have entries of a term later than that of its vote.
        self.vote(group).await?;

        let id = LogId { term: self.term, index: group.last().map_or(0, |last| last.index + 1) };
        let membership = Membership::new_with_defaults(vec![voters.clone()], voters.iter().copied());
        let (bytes, has_block) = codec::encode_payload(&Payload::Membership(membership));
        let batch = Record { id: LogId { index: id.index + 1, ..id }, has_block: false, bytes: first_batch };

        let records = vec![Record { id, has_block, bytes }, batch];
        for Record { id, bytes, .. } in &records {
            simulation::record(|| Fact::Appended {
                voter: self.me,
                group: group.id(),
                id: *id,
                digest: simulation::digest(bytes),
            });
        }
        group.append(records, Box::new(drop))?;
        group.sync().await
    }
}

/// Decodes the batch of an intact entry. The error says why this binary cannot apply it.
fn supported_batch(bytes: Bytes) -> Result<Batch, String> {
    let batch = entry::decode(bytes).map_err(|error| error.to_string())?;

    batch.check_version().map_err(|error| error.to_string())?;
    Ok(batch)
}

/// Returns the last index up to which the salvaged log is consistent.
///
/// Every term begins with a blank or membership entry. If a term begins with a batch, its first entries are lost, and
/// the salvage has filled the gap with old entries that had been truncated.
async fn last_consistent_index(
    group: &GroupStorage,
    first_index: u64,
    last_index: u64,
) -> Result<u64, StorageError> {
    for end_of_term in group.last_of_terms(first_index, last_index) {
        let next = group.readable_entry(end_of_term.index + 1).await?;
        if next.is_some_and(|record| codec::extract_batch(record.bytes).is_some()) {
            return Ok(end_of_term.index);
        }
    }
    Ok(last_index)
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
