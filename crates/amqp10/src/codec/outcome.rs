//! The states of a delivery (§3.4).

use super::composite::{Field, FieldWriter, fields_of};
use super::definitions::Error;
use super::value::Value;
use bytes::BytesMut;
use quorate_types::message::field::Malformed;

/// The receiver's verdict on a message.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Outcome<'a> {
    /// The message is stored, or was processed.
    Accepted,
    /// The message is invalid.
    Rejected(Option<Error<'a>>),
    /// The receiver has done nothing with the message.
    Released,
    /// The receiver could not process the message. The annotations of this outcome are not read.
    Modified {
        /// The delivery counts as a failed attempt.
        delivery_failed: bool,
        /// The message must not be delivered to this receiver again.
        undeliverable_here: bool,
    },
    /// Any other state, such as that of a transaction.
    Other(Value<'a>),
}

const ACCEPTED: u64 = 0x24;
const REJECTED: u64 = 0x25;
const RELEASED: u64 = 0x26;
const MODIFIED: u64 = 0x27;

impl Outcome<'_> {
    /// The symbolic descriptors of the four outcomes, in the order of the variants.
    pub const NAMES: [&'static str; 4] =
        ["amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list"];
}

impl<'a> Field<'a> for Outcome<'a> {
    fn from_value(value: Value<'a>) -> Result<Self, Malformed> {
        let mut outcomes = (ACCEPTED..).zip(Self::NAMES);
        let found = outcomes.find_map(|(code, name)| Some((code, fields_of(value, code, name).ok()?)));
        let Some((code, mut fields)) = found else { return Ok(Self::Other(value)) };
        let [first, second] = fields.read_fields()?;

        Ok(match code {
            ACCEPTED => Self::Accepted,
            REJECTED => Self::Rejected(Field::from_value(first)?),
            RELEASED => Self::Released,
            _ => Self::Modified {
                delivery_failed: Field::from_value(first)?,
                undeliverable_here: Field::from_value(second)?,
            },
        })
    }

    fn write(self, bytes: &mut BytesMut) {
        match self {
            Self::Accepted => FieldWriter::new(ACCEPTED, bytes).finish(),
            Self::Released => FieldWriter::new(RELEASED, bytes).finish(),
            Self::Rejected(error) => {
                let mut writer = FieldWriter::new(REJECTED, bytes);
                writer.push(error);
                writer.finish();
            }
            Self::Modified { delivery_failed, undeliverable_here } => {
                let mut writer = FieldWriter::new(MODIFIED, bytes);
                writer.push(delivery_failed);
                writer.push(undeliverable_here);
                writer.finish();
            }
            Self::Other(value) => value.write(bytes),
        }
    }
}
