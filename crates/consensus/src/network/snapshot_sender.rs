//! Sends a snapshot to a peer: first the state machine's rows, then the blocks that the receiver lacks. A *block* holds
//! the message payloads of one log entry, and is *live* if the rows reference it. The rows and the list of live blocks
//! come from an [`Image`].

use super::client::stub_for;
use super::peers::Peers;
use crate::codec::{self, DecodeError};
use crate::replica::{Image, Replica};
use crate::type_config::{SnapshotMeta, Vote};
use quorate_storage::{GroupStorage, StorageError};
use quorate_types::{GroupId, LogId, Voter};
use quorate_wire::peer::raft_client::RaftClient;
use quorate_wire::peer::{
    HeldBlock, Row, SnapshotBlock, SnapshotEnd, SnapshotFrame, SnapshotHeader, SnapshotReply, SnapshotRows,
    snapshot_frame, snapshot_reply,
};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// Bytes of rows in one frame.
const FRAME_ROW_BYTES: usize = 1 << 20;
/// Frames queued for the network. Limits the memory that a transfer needs in addition to its rows.
const FRAMES_QUEUED_MAX: usize = 2;
/// Minimum time for which the log is retained after a transfer. This covers the moment until openraft resumes
/// replication and protects the entries itself, which it does only while no append fails.
///
/// After a longer transfer the log is retained for as long as the transfer took, because more entries have accumulated
/// and the follower may be slow.
const LOG_RETENTION_MIN: Duration = Duration::from_secs(2);

