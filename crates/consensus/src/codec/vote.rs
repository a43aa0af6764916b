//! The encoding of a vote: `[version u8][term u64][node u64][incarnation u64][committed u8]`.

use super::{DecodeError, Input, decode, encode};
use crate::type_config::Vote;
use bytes::Bytes;

const VERSION: u8 = 1;

/// Encodes a vote for the log or the wire.
pub(crate) fn encode_vote(vote: &Vote) -> Vec<u8> {
    encode(VERSION, &[vote]).into()
}

/// Decodes the output of [`encode_vote`].
///
/// # Errors
/// If the bytes are malformed.
pub(crate) fn decode_vote(bytes: Bytes) -> Result<Vote, DecodeError> {
    decode("vote", bytes, VERSION, Input::vote)
}
