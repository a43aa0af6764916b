//! [`Group`], the handle through which the rest of the node uses its replica of one Raft group: it proposes entries,
//! reads the state machine, transfers leadership and changes the members.
//!
//! The payloads are the entry block, which stays on disk while the state machine needs it, even after Raft
//! has purged the entry.
//!
//! Large methods that do not run for each entry return a [`BoxFuture`], so that calling crates do not compile them again.

use crate::codec;
use crate::error::{MembershipError, ProposeError};
use crate::heartbeats::Idleness;
use crate::network::{Client, Peers};
use crate::replica::{FrozenState, Lag, Replica, StateHash};
use crate::status::{GroupStatus, Leadership, Members};
use crate::timers::LeaderLiveness;
use crate::type_config::{EntryData, LeaderId, Membership, Raft, TypeConfig, Vote, log_id, raft_log_id};
use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::impls::OneshotResponder;
use openraft::network::{NetTransferLeader, RPCOption};
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use openraft::{ChangeMembers, Instant as _, ReadPolicy};
use quorate_machine::entry::BlockRead;
use quorate_machine::{Machine, Reply};
use quorate_storage::StorageError;
use quorate_types::{GroupId, LogId, Millis, NodeId, Voter, simulation};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::timeout;

/// A handle to this node's replica of one Raft group. Cheap to clone.
#[derive(Clone)]
pub struct Group {
    inner: Arc<Inner>,
}

struct Inner {
    raft: Raft,
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    leadership: watch::Receiver<Leadership>,
    /// The term and the id of the newest leader that sent a request.
    newest_leader: watch::Sender<Option<(u64, Voter)>>,
    leader_liveness: LeaderLiveness,
    idleness: Idleness,
    append_connection_replaced: Arc<Notify>,
    stop: watch::Sender<bool>,
}

/// An entry that was handed to Raft.
pub struct Proposal<F> {
    /// Resolves when the leader has synced the entry to its own disk. The batcher then starts the next entry. Fails if
    /// the entry was refused or could not be synced; `outcome` has the reason.
    pub flushed: oneshot::Receiver<()>,
    /// A future for the [`ProposalOutcome`]. Resolves when the entry is applied on this replica, or when its outcome can
    /// no longer be known. May wait forever while there is no majority, so callers need a timeout.
    pub outcome: F,
}

/// The result of a proposal: the entry's log id and one reply per operation.
pub type ProposalOutcome = Result<(LogId, Vec<Reply>), ProposeError>;

