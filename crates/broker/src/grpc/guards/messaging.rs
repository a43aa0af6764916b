//! Required permissions for the messaging services: `quorate.v1.Publisher`, `Consumer`, `Reader` and `Requests`.
//! The `guarded!` macro in `mod.rs` explains how to read the entries.

use super::stream::while_permitted;
use super::{caller, guarded};
use crate::admin::reader::{self, inspect};
use crate::admin::{Responses, RpcResult};
use crate::auth::Caller;
use crate::auth::Requirement::{MessagingIn, OnName, OnSomeName};
use crate::grpc::publisher::sessions::{self, owner};
use crate::grpc::publisher::{self};
use crate::grpc::{admission, consumer, requests};
use quorate_types::Permission::{Consume, Publish};
use quorate_wire::v1;
use quorate_wire::v1::consumer_server::Consumer;
use quorate_wire::v1::publisher_server::Publisher;
use quorate_wire::v1::reader_server::Reader;
use quorate_wire::v1::requests_server::Requests;
use tonic::{Request, Streaming};

guarded! {
    Publisher using gateway; {
        type PublishStreamStream = Responses<v1::PublishResponse>;

        // The handler checks each topic and subscription that the request names.
        async fn publish(&self, request: Request<v1::PublishRequest>) -> RpcResult<v1::PublishResponse> {
            caller(&request)?;
            Box::pin(publisher::publish(&self.gateway, request)).await
        }

        // The handler checks each request of the stream.
        async fn publish_stream(&self, request: Request<Streaming<v1::PublishRequest>>) -> RpcResult<Self::PublishStreamStream> {
            caller(&request)?;
            publisher::publish_stream(&self.gateway, request)
        }
    }
    // Publishing need not be permitted, because admin changes use sessions too.
    open_session(OpenSessionRequest) -> OpenSessionResponse: |m| [MessagingIn(&m.namespace)], None => sessions::open_session with owner;
    open_producer(OpenProducerRequest) -> OpenProducerResponse: |m| [OnSomeName(Publish, &m.namespace)], None => sessions::open_producer with owner;
    close_session(CloseSessionRequest) -> CloseSessionResponse: |m| [MessagingIn(&m.namespace)], None => sessions::close_session with owner;
}

#[tonic::async_trait]
impl Consumer for super::Guarded {
    type ConsumeStream = Responses<v1::ConsumeResponse>;

    // The handler checks the subscription that the first request names.
    async fn consume(
        &self,
        request: Request<Streaming<v1::ConsumeRequest>>,
    ) -> RpcResult<Self::ConsumeStream> {
        caller(&request)?;
        consumer::consume(&self.gateway, request)
    }
}

guarded! {
    Reader using gateway; {
        type ReadStream = Responses<v1::ReadResponse>;

        async fn read(&self, request: Request<v1::ReadRequest>) -> RpcResult<Self::ReadStream> {
            let caller = caller(&request)?;
            let (namespace, topic) = (request.get_ref().namespace.clone(), request.get_ref().topic.clone());
            let permitted = move |caller: &Caller| caller.check(OnName(Consume, &namespace, &topic));
            permitted(&caller).map_err(|refusal| self.gateway.status(&refusal))?;
            let messages = Box::pin(reader::read(&self.gateway, request.get_ref(), admission(&request)?)).await;
            self.gateway.respond(messages.map(|messages| while_permitted(messages, caller, permitted)))
        }
    }
    peek(PeekRequest) -> PeekResponse: |m| [OnName(Consume, &m.namespace, &m.subscription)], None => inspect::peek with admission;
    trace(TraceRequest) -> TraceResponse: |m| [OnName(Consume, &m.namespace, &m.topic)], None => inspect::trace with admission, caller;
}

#[tonic::async_trait]
impl Requests for super::Guarded {
    type OpenInboxStream = Responses<v1::OpenInboxResponse>;

    async fn open_inbox(&self, request: Request<v1::OpenInboxRequest>) -> RpcResult<Self::OpenInboxStream> {
        let caller = caller(&request)?;
        let is_logged_in = |caller: &Caller| caller.with_cache().check_authenticated();
        let replies = requests::open_inbox(&self.gateway, &self.inboxes, request.get_ref());
        self.gateway.respond(replies.map(|replies| while_permitted(replies, caller, is_logged_in)))
    }

    // The address of an inbox cannot be guessed, so knowing it is the permission.
    async fn reply(&self, request: Request<v1::ReplyRequest>) -> RpcResult<v1::ReplyResponse> {
        caller(&request)?;
        let replied = requests::reply(&self.cluster.local, &self.inboxes, request.into_inner()).await;
        self.gateway.respond(replied.map(|()| v1::ReplyResponse {}))
    }
}
