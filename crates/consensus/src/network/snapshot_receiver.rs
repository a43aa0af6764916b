//! Receives a snapshot from a peer.
//!
//! A snapshot consists of the state machine's rows and the live entry blocks. The receiver first lists the
//! blocks that it already holds, so that the sender can skip them. Blocks are written to storage as they
//! arrive, and rows are buffered in memory. The snapshot is installed when the end frame arrives.

use crate::codec::{self, DecodeError};
use crate::group::Group;
use crate::registry::RegistryState;
use crate::replica::{BlockDropGuard, Image, live_blocks_of};
use crate::type_config::{Raft, SnapshotMeta, Vote, log_id};
use bytes::Bytes;
use prost::Message as _;
use quorate_machine::LoadError;
use quorate_storage::{GroupStorage, Row, StorageError};
use quorate_types::LogId;
use quorate_types::units::format_rounded_size;
use quorate_wire::peer::snapshot_frame::Frame;
use quorate_wire::peer::snapshot_reply::Reply;
use quorate_wire::peer::{HeldBlock, HeldBlocks, SnapshotEnd, SnapshotFrame, SnapshotHeader, SnapshotReply};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};

/// Number of held blocks listed in one reply, which is then about 1 MiB.
const HELD_BLOCKS_PER_REPLY: usize = 64 << 10;

/// Bytes of received blocks between two syncs. Syncing after every block would make the transfer slower than the rate
/// at which a busy leader appends, so the follower would never catch up.
const UNSYNCED_BYTES_MAX: usize = 32 << 20;

/// Why receiving a snapshot failed.
#[derive(Debug, Error)]
pub(super) enum ReceiveError {
    #[error("the snapshot's header cannot be decoded: {0}")]
    Malformed(#[from] DecodeError),
    #[error("the sender made no progress")]
    Stalled,
    #[error("the sender ended the transfer early")]
    Ended,
    #[error("the snapshot is incomplete: {0}")]
    Incomplete(&'static str),
    #[error("the snapshot is not newer than the state of this replica")]
    Outdated,
    #[error("this replica has followed another leader in the same term")]
    Rival,
    #[error(
        "the copy needs {} more than this disk has room for: consume or purge messages, delete any aside-N in the data directory, or enlarge the disk",
        format_rounded_size(*.missing_bytes)
    )]
    NoRoom { missing_bytes: u64 },
    #[error("a block cannot be stored: {0}")]
    Storage(#[from] StorageError),
    #[error("the snapshot's state cannot be loaded: {0}")]
    State(#[from] LoadError),
    #[error("the snapshot's version cannot be recorded: {0}")]
    VersionRecord(std::io::Error),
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
            | ReceiveError::Rival
            | ReceiveError::NoRoom { .. }
            | ReceiveError::Storage(_)
            | ReceiveError::State(_)
            | ReceiveError::VersionRecord(_)
            | ReceiveError::Stopped => Self::unavailable(error.to_string()),
        }
    }
}

type Replies = mpsc::Sender<Result<SnapshotReply, Status>>;

/// The replica into which a snapshot is installed.
pub(super) enum InstallTarget {
    /// A running replica.
    Running(Group),
    /// A replica that cannot start, because its log has a damaged entry. The snapshot replaces that entry.
    Damaged { registry: Arc<RegistryState>, storage: GroupStorage },
}

impl InstallTarget {
    fn storage(&self) -> &GroupStorage {
        match self {
            Self::Running(group) => &group.replica().storage,
            Self::Damaged { storage, .. } => storage,
        }
    }

    /// Returns the index and checksum of each block that the sender can skip, and a guard that prevents their release.
    /// A damaged replica is not running, so it releases no blocks and needs no guard.
    async fn hold_stable_blocks(&self) -> (Option<BlockDropGuard>, Vec<(u64, u32)>) {
        match self {
            Self::Running(group) => {
                (Some(group.replica().prevent_block_drops()), group.replica().stable_blocks())
            }
            Self::Damaged { storage, .. } => {
                let (applied, _) = storage.checkpoint_metadata().await;
                (None, storage.held_blocks(applied.map_or(0, |applied| applied.index)))
            }
        }
    }

    /// Refuses blocks of this total size if they would fill the disk, which would stop all groups of the node. A voter takes them
    /// anyway, because its group may need it in order to free space.
    async fn check_room(&self, bytes: u64) -> Result<(), ReceiveError> {
        let Self::Running(group) = self else { return Ok(()) };
        let replica = group.replica();
        if group.members().voters.contains(&replica.me) {
            return Ok(());
        }

        let room = replica.storage.free_bytes().await?.saturating_sub(replica.options.copy_free_bytes_min);
        let missing_bytes = bytes.saturating_sub(room);
        replica.missing_disk_bytes.store(missing_bytes, Ordering::Relaxed);

        if missing_bytes > 0 {
            return Err(ReceiveError::NoRoom { missing_bytes });
        }
        Ok(())
    }

