//! The bodies of a proxied call: a request whose first message can be read without consuming it, and a response that counts
//! against the node's memory limit.

use bytes::{Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame};
use quorate_broker::Charge;
use quorate_wire::{CLIENT_BYTES_MAX, ChannelOptions};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::{Code, Status};

/// Each gRPC message starts with a compression flag and a four-byte length.
const PREFIX_BYTES: usize = 5;

/// A request body that first replays the bytes that were peeked, then continues with the rest.
pub(super) struct PeekableBody {
    /// The peeked bytes, in one buffer. Keeping the original chunks could cost far more memory than their content.
    peeked: Bytes,
    /// The trailers or error that ended peeking, if any.
    final_frame: Option<Result<Frame<Bytes>, Status>>,
    rest: Body,
}

impl PeekableBody {
    pub(super) fn new(rest: Body) -> Self {
        Self { peeked: Bytes::new(), final_frame: None, rest }
    }

    /// The first message, without its prefix. `None` if it is missing, too large or compressed; the service that
    /// handles the call then reports the error.
    pub(super) async fn first_message(&mut self) -> Option<Bytes> {
        let mut bytes = BytesMut::new();
        let length = self.read_first_message(&mut bytes).await;
        self.peeked = bytes.freeze();
        length.map(|length| self.peeked.slice(PREFIX_BYTES..PREFIX_BYTES + length))
    }

    /// Reads until the first message is complete, and returns its length.
    async fn read_first_message(&mut self, bytes: &mut BytesMut) -> Option<usize> {
        loop {
            if let Some(&[is_compressed, length @ ..]) = bytes.first_chunk::<PREFIX_BYTES>() {
                let length = u32::from_be_bytes(length) as usize;
                if is_compressed != 0 || length > CLIENT_BYTES_MAX {
                    return None;
                }
                if bytes.len() >= PREFIX_BYTES + length {
                    return Some(length);
                }
            }
            match poll_fn(|cx| Pin::new(&mut self.rest).poll_frame(cx)).await? {
                Ok(frame) if frame.is_data() => bytes.extend_from_slice(frame.data_ref()?),
                trailers_or_error => {
                    self.final_frame = Some(trailers_or_error);
                    return None;
                }
            }
        }
    }
}

impl HttpBody for PeekableBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if !self.peeked.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.peeked)))));
        }
        if let Some(final_frame) = self.final_frame.take() {
            return Poll::Ready(Some(final_frame));
        }
        Pin::new(&mut self.rest).poll_frame(cx).map_err(|status| match status.code() {
            Code::Unknown => Status::new(Code::Unavailable, status.message()),
            _ => status,
        })
    }

    fn is_end_stream(&self) -> bool {
        self.peeked.is_empty() && self.final_frame.is_none() && self.rest.is_end_stream()
    }
}

/// The response from the node that serves a proxied call. While data keeps arriving, a whole flow-control window of it
/// may be buffered here, so that much memory is counted. Once a poll finds no data, nothing is counted.
pub(super) struct ChargedBody {
    pub(super) body: Body,
    pub(super) window: Charge,
}

impl HttpBody for ChargedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        let window_bytes = ChannelOptions::proxy().stream_window_bytes as usize;
        self.window.set(if frame.is_ready() { window_bytes } else { 0 });
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::StreamExt;
    use futures::stream;

    /// A body that yields these chunks.
    fn body(pieces: &[&'static [u8]]) -> PeekableBody {
        struct Pieces(stream::Iter<std::vec::IntoIter<Bytes>>);
        impl HttpBody for Pieces {
            type Data = Bytes;
            type Error = Status;
            fn poll_frame(
                mut self: Pin<&mut Self>,
                cx: &mut Context<'_>,
            ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
                self.0.poll_next_unpin(cx).map(|next| next.map(|bytes| Ok(Frame::data(bytes))))
            }
        }
        let pieces: Vec<Bytes> = pieces.iter().map(|piece| Bytes::from_static(piece)).collect();
        PeekableBody::new(Body::new(Pieces(stream::iter(pieces))))
    }

    async fn all(mut body: PeekableBody) -> Vec<u8> {
        let mut bytes = Vec::new();
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            bytes.extend_from_slice(frame.unwrap().data_ref().unwrap());
        }
        bytes
    }

    #[tokio::test]
    async fn first_message_is_peeked_and_replayed_for_any_chunking() {
        for pieces in [
            &[&b"\0\0\0\0\x03abc\0\0\0\0\x01d"[..]][..],
            &[b"\0\0", b"\0\0\x03a", b"", b"bc", b"\0\0\0\0\x01d"],
        ] {
            let mut body = body(pieces);
            assert_eq!(body.first_message().await, Some(Bytes::from_static(b"abc")));
            assert_eq!(all(body).await, pieces.concat());
        }
    }

    #[tokio::test]
    async fn peeked_bytes_are_replayed_as_one_chunk() {
        let mut body = body(&[b"\0", b"\0\0", b"\0\x03a", b"b", b"c", b"d"]);
        body.first_message().await.unwrap();
        let first = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await.unwrap().unwrap();
        assert_eq!(first.into_data().unwrap(), Bytes::from_static(b"\0\0\0\0\x03abc"));
        assert_eq!(all(body).await, b"d");
    }

    #[tokio::test]
    async fn invalid_first_message_is_replayed_unchanged() {
        for pieces in [&[&b"\x01\0\0\0\x01a"[..]][..], &[b"\0\xff\xff\xff\xff"], &[b"\0\0\0\0\x09cut"], &[]] {
            let mut body = body(pieces);
            assert_eq!(body.first_message().await, None);
            assert_eq!(all(body).await, pieces.concat());
        }
    }
}
