//! Lets openraft store one group's log entries and vote on disk: implements its log storage traits on
//! [`quorate_storage::GroupStorage`].
//!
//! The `simulation` calls report events to the simulator's checks, or enable bugs that it must detect. They do nothing
//! in production.

use crate::codec;
use crate::replica::Replica;
use crate::type_config::{Entry, RaftLogId, TypeConfig, Vote, log_id, raft_log_id};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use quorate_storage::{Record, Storage};
use quorate_types::simulation::{self, Fact};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long a read for a follower waits for the repair of a damaged entry. A purge and the votes behind it may wait for
/// the read, so this is well below an election timeout.
const REPAIR_WAIT: Duration = Duration::from_millis(200);

/// The Raft log and vote of one group. Cheap to clone; all clones share the log.
#[derive(Clone)]
pub(crate) struct LogStore {
    pub(crate) replica: Arc<Replica>,
    /// The storage of all groups, which lists the damaged entries.
    pub(crate) node_storage: Storage,
}

impl LogStore {
    async fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let records = self.replica.storage.read(from, to, bytes_max).await.map_err(io::Error::other)?;
        records.into_iter().map(|record| codec::decode_entry(record).map_err(io::Error::other)).collect()
    }

    fn has_damage(&self, from: u64, to: u64) -> bool {
        let damaged = self.node_storage.log().damaged();

        damaged.iter().any(|entry| entry.group == self.replica.group && (from..to).contains(&entry.id.index))
    }

    /// Reads one page of entries starting at `from`. Returns the page and the start of the next one, or `None` at the
    /// end.
    async fn read_page(self, from: u64, to: u64) -> io::Result<Option<(Vec<Entry>, (Self, u64))>> {
        let page = self.read(from, to, self.replica.options.append_bytes).await?;
        Ok(page.last().map(RaftEntry::index).map(|last| (page, (self, last + 1))))
    }
}

/// Converts `range` to the half-open `from..to`.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        let (from, to) = bounds(&range);
        // openraft's contract allows purged entries to be missing at the start. There is no byte limit, because
        // openraft treats a short result as a hole in the log. It requests only a few entries through this method.
        self.read(from.max(self.replica.storage.first()), to, usize::MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let vote = self.replica.storage.vote().map(|vote| codec::decode_vote(vote.into()));
        vote.transpose().map_err(io::Error::other)
    }

    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // Pages limit the size of each read. They do not limit memory: openraft collects the range before it applies it.
        let (from, to) = bounds(&range);
        let pages = stream::try_unfold((self.clone(), from), move |(log, from)| log.read_page(from, to));
        pages.map_ok(|page| stream::iter(page).map(Ok)).try_flatten().boxed()
    }

    async fn get_key_log_ids(&mut self, range: RangeInclusive<RaftLogId>) -> io::Result<Vec<RaftLogId>> {
        // Returns the last log id of each term. Uses the in-memory index, because a read from disk blocks on a damaged
        // entry until it is repaired.
        let ids = self.replica.storage.last_of_terms(range.start().index, range.end().index);
        Ok(ids.into_iter().map(raft_log_id).collect())
    }

    async fn limited_get_log_entries(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        // Limit the bytes: entry sizes differ by a factor of 10^5, so a limit on the count alone would allow frames of
        // gigabytes.
        let mut read = pin!(self.read(from, to, self.replica.options.append_bytes));

        loop {
            if let Ok(entries) = timeout(REPAIR_WAIT, &mut read).await {
                return entries;
            }

            // openraft purges nothing until this read ends, even after it has lost the leadership, and a purge may be the
            // only possible repair. After an empty result, a leader sends a heartbeat and reads again.
            if self.has_damage(from, to) {
                return Ok(Vec::new());
            }
        }
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let purged = self.replica.storage.purged().map(raft_log_id);
        let last = self.replica.storage.last().map(raft_log_id).max(purged);
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftLogId>> {
        Ok(self.replica.committed_at_start.map(raft_log_id))
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.replica.storage.save_vote(codec::encode_vote(vote)).await.map_err(io::Error::other)?;
        self.replica.rivals.record_vote(vote);
        // openraft also saves a "committed" vote to record an elected leader. Do not report that as a vote: this node
        // may not have voted for that leader.
        if !vote.committed {
            simulation::record(|| Fact::Voted {
                voter: self.replica.me,
                group: self.replica.group,
                term: vote.leader_id.term,
                candidate: vote.leader_id.voted_for,
            });
        }
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.replica.storage.wait_for_room().await.map_err(io::Error::other)?;

        let entries: Vec<Entry> = entries.into_iter().collect();
        self.replica.versions.cover_entries(&entries).await?;

        let mut signals = Vec::new();
        let encode = |mut entry: Entry| {
            if let EntryPayload::Normal(data) = &mut entry.payload {
                signals.extend(data.flushed.take());
            }
            let (bytes, has_block) = codec::encode_payload(&entry.payload);
            Record { id: log_id(&entry.log_id), has_block, bytes }
        };
        let records: Vec<Record> = entries.into_iter().map(encode).collect();
        for record in &records {
            simulation::record(|| Fact::Appended {
                voter: self.replica.me,
                group: self.replica.group,
                id: record.id,
                digest: simulation::digest(&record.bytes),
            });
        }
        let on_flushed = move |result: io::Result<()>| {
            if result.is_ok() {
                // The proposer may have dropped its receiver.
                for signal in signals {
                    let _gone = signal.send(());
                }
            }
            callback.io_completed(result);
        };
        let last = records.last().map(|record| record.id.index);
        self.replica.storage.append(records, Box::new(on_flushed)).map_err(io::Error::other)?;
        if let Some(last) = last {
            self.replica.appended.send_replace(last);
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        let (replica, last) = (&self.replica, last.map(|id| id.index));
        simulation::reached("log truncated after a conflict");
        simulation::record(|| Fact::Truncated { voter: replica.me, group: replica.group, last });
        replica.storage.truncate_after(last).await.map_err(io::Error::other)?;
        replica.record_truncation(last);
        Ok(())
    }

    async fn purge(&mut self, upto: RaftLogId) -> io::Result<()> {
        let mut upto = log_id(&upto);
        if simulation::bug_enabled("purge one entry too many") {
            upto.index += 1;
        }
        self.replica.storage.purge(upto).await.map_err(io::Error::other)
    }
}