    /// Installs the snapshot and returns this replica's vote, or the sender's `vote` if this replica has none.
    async fn install(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        rows: Vec<Row>,
        live_blocks: Vec<u64>,
    ) -> Result<Vote, ReceiveError> {
        match self {
            Self::Running(group) => {
                if group.replica().rivals.detect(&vote) {
                    return Err(ReceiveError::Rival);
                }
                group.replica().missing_disk_bytes.store(0, Ordering::Relaxed);

                commit_if_in_log(group.raft(), vote, &meta).await?;
                let snapshot = openraft::Snapshot { meta, snapshot: Arc::new(Image::stored(rows)) };
                let answer = group.raft().install_full_snapshot(vote, snapshot).await;
                Ok(answer.map_err(|_| ReceiveError::Stopped)?.vote)
            }
            Self::Damaged { registry, storage } => {
                let _start_guard = registry.prevent_start(storage.id()).await.ok_or(ReceiveError::Stopped)?;
                let last = meta.last_log_id.as_ref().map(log_id);
                let last = last.ok_or(ReceiveError::Incomplete("it has no last log id"))?;
                // An older snapshot would roll back committed entries. openraft makes this check for a running replica.
                if storage.checkpoint_metadata().await.0.is_some_and(|applied| last.index <= applied.index) {
                    return Err(ReceiveError::Outdated);
                }

                let image = Image::stored(rows);
                let version = image.machine(storage.id())?.version();
                registry.versions.cover(version).await.map_err(ReceiveError::VersionRecord)?;

                storage.install(codec::encode_snapshot_meta(&meta), last, image.rows, live_blocks).await?;
                tracing::info!(group = %storage.id(), %last, "installed a snapshot to replace damaged entries");
                storage.vote().map_or(Ok(vote), |own| Ok(codec::decode_vote(own.into())?))
            }
        }
    }
}

/// Commits the last entry of a snapshot if this replica's log already has it. openraft then ignores the snapshot, and
/// the replica applies its own log instead (Raft paper §7).
async fn commit_if_in_log(raft: &Raft, vote: Vote, meta: &SnapshotMeta) -> Result<(), ReceiveError> {
    if vote.is_committed() {
        let last = meta.last_log_id;
        let heartbeat =
            codec::AppendRequest { vote, prev_log_id: last, entries: Vec::new(), leader_commit: last };
        // A conflict is the usual answer: the entry is missing, and the snapshot is needed.
        drop(raft.append_entries(heartbeat).await.map_err(|_| ReceiveError::Stopped)?);
    }
    Ok(())
}

/// Receives and installs one snapshot, and sends the result to `replies`.
pub(super) async fn receive_snapshot(
    target: InstallTarget,
    header: SnapshotHeader,
    frames: Streaming<SnapshotFrame>,
    replies: Replies,
    idle_timeout: Duration,
) {
    let result = receive_and_install(&target, header, frames, &replies, idle_timeout).await;
    let final_reply = match result {
        Ok(vote) => Ok(reply(Reply::Installed(codec::encode_vote(&vote).into()))),
        Err(error) => {
            tracing::warn!(group = target.storage().id().get(), %error, "failed to receive a snapshot");
            Err(error.into())
        }
    };
    // The sender may have disconnected.
    drop(replies.send(final_reply).await);
}

fn reply(reply: Reply) -> SnapshotReply {
    SnapshotReply { reply: Some(reply) }
}

async fn receive_and_install(
    target: &InstallTarget,
    header: SnapshotHeader,
    mut frames: Streaming<SnapshotFrame>,
    replies: &Replies,
    idle_timeout: Duration,
) -> Result<Vote, ReceiveError> {
    let vote = codec::decode_vote(header.vote)?;
    let meta = codec::decode_snapshot_meta(header.meta)?;
    // The blocks reported as held must still exist when the snapshot is installed.
    let (_drop_guard, stable_blocks) = target.hold_stable_blocks().await;
    let storage = target.storage();
    send_held_blocks(stable_blocks, replies).await?;
    let mut rows = Vec::new();
    let (mut blocks, mut unsynced_bytes) = (0, 0);
    let end = loop {
        match next_frame(&mut frames, replies, idle_timeout).await? {
            Frame::Rows(chunk) => {
                let received = chunk.rows.into_iter();
                // The state keeps some values, and a part of the frame would keep the whole frame in memory.
                rows.extend(
                    received
                        .map(|row| Row { key: row.key.into(), value: Bytes::copy_from_slice(&row.value) }),
                );
            }
            Frame::Block(block) => {
                // Checked again after each sync, because other groups write to the disk too.
                if unsynced_bytes == 0 {
                    target.check_room(block.bytes_left).await?;
                }

                let id = LogId { term: block.term, index: block.index };
                unsynced_bytes += block.data.len();
                storage.receive_block(id, block.data)?;
                if unsynced_bytes >= UNSYNCED_BYTES_MAX {
                    storage.sync().await?;
                    unsynced_bytes = 0;
                }
                blocks += 1;
            }
            Frame::End(end) => break end,
            Frame::Header(_) | Frame::Piece(_) => {
                return Err(ReceiveError::Incomplete("a frame is out of place"));
            }
        }
    };

    let live_blocks = live_blocks_of(&rows);
    check_complete(storage, end, SnapshotEnd { rows: rows.len() as u64, blocks }, &live_blocks)?;

    target.install(vote, meta, rows, live_blocks).await
}

