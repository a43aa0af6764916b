//! Tests that the methods which are documented as cancel safe can be dropped before they have returned.

use crate::consuming::TIMEOUT;
use crate::fake::FakeNode;
use bytes::Bytes;
use futures::future::{BoxFuture, pending};
use futures::stream::{self, BoxStream, StreamExt};
use quorate_client::{Client, ClientOptions, ConsumerOptions, ReadOptions, Reason, Refusal, v1};
use quorate_wire::status_of;
use std::convert::Infallible;
use std::task::{Context, Poll};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

/// The shards of the fake's virtual host `shop`.
const SHARDS: u32 = 3;

#[tokio::test]
async fn dropping_consume_detaches_from_every_shard() {
    for silent_shard in 0..SHARDS {
        let fake = FakeNode::default();
        fake.state().silent_shard = Some(silent_shard);
        let options = ClientOptions { vhost: "shop".to_owned(), ..ClientOptions::default() };
        let client = Client::new(&[fake.serve().await], options).unwrap();
        assert_eq!(client.shards().await.unwrap().count(), SHARDS);
        let mut attached = fake.attached.subscribe();
        tokio::select! {
            _ = client.consume("s", ConsumerOptions::default()) => panic!("one shard never answers"),
            _ = attached.wait_for(|count| *count == silent_shard + 1) => {}
        }
        let detached = timeout(TIMEOUT, attached.wait_for(|count| *count == 0)).await.is_ok();
        assert!(detached, "consumers remain after the attach to shard {silent_shard} was dropped");
    }
}

#[tokio::test]
async fn reader_continues_after_next_was_dropped_while_fetching_the_shard_count() {
    let fake = FakeNode::default();
    fake.state().is_admin_silent = true;
    let options = ClientOptions { vhost: "shop".to_owned(), ..ClientOptions::default() };
    let client = Client::new(&[fake.serve().await], options).unwrap();
    let mut reader = client.read("t", ReadOptions::default());
    tokio::select! {
        next = reader.next() => panic!("the shard count is never answered: {next:?}"),
        () = fake.admin_call_ignored.notified() => {}
    }
    fake.state().is_admin_silent = false;
    let mut shards = Vec::new();
    while let Some(message) = timeout(TIMEOUT, reader.next()).await.unwrap() {
        shards.push(message.unwrap().shard);
    }
    assert_eq!(shards, [0, 1, 2]);
}

/// A `Reader` service for a topic that has one message on each shard.
pub(crate) struct SpreadTopic;

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl v1::reader_server::Reader for SpreadTopic {
    type ReadStream = BoxStream<'static, Result<v1::ReadResponse, Status>>;

    async fn read(&self, request: Request<v1::ReadRequest>) -> Reply<Self::ReadStream> {
        if request.get_ref().shard.is_none() {
            return Err(status_of(&Refusal::new(Reason::WrongShard, "the topic is spread")));
        }
        let run = v1::Run { messages: vec![Bytes::new()], ..Default::default() };
        Ok(Response::new(stream::iter([Ok(v1::ReadResponse { runs: vec![run], next_offset: 1 })]).boxed()))
    }

    async fn peek(&self, _: Request<v1::PeekRequest>) -> Reply<v1::PeekResponse> {
        Err(Status::unimplemented("the fake only reads"))
    }

    async fn trace(&self, _: Request<v1::TraceRequest>) -> Reply<v1::TraceResponse> {
        Err(Status::unimplemented("the fake only reads"))
    }
}

/// An `Admin` service that answers only `DescribeVhost`.
#[derive(Clone)]
pub(crate) struct FakeAdmin(pub(crate) FakeNode);

impl NamedService for FakeAdmin {
    const NAME: &'static str = "quorate.v1.Admin";
}

impl UnaryService<v1::DescribeVhostRequest> for DescribeVhost {
    type Response = v1::DescribeVhostResponse;
    type Future = BoxFuture<'static, Reply<Self::Response>>;

    fn call(&mut self, _: Request<v1::DescribeVhostRequest>) -> Self::Future {
        if self.0.state().is_admin_silent {
            self.0.admin_call_ignored.notify_one();
            return Box::pin(pending());
        }
        let mut response = v1::DescribeVhostResponse::default();
        response.vhost.get_or_insert_default().groups = (1..=u64::from(SHARDS)).collect();
        Box::pin(async { Ok(Response::new(response)) })
    }
}

struct DescribeVhost(FakeNode);

impl Service<http::Request<Body>> for FakeAdmin {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let service = DescribeVhost(self.0.clone());
        Box::pin(async move { Ok(Grpc::new(ProstCodec::default()).unary(service, request).await) })
    }
}
