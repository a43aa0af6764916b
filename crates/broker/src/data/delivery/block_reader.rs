//! Reads encoded messages from the blocks of a replica. A block holds the message payloads of one log entry.
//!
//! Reading a whole block is fastest if the next messages are in it too, and wasteful if they are not. So each message adds to the
//! *allowance* of its reader, which pays for all reads from disk. A reader that cannot afford a whole block reads the messages
//! alone. In any order, a message then costs less than four times its size plus 8 KiB on average.

use super::MessageSource;
use crate::net::Admission;
use bytes::Bytes;
use prost::Message as _;
use quorate_machine::block::BlockError;
use quorate_machine::{BlockSlice, block};
use quorate_types::simulation;
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Each message adds this multiple of its size, and these bytes, to the allowance.
const ALLOWANCE_RATIO: usize = 3;
const ALLOWANCE_BYTES_PER_MESSAGE: usize = 6 << 10;

/// Enough for the largest block.
const ALLOWANCE_MAX: usize = 20 << 20;

/// The average of the further bytes that a read of a fragment needs in order to verify it.
const VERIFICATION_BYTES: usize = 4 << 10;

/// Messages are not copied out of a block of up to this size, because that would save little memory.
const SHARED_BLOCK_BYTES_MAX: usize = 1 << 10;
/// Messages are not copied out of a block that is at most this many times their total size either.
const SHARED_BLOCK_RATIO_MAX: usize = 4;

/// Returns the encoded placeholder for a message whose content was lost in `quorate cluster recover`. Consumers can
/// settle it like any other message, so it does not block a queue.
fn lost_message() -> Bytes {
    let header = v1::Header { name: "quorate-content-lost".to_owned(), value: Bytes::from_static(b"true") };
    v1::Message { headers: vec![header], ..v1::Message::default() }.encode_to_vec().into()
}

/// Reads encoded messages. Keeps the last block, because consecutive messages usually share one.
pub(crate) struct BlockReader {
    /// The replica that the blocks are read from.
    pub(super) messages: Arc<dyn MessageSource>,
    last_block: Option<(u64, Bytes)>,
    allowance: usize,
    /// The client's connection. Disk reads count towards its user's limit on concurrent reads. `None` means no limit.
    pub(super) admission: Option<Arc<Admission>>,
    /// Held from the first disk read until [`BlockReader::release`].
    read_permit: Option<OwnedSemaphorePermit>,
}

impl BlockReader {
    pub(crate) fn new(messages: Arc<dyn MessageSource>) -> Self {
        Self { messages, last_block: None, allowance: 0, admission: None, read_permit: None }
    }

    /// Frees the last block, and lets another call of the same user read from disk.
    pub(crate) fn release(&mut self) {
        (self.last_block, self.read_permit) = (None, None);
    }

    /// Returns the encoded messages of `slice`, a range of messages in one block. Returns `None` if the block was
    /// deleted.
    ///
    /// # Errors
    /// `STORAGE_FAILED` when the block cannot be read or decoded.
    pub(crate) async fn bodies(&mut self, slice: &BlockSlice) -> Result<Option<Vec<Bytes>>, Refusal> {
        let Some(fragment) = self.fragment(slice).await? else { return Ok(None) };
        if block::is_lost(&fragment) {
            return Ok(Some(vec![lost_message(); slice.count as usize]));
        }

        block::bodies(&fragment, 0, slice.count).map(Some).map_err(storage_failed)
    }

    /// Like [`Self::bodies`], but returns the messages as they are stored.
    pub(crate) async fn fragment(&mut self, slice: &BlockSlice) -> Result<Option<Bytes>, Refusal> {
        let bytes = slice.bytes as usize;
        let earned = ALLOWANCE_RATIO * bytes + ALLOWANCE_BYTES_PER_MESSAGE * slice.count as usize;
        self.allowance = ALLOWANCE_MAX.min(self.allowance + earned);

        if let Some(block) = self.cached_block_or_permit(slice.index).await {
            return fragment_of(&block, slice).map(Some);
        }

        let cost = self.messages.read_cost(slice.index);
        if cost > self.allowance
            && let Some(fragment) = self.messages.fragment(slice).await
        {
            simulation::reached("messages read without their block");
            self.allowance = self.allowance.saturating_sub(bytes + VERIFICATION_BYTES);
            return Ok(Some(fragment));
        }

        self.allowance = self.allowance.saturating_sub(cost);
        self.block(slice.index).await?.map(|block| fragment_of(&block, slice)).transpose()
    }

    /// Returns the payloads of a log entry, or `None` if they were deleted.
    pub(crate) async fn block(&mut self, index: u64) -> Result<Option<Bytes>, Refusal> {
        if let Some(block) = self.cached_block_or_permit(index).await {
            return Ok(Some(block));
        }

        let block = self.messages.block(index).await?;
        self.last_block = block.clone().map(|block| (index, block));
        Ok(block)
    }

