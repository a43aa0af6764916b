//! Finds the newest enum variant in a value, at any depth.
//!
//! A match for each enum would have to name all enums that can contain it. Serde already visits them all, except inside packed bytes
//! such as [`crate::Publishes`].

use crate::Machine;
use serde::ser::{self, Serialize, Serializer};
use std::fmt::Error;

/// The variants that were added to stored enums after release 0.1.0: the enum, the variant, and the version that has introduced it.
/// `cargo tidy` fails for a new variant that is not listed.
pub const ADDED_VARIANTS: &[(&str, &str, u32)] = &[
    ("VhostOp", "ResizeWindow", 3),
    ("VhostOp", "SettleAndPublish", 3),
    ("MqttOp", "Unpark", 3),
    ("Verdict", "Park", 3),
    ("EncodedVerdict", "Park", 3),
    ("RowKey", "ParkedUnder", 3),
];

/// The first version that has all variants in `value`.
pub(crate) fn since(value: &impl Serialize) -> u32 {
    newest_of(ADDED_VARIANTS, value)
}

fn newest_of(added: &[(&str, &str, u32)], value: &impl Serialize) -> u32 {
    let mut search = Search { added, newest: Machine::VERSION_FIRST };
    let visited = value.serialize(&mut search);

    debug_assert!(visited.is_ok(), "every stored value can be serialized");
    search.newest
}

/// A serializer that writes nothing.
struct Search<'a> {
    added: &'a [(&'a str, &'a str, u32)],
    newest: u32,
}

impl Search<'_> {
    fn visit(&mut self, name: &str, variant: &str) -> &mut Self {
        if let Some((_, _, version)) = self.added.iter().find(|added| added.0 == name && added.1 == variant) {
            self.newest = self.newest.max(*version);
        }
        self
    }
}

/// Defines the methods for values that contain no variant.
macro_rules! leaves {
    ($($method:ident($($argument:ty)?);)*) => {$(
        fn $method(self $(, _: $argument)?) -> Result<(), Error> {
            Ok(())
        }
    )*};
}

/// Defines the methods that begin a collection or a struct.
macro_rules! containers {
    ($($method:ident($($argument:ty),*);)*) => {$(
        fn $method(self $(, _: $argument)*) -> Result<Self, Error> {
            Ok(self)
        }
    )*};
}

/// Implements the traits that receive the items of a container.
macro_rules! items {
    ($($container:ident { $($method:ident($($name:ty)?);)+ })*) => {$(
        impl ser::$container for &mut Search<'_> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result<(), Error> {
                value.serialize(&mut **self)
            })+

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

impl Serializer for &mut Search<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    leaves! {
        serialize_bool(bool);
        serialize_i8(i8);
        serialize_i16(i16);
        serialize_i32(i32);
        serialize_i64(i64);
        serialize_i128(i128);
        serialize_u8(u8);
        serialize_u16(u16);
        serialize_u32(u32);
        serialize_u64(u64);
        serialize_u128(u128);
        serialize_f32(f32);
        serialize_f64(f64);
        serialize_char(char);
        serialize_str(&str);
        serialize_bytes(&[u8]);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(&'static str);
    }

    containers! {
        serialize_seq(Option<usize>);
        serialize_tuple(usize);
        serialize_tuple_struct(&'static str, usize);
        serialize_map(Option<usize>);
        serialize_struct(&'static str, usize);
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_unit_variant(self, name: &str, _: u32, variant: &str) -> Result<(), Error> {
        self.visit(name, variant).serialize_unit()
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self.visit(name, variant))
    }

    fn serialize_tuple_variant(self, name: &str, _: u32, variant: &str, _: usize) -> Result<Self, Error> {
        Ok(self.visit(name, variant))
    }

    fn serialize_struct_variant(self, name: &str, _: u32, variant: &str, _: usize) -> Result<Self, Error> {
        Ok(self.visit(name, variant))
    }

    /// As in bincode, so that types choose the form in which they are stored.
    fn is_human_readable(&self) -> bool {
        false
    }
}

items! {
    SerializeSeq { serialize_element(); }
    SerializeTuple { serialize_element(); }
    SerializeTupleStruct { serialize_field(); }
    SerializeTupleVariant { serialize_field(); }
    SerializeMap { serialize_key(); serialize_value(); }
    SerializeStruct { serialize_field(&'static str); }
    SerializeStructVariant { serialize_field(&'static str); }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Op, Settlement, Verdict, VhostOp};
    use quorate_types::{ConsumerId, SessionId};

    fn settle(verdicts: &[Verdict]) -> Op {
        let settlement = |&verdict| Settlement { first: 1, last: 1, attempt: 1, verdict, failure: None };
        let consumer = ConsumerId { session: SessionId::new(1), number: 1 };

        VhostOp::Settle { consumer, settlements: verdicts.iter().map(settlement).collect() }.into()
    }

    #[test]
    fn newest_variant_at_any_depth_decides() {
        let added = [("VhostOp", "Settle", 4), ("EncodedVerdict", "Reject", 6), ("Start", "Ack", 9)];

        assert_eq!(newest_of(&added, &Op::Tick), Machine::VERSION_FIRST);
        assert_eq!(newest_of(&added, &settle(&[Verdict::Ack])), 4);
        assert_eq!(newest_of(&added, &Some(settle(&[Verdict::Reject, Verdict::Ack]))), 6);
        assert_eq!(newest_of(&[("Op", "Vhost", 5)], &settle(&[])), 5);
    }
}
