//! Fuzz targets for the proxy's inspection of a call's first message: see docs/development/fuzzing.md.

use super::body::PeekableBody;
use super::target::parser_for;
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use prost::Message as _;
use quorate_fuzz::{peak_bytes, run};
use quorate_wire::v1;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;

const PATHS: [&str; 7] = [
    "Publisher/Publish",
    "Publisher/CloseSession",
    "Consumer/Consume",
    "Backup/ExportVhost",
    "Admin/CreateTopic",
    "Reader/Read",
    "Admin/ListVhosts",
];

#[test]
fn fuzz_place() {
    run!(|source, seen| {
        let path = format!("/quorate.v1.{}", source.choose(&PATHS).unwrap());
        let mut message = source.protobuf_message(|bytes| v1::PublishRequest::decode(bytes).is_ok());
        seen.count_valid();
        if source.boolean() {
            source.damage(&mut message);
        }
        let target = parser_for(&path).and_then(|parse| parse(&message));
        if path.ends_with("/Publish") {
            assert!(target.is_some() || v1::PublishRequest::decode(&message[..]).is_err());
        }
        seen.count_damaged(target.is_some());
        let _ = parser_for(&source.text());
    });
}

struct Pieces(VecDeque<Bytes>);

impl HttpBody for Pieces {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(self.0.pop_front().map(|piece| Ok(Frame::data(piece))))
    }
}

/// Runs a future that must complete without waiting.
fn poll_once<T>(work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    match work.as_mut().poll(&mut Context::from_waker(std::task::Waker::noop())) {
        Poll::Ready(done) => done,
        Poll::Pending => panic!("the body must not be pending"),
    }
}

async fn rest(mut body: PeekableBody) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        bytes.extend_from_slice(frame.unwrap().data_ref().unwrap());
    }
    bytes
}

/// However a body is split into chunks, peeking finds its first message and the complete body is replayed.
#[test]
fn fuzz_first_message() {
    run!(|source, seen| {
        let message = source.bytes(40);
        let mut bytes = vec![0];
        bytes.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
        bytes.extend(&message);
        bytes.extend(source.bytes(9));
        seen.count_valid();
        let is_intact = source.boolean();
        if !is_intact {
            source.damage(&mut bytes);
        }
        let mut pieces = VecDeque::new();
        let mut left = &bytes[..];
        while !left.is_empty() {
            let (piece, after) = left.split_at(left.len().min(source.below(12).max(1)));
            pieces.push_back(Bytes::copy_from_slice(piece));
            left = after;
        }
        let mut body = PeekableBody::new(Body::new(Pieces(pieces)));
        let (first, peak) = peak_bytes(|| poll_once(body.first_message()));
        assert!(peak <= 256 + 4 * bytes.len(), "{peak} bytes for {}", bytes.len());
        assert!(!is_intact || first.as_deref() == Some(&message[..]));
        seen.count_damaged(first.is_some());
        assert_eq!(poll_once(rest(body)), bytes);
    });
}
