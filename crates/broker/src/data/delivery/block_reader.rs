//! Reads encoded messages from the blocks of a replica. A block holds the message payloads of one log entry.

use super::MessageSource;
use crate::net::Admission;
use bytes::Bytes;
use prost::Message as _;
use quorate_machine::{BlockSlice, block};
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Messages are not copied out of a block of up to this size, because that would save little memory.
const SHARED_BLOCK_BYTES_MAX: usize = 1 << 10;
/// Messages are not copied out of a block that is at most this many times their total size either.
const SHARED_BLOCK_RATIO_MAX: usize = 4;

/// Returns the encoded placeholder for a message whose content was lost in `quorate cluster recover`. Consumers can
/// settle it like any other message, so it does not block a queue.
pub(crate) fn lost_message() -> Bytes {
    let header = v1::Header { name: "quorate-content-lost".to_owned(), value: Bytes::from_static(b"true") };
    v1::Message { headers: vec![header], ..v1::Message::default() }.encode_to_vec().into()
}

/// Reads encoded messages. Keeps the last block, because consecutive messages usually share one.
pub(crate) struct BlockReader {
    /// The replica that the blocks are read from.
    pub(super) messages: Arc<dyn MessageSource>,
    last_block: Option<(u64, Bytes)>,
    /// The client's connection. Disk reads count towards its user's limit on concurrent reads. `None` means no limit.
    pub(super) admission: Option<Arc<Admission>>,
    /// Held from the first disk read until [`BlockReader::release`].
    read_permit: Option<OwnedSemaphorePermit>,
}

impl BlockReader {
    pub(crate) fn new(messages: Arc<dyn MessageSource>) -> Self {
        Self { messages, last_block: None, admission: None, read_permit: None }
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
        let Some(block) = self.block(slice.index).await? else { return Ok(None) };
        if block::is_lost(&block) {
            return Ok(Some(vec![lost_message(); slice.count as usize]));
        }
        let bodies = block::bodies(&block, slice.fragment, slice.slot, slice.count);
        let bodies = bodies.map_err(|e| Refusal::new(Reason::StorageFailed, e.to_string()))?;
        Ok(Some(copy_if_sparse(bodies, block.len())))
    }

    /// Returns the payloads of a log entry, or `None` if they were deleted.
    pub(crate) async fn block(&mut self, index: u64) -> Result<Option<Bytes>, Refusal> {
        if let Some((last_index, block)) = &self.last_block
            && *last_index == index
        {
            return Ok(Some(block.clone()));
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
        if block.is_none() {
            block = self.messages.block(index).await?;
        }
        self.last_block = block.clone().map(|block| (index, block));
        Ok(block)
    }
}

/// Copies messages that are a small part of a large block. Each message keeps its whole block in memory, so a response
/// with a thousand messages from different blocks could otherwise hold gigabytes.
fn copy_if_sparse(bodies: Vec<Bytes>, block_bytes: usize) -> Vec<Bytes> {
    let body_bytes: usize = bodies.iter().map(Bytes::len).sum();
    if block_bytes <= SHARED_BLOCK_BYTES_MAX.max(SHARED_BLOCK_RATIO_MAX * body_bytes) {
        return bodies;
    }
    let mut copy = Bytes::from(bodies.concat());
    bodies.iter().map(|body| copy.split_to(body.len())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_messages_do_not_keep_a_large_block_in_memory() {
        let block = Bytes::from((0..=u8::MAX).cycle().take(1 << 20).collect::<Vec<u8>>());
        let few = copy_if_sparse(vec![block.slice(1..3), block.slice(7..8)], block.len());
        assert_eq!(few, [&[1, 2][..], &[7]]);
        assert!(block.is_unique());

        let _most = copy_if_sparse(vec![block.slice(100..)], block.len());
        assert!(!block.is_unique());
    }
}
