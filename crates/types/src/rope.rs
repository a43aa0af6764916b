//! An immutable byte string that may consist of several parts, so that it can be built without copying them.

use crate::Parts;
use bytes::Bytes;
use std::sync::Arc;

/// An immutable sequence of bytes, stored as one or more parts. Clones share the memory.
#[derive(Clone, Debug)]
pub struct Rope(Inner);

#[derive(Clone, Debug)]
enum Inner {
    /// A single part. This is the common case, and needs no extra allocation.
    One(Bytes),
    Many {
        parts: Arc<[Bytes]>,
        len: usize,
    },
}

impl Rope {
    /// Creates an empty rope.
    pub const fn new() -> Self {
        Self(Inner::One(Bytes::new()))
    }

    /// Returns the total length in bytes.
    pub fn len(&self) -> usize {
        match &self.0 {
            Inner::One(bytes) => bytes.len(),
            Inner::Many { len, .. } => *len,
        }
    }

    /// Returns whether the rope is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the parts in order.
    pub fn parts(&self) -> &[Bytes] {
        match &self.0 {
            Inner::One(bytes) => std::slice::from_ref(bytes),
            Inner::Many { parts, .. } => parts,
        }
    }
}

impl Default for Rope {
    fn default() -> Self {
        Self::new()
    }
}

impl From<Bytes> for Rope {
    fn from(bytes: Bytes) -> Self {
        Self(Inner::One(bytes))
    }
}

impl From<Parts> for Rope {
    /// Copies no bytes. If no slice is shared, the inline buffer of `parts` becomes the only part.
    fn from(parts: Parts) -> Self {
        if !parts.has_shared() {
            return parts.concat().into();
        }
        let len = parts.len();
        Self(Inner::Many { parts: parts.into_parts().0.into(), len })
    }
}

impl PartialEq for Rope {
    /// Compares the bytes, ignoring how they are split into parts.
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.parts().iter().flatten().eq(other.parts().iter().flatten())
    }
}

impl Eq for Rope {}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn rope_of_parts_equals_their_concatenation(
            sizes in proptest::collection::vec(0_usize..30, 0..9)
        ) {
            let mut parts = Parts::with_share_threshold(20);
            for (n, size) in (0_u8..).zip(&sizes) {
                parts.put(&Bytes::from(vec![n; *size]));
            }
            let one = Rope::from(parts.clone().concat());
            let many = Rope::from(parts);
            prop_assert_eq!(one.parts().len(), 1);
            prop_assert_eq!(many.parts().concat(), &one.parts()[0][..]);
            prop_assert_eq!((many.len(), many.is_empty()), (one.len(), one.is_empty()));
            prop_assert_eq!(many == Rope::new(), many.is_empty());
            prop_assert_eq!(many, one);
        }
    }
}
