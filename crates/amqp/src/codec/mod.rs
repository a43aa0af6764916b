//! The encoding of frames, methods, field tables and message properties (§4.2).
//!
//! The decoders borrow from their input and never allocate. All numbers are big-endian. A *short string* is at most 255
//! bytes that need not be UTF-8, and is represented as `&[u8]`.

mod content;
mod field;
mod frame;
#[cfg(test)]
pub(crate) mod fuzz;
pub mod method;
mod properties;
mod table;

pub use content::{ContentHeader, encode_content};
pub use field::{LongString, Malformed};
pub use frame::{Frame, FrameError, FrameKind, PROTOCOL_HEADER};
pub use method::{Method, MethodError, MethodId};
pub use properties::Properties;
pub use table::{Array, ArrayBuilder, Entry, Table, TableBuilder, Value};
