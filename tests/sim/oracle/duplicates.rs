//! Invariant: a message is stored only once, no matter how often its publish was retried.
//!
//! A message that an AMQP client publishes again after a lost connection is a new message in the history.

use super::Violation;
use super::history::{History, MessageUid};

/// Records the offset at which a message was seen. Fails if it was seen at another offset before.
pub(super) fn record_offset(history: &mut History, offset: u64, uid: MessageUid) -> Result<(), Violation> {
    let Some(message) = history.messages.get_mut(&uid) else { return Ok(()) };
    let before = *message.offset.get_or_insert(offset);
    if before == offset {
        return Ok(());
    }
    let detail = format!("message {} is stored at offset {before} and at {offset}", uid.0);
    Err(Violation::new("duplicates", detail))
}
