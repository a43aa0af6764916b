//! The encodings within a stored message, which is a `quorate.v1.Message` that may contain AMQP properties.

pub mod field;
mod properties;
pub mod protobuf;
mod table;

pub use properties::Properties;
pub use table::{Array, ArrayBuilder, Entry, Table, TableBuilder, Value};
