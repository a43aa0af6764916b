//! A buffer for vectored writes, which avoids copying large payloads.

use bytes::{BufMut, Bytes, BytesMut};

/// A sequence of bytes, built for a vectored write to a file or a socket.
///
/// Small slices are copied into one inline buffer. Large slices are shared with their owner, and each becomes a
/// separate part of the write.
#[derive(Clone, Debug)]
pub struct Parts {
    inline: BytesMut,
    /// The shared slices, each with the offset in `inline` at which it is inserted.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
    shared_bytes_min: usize,
}

impl Default for Parts {
    fn default() -> Self {
        Self::with_share_threshold(Self::SHARED_BYTES_MIN)
    }
}

impl Parts {
    /// Default size at or above which a slice is shared instead of copied. Below a page, an extra part costs about as
    /// much as the copy.
    pub const SHARED_BYTES_MIN: usize = 4 << 10;

    /// Creates an empty buffer that shares slices of `bytes_min` bytes or more.
    pub fn with_share_threshold(bytes_min: usize) -> Self {
        Self { inline: BytesMut::new(), shared: Vec::new(), shared_bytes: 0, shared_bytes_min: bytes_min }
    }

    /// Creates an empty buffer that reuses an inline buffer returned by [`Self::into_parts`]. Starts with a new
    /// allocation if the old one is still referenced or its capacity exceeds `bytes_max`.
    pub fn reuse(inline: Bytes, bytes_max: usize) -> Self {
        let mut inline =
            inline.try_into_mut().ok().filter(|inline| inline.capacity() <= bytes_max).unwrap_or_default();
        inline.clear();
        Self { inline, ..Self::default() }
    }

    /// Returns the total length in bytes.
    pub fn len(&self) -> usize {
        self.inline.len() + self.shared_bytes
    }

    /// Returns whether the buffer is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the inline buffer. Callers must not insert or remove bytes before its end, because shared slices refer
    /// to its offsets.
    pub fn inline(&mut self) -> &mut BytesMut {
        &mut self.inline
    }

    /// Appends `bytes`: copies a small slice, shares a large one.
    pub fn put(&mut self, bytes: &Bytes) {
        if bytes.len() < self.shared_bytes_min {
            self.inline.put_slice(bytes);
        } else {
            self.shared.push((self.inline.len(), bytes.clone()));
            self.shared_bytes += bytes.len();
        }
    }

    /// Returns whether the buffer contains a shared slice.
    pub(crate) fn has_shared(&self) -> bool {
        !self.shared.is_empty()
    }

    /// Returns the contents as one contiguous slice. Copies them if there are shared slices.
    #[must_use]
    pub fn concat(self) -> Bytes {
        if self.has_shared() { self.into_parts().0.concat().into() } else { self.inline.freeze() }
    }

    /// Returns the non-empty parts in order, and the inline buffer, which [`Self::reuse`] accepts once the parts are
    /// dropped.
    #[must_use]
    pub fn into_parts(self) -> (Vec<Bytes>, Bytes) {
        let inline = self.inline.freeze();
        let mut parts = Vec::with_capacity(2 * self.shared.len() + 1);
        interleave(&inline, self.shared, &mut parts);
        (parts, inline)
    }

    /// Moves the non-empty parts to the end of `parts`, in order. Later appends use the rest of the same allocation.
    pub fn drain_into(&mut self, parts: &mut impl Extend<Bytes>) {
        let inline = self.inline.split().freeze();
        self.shared_bytes = 0;
        interleave(&inline, self.shared.drain(..), parts);
    }
}

fn interleave(
    inline: &Bytes,
    shared: impl IntoIterator<Item = (usize, Bytes)>,
    parts: &mut impl Extend<Bytes>,
) {
    let mut from = 0;
    for (offset, shared) in shared {
        if from < offset {
            parts.extend(Some(inline.slice(from..offset)));
        }
        parts.extend(Some(shared));
        from = offset;
    }
    if from < inline.len() {
        parts.extend(Some(inline.slice(from..)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn parts_keep_their_order_when_the_buffer_is_reused(
            sizes in proptest::collection::vec(prop_oneof![0usize..9, 4_000usize..4_200], 0..9)
        ) {
            let mut memory = Bytes::new();
            for _ in 0..2 {
                let (mut parts, mut plain) = (Parts::reuse(memory, 1 << 20), Vec::new());
                for (n, size) in (0_u8..).zip(&sizes) {
                    parts.inline().put_u8(n);
                    plain.push(n);
                    let bytes = Bytes::from(vec![n; *size]);
                    parts.put(&bytes);
                    plain.extend_from_slice(&bytes);
                    prop_assert_eq!(parts.len(), plain.len());
                }
                prop_assert_eq!(parts.clone().concat(), plain.clone());
                let (all, inline) = parts.into_parts();
                prop_assert!(all.iter().all(|part| !part.is_empty()));
                prop_assert_eq!(all.concat(), plain);
                memory = inline;
            }
        }

        #[test]
        fn drain_into_yields_the_appended_bytes(
            rounds in proptest::collection::vec(proptest::collection::vec(0_usize..30, 0..9), 1..4)
        ) {
            let (mut parts, mut all, mut plain) = (Parts::with_share_threshold(20), Vec::new(), Vec::new());
            for (n, sizes) in (0_u8..).zip(&rounds) {
                for size in sizes {
                    let bytes = Bytes::from(vec![n; *size]);
                    parts.put(&bytes);
                    plain.extend_from_slice(&bytes);
                }
                parts.drain_into(&mut all);
                prop_assert!(parts.is_empty());
            }
            prop_assert!(all.iter().all(|part: &Bytes| !part.is_empty()));
            prop_assert_eq!(all.concat(), plain);
        }
    }
}