impl Group {
    /// Creates the handle for a started Raft instance. `newest_leader` feeds the task that updates `leadership`.
    pub(crate) fn new(
        raft: Raft,
        replica: Arc<Replica>,
        peers: Arc<Peers>,
        leadership: watch::Receiver<Leadership>,
        newest_leader: watch::Sender<Option<(u64, Voter)>>,
        stop: watch::Sender<bool>,
    ) -> Self {
        let inner = Inner {
            idleness: Idleness::new(replica.options.election_timeout_max),
            raft,
            replica,
            peers,
            leadership,
            newest_leader,
            leader_liveness: LeaderLiveness::new(),
            append_connection_replaced: Arc::default(),
            stop,
        };
        Self { inner: Arc::new(inner) }
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    /// Records that a leader sent an append request with `vote`.
    pub(crate) fn record_leader_contact(&self, vote: Vote) {
        let LeaderId { term, voted_for: leader } = vote.leader_id;
        self.inner.newest_leader.send_if_modified(|newest_leader| {
            let is_newer = newest_leader.is_none_or(|(last_term, _)| last_term < term);
            if is_newer {
                *newest_leader = Some((term, leader));
            }
            is_newer
        });
        if term >= self.inner.leadership.borrow().term {
            self.inner.leader_liveness.record_contact();
        }
    }

    /// Whether this replica is the leader, or a request from the leader has reached it less than `age` ago.
    pub fn is_reached_by_leader(&self, age: Duration) -> bool {
        let is_leader = self.inner.leadership.borrow().is_leader;

        is_leader || self.inner.leader_liveness.silence().is_some_and(|silence| silence < age)
    }

    /// A second leader of this replica's term, if it has sent a request since the last call. The replica refuses it, because
    /// their logs differ. Only disks that have gone back in time can elect one.
    pub fn take_rival(&self) -> Option<Voter> {
        self.inner.replica.rivals.take()
    }

    /// The disk space that this node lacks for its first copy of the group. 0 unless the copy waits for space.
    pub fn missing_disk_bytes(&self) -> u64 {
        self.inner.replica.missing_disk_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn leader_liveness(&self) -> &LeaderLiveness {
        &self.inner.leader_liveness
    }

    pub(crate) fn idleness(&self) -> &Idleness {
        &self.inner.idleness
    }

    /// The current term, if this replica is the leader.
    pub fn leading_term(&self) -> Option<u64> {
        let leadership = self.inner.leadership.borrow();
        leadership.is_leader.then_some(leadership.term)
    }

    /// The node of the leader, as this replica sees it.
    pub fn leader_node(&self) -> Option<NodeId> {
        self.inner.leadership.borrow().leader.map(|leader| leader.node)
    }

    /// Whether this replica is the leader, and the group has had no entry for some seconds.
    pub fn leads_idle_group(&self) -> bool {
        self.leading_term().is_some() && self.idleness().is_leading()
    }

    pub(crate) fn follows(&self, leader: Voter, term: u64) -> bool {
        let leadership = self.inner.leadership.borrow();
        leadership.term == term && leadership.leader == Some(leader)
    }

    /// Ends the idleness of a leader. openraft refuses entries until a majority has renewed its own lease.
    async fn wake(&self) {
        self.idleness().record_activity();

        let half_lease = self.inner.replica.options.election_timeout_max / 2;
        if self.leading_term().is_some_and(|term| self.idleness().holds_lease(term))
            && self.raft_ack_age().is_none_or(|age| age > half_lease)
        {
            // If this fails, the entry is refused with the reason.
            drop(self.read_index().await);
        }
    }

    /// Notified when a leader opens an append connection to this replica.
    pub(crate) fn append_connection_replaced(&self) -> &Arc<Notify> {
        &self.inner.append_connection_replaced
    }

    /// Completes when the replica starts to shut down.
    pub(crate) async fn stopped(&self) {
        // This cannot fail, because `self` owns the sender.
        drop(self.inner.stop.subscribe().wait_for(|stop| *stop).await);
    }

    pub(crate) fn replica(&self) -> &Arc<Replica> {
        &self.inner.replica
    }

    /// Returns the group's id.
    pub fn id(&self) -> GroupId {
        self.inner.replica.group
    }

    /// Proposes an entry. Consecutive proposals keep their order in the log. `entry` is a batch encoded by
    /// [`quorate_machine::entry::encode`], and `has_block` says whether it contains message payloads.
    ///
    /// If this future is dropped before it completes, the entry is not proposed. Dropping the returned [`Proposal`]
    /// does not cancel the entry.
    ///
    /// # Errors
    /// [`ProposeError::Stopped`]. If this replica is not the leader, [`Proposal::outcome`] reports that.
    pub async fn propose(
        &self,
        entry: Bytes,
        has_block: bool,
    ) -> Result<Proposal<impl Future<Output = ProposalOutcome> + use<>>, ProposeError> {
        self.wake().await;

        let group = self.id();
        let (signal, flushed) = oneshot::channel();
        let data = EntryData { bytes: entry, has_block, flushed: Some(signal) };
        let (responder, write_result) = OneshotResponder::<TypeConfig, _>::new_pair();
        let sent = self.inner.raft.client_write_ff(data, Some(responder)).await;
        sent.map_err(|_| ProposeError::Stopped(group))?;
        let outcome = async move {
            let written = write_result.await.map_err(|_| ProposeError::Stopped(group))?;
            let response = written.map_err(|error| ProposeError::from_write_error(group, error))?;
            Ok((log_id(&response.log_id), response.data))
        };
        Ok(Proposal { flushed, outcome })
    }

    /// Returns a receiver that tracks the group's leader.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Returns the index that a replica must have applied to see every write confirmed before this call (ReadIndex,
    /// Raft dissertation §6.4). Works only on the leader, which confirms its leadership with a majority.
    ///
    /// # Errors
    /// [`ProposeError`] if this replica is not the leader, or cannot confirm that it is.
    pub fn read_index(&self) -> BoxFuture<'_, Result<u64, ProposeError>> {
        Box::pin(async move {
            let read = self.inner.raft.get_read_log_id(ReadPolicy::ReadIndex).await;
            let (read_id, _) = read.map_err(|error| ProposeError::from_read_error(self.id(), error))?;
            Ok(read_id.index())
        })
    }

    /// Like [`Self::read_index`], for a read on another node. That node then receives the entries up to the index without a delay.
    ///
    /// # Errors
    /// The same.
    pub async fn read_index_for(&self, reader: NodeId) -> Result<u64, ProposeError> {
        let index = self.read_index().await?;

        self.inner.replica.read_indexes.send_if_modified(|indexes| {
            let newest = indexes.entry(reader).or_default();
            std::mem::replace(newest, index.max(*newest)) < index
        });
        Ok(index)
    }

    /// Waits until this replica has applied entry `index`. May wait forever, so callers need a timeout.
    ///
    /// # Errors
    /// [`ProposeError::Stopped`] if the replica stops first.
    pub async fn wait_applied(&self, index: u64) -> Result<(), ProposeError> {
        let mut applied = self.applied();
        tokio::select! {
            biased;
            Ok(_) = applied.wait_for(|applied| *applied >= index) => Ok(()),
            () = self.stopped() => Err(ProposeError::Stopped(self.id())),
        }
    }

    /// Calls `query` with the state machine. It runs under the lock that applying entries needs, so it must be short
    /// and must not call back into the group.
    pub fn read<R>(&self, query: impl FnOnce(&Machine) -> R) -> R {
        self.inner.replica.read(query)
    }

    /// The log time, plus the time since this replica applied its last batch. Unlike [`Machine::now`], it advances while the
    /// group is idle. It differs between replicas, and can go back.
    pub fn estimated_time(&self) -> Millis {
        self.inner.replica.estimated_time()
    }

    /// Captures the current state, or a slightly newer one, for a backup. The blocks that it references are retained
    /// while the result is alive, for at most 24 hours. Entries continue to be applied during the call.
    ///
    /// # Errors
    /// When the node's storage has failed.
    pub fn freeze(&self) -> BoxFuture<'_, io::Result<FrozenState>> {
        Box::pin(self.inner.replica.freeze_for_backup())
    }

