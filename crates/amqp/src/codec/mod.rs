//! The encoding of frames, methods, field tables and message properties (§4.2).
//!
//! The decoders borrow from their input and never allocate. All numbers are big-endian. A *short string* is at most 255
//! bytes that need not be UTF-8, and is represented as `&[u8]`.

mod content;
mod frame;
#[cfg(test)]
pub(crate) mod fuzz;
pub mod method;

pub use content::{ContentHeader, encode_content};
pub use frame::{Frame, FrameError, FrameKind, PROTOCOL_HEADER};
pub use method::{Method, MethodError, MethodId};
pub use quorate_types::message::field::{LongString, Malformed};
pub use quorate_types::message::{Array, ArrayBuilder, Entry, Properties, Table, TableBuilder, Value};
