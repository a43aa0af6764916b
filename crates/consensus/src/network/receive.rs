//! Receiving a snapshot: blocks go to storage as they come, rows are kept until the end, then openraft installs both.

use crate::codec::{self, Malformed};
use crate::registry::Groups;
use crate::replica::{HeldDrops, Image, Replica};
use crate::type_config::{Raft, SnapshotMeta, Vote, log_id};
use futures::Stream;
use quorate_storage::{GroupStorage, Row, StorageError};
use quorate_types::LogId;
use quorate_wire::peer::{
    HeldBlock, HeldBlocks, SnapshotEnd, SnapshotFrame, SnapshotHeader, SnapshotReply, snapshot_frame,
    snapshot_reply,
};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};

/// Blocks in one page of what is held: about 1 MiB.
const HELD_PAGE: usize = 64 << 10;

/// Bytes of blocks that may be under way to the disk. Each by itself would take a sync: a leader under load would write faster than
/// its follower reads.
const UNSYNCED_BYTES_MAX: usize = 32 << 20;

/// Why a snapshot was not taken.
#[derive(Debug, Error)]
pub(super) enum ReceiveError {
    #[error("the snapshot's header is not understood: {0}")]
    Malformed(#[from] Malformed),
    #[error("the sender made no progress")]
    Stalled,
    #[error("the sender broke off")]
    Ended,
    #[error("the snapshot came incomplete: {0}")]
    Incomplete(&'static str),
    #[error("the snapshot is not newer than the state of this replica")]
    Outdated,
    #[error("a block cannot be stored: {0}")]
    Storage(#[from] StorageError),
    #[error("the replica is stopping")]
    Stopped,
    #[error("the stream failed: {0}")]
    Stream(#[from] Status),
}

impl From<ReceiveError> for Status {
    fn from(error: ReceiveError) -> Self {
        match error {
            ReceiveError::Stream(status) => status,
            ReceiveError::Malformed(_) | ReceiveError::Incomplete(_) => {
                Self::invalid_argument(error.to_string())
            }
            ReceiveError::Stalled
            | ReceiveError::Ended
            | ReceiveError::Outdated
            | ReceiveError::Storage(_)
            | ReceiveError::Stopped => Self::unavailable(error.to_string()),
        }
    }
}

type Replies = mpsc::Sender<Result<SnapshotReply, Status>>;

/// Who takes a snapshot.
pub(super) enum Receiver {
    /// A replica that runs.
    Running { raft: Raft, replica: Arc<Replica> },
    /// The storage of a replica that cannot start before: the others have purged what is damaged here.
    Damaged { groups: Arc<Groups>, storage: GroupStorage },
}

impl Receiver {
    fn storage(&self) -> &GroupStorage {
        match self {
            Self::Running { replica, .. } => replica.storage(),
            Self::Damaged { storage, .. } => storage,
        }
    }

    /// Until the guard is dropped no block is given up. Only a replica that runs would.
    fn hold_drops(&self) -> Option<HeldDrops> {
        match self {
            Self::Running { replica, .. } => Some(replica.hold_drops()),
            Self::Damaged { .. } => None,
        }
    }

    /// Index and checksum of the blocks that need not be sent.
    async fn firm_blocks(&self) -> Vec<(u64, u32)> {
        match self {
            Self::Running { replica, .. } => replica.firm_blocks(),
            Self::Damaged { storage, .. } => {
                let (applied, _) = storage.progress().await;
                storage.held_blocks(applied.map_or(0, |applied| applied.index))
            }
        }
    }

    /// Makes the snapshot the state of the group, and returns the vote of this replica.
    async fn install(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        rows: Vec<Row>,
        live: Vec<u64>,
    ) -> Result<Vote, ReceiveError> {
        match self {
            Self::Running { raft, .. } => {
                commit_if_in_log(raft, vote, &meta).await?;
                let snapshot = openraft::Snapshot { meta, snapshot: Arc::new(Image::received(rows, live)) };
                let answer =
                    raft.install_full_snapshot(vote, snapshot).await.map_err(|_| ReceiveError::Stopped)?;
                Ok(answer.vote)
            }
            Self::Damaged { groups, storage } => {
                let _no_start = groups.prevent_start(storage.id()).await.ok_or(ReceiveError::Stopped)?;
                let last = meta.last_log_id.as_ref().map(log_id);
                let last = last.ok_or(ReceiveError::Incomplete("it is as of no entry"))?;
                // An older snapshot would take back committed entries. openraft makes this check for a running replica.
                if storage.progress().await.0.is_some_and(|applied| last.index <= applied.index) {
                    return Err(ReceiveError::Outdated);
                }
                storage.install(codec::encode_snapshot_meta(&meta), last, rows, live).await?;
                tracing::info!(group = %storage.id(), %last, "a snapshot replaces what is damaged");
                storage.vote().map_or(Ok(vote), |own| Ok(codec::decode_vote(own.into())?))
            }
        }
    }
}

/// Commits the last entry of a snapshot if this replica's log already has it. openraft then ignores the snapshot, and the replica
/// applies its own log instead (Raft paper §7).
///
/// Installing that snapshot would move openraft's record of submitted entries backwards (0.10.0-alpha.37), and the entries after the
/// snapshot would not be applied until another one arrives.
async fn commit_if_in_log(raft: &Raft, vote: Vote, meta: &SnapshotMeta) -> Result<(), ReceiveError> {
    if vote.is_committed() {
        let last = meta.last_log_id;
        let heartbeat =
            codec::AppendRequest { vote, prev_log_id: last, entries: Vec::new(), leader_commit: last };
        // A conflict is the usual answer: the entry is missing, and the snapshot is needed.
        raft.append_entries(heartbeat).await.map_err(|_| ReceiveError::Stopped)?;
    }
    Ok(())
}

/// Takes one snapshot and sends what the sender must know to `replies`.
pub(super) async fn receive_snapshot(
    receiver: Receiver,
    header: SnapshotHeader,
    frames: Streaming<SnapshotFrame>,
    replies: Replies,
    idle: Duration,
) {
    let taken = take(&receiver, header, frames, &replies, idle).await;
    let last = match taken {
        Ok(vote) => Ok(reply(snapshot_reply::Reply::Installed(codec::encode_vote(&vote).into()))),
        Err(error) => {
            tracing::warn!(group = receiver.storage().id().get(), %error, "snapshot not taken");
            Err(error.into())
        }
    };
    // A sender that has gone needs no answer.
    drop(replies.send(last).await);
}

fn reply(reply: snapshot_reply::Reply) -> SnapshotReply {
    SnapshotReply { reply: Some(reply) }
}

async fn take(
    receiver: &Receiver,
    header: SnapshotHeader,
    mut frames: impl Stream<Item = Result<SnapshotFrame, Status>> + Unpin,
    replies: &Replies,
    idle: Duration,
) -> Result<Vote, ReceiveError> {
    let vote = codec::decode_vote(header.vote)?;
    let meta = codec::decode_snapshot_meta(header.meta)?;
    // What is named as held here must still be here when the snapshot is installed.
    let _held = receiver.hold_drops();
    let storage = receiver.storage();
    tell_held(&receiver.firm_blocks().await, replies).await?;
    let mut rows = Vec::new();
    let (mut blocks, mut unsynced) = (0, 0);
    let end = loop {
        let frame = timeout(idle, next(&mut frames)).await.map_err(|_| ReceiveError::Stalled)??;
        match frame {
            snapshot_frame::Frame::Rows(chunk) => {
                rows.extend(
                    chunk.rows.into_iter().map(|row| Row { key: row.key.into(), value: row.value.into() }),
                );
            }
            snapshot_frame::Frame::Block(block) => {
                let id = LogId { term: block.term, index: block.index };
                unsynced += block.data.len();
                storage.take_block(id, block.data)?;
                if unsynced >= UNSYNCED_BYTES_MAX {
                    storage.sync().await?;
                    unsynced = 0;
                }
                blocks += 1;
            }
            snapshot_frame::Frame::End(end) => break end,
            snapshot_frame::Frame::Header(_) => return Err(ReceiveError::Incomplete("a second header")),
        }
    };
    complete(storage, &end, rows.len() as u64, blocks)?;
    receiver.install(vote, meta, rows, end.live).await
}

/// Whether everything that the sender counted is here.
fn complete(storage: &GroupStorage, end: &SnapshotEnd, rows: u64, blocks: u64) -> Result<(), ReceiveError> {
    if end.rows != rows {
        return Err(ReceiveError::Incomplete("rows are missing"));
    }
    if end.blocks != blocks {
        return Err(ReceiveError::Incomplete("blocks are missing"));
    }
    let held: BTreeSet<u64> = storage.held_blocks(u64::MAX).into_iter().map(|(index, _)| index).collect();
    if end.live.iter().any(|index| !held.contains(index)) {
        return Err(ReceiveError::Incomplete("a block that was held is gone"));
    }
    Ok(())
}

async fn tell_held(held: &[(u64, u32)], replies: &Replies) -> Result<(), ReceiveError> {
    let mut pages = held.chunks(HELD_PAGE).peekable();
    loop {
        let page = pages.next().unwrap_or_default();
        let blocks = page.iter().map(|(index, crc)| HeldBlock { index: *index, crc: *crc }).collect();
        let last = pages.peek().is_none();
        let held = reply(snapshot_reply::Reply::Held(HeldBlocks { blocks, last }));
        replies.send(Ok(held)).await.map_err(|_| ReceiveError::Ended)?;
        if last {
            return Ok(());
        }
    }
}

async fn next(
    frames: &mut (impl Stream<Item = Result<SnapshotFrame, Status>> + Unpin),
) -> Result<snapshot_frame::Frame, ReceiveError> {
    let frame = std::future::poll_fn(|cx| Pin::new(&mut *frames).poll_next(cx)).await;
    frame.transpose()?.and_then(|frame| frame.frame).ok_or(ReceiveError::Ended)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::type_config::{Entry, Membership, Payload, Peer, StoredMembership, raft_log_id};
    use crate::{ConsensusOptions, EffectSink, GroupEvent, Registry};
    use quorate_storage::{SimDisk, SimStore, Storage, StorageOptions};
    use quorate_types::{ClusterId, GroupId, Voter};
    use std::collections::BTreeMap;
    use tokio::time::Instant;

    struct IgnoreEffects;

    impl EffectSink for IgnoreEffects {
        fn emit(&self, _: GroupEvent) {}
    }

    #[tokio::test]
    async fn entries_after_a_snapshot_are_applied_although_they_arrived_before_it() {
        let (disk, store) = (SimDisk::new(1).mount(), SimStore::new(1).mount());
        let storage = Storage::open(disk, store, StorageOptions::default()).await.unwrap();
        let (leader, me, options) = (Voter::from(1), Voter::from(2), ConsensusOptions::default());
        let (network, effects) = (Arc::new(quorate_wire::TcpNet), Arc::new(IgnoreEffects));
        let registry = Registry::new(me, ClusterId::new(1), storage, network, options, effects);
        let group = registry.start_group(GroupId::new(1), None).await.unwrap();

        let id = |index| raft_log_id(LogId { term: 1, index });
        let peers = BTreeMap::from([leader, me].map(|voter| (voter, Peer { address: "127.0.0.1:1".into() })));
        let members = Membership::new(vec![BTreeSet::from([leader])], peers).unwrap();
        let payloads = [Payload::Membership(members.clone()), Payload::Blank, Payload::Blank, Payload::Blank];
        let entries = (0..).zip(payloads).map(|(index, payload)| Entry { log_id: id(index), payload });
        let vote = Vote::new_committed(1, leader);
        let append = |prev_log_id, entries, leader_commit| {
            group.raft().append_entries(codec::AppendRequest { vote, prev_log_id, entries, leader_commit })
        };
        assert!(append(None, entries.collect(), None).await.unwrap().is_success());

        let last_membership = StoredMembership::new(Some(id(0)), members);
        let meta = SnapshotMeta { last_log_id: Some(id(1)), last_membership };
        let receiver = Receiver::Running { raft: group.raft().clone(), replica: Arc::clone(group.replica()) };
        receiver.install(vote, meta, Vec::new(), Vec::new()).await.unwrap();

        // A heartbeat commits the rest, and no further entry follows.
        assert!(append(Some(id(3)), Vec::new(), Some(id(3))).await.unwrap().is_success());
        group.wait_applied(3, Instant::now() + Duration::from_secs(5)).await.unwrap();
    }
}