    /// Returns the encoded batch of entry `index`, for delivery. Recent entries are returned without a copy.
    ///
    /// Returns `None` if the log has not reached `index`, if the entry was purged and its block is no longer needed, or
    /// if it is a blank or membership entry. If the entry is damaged on disk, waits for its repair.
    ///
    /// # Errors
    /// [`StorageError::Lost`] if no replica can repair the entry. After any other error, the node must stop.
    pub async fn entry(&self, index: u64) -> Result<Option<Bytes>, StorageError> {
        let bytes = self.inner.replica.storage.entry(index).await?;
        Ok(bytes.and_then(codec::extract_batch))
    }

    /// Number of bytes that [`Group::entry`] would read. `None` if the log no longer has the entry.
    pub fn entry_len(&self, index: u64) -> Option<usize> {
        self.inner.replica.storage.entry_len(index)
    }

    /// Reads and verifies a part of an entry's payloads. Returns `None` if that fails for any reason. [`Group::entry`] then finds
    /// out why, and repairs any damage.
    pub async fn payloads(&self, index: u64, wanted: Range<usize>) -> Option<Bytes> {
        let block_bytes = self.read(|machine| machine.vhost()?.payload_bytes_of(index))?;
        let read = BlockRead::new(self.entry_len(index)?, block_bytes as usize, wanted)?;

        let parts = self.inner.replica.storage.unverified_parts(index, &read.ranges).await?;
        read.verify(parts.first()?, parts.last()?).map(Bytes::copy_from_slice)
    }

