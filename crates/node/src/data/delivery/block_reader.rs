//! Reading messages out of the blocks of a replica.

use super::Messages;
use bytes::Bytes;
use prost::Message as _;
use quorate_machine::{BlockSlice, block};
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;
use std::sync::Arc;

/// The encoded message that stands in for one whose content `quorate cluster recover` has given up. Consumers can settle it like any
/// other message, so it holds back nothing.
pub(crate) fn lost_message() -> Bytes {
    let header = v1::Header { name: "quorate-content-lost".to_owned(), value: Bytes::from_static(b"true") };
    v1::Message { headers: vec![header], ..v1::Message::default() }.encode_to_vec().into()
}

/// Reads encoded messages without copying them. Keeps the block that it read last, because consecutive messages share one.
pub(crate) struct BlockReader {
    messages: Arc<dyn Messages>,
    last: Option<(u64, Bytes)>,
}

impl BlockReader {
    pub(crate) fn new(messages: Arc<dyn Messages>) -> Self {
        Self { messages, last: None }
    }

    /// The replica that the blocks are read from.
    pub(crate) fn messages(&self) -> &dyn Messages {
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
