//! Peer messages whose last field is sent from several buffers without copying them into one.

use crate::peer::{ForwardRequest, Frame};
use crate::vectored_body;
use quorate_types::{Parts, Rope};

/// A protobuf message with a trailing `bytes` field that is kept in separate buffers.
#[derive(Clone, Debug)]
pub struct VectoredMessage<M> {
    /// The message, with the trailing field left empty.
    message: M,
    field: u32,
    bytes: Rope,
}

impl<M: prost::Message + 'static> vectored_body::Message for VectoredMessage<M> {
    fn append(&self, parts: &mut Parts) {
        // Like prost, rely on the fact that encoding into a growable buffer cannot fail.
        self.message.encode_raw(parts.inline());
        if !self.bytes.is_empty() {
            vectored_body::append_bytes(self.field, self.bytes.parts(), parts);
        }
    }
}

impl Frame {
    /// Field number of `data`.
    const DATA: u32 = 3;

    /// Attaches `data` to this frame without copying it. The frame's own `data` must be empty.
    #[must_use]
    pub fn with_data(self, data: Rope) -> VectoredMessage<Self> {
        VectoredMessage { message: self, field: Self::DATA, bytes: data }
    }
}

impl ForwardRequest {
    /// Field number of `fragment`.
    const FRAGMENT: u32 = 5;

    /// Attaches `fragment` to this request without copying it. The request's own `fragment` must be empty.
    #[must_use]
    pub fn with_fragment(self, fragment: Rope) -> VectoredMessage<Self> {
        VectoredMessage { message: self, field: Self::FRAGMENT, bytes: fragment }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::Link;
    use crate::vectored_body::Message;
    use bytes::Bytes;
    use prost::Message as _;

    fn encode(message: &impl Message) -> Bytes {
        let mut parts = Parts::default();
        message.append(&mut parts);
        parts.concat()
    }

    #[test]
    fn vectored_encoding_matches_prost() {
        let link = Link { cluster_id: "c".to_owned(), ..Link::default() };
        let frame = Frame { link: Some(link.clone()), group: 7, data: Bytes::new() };
        let envelope = Bytes::from_static(b"e");
        let forward = ForwardRequest { link: Some(link), id: 1, group: 7, envelope, fragment: Bytes::new() };
        for sizes in [&[][..], &[3], &[70_000], &[1, 5_000, 2, 300_000]] {
            let mut parts = Parts::default();
            sizes.iter().for_each(|size| parts.put(&Bytes::from(vec![9; *size])));
            let whole = parts.clone().concat();
            let rope = Rope::from(parts);
            let plain = Frame { data: whole.clone(), ..frame.clone() };
            assert_eq!(encode(&frame.clone().with_data(rope.clone())), plain.encode_to_vec());
            let plain = ForwardRequest { fragment: whole, ..forward.clone() };
            assert_eq!(encode(&forward.clone().with_fragment(rope)), plain.encode_to_vec());
        }
    }
}
