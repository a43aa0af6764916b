//! Serves a bidirectional gRPC stream that keeps no buffer between its responses.
//!
//! tonic keeps a buffer of the size of a stream's largest response. After one large message to many consumers, their idle
//! streams would hold gigabytes.

use crate::codec::Codec;

use bytes::{BufMut, Bytes};
use futures::StreamExt;
use futures::stream::BoxStream;
use http::header::{CONTENT_TYPE, HeaderValue};
use http_body::Frame;
use prost::Message;
use tonic::body::Body;
use tonic::codec::Codec as _;
use tonic::{Request, Status, Streaming};

use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// An extension of the responses of [`serve`].
#[derive(Clone, Copy, Debug)]
pub struct Unbuffered;

/// Passes the requests of a call to `handler`, and encodes its responses. `bytes_max` limits the size of each request.
pub fn serve<In: Message + Default + 'static, Out: Message + 'static>(
    request: http::Request<Body>,
    bytes_max: usize,
    handler: impl FnOnce(Request<Streaming<In>>) -> Result<BoxStream<'static, Result<Out, Status>>, Status>,
) -> http::Response<Body> {
    let decoder = Codec::<Out, In>::default().decoder();
    let request = request.map(|body| Streaming::new_request(decoder, body, None, Some(bytes_max)));

    let mut response = match handler(Request::from_http(request)) {
        Ok(messages) => http::Response::new(Body::new(ResponseBody(Some(messages)))),
        Err(status) => return status.into_http(),
    };
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response.extensions_mut().insert(Unbuffered);
    response
}

/// `None` after the trailers.
struct ResponseBody<T>(Option<BoxStream<'static, Result<T, Status>>>);

impl<T: Message> http_body::Body for ResponseBody<T> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(messages) = &mut self.0 else { return Poll::Ready(None) };
        let status = match ready!(messages.poll_next_unpin(context)) {
            Some(Ok(message)) => return Poll::Ready(Some(Ok(Frame::data(encode(&message))))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };

        self.0 = None;
        let mut trailers = http::HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }
}

/// A flag for compression, the length and the message (gRPC over HTTP/2, "Length-Prefixed-Message").
fn encode(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut buffer = Vec::with_capacity(1 + size_of::<u32>() + len);

    buffer.put_u8(0);
    buffer.put_u32(u32::try_from(len).unwrap_or(u32::MAX));
    message.encode_raw(&mut buffer);
    buffer.into()
}
