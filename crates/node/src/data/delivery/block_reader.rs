//! Reads encoded messages from the blocks of a replica. A block holds the message payloads of one log entry.

use super::MessageSource;
use crate::net::{Admission, Charge};
use bytes::Bytes;
use prost::Message as _;
use quorate_machine::{BlockSlice, block};
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;
use std::sync::Arc;

/// Messages share the memory of a block up to this size, because copying them would save little.
const SHARED_BLOCK_BYTES_MAX: usize = 16 << 10;
/// Messages also share the memory of a block that is at most this many times their total size.
const SHARED_BLOCK_RATIO_MAX: usize = 8;

/// Returns the encoded placeholder for a message whose content was lost in `quorate cluster recover`. Consumers can
/// settle it like any other message, so it does not block a subscription.
pub(crate) fn lost_message() -> Bytes {
    let header = v1::Header { name: "quorate-content-lost".to_owned(), value: Bytes::from_static(b"true") };
    v1::Message { headers: vec![header], ..v1::Message::default() }.encode_to_vec().into()
}

/// Reads encoded messages. Caches the last block, because consecutive messages usually share one.
pub(crate) struct BlockReader {
    messages: Arc<dyn MessageSource>,
    cached_block: Option<(u64, Bytes)>,
    /// The connection whose memory limits apply, with the charge for the cached block.
    client: Option<(Arc<Admission>, Charge)>,
}

impl BlockReader {
    pub(crate) fn new(messages: Arc<dyn MessageSource>) -> Self {
        Self { messages, cached_block: None, client: None }
    }

    /// Applies the limits of a client's connection: on the number of blocks that are being read, and on the memory of the
    /// cached one.
    pub(crate) fn limit_to(&mut self, admission: Arc<Admission>) {
        let charge = admission.charge(0);
        self.client = Some((admission, charge));
    }

    /// The replica that the blocks are read from.
    pub(crate) fn messages(&self) -> &dyn MessageSource {
        &*self.messages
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

    async fn block(&mut self, index: u64) -> Result<Option<Bytes>, Refusal> {
        match &self.cached_block {
            Some((cached_index, bytes)) if *cached_index == index => Ok(Some(bytes.clone())),
            _ => {
                let block = match &mut self.client {
                    Some((admission, charge)) => {
                        let _permit = admission.read_permit().await;
                        let block = self.messages.block(index).await?;
                        charge.set(block.as_ref().map_or(0, Bytes::len));
                        block
                    }
                    None => self.messages.block(index).await?,
                };
                self.cached_block = block.clone().map(|bytes| (index, bytes));
                Ok(block)
            }
        }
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
