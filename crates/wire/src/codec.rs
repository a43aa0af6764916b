//! The codec of the generated gRPC services. It works like tonic's, but first rejects requests that would use far more
//! memory when decoded than on the wire. A publish of that kind is not rejected here but replaced by
//! [`PublishRequest::oversized_substitute`], so that the node can refuse it without breaking the client's session.

use crate::decode_limits;
use crate::raw_messages::PublishRequest;
use crate::status::status_of;
use bytes::{Buf, Bytes};
use prost::Message;
use quorate_types::{Reason, Refusal};
use std::any::TypeId;
use std::marker::PhantomData;
use tonic::Status;
use tonic::codec::{DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

/// Encodes `T` and decodes `U`.
pub(crate) struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> tonic::codec::Codec for Codec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = LimitedDecoder<U>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> LimitedDecoder<U> {
        LimitedDecoder(PhantomData)
    }
}

/// A decoder that limits the number of repeated elements in a request before decoding it.
pub(crate) struct LimitedDecoder<U>(PhantomData<U>);

impl<U: Message + Default + 'static> Decoder for LimitedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // tonic buffers the complete message contiguously, so this copies nothing.
        let mut encoded = message.copy_to_bytes(message.remaining());
        if decode_limits::has_too_many_elements::<U>(&encoded).map_err(|refusal| status_of(&refusal))? {
            encoded =
                replace_oversized(TypeId::of::<U>(), &encoded).map_err(|refusal| status_of(&refusal))?;
        }

        U::decode(encoded).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

fn replace_oversized(request: TypeId, encoded: &[u8]) -> Result<Bytes, Refusal> {
    if request != TypeId::of::<PublishRequest>() {
        let text = "the request has too many list elements: split it into smaller requests";
        return Err(Refusal::new(Reason::LimitReached, text));
    }
    PublishRequest::oversized_substitute(encoded).map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CLIENT_BYTES_MAX;
    use crate::limits::ELEMENTS_MAX;
    use crate::refusal_of;
    use futures::FutureExt;
    use quorate_fuzz::peak_bytes;
    use tonic::codec::{Codec as _, Streaming};

    /// Decodes an 8 MB request that consists of empty repetitions of `field`. Returns the result and the peak memory
    /// use in bytes.
    fn read<U: Message + Default + 'static>(field: char) -> (Result<U, Status>, usize) {
        // The five bytes of gRPC's frame header are all ASCII here, so a string can serve as the body.
        let body = format!("\0\0\u{7f}\u{7f}\u{7e}{}", format!("{field}\0").repeat(0x7f_7f7e / 2));
        let decoder = Codec::<(), U>::default().decoder();
        let mut requests = Streaming::new_request(decoder, body, None, Some(CLIENT_BYTES_MAX));
        let (read, peak) = peak_bytes(|| requests.message().now_or_never());
        (read.unwrap().map(Option::unwrap), peak)
    }

    #[test]
    fn request_with_millions_of_empty_elements_is_refused_with_bounded_memory() {
        let (publish, peak) = read::<PublishRequest>('\u{32}');
        assert_eq!(publish.unwrap().extra_topics.len(), ELEMENTS_MAX);
        assert!(peak < 8 * CLIENT_BYTES_MAX, "{peak} bytes");
        let (queue, peak) = read::<crate::v1::CreateQueueRequest>('\u{22}');
        assert_eq!(refusal_of(&queue.unwrap_err()).reason, Reason::LimitReached);
        assert!(peak < 8 * CLIENT_BYTES_MAX, "{peak} bytes");
    }
}
