//! Tests that dropping `consume()` before it has returned detaches the consumer.

use crate::consuming::TIMEOUT;
use crate::fake::FakeNode;
use futures::future::{BoxFuture, Ready, ready};
use quorate_client::{Client, ClientOptions, ConsumerOptions, v1};
use std::convert::Infallible;
use std::task::{Context, Poll};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

/// The shards of the fake's namespace `shop`.
const SHARDS: u32 = 3;

#[tokio::test]
async fn dropping_consume_detaches_from_every_shard() {
    for silent_shard in 0..SHARDS {
        let fake = FakeNode::default();
        fake.state().silent_shard = Some(silent_shard);
        let options = ClientOptions { namespace: "shop".to_owned(), ..ClientOptions::default() };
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

/// An `Admin` service that answers only `DescribeNamespace`.
#[derive(Clone)]
pub(crate) struct FakeAdmin;

impl NamedService for FakeAdmin {
    const NAME: &'static str = "quorate.v1.Admin";
}

impl UnaryService<v1::DescribeNamespaceRequest> for DescribeNamespace {
    type Response = v1::DescribeNamespaceResponse;
    type Future = Ready<Result<Response<Self::Response>, Status>>;

    fn call(&mut self, _: Request<v1::DescribeNamespaceRequest>) -> Self::Future {
        let mut response = v1::DescribeNamespaceResponse::default();
        response.namespace.get_or_insert_default().groups = (1..=u64::from(SHARDS)).collect();
        ready(Ok(Response::new(response)))
    }
}

struct DescribeNamespace;

impl Service<http::Request<Body>> for FakeAdmin {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(async move { Ok(Grpc::new(ProstCodec::default()).unary(DescribeNamespace, request).await) })
    }
}