/// Why sending a snapshot failed. openraft retries after a pause.
#[derive(Debug, Error)]
pub(super) enum SendError {
    #[error("the receiver refused: {0}")]
    Refused(#[from] Status),
    #[error("the receiver made no progress")]
    Stalled,
    #[error("the transfer took too long")]
    Deadline,
    #[error("the receiver ended the transfer early")]
    Ended,
    #[error("the receiver sent an unexpected reply")]
    UnexpectedReply,
    #[error("the receiver's reply cannot be decoded: {0}")]
    Malformed(#[from] DecodeError),
    #[error("block {index} of group {group} was released during the transfer")]
    BlockReleased { group: GroupId, index: u64 },
    #[error("the state cannot be read: {0}")]
    Unreadable(#[source] io::Error),
    #[error("a block cannot be read: {0}")]
    Storage(#[from] StorageError),
}

/// Sends the current state to a member that cannot start because it has a damaged entry that this replica has purged.
pub(super) async fn send_current_snapshot(
    peers: &Peers,
    replica: &Arc<Replica>,
    to: Voter,
    address: &str,
) -> Result<(), SendError> {
    let stub = stub_for(peers, address)?;
    let header = |meta: &SnapshotMeta| SnapshotHeader {
        link: Some(peers.link(to)),
        group: replica.group().get(),
        vote: replica.storage().vote().unwrap_or_default().into(),
        meta: codec::encode_snapshot_meta(meta).into(),
    };
    let (applied, _) = replica.applied_state();
    let idle_timeout = peers.options().transfer_idle_timeout;
    send_snapshot(stub, header, applied, replica, idle_timeout).await.map(drop)
}

/// Sends the state as of entry `last` or a later one. Returns the receiver's vote after the install.
pub(super) async fn send_snapshot(
    stub: RaftClient<Channel>,
    header: impl FnOnce(&SnapshotMeta) -> SnapshotHeader,
    last: Option<LogId>,
    replica: &Arc<Replica>,
    idle_timeout: Duration,
) -> Result<Vote, SendError> {
    // Retain the log after `last` from now on, because reading the image may take a while.
    let index = last.map_or(0, |last| last.index);
    let _log_guard = replica.retain_log_after(index);
    let (meta, image) = replica.image_to_send(last).await.map_err(SendError::Unreadable)?;
    let transfer = transfer(stub, header(&meta), (index, &image), replica, idle_timeout);
    match image.deadline() {
        Some(deadline) => timeout_at(deadline, transfer).await.map_err(|_| SendError::Deadline)?,
        None => transfer.await,
    }
}

async fn transfer(
    mut stub: RaftClient<Channel>,
    header: SnapshotHeader,
    (last, image): (u64, &Image),
    replica: &Replica,
    idle_timeout: Duration,
) -> Result<Vote, SendError> {
    let started = Instant::now();
    let (frames, queue) = mpsc::channel(FRAMES_QUEUED_MAX);
    let queue = ReceiverStream::new(queue);
    let sender = FrameSender { frames, idle_timeout };
    sender.send(snapshot_frame::Frame::Header(header)).await?;
    let opened = timeout(idle_timeout, stub.snapshot(queue)).await.map_err(|_| SendError::Stalled)?;
    let mut replies = opened?.into_inner();
    let peer_blocks = receive_held_blocks(&mut replies, idle_timeout).await?;
    let log_guard = replica.retain_log_after(last);
    let mut rows = 0;
    for chunk in chunks(image) {
        rows += chunk.rows.len() as u64;
        sender.send(snapshot_frame::Frame::Rows(chunk)).await?;
    }
    let blocks = send_blocks(&sender, image, replica, &peer_blocks).await?;
    sender
        .send(snapshot_frame::Frame::End(SnapshotEnd { rows, blocks, live: image.live_blocks.clone() }))
        .await?;
    // No idle timeout here: the receiver installs the snapshot in one durable write, which is slow for a large one.
    let peer_vote = match next_reply(&mut replies).await? {
        snapshot_reply::Reply::Installed(vote) => codec::decode_vote(vote)?,
        snapshot_reply::Reply::Held(_) => return Err(SendError::UnexpectedReply),
    };
    let group = replica.group().get();
    tracing::info!(group, rows, blocks, live = image.live_blocks.len(), elapsed = ?started.elapsed(), "snapshot sent");
    let retention = LOG_RETENTION_MIN.max(started.elapsed());
    tokio::spawn(async move {
        sleep(retention).await;
        drop(log_guard);
    });
    Ok(peer_vote)
}

/// Sends the live blocks that the receiver lacks or holds with a different checksum. Returns the number sent.
async fn send_blocks(
    sender: &FrameSender,
    image: &Image,
    replica: &Replica,
    peer_blocks: &BTreeMap<u64, u32>,
) -> Result<u64, SendError> {
    let storage: &GroupStorage = replica.storage();
    let local_blocks: BTreeMap<u64, u32> = storage.held_blocks(u64::MAX).into_iter().collect();
    let mut sent = 0;
    for &index in &image.live_blocks {
        let crc = local_blocks.get(&index);
        if crc.is_some() && crc == peer_blocks.get(&index) {
            continue;
        }
        let released_error = || SendError::BlockReleased { group: replica.group(), index };
        let record = storage.entry_record(index).await?.ok_or_else(released_error)?;
        let block = SnapshotBlock { term: record.id.term, index, data: record.bytes };
        sender.send(snapshot_frame::Frame::Block(block)).await?;
        sent += 1;
    }
    Ok(sent)
}

/// Splits the rows into frames of about [`FRAME_ROW_BYTES`].
fn chunks(image: &Image) -> impl Iterator<Item = SnapshotRows> {
    let mut rows = image.rows.iter().peekable();
    std::iter::from_fn(move || {
        rows.peek()?;
        let mut chunk = SnapshotRows::default();
        let mut bytes = 0;
        while bytes < FRAME_ROW_BYTES {
            let Some(row) = rows.next() else { break };
            bytes += row.key.len() + row.value.len();
            chunk.rows.push(Row { key: row.key.clone().into(), value: row.value.clone().into() });
        }
        Some(chunk)
    })
}

async fn receive_held_blocks(
    replies: &mut Streaming<SnapshotReply>,
    idle_timeout: Duration,
) -> Result<BTreeMap<u64, u32>, SendError> {
    let mut peer_blocks = BTreeMap::new();
    loop {
        match timeout(idle_timeout, next_reply(replies)).await.map_err(|_| SendError::Stalled)?? {
            snapshot_reply::Reply::Held(page) => {
                peer_blocks.extend(page.blocks.iter().map(|HeldBlock { index, crc }| (*index, *crc)));
                if page.last {
                    return Ok(peer_blocks);
                }
            }
            snapshot_reply::Reply::Installed(_) => return Err(SendError::UnexpectedReply),
        }
    }
}

async fn next_reply(replies: &mut Streaming<SnapshotReply>) -> Result<snapshot_reply::Reply, SendError> {
    replies.message().await?.and_then(|reply| reply.reply).ok_or(SendError::Ended)
}

/// Queues frames for the network. Fails if the queue stays full for the idle timeout.
struct FrameSender {
    frames: mpsc::Sender<SnapshotFrame>,
    idle_timeout: Duration,
}

impl FrameSender {
    async fn send(&self, frame: snapshot_frame::Frame) -> Result<(), SendError> {
        let frame = SnapshotFrame { frame: Some(frame) };
        let sent =
            timeout(self.idle_timeout, self.frames.send(frame)).await.map_err(|_| SendError::Stalled)?;
        sent.map_err(|_| SendError::Ended)
    }
}
