//! Reads encoded messages from the blocks of a replica. A block holds the message payloads of one log entry.

use super::MessageSource;
use bytes::Bytes;
use prost::Message as _;
use quorate_machine::{BlockSlice, block};
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;
use std::sync::Arc;

/// Returns the encoded placeholder for a message whose content was lost in `quorate cluster recover`. Consumers can
/// settle it like any other message, so it does not block a subscription.
pub(crate) fn lost_message() -> Bytes {
    let header = v1::Header { name: "quorate-content-lost".to_owned(), value: Bytes::from_static(b"true") };
    v1::Message { headers: vec![header], ..v1::Message::default() }.encode_to_vec().into()
}

/// Reads encoded messages without copying them. Caches the last block, because consecutive messages usually share one.
pub(crate) struct BlockReader {
    messages: Arc<dyn MessageSource>,
    last: Option<(u64, Bytes)>,
}

impl BlockReader {
    pub(crate) fn new(messages: Arc<dyn MessageSource>) -> Self {
        Self { messages, last: None }
    }

    /// The replica that the blocks are read from.
    pub(crate) fn messages(&self) -> &dyn MessageSource {
        &*self.messages
    }

    /// The encoded messages of a slice. `None` if their block was deleted.
    ///
    /// # Errors
    /// `STORAGE_FAILED` when the block cannot be read or decoded.
    pub(crate) async fn bodies(&mut self, slice: &BlockSlice) -> Result<Option<Vec<Bytes>>, Refusal> {
        let Some(block) = self.block(slice.index).await? else { return Ok(None) };
        if block::is_lost(&block) {
            return Ok(Some(vec![lost_message(); slice.count as usize]));
        }
        let bodies = block::bodies(&block, slice.fragment, slice.slot, slice.count);
        bodies.map(Some).map_err(|e| Refusal::new(Reason::StorageFailed, e.to_string()))
    }

    async fn block(&mut self, index: u64) -> Result<Option<Bytes>, Refusal> {
        match &self.last {
            Some((last, bytes)) if *last == index => Ok(Some(bytes.clone())),
            _ => {
                let block = self.messages.block(index).await?;
                self.last = block.clone().map(|bytes| (index, bytes));
                Ok(block)
            }
        }
    }
}
