//! Tests that the methods which are documented as cancel safe can be dropped before they have returned.

use crate::consuming::TIMEOUT;
use crate::fake::FakeNode;
use bytes::Bytes;
use futures::future::pending;
use futures::stream::{self, BoxStream, StreamExt};
use quorate_client::{Client, ClientOptions, ConsumerOptions, ReadOptions, v1};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

#[tokio::test]
async fn dropping_consume_detaches() {
    let fake = FakeNode::default();
    fake.state().is_attach_silent = true;
    let client = Client::new(&[fake.serve().await], ClientOptions::default()).unwrap();

    let mut attached = fake.attached.subscribe();
    tokio::select! {
        _ = client.consume("s", ConsumerOptions::default()) => panic!("the attach is never answered"),
        _ = attached.wait_for(|count| *count == 1) => {}
    }

    let detached = timeout(TIMEOUT, attached.wait_for(|count| *count == 0)).await.is_ok();
    assert!(detached, "the consumer remains after its attach was dropped");
}

#[tokio::test]
async fn reader_continues_after_next_was_dropped_while_opening_the_stream() {
    let fake = FakeNode::default();
    fake.state().is_read_silent = true;
    let client = Client::new(&[fake.serve().await], ClientOptions::default()).unwrap();

    let mut reader = client.read("t", ReadOptions::default());
    tokio::select! {
        next = reader.next() => panic!("the read is never answered: {next:?}"),
        () = fake.read_ignored.notified() => {}
    }
    fake.state().is_read_silent = false;

    let mut offsets = Vec::new();
    while let Some(message) = timeout(TIMEOUT, reader.next()).await.unwrap() {
        offsets.push(message.unwrap().offset);
    }
    assert_eq!(offsets, [0, 1, 2]);
}

/// A `Reader` service for a topic that has three messages.
pub(crate) struct FakeReader(pub(crate) FakeNode);

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl v1::reader_server::Reader for FakeReader {
    type ReadStream = BoxStream<'static, Result<v1::ReadResponse, Status>>;
    type TailStream = BoxStream<'static, Result<v1::TailResponse, Status>>;

    async fn read(&self, _: Request<v1::ReadRequest>) -> Reply<Self::ReadStream> {
        if self.0.state().is_read_silent {
            self.0.read_ignored.notify_one();
            return pending().await;
        }

        let run = v1::Run { messages: vec![Bytes::new(); 3], ..Default::default() };
        Ok(Response::new(stream::iter([Ok(v1::ReadResponse { runs: vec![run], next_offset: 3 })]).boxed()))
    }

    async fn tail(&self, _: Request<v1::TailRequest>) -> Reply<Self::TailStream> {
        Err(Status::unimplemented("the fake only reads"))
    }

    async fn peek(&self, _: Request<v1::PeekRequest>) -> Reply<v1::PeekResponse> {
        Err(Status::unimplemented("the fake only reads"))
    }

    async fn trace(&self, _: Request<v1::TraceRequest>) -> Reply<v1::TraceResponse> {
        Err(Status::unimplemented("the fake only reads"))
    }
}
