//! A streaming gRPC call that sends large byte fields from their existing buffers, without copying them.
//!
//! tonic encodes each message into a single buffer. For a log entry of several MiB, that costs an extra copy and the
//! page faults for the new buffer. This module sends large fields as separate HTTP/2 frames. Small fields and small
//! messages that are ready at the same time are combined into one frame, as in tonic. The bytes of the gRPC stream are
//! the same.

use bytes::{BufMut, Bytes, BytesMut};
use futures::stream::{Fuse, Stream, StreamExt};
use http::header::{CONTENT_TYPE, HeaderValue, TE};
use http::uri::PathAndQuery;
use http_body::Frame;
use prost::encoding::{WireType, encode_key, encode_varint};
use quorate_types::Parts;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::codec::{Codec, Streaming};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;
use tower::{Service, ServiceExt};

/// Size of the prefix of each message: a compression flag and the length (gRPC over HTTP/2, "Length-Prefixed-Message").
const PREFIX_BYTES: usize = 5;
/// Buffers of at least this size are sent as separate frames. Each such frame is a write to the socket, which costs
/// more than copying a smaller buffer.
const SEPARATE_FRAME_BYTES_MIN: usize = 64 << 10;
/// Ready messages are combined until they reach this size. Same value as in tonic.
const BATCH_BYTES: usize = 32 << 10;
/// Size of the first buffer, and minimum size of later ones. Same value as in tonic.
const BUFFER_BYTES: usize = 8 << 10;

/// A message that can be encoded as a sequence of buffers.
pub trait Message: Send + 'static {
    /// Appends the protobuf encoding of the message to `parts`.
    fn append(&self, parts: &mut Parts);
}

/// Appends a `bytes` field whose value is the concatenation of `bytes`.
pub(crate) fn append_bytes(field: u32, bytes: &[Bytes], parts: &mut Parts) {
    encode_key(field, WireType::LengthDelimited, parts.inline());
    encode_varint(bytes.iter().map(Bytes::len).sum::<usize>() as u64, parts.inline());
    bytes.iter().for_each(|part| parts.put(part));
}

/// Opens the bidirectional stream `path` (`/package.Service/Method`) and sends all `messages` on it. `channel` is a
/// tonic channel or a wrapper around one. `bytes_max` limits the size of each response.
///
/// # Errors
/// The status with which the server rejects the call, or the transport error if the server is unreachable.
pub async fn stream<S, T, C>(
    channel: &mut C,
    path: &'static str,
    messages: S,
    bytes_max: usize,
) -> Result<Streaming<T>, Status>
where
    S: Stream<Item: Message> + Send + Unpin + 'static,
    T: prost::Message + Default + Send + 'static,
    C: Service<
            http::Request<tonic::body::Body>,
            Response = http::Response<tonic::body::Body>,
            Error = tonic::transport::Error,
        >,
{
    let body = tonic::body::Body::new(Body::new(messages));
    let mut request = http::Request::new(body);
    *request.method_mut() = http::Method::POST;
    *request.version_mut() = http::Version::HTTP_2;
    *request.uri_mut() = PathAndQuery::from_static(path).into();
    request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let channel = channel.ready().await.map_err(transport_status)?;
    let response = channel.call(request).await.map_err(transport_status)?;
    let decoder = ProstCodec::<T, T>::default().decoder();
    let status = response.status();
    // A status in the headers means that the response has no body ("Trailers-Only").
    match Status::from_header_map(response.headers()) {
        None => Ok(Streaming::new_response(decoder, response.into_body(), status, None, Some(bytes_max))),
        Some(grpc_status) if grpc_status.code() == Code::Ok => {
            Ok(Streaming::new_empty(decoder, response.into_body()))
        }
        Some(grpc_status) => Err(grpc_status),
    }
}

fn transport_status(error: tonic::transport::Error) -> Status {
    Status::from_error(error.into())
}

struct Body<S> {
    messages: Fuse<S>,
    /// Encoded messages that have not been moved to `parts` yet.
    encoded: Parts,
    /// Buffers that are ready to be sent, one frame each.
    parts: VecDeque<Bytes>,
}

impl<S: Stream<Item: Message>> Body<S> {
    fn new(messages: S) -> Self {
        let mut encoded = Parts::with_share_threshold(SEPARATE_FRAME_BYTES_MIN);
        *encoded.inline() = BytesMut::with_capacity(BUFFER_BYTES);
        Self { messages: messages.fuse(), encoded, parts: VecDeque::new() }
    }

    fn encode(&mut self, message: &S::Item) {
        let (prefix_start, len_before) = (self.encoded.inline().len(), self.encoded.len());
        self.encoded.inline().put_bytes(0, PREFIX_BYTES);
        message.append(&mut self.encoded);
        let len = u32::try_from(self.encoded.len() - len_before - PREFIX_BYTES).unwrap_or(u32::MAX);
        if let Some(prefix) = self.encoded.inline().get_mut(prefix_start + 1..prefix_start + PREFIX_BYTES) {
            prefix.copy_from_slice(&len.to_be_bytes());
        }
    }
}

impl<S: Stream<Item: Message> + Unpin> http_body::Body for Body<S> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = &mut *self;
        while this.parts.is_empty() {
            match this.messages.poll_next_unpin(cx) {
                Poll::Ready(Some(message)) => {
                    this.encode(&message);
                    if this.encoded.len() < BATCH_BYTES {
                        continue;
                    }
                }
                Poll::Ready(None) if this.encoded.is_empty() => return Poll::Ready(None),
                Poll::Pending if this.encoded.is_empty() => return Poll::Pending,
                Poll::Ready(None) | Poll::Pending => {}
            }
            this.encoded.drain_into(&mut this.parts);
        }
        Poll::Ready(this.parts.pop_front().map(|part| Ok(Frame::data(part))))
    }
}

#[cfg(test)]
#[path = "vectored_body_tests.rs"]
mod tests;