/// Acknowledges the pieces of a frame, and joins them.
async fn next_frame(
    frames: &mut Streaming<SnapshotFrame>,
    replies: &Replies,
    idle_timeout: Duration,
) -> Result<Frame, ReceiveError> {
    let mut encoded = Vec::new();

    while encoded.len() <= quorate_wire::PEER_BYTES_MAX {
        let frame = timeout(idle_timeout, frames.message()).await.map_err(|_| ReceiveError::Stalled)??;
        let piece = match frame.and_then(|frame| frame.frame).ok_or(ReceiveError::Ended)? {
            Frame::Piece(piece) => piece,
            whole => return Ok(whole),
        };

        let ack = SnapshotReply { reply: Some(Reply::ReceivedBytes(piece.data.len() as u64)) };
        replies.send(Ok(ack)).await.map_err(|_| ReceiveError::Ended)?;
        encoded.extend_from_slice(&piece.data);

        if piece.is_last {
            let frame = SnapshotFrame::decode(Bytes::from(encoded)).ok().and_then(|frame| frame.frame);
            return frame.ok_or(ReceiveError::Incomplete("a frame is malformed"));
        }
    }
    Err(ReceiveError::Incomplete("a frame is too large"))
}

/// Checks that all rows and blocks that the sender counted have arrived, and that every live block is stored.
fn check_complete(
    storage: &GroupStorage,
    sent: SnapshotEnd,
    received: SnapshotEnd,
    live_blocks: &[u64],
) -> Result<(), ReceiveError> {
    if sent.rows != received.rows {
        return Err(ReceiveError::Incomplete("rows are missing"));
    }
    if sent.blocks != received.blocks {
        return Err(ReceiveError::Incomplete("blocks are missing"));
    }
    let held: BTreeSet<u64> = storage.held_blocks(u64::MAX).into_iter().map(|(index, _)| index).collect();
    if live_blocks.iter().any(|index| !held.contains(index)) {
        return Err(ReceiveError::Incomplete("a live block is not stored on this node"));
    }
    Ok(())
}

async fn send_held_blocks(held: Vec<(u64, u32)>, replies: &Replies) -> Result<(), ReceiveError> {
    let mut pages = held.chunks(HELD_BLOCKS_PER_REPLY).peekable();
    loop {
        let page = pages.next().unwrap_or_default();
        let blocks = page.iter().map(|(index, crc)| HeldBlock { index: *index, crc: *crc }).collect();
        let last = pages.peek().is_none();
        let held = reply(Reply::Held(HeldBlocks { blocks, last }));
        replies.send(Ok(held)).await.map_err(|_| ReceiveError::Ended)?;
        if last {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::NoEffects;
    use crate::type_config::{Entry, Membership, Payload, StoredMembership, raft_log_id};
    use crate::{ConsensusOptions, Registry};
    use quorate_storage::{SimDisk, SimStore, Storage, StorageOptions};
    use quorate_types::{ClusterId, GroupId, Voter};

    #[tokio::test]
    async fn entries_that_arrived_before_an_older_snapshot_are_applied() {
        let (disk, store) = (SimDisk::new(1).mount(), SimStore::new(1).mount());
        let storage = Storage::open(disk, store, StorageOptions::default()).await.unwrap();
        let (leader, me, options) = (Voter::from(1), Voter::from(2), ConsensusOptions::default());
        let (network, effects) = (Arc::new(crate::test_support::DeadNetwork), Arc::new(NoEffects));
        let versions = crate::test_support::no_version();
        let registry = Registry::new(me, ClusterId::new(1), storage, network, options, effects, versions);
        let group = registry.start_group(GroupId::new(1), None).await.unwrap();

        let id = |index| raft_log_id(LogId { term: 1, index });
        let peers = BTreeSet::from([leader, me]);
        let members = Membership::new(vec![BTreeSet::from([leader])], peers).unwrap();
        let payloads = [Payload::Membership(members.clone()), Payload::Blank, Payload::Blank, Payload::Blank];
        let entries = (0..).zip(payloads).map(|(index, payload)| Entry { log_id: id(index), payload });
        let vote = Vote::new_committed(1, leader);
        let append = |prev_log_id, entries, leader_commit| {
            group.raft().append_entries(codec::AppendRequest { vote, prev_log_id, entries, leader_commit })
        };
        assert!(append(None, entries.collect(), None).await.unwrap().is_ok());

        let last_membership = StoredMembership::new(Some(id(0)), members);
        let meta = SnapshotMeta { last_log_id: Some(id(1)), last_membership };
        let target = InstallTarget::Running(group.clone());
        target.install(vote, meta, Vec::new(), Vec::new()).await.unwrap();

        // A heartbeat commits the rest, and no further entry follows.
        assert!(append(Some(id(3)), Vec::new(), Some(id(3))).await.unwrap().is_ok());
        timeout(Duration::from_secs(5), group.wait_applied(3)).await.unwrap().unwrap();
    }
}