    /// Like [`Group::entry`], but returns `None` instead of reading from disk.
    pub fn cached_entry(&self, index: u64) -> Option<Bytes> {
        self.inner.replica.storage.cached_entry(index).and_then(codec::extract_batch)
    }

    /// Returns this replica's state hashes after the entries at which other replicas are most likely to know theirs.
    pub fn newest_hashes(&self) -> Vec<StateHash> {
        self.inner.replica.read_hashes(|hashes| hashes.newest())
    }

    /// Returns this replica's state hash after entry `index`. `None` if it has not applied that entry, or has forgotten the hash.
    pub fn hash_at(&self, index: u64) -> Option<StateHash> {
        self.inner.replica.read_hashes(|hashes| hashes.at(index))
    }

    /// Watches the index of the last applied entry, which is 0 before the first.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.inner.replica.applied.subscribe()
    }

    /// Returns the most bytes that a leader must send in order to apply its next entry. `None` if all entries are applied.
    pub fn next_append_bytes(&self) -> Option<usize> {
        let Replica { storage, applied, options, .. } = &*self.inner.replica;
        let applied = *applied.borrow();
        if storage.last()?.index <= applied {
            return None;
        }

        let total = storage.log_bytes_since(applied);
        let oldest = total.saturating_sub(storage.log_bytes_since(applied + 1));
        usize::try_from(total.min(options.append_bytes as u64).max(oldest)).ok()
    }

    /// Watches whether the state machine needs the leader to scan blocks ([`quorate_machine::Scan`]).
    pub fn scan_pending(&self) -> watch::Receiver<bool> {
        self.inner.replica.scan_pending.subscribe()
    }

    /// Watches whether the state machine needs the leader to read dead letters or unmeasured messages.
    pub fn reads_pending(&self) -> watch::Receiver<bool> {
        self.inner.replica.reads_pending.subscribe()
    }

    /// Watches the bytes that compaction by key would free ([`quorate_machine::VhostState::compactable_bytes`]).
    pub fn compactable_bytes(&self) -> watch::Receiver<u64> {
        self.inner.replica.compactable_bytes.subscribe()
    }

    /// Watches whether the virtual host retains enough small log entries for the leader to merge them.
    pub fn needs_merge(&self) -> watch::Receiver<bool> {
        self.inner.replica.needs_merge.subscribe()
    }

    /// [`quorate_machine::VhostState::routing_revision`], without locking the state machine.
    pub fn routing_revision(&self) -> u64 {
        self.inner.replica.routing_revision.load(Ordering::Relaxed)
    }

    /// Returns the newest membership in this replica's log, which may not be committed yet.
    pub fn members(&self) -> Members {
        self.read_membership(members_of)
    }

    /// The nodes of the voters in [`Self::members`], without the cost of building its sets.
    pub fn voting_nodes(&self) -> Vec<NodeId> {
        self.read_membership(|membership| membership.voter_ids().map(|voter| voter.node).collect())
    }

    /// Whether a node is a voter or a learner in [`Self::members`].
    pub fn has_member(&self, node: NodeId) -> bool {
        self.read_membership(|membership| membership.nodes().any(|(member, _)| member.node == node))
    }

    pub(crate) fn read_membership<T>(&self, query: impl FnOnce(&Membership) -> T) -> T {
        let metrics = self.inner.raft.server_metrics();
        // Release the borrow at once, because it blocks openraft from updating its metrics.
        let stored = Arc::clone(&metrics.borrow_watched().membership_config);
        query(stored.membership())
    }

    /// Returns the membership as of the last applied entry. It is committed, so it cannot be rolled back.
    pub fn applied_members(&self) -> Members {
        let (_, membership) = self.inner.replica.applied_state();
        members_of(membership.membership())
    }

    /// On the leader, the time since a majority last acknowledged its leadership.
    pub fn quorum_ack_age(&self) -> Option<Duration> {
        let shared = self.leading_term().and_then(|term| self.idleness().confirmation_age(term));

        shared.into_iter().chain(self.raft_ack_age()).min()
    }

    fn raft_ack_age(&self) -> Option<Duration> {
        self.inner.raft.metrics().borrow_watched().last_quorum_acked.map(|at| at.elapsed())
    }

    /// How far the durable log of a member is behind the entries that this leader has applied.
    pub fn lag_of(&self, member: Voter) -> Lag {
        let metrics = self.inner.raft.metrics();
        let matched = metrics.borrow_watched().replication.as_ref().and_then(|all| *all.get(&member)?);

        matched.map_or(Lag::Unknown, |matched| self.inner.replica.lag_after(matched.index))
    }

    /// Returns the current status of this replica.
    pub fn status(&self) -> GroupStatus {
        let metrics_watch = self.inner.raft.metrics();
        let metrics = metrics_watch.borrow_watched().clone();
        let (applied, state_hash, machine_version) =
            self.read(|machine| (machine.applied(), machine.hash(), machine.version()));
        let matched = metrics.replication.unwrap_or_default();
        // This borrow must end before `quorum_ack_age` takes its own. A writer between the two would block both forever.
        let leadership = self.inner.leadership.borrow().clone();

        GroupStatus {
            group: self.id(),
            role: metrics.state.into(),
            leadership,
            members: members_of(metrics.membership_config.membership()),
            last_index: metrics.last_log_index,
            committed: metrics.cluster_committed.max(metrics.local_committed).as_ref().map(log_id),
            applied,
            snapshot: metrics.snapshot.as_ref().map(log_id),
            purged: metrics.purged.as_ref().map(log_id),
            matched: matched.into_iter().map(|(voter, at)| (voter, at.map(|id| id.index))).collect(),
            quorum_ack_age: self.quorum_ack_age(),
            state_hash,
            machine_version,
        }
    }

    /// Starts a transfer of leadership to `to`. Watch [`Group::leadership`] for the result. If the transfer has not
    /// succeeded after two election timeouts, this leader steps down.
    ///
    /// # Errors
    /// [`ProposeError::Stopped`].
    pub fn transfer_leader(&self, to: Voter) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let group = self.id();
            let term = self.inner.leadership.borrow().term;
            self.idleness().record_activity();
            self.inner.raft.trigger().transfer_leader(to).await.map_err(|_| ProposeError::Stopped(group))?;
            let this = self.clone();
            tokio::spawn(async move { this.step_down_if_transfer_times_out(term).await });
            Ok(())
        })
    }

    /// Like [`Self::transfer_leader`], for a leader that may be unable to send its last entries. If `to` has not taken over after
    /// a heartbeat interval, it campaigns with the log that it has. It then needs the votes of a majority without this
    /// replica, so only uncommitted entries can be lost.
    pub fn resign(&self, to: Voter) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Inner { replica, peers, .. } = &*self.inner;
            let mut leadership = self.leadership();
            let term = leadership.borrow().term;
            let transferred = async {
                drop(self.transfer_leader(to).await);
                drop(leadership.wait_for(|current| !current.is_leader_in(term)).await);
            };

            if timeout(replica.options.heartbeat_interval, transferred).await.is_err()
                && self.members().contains(to)
            {
                let request = TransferLeaderRequest::new(Vote::new_committed(term, replica.me), to, None);
                let time_limit = RPCOption::new(replica.options.election_timeout_min);

                // If this fails, the followers campaign when the lease expires.
                drop(Client::new(peers, replica, to).transfer_leader(request, time_limit).await);
            }
        })
    }

    /// Ends a leadership transfer that does not complete. During a transfer, openraft's leader accepts no writes and
    /// sends no heartbeats, without any timeout. If the target is down and the other voters are behind this one, the
    /// group could never elect a leader again.
    async fn step_down_if_transfer_times_out(&self, term: u64) {
        let mut leadership = self.leadership();
        let transferred = leadership.wait_for(|current| !current.is_leader || current.term != term);
        if timeout(self.inner.replica.options.election_timeout_max * 2, transferred).await.is_ok() {
            return;
        }
        simulation::reached("leader stepped down without a successor");
        tracing::warn!(group = %self.id(), term, "leadership transfer timed out; stepping down");
        // Step down by voting in the next term. This replica then has no leader, and campaigns in a later term after
        // the election timeout. The vote goes to an id that no node has: openraft counts any response that names a
        // candidate as a granted vote, so a real node could win with it despite an outdated log.
        let leader_id = LeaderId { term: term + 1, voted_for: Voter::NOBODY };
        let vote = Vote { leader_id, committed: false };
        let request = VoteRequest::new(vote, self.inner.replica.storage.last().map(raft_log_id));

        // The request overrides the lease only if it names this leader's vote.
        let own_vote = Vote::new_committed(term, self.inner.replica.me);
        let request = VoteRequest { leadership_transfer_from: Some(own_vote), ..request };

        // Fails only if Raft has stopped.
        drop(self.inner.raft.vote(request).await);
    }

    /// Adds `voter` as a learner, which receives the log or a snapshot but does not vote. Returns when the change is
    /// committed; the learner may not have caught up yet. Returns at once if the newest membership, committed or not, already
    /// lists `voter`.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn add_learner(&self, voter: Voter) -> Result<(), MembershipError> {
        if self.members().contains(voter) {
            return Ok(());
        }
        self.change(ChangeMembers::AddNodes(BTreeMap::from([(voter, ())]))).await
    }

    /// Replaces the set of voters, by joint consensus (Raft §6). New voters must already be learners. Removed voters
    /// leave the group. Returns when the change is committed.
    ///
    /// # Errors
    /// [`MembershipError`]. If leadership was lost, the change may be incomplete: retry with the same voters.
    pub async fn change_voters(&self, voters: BTreeSet<Voter>) -> Result<(), MembershipError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Removes a learner from the group.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub async fn remove_learner(&self, learner: Voter) -> Result<(), MembershipError> {
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([learner]))).await
    }

    fn change(&self, change: ChangeMembers<Voter, ()>) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            self.wake().await;
            let changed = self.inner.raft.change_membership(change, false).await;
            changed.map(drop).map_err(|error| MembershipError { group: self.id(), reason: Box::new(error) })
        })
    }

    /// Writes a checkpoint now: all changes since the last one go to the row store. Durable on return.
    ///
    /// # Errors
    /// When storage fails: the node must stop.
    pub fn checkpoint(&self) -> BoxFuture<'_, Result<(), StorageError>> {
        Box::pin(self.inner.replica.checkpoint())
    }

    /// Stops the replica and writes a final checkpoint, so that the next start has little to replay.
    pub(crate) fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.stop.send_replace(true);
            // These calls fail only if Raft or the storage has already stopped.
            drop(self.inner.raft.shutdown().await);
            drop(self.inner.replica.checkpoint().await);
        })
    }
}

pub(crate) fn members_of(membership: &Membership) -> Members {
    Members {
        voters: membership.voter_ids().collect(),
        learners: membership.non_write_voter_ids().collect(),
        is_changing: membership.get_joint_config().len() > 1,
    }
}

#[cfg(test)]
#[path = "group_tests.rs"]
mod tests;
