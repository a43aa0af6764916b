//! A forwarded operation whose payloads are sent from several buffers without copying them into one.

use crate::peer::ForwardRequest;
use crate::vectored_body;
use prost::Message as _;
use quorate_types::{Parts, Rope};

/// Field number of [`ForwardRequest::fragment`], the last field.
const FRAGMENT_FIELD: u32 = 5;

/// A [`ForwardRequest`] whose fragment is kept in separate buffers.
#[derive(Clone, Debug)]
pub struct VectoredForward {
    request: ForwardRequest,
    fragment: Rope,
}

impl vectored_body::Message for VectoredForward {
    fn append(&self, parts: &mut Parts) {
        // Like prost, rely on the fact that encoding into a growable buffer cannot fail.
        self.request.encode_raw(parts.inline());
        if !self.fragment.is_empty() {
            vectored_body::append_bytes(FRAGMENT_FIELD, self.fragment.parts(), parts);
        }
    }
}

impl ForwardRequest {
    /// Attaches `fragment` to this request without copying it. The request's own `fragment` must be empty.
    #[must_use]
    pub fn with_fragment(self, fragment: Rope) -> VectoredForward {
        VectoredForward { request: self, fragment }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::Link;
    use crate::vectored_body::Message;
    use bytes::Bytes;

    fn encode(message: &impl Message) -> Bytes {
        let mut parts = Parts::default();
        message.append(&mut parts);
        parts.concat()
    }

    #[test]
    fn vectored_encoding_matches_prost() {
        let link = Link { cluster_id: "c".to_owned(), ..Link::default() };
        let envelope = Bytes::from_static(b"e");
        let forward = ForwardRequest { link: Some(link), id: 1, group: 7, envelope, fragment: Bytes::new() };
        for sizes in [&[][..], &[3], &[70_000], &[1, 5_000, 2, 300_000]] {
            let mut parts = Parts::default();
            sizes.iter().for_each(|size| parts.put(&Bytes::from(vec![9; *size])));
            let whole = parts.clone().concat();
            let rope = Rope::from(parts);
            let plain = ForwardRequest { fragment: whole, ..forward.clone() };
            assert_eq!(encode(&forward.clone().with_fragment(rope)), plain.encode_to_vec());
        }
    }
}