    /// Returns a block that is in memory. Otherwise waits until the reader may use the disk.
    async fn cached_block_or_permit(&mut self, index: u64) -> Option<Bytes> {
        if let Some((last_index, block)) = &self.last_block
            && *last_index == index
        {
            return Some(block.clone());
        }

        let mut block = self.messages.cached_block(index);
        if block.is_none()
            && self.read_permit.is_none()
            && let Some(admission) = &self.admission
        {
            self.last_block = None;
            self.read_permit = admission.read_permit().await;
            // Another call may have read the block during the wait.
            block = self.messages.cached_block(index);
        }

        self.last_block = Some((index, block.clone()?));
        block
    }
}

fn fragment_of(block: &Bytes, slice: &BlockSlice) -> Result<Bytes, Refusal> {
    match block.get(slice.byte_range()) {
        Some(fragment) => Ok(copy_if_sparse(block.slice_ref(fragment), block.len())),
        // A recovery can replace a lost block with a shorter one.
        None if block::is_lost(block) => Ok(vec![0; slice.bytes as usize].into()),
        None => Err(storage_failed(BlockError { missing: slice.count })),
    }
}

fn storage_failed(error: BlockError) -> Refusal {
    Refusal::new(Reason::StorageFailed, error.to_string())
}

/// Copies messages that are a small part of a large block. Each message keeps its whole block in memory, so a response
/// with a thousand messages from different blocks could otherwise hold gigabytes.
fn copy_if_sparse(fragment: Bytes, block_bytes: usize) -> Bytes {
    let is_sparse = block_bytes > SHARED_BLOCK_BYTES_MAX.max(SHARED_BLOCK_RATIO_MAX * fragment.len());

    if is_sparse { Bytes::copy_from_slice(&fragment) } else { fragment }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::delivery::MessageLocations;
    use futures::future::BoxFuture;
    use parking_lot::Mutex;
    use quorate_types::{Millis, TopicId};

    const BLOCK_BYTES: u32 = 1 << 20;

    /// Every entry has the same block. Records the size of each read.
    struct Disk {
        block: Bytes,
        reads: Mutex<Vec<usize>>,
    }

    impl MessageSource for Disk {
        fn locate(&self, _: TopicId, _: u64, _: u64) -> MessageLocations {
            MessageLocations::default()
        }

        fn block(&self, _: u64) -> BoxFuture<'_, Result<Option<Bytes>, Refusal>> {
            self.reads.lock().push(self.block.len());
            Box::pin(async { Ok(Some(self.block.clone())) })
        }

        fn read_cost(&self, _: u64) -> usize {
            self.block.len()
        }

        fn fragment(&self, slice: &BlockSlice) -> BoxFuture<'_, Option<Bytes>> {
            self.reads.lock().push(slice.bytes as usize + VERIFICATION_BYTES);
            Box::pin(std::future::ready(Some(self.block.slice(slice.byte_range()))))
        }
    }

    /// Reads 10,000 messages of this size, and changes to another block after each `neighbours`.
    async fn reads_for(bytes: u32, neighbours: u32) -> Vec<usize> {
        let disk = Arc::new(Disk { block: vec![1; BLOCK_BYTES as usize].into(), reads: Mutex::default() });
        let mut reader = BlockReader::new(Arc::<Disk>::clone(&disk));

        for number in 0..10_000 {
            let slice = BlockSlice {
                index: (number / neighbours).into(),
                start: number % neighbours * bytes,
                bytes,
                offset: 0,
                count: 1,
                timestamp: Millis::new(0),
                provenance: None,
            };
            assert_eq!(reader.fragment(&slice).await.unwrap().unwrap().len(), bytes as usize);
        }
        disk.reads.lock().clone()
    }

    #[tokio::test]
    async fn message_costs_at_most_four_times_its_size_and_two_pages_in_any_order() {
        for (bytes, neighbours) in
            [(5, 1), (5, 100), (2_000, 1), (2_000, 30), (50_000, 1), (50_000, 3), (300_000, 1)]
        {
            let average = reads_for(bytes, neighbours).await.iter().sum::<usize>() / 10_000;
            assert!(average <= 4 * bytes as usize + (8 << 10), "{average} bytes for {bytes}, {neighbours}");
        }
    }

    #[tokio::test]
    async fn backlog_in_order_is_read_in_whole_blocks() {
        assert!(reads_for(1_024, 1_024).await.len() < 300);
    }

    #[test]
    fn only_a_small_part_of_a_large_block_is_copied() {
        let block = Bytes::from(vec![1; 8 << 10]);
        let is_shared = |bytes| copy_if_sparse(block.slice(..bytes), block.len()).as_ptr() == block.as_ptr();

        assert_eq!([100, 4 << 10].map(is_shared), [false, true]);
    }
}
