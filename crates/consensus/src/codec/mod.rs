//! The binary formats of Raft's entries, votes, snapshot metadata and messages.
//!
//! openraft's serde formats are not used, because they change between its versions, which would make stored data
//! unreadable. Every format here is little-endian and begins with a byte that identifies its version or type. Decoders
//! check each length against the remaining input before they allocate.

mod fields;
mod input;
mod message;
mod record;

#[cfg(test)]
mod frozen_formats;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;

use fields::encode;
pub use input::DecodeError;
use input::{Input, decode};
pub(crate) use message::*;
pub(crate) use record::*;
