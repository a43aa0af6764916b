//! Sends a snapshot to a peer: first the state machine's rows, then the
//! [entry blocks](quorate_machine::block) that the receiver lacks. The rows and the list of live blocks come
//! from an [`Image`].

use super::client::{Client, stub};
use crate::codec::{self, DecodeError};
use crate::replica::{Image, Replica};
use crate::type_config::Vote;
use bytes::Bytes;
use prost::Message as _;
use quorate_storage::StorageError;
use quorate_types::{GroupId, LogId};
use quorate_wire::peer::snapshot_frame::Frame;
use quorate_wire::peer::snapshot_reply::Reply;
use quorate_wire::peer::{
    HeldBlock, Row, SnapshotBlock, SnapshotEnd, SnapshotFrame, SnapshotHeader, SnapshotPiece, SnapshotReply,
    SnapshotRows,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// A frame takes no further row once it has this many bytes of rows.
const FRAME_ROW_BYTES: usize = 1 << 20;
/// The largest part of a frame. It takes about a second at 256 kbit/s.
const PIECE_BYTES: usize = 32 << 10;

/// Longer than any round trip, and much shorter than the timeout of a ping.
const WINDOW_TIME: Duration = Duration::from_secs(1);

/// HTTP/2 allows no more in flight.
const WINDOW_BYTES_MAX: u64 = quorate_wire::STREAM_WINDOW_BYTES as u64;

/// Frames queued for the network. Limits the memory that a transfer needs in addition to its rows.
const FRAMES_QUEUED_MAX: usize = 2;
/// Minimum time for which the log is retained after a transfer. This covers the moment until openraft resumes
/// replication and protects the entries itself, which it does only while no append fails.
///
/// After a longer transfer the log is retained for as long as the transfer took, because more entries have accumulated
/// and the follower may be slow.
const LOG_RETENTION_MIN: Duration = Duration::from_secs(2);

/// Why sending a snapshot failed. openraft, or the damaged replica that asked for the snapshot, retries after a pause.
#[derive(Debug, Error)]
pub(super) enum SendError {
    #[error("the receiver refused: {0}")]
    Refused(#[from] Status),
    #[error("the receiver made no progress")]
    Stalled(#[from] Elapsed),
    #[error("the transfer took too long")]
    Deadline,
    #[error("the disk is low on space: the transfer continues with a newer state")]
    DiskLow,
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

impl Client {
    /// Sends the state as of entry `last` or a later one. Returns the receiver's vote after the install. `vote` returns the
    /// sender's encoded vote, and is called after the state was read.
    pub(super) async fn send_snapshot(
        &self,
        last: Option<LogId>,
        vote: impl FnOnce() -> Vec<u8>,
    ) -> Result<Vote, SendError> {
        let (channel, replica) = (self.bulk_channel.clone(), &self.replica);
        // Retain the log after `last` from now on, because reading the image may take a while.
        let index = last.map_or(0, |last| last.index);
        let _log_guard = replica.retain_log_after(index);

        // A voter does not wait, because the group may need it for a majority.
        let is_voter = replica.applied_state().1.membership().voter_ids().any(|voter| voter == self.target);
        let _permit = if is_voter { None } else { self.peers.reserve_transfer(self.target.node).await };

        let (meta, image) = replica.image_to_send(last).await.map_err(SendError::Unreadable)?;
        let header = SnapshotHeader {
            link: Some(self.link.clone()),
            group: replica.group.get(),
            vote: vote().into(),
            meta: codec::encode_snapshot_meta(&meta).into(),
        };
        let transfer = transfer(channel, header, index, &image, replica);
        match image.pinned_until {
            Some(deadline) => timeout_at(deadline, transfer).await.map_err(|_| SendError::Deadline)?,
            None => transfer.await,
        }
    }
}

async fn transfer(
    channel: Channel,
    header: SnapshotHeader,
    last: u64,
    image: &Image,
    replica: &Replica,
) -> Result<Vote, SendError> {
    let (mut stub, idle_timeout) = (stub(channel), replica.options.transfer_idle_timeout);
    let started = Instant::now();
    let (frames, queue) = mpsc::channel(FRAMES_QUEUED_MAX);
    frames.try_send(SnapshotFrame { frame: Some(Frame::Header(header)) }).map_err(|_| SendError::Ended)?;
    let mut replies = timeout(idle_timeout, stub.snapshot(ReceiverStream::new(queue))).await??.into_inner();
    let peer_blocks = receive_held_blocks(&mut replies, idle_timeout).await?;
    let log_guard = replica.retain_log_after(last);
    let mut sender = FrameSender { frames, replies, replica, window: Window::default() };
    let rows = image.rows.len() as u64;
    for chunk in chunks(image) {
        sender.send(Frame::Rows(chunk)).await?;
    }
    let blocks = sender.send_blocks(image, &peer_blocks).await?;
    sender.send(Frame::End(SnapshotEnd { rows, blocks })).await?;
    while sender.window.in_flight > 0 {
        sender.wait_for_ack().await?;
    }

    // No idle timeout here: the receiver installs the snapshot in one durable write, which is slow for a large one.
    let peer_vote = match next_reply(&mut sender.replies).await? {
        Reply::Installed(vote) => codec::decode_vote(vote)?,
        Reply::Held(_) | Reply::ReceivedBytes(_) => return Err(SendError::UnexpectedReply),
    };
    let group = replica.group.get();
    tracing::info!(group, rows, blocks, live = image.live_blocks.len(), elapsed = ?started.elapsed(), "snapshot sent");
    let retention = LOG_RETENTION_MIN.max(started.elapsed());
    tokio::spawn(async move {
        sleep(retention).await;
        drop(log_guard);
    });
    Ok(peer_vote)
}

/// Splits the rows into frames of about [`FRAME_ROW_BYTES`].
fn chunks(image: &Image) -> impl Iterator<Item = SnapshotRows> {
    let mut rows = image.rows.iter().peekable();
    std::iter::from_fn(move || {
        rows.peek()?;
        let mut chunk = SnapshotRows::default();
        let mut bytes = 0;
        while let Some(row) = rows.next_if(|_| bytes < FRAME_ROW_BYTES) {
            bytes += row.key.len() + row.value.len();
            chunk.rows.push(Row { key: row.key.clone().into(), value: row.value.clone() });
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
        match timeout(idle_timeout, next_reply(replies)).await?? {
            Reply::Held(page) => {
                peer_blocks.extend(page.blocks.iter().map(|HeldBlock { index, crc }| (*index, *crc)));
                if page.last {
                    return Ok(peer_blocks);
                }
            }
            Reply::Installed(_) | Reply::ReceivedBytes(_) => return Err(SendError::UnexpectedReply),
        }
    }
}

async fn next_reply(replies: &mut Streaming<SnapshotReply>) -> Result<Reply, SendError> {
    replies.message().await?.and_then(|reply| reply.reply).ok_or(SendError::Ended)
}

/// Sends the frames of one transfer.
struct FrameSender<'a> {
    frames: mpsc::Sender<SnapshotFrame>,
    replies: Streaming<SnapshotReply>,
    replica: &'a Replica,
    window: Window,
}

/// Keeps only as many bytes in flight as have arrived within [`WINDOW_TIME`]. A ping would wait behind more, and fail.
#[derive(Default)]
struct Window {
    in_flight: u64,
    acks: VecDeque<(Instant, u64)>,
    recent_bytes: u64,
}

impl Window {
    fn is_full(&self) -> bool {
        self.in_flight >= self.recent_bytes.clamp(2 * PIECE_BYTES as u64, WINDOW_BYTES_MAX)
    }

    fn record_ack(&mut self, bytes: u64) {
        let bytes = bytes.min(self.in_flight);
        self.in_flight -= bytes;
        self.recent_bytes += bytes;
        self.acks.push_back((Instant::now(), bytes));

        while let Some((_, old)) = self.acks.pop_front_if(|(at, _)| at.elapsed() > WINDOW_TIME) {
            self.recent_bytes -= old;
        }
    }
}

impl FrameSender<'_> {
    /// Queues a frame for the network, in pieces. Fails if the receiver is silent for the idle timeout.
    async fn send(&mut self, frame: Frame) -> Result<(), SendError> {
        let mut rest = Bytes::from(SnapshotFrame { frame: Some(frame) }.encode_to_vec());

        while !rest.is_empty() {
            while self.window.is_full() {
                self.wait_for_ack().await?;
            }

            let data = rest.split_to(PIECE_BYTES.min(rest.len()));
            self.window.in_flight += data.len() as u64;
            let piece =
                SnapshotFrame { frame: Some(Frame::Piece(SnapshotPiece { data, is_last: rest.is_empty() })) };
            let queued = timeout(self.replica.options.transfer_idle_timeout, self.frames.send(piece)).await?;
            queued.map_err(|_| SendError::Ended)?;
        }
        Ok(())
    }

    async fn wait_for_ack(&mut self) -> Result<(), SendError> {
        let reply =
            timeout(self.replica.options.transfer_idle_timeout, next_reply(&mut self.replies)).await??;
        let Reply::ReceivedBytes(bytes) = reply else { return Err(SendError::UnexpectedReply) };

        self.window.record_ack(bytes);
        Ok(())
    }

    /// Sends the live blocks that the receiver lacks or holds with a different checksum. Returns the number sent.
    ///
    /// The image retains its blocks even after their messages are consumed. So while the disk is low on space, a long transfer
    /// ends early. The receiver keeps its blocks for the next one.
    async fn send_blocks(
        &mut self,
        image: &Image,
        peer_blocks: &BTreeMap<u64, u32>,
    ) -> Result<u64, SendError> {
        let storage = &self.replica.storage;
        let local_blocks: BTreeMap<u64, u32> = storage.held_blocks(u64::MAX).into_iter().collect();
        let is_held =
            |index: &u64| local_blocks.get(index).is_some_and(|crc| Some(crc) == peer_blocks.get(index));
        let missing: BTreeSet<u64> =
            image.live_blocks.iter().copied().filter(|index| !is_held(index)).collect();

        let mut bytes_left = storage.block_bytes(|index| missing.contains(&index));
        let started_at = Instant::now();

        for &index in &missing {
            let is_long = started_at.elapsed() > self.replica.options.transfer_idle_timeout;
            if is_long && self.replica.is_disk_low.load(Ordering::Relaxed) {
                self.replica.forget_transfer_image();
                return Err(SendError::DiskLow);
            }

            let released_error = || SendError::BlockReleased { group: self.replica.group, index };
            let record = storage.entry_record(index).await?.ok_or_else(released_error)?;
            let block = SnapshotBlock { term: record.id.term, index, data: record.bytes, bytes_left };
            bytes_left = bytes_left.saturating_sub(block.data.len() as u64);
            self.send(Frame::Block(block)).await?;
        }
        Ok(missing.len() as u64)
    }
}
