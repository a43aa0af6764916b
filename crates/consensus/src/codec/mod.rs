//! The binary formats of Raft's entries, votes, snapshot metadata and messages.
//!
//! openraft's serde formats are not used, because they change between its versions, which would make stored data
//! unreadable. Every format here is little-endian and begins with a byte that identifies its version or type. Decoders
//! check each length against the remaining input before they allocate.

mod fields;
mod input;
mod membership;
mod message;
mod record;
mod snapshot;
mod vote;

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;

use fields::encode;
pub use input::DecodeError;
use input::{Input, decode};
pub(crate) use message::*;
pub(crate) use record::{decode_entry, encode_payload, extract_batch};
pub(crate) use snapshot::{decode_snapshot_meta, encode_snapshot_meta};
pub(crate) use vote::{decode_vote, encode_vote};
