//! The encoding of values (§1), frames (§2.3), and the composite types of the specification.
//!
//! The decoders borrow from their input and never allocate. All numbers are big-endian.

mod composite;
mod definitions;
mod frame;
mod outcome;
mod reader;
#[cfg(test)]
pub(crate) mod tests;
mod value;
mod writer;

pub use composite::Field;
pub use definitions::{
    Attach, Begin, Close, Detach, Disposition, End, Error, Flow, Header, Open, Performative, Properties,
    SaslInit, SaslMechanisms, SaslOutcome, Section, Source, Target, Transfer, settle_mode,
};
pub use frame::{AMQP_HEADER, Frame, FrameError, SASL_HEADER};
pub use outcome::Outcome;
pub use quorate_types::message::field::Malformed;
pub use reader::Reader;
pub use value::{Described, Descriptor, Items, Value};
pub use writer::{ArrayBuilder, Builder, write_descriptor};
