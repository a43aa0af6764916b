//! The binary formats of Raft's entries, votes, snapshot metadata and messages.
//!
//! openraft's serde formats are not used, because they change between its versions and bincode encodes fields by
//! position. Every format here is little-endian and begins with a version byte. Decoders check each length against the
//! remaining input before they allocate.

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

pub use input::DecodeError;
pub(crate) use input::Input;
pub(crate) use message::{
    AppendRequest, AppendResponse, decode_append, decode_append_response, decode_transfer,
    decode_transfer_response, decode_vote_request, decode_vote_response, encode_append,
    encode_append_response, encode_transfer, encode_transfer_response, encode_vote_request,
    encode_vote_response,
};
pub(crate) use record::{decode_entry, encode_payload, extract_batch};
pub(crate) use snapshot::{decode_snapshot_meta, encode_snapshot_meta};
pub(crate) use vote::{decode_vote, encode_vote};
