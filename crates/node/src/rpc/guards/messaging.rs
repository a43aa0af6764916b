//! Required permissions for the messaging services: `quorate.v1.Publisher`, `Consumer`, `Reader` and `Requests`.

use super::stream::while_permitted;
use super::{caller, guarded};
use crate::auth::Caller;
use crate::auth::Requirement::{AnyInNamespace, OnName, OnSomeName};
use crate::rpc::publisher::sessions::owner;
use crate::rpc::{ConsumerService, PublisherService, ReaderService, RequestsService};
use crate::rpc::{Responses, RpcResult, admission};
use quorate_types::Permission::{Consume, Publish};
use quorate_wire::v1::{
    self, consumer_server::Consumer, publisher_server::Publisher, reader_server::Reader,
    requests_server::Requests,
};
use tonic::{Request, Streaming};

guarded! {
    Publisher for PublisherService; {
        type PublishStreamStream = Responses<v1::PublishResponse>;

        // The service checks each topic and subscription that the request names.
        async fn publish(&self, request: Request<v1::PublishRequest>) -> RpcResult<v1::PublishResponse> {
            caller(&request)?;
            Box::pin(self.0.publish(request)).await
        }

        // The service checks each request of the stream.
        async fn publish_stream(&self, request: Request<Streaming<v1::PublishRequest>>) -> RpcResult<Self::PublishStreamStream> {
            caller(&request)?;
            self.0.publish_stream(request)
        }
    }
    // Any permission is enough, because admin changes use sessions too.
    open_session(OpenSessionRequest) -> OpenSessionResponse: |m| [AnyInNamespace(&m.namespace)], None => open_session with owner;
    open_producer(OpenProducerRequest) -> OpenProducerResponse: |m| [OnSomeName(Publish, &m.namespace)], None => open_producer with owner;
    close_session(CloseSessionRequest) -> CloseSessionResponse: |m| [AnyInNamespace(&m.namespace)], None => close_session;
}

#[tonic::async_trait]
impl Consumer for super::Guarded<ConsumerService> {
    type ConsumeStream = Responses<v1::ConsumeResponse>;

    // The service checks the subscription that the first request names.
    async fn consume(
        &self,
        request: Request<Streaming<v1::ConsumeRequest>>,
    ) -> RpcResult<Self::ConsumeStream> {
        caller(&request)?;
        self.0.consume(request)
    }
}

guarded! {
    Reader for ReaderService; {
        type ReadStream = Responses<v1::ReadResponse>;

        async fn read(&self, request: Request<v1::ReadRequest>) -> RpcResult<Self::ReadStream> {
            let caller = caller(&request)?;
            let (namespace, topic) = (request.get_ref().namespace.clone(), request.get_ref().topic.clone());
            let permitted = move |caller: &Caller| caller.check(OnName(Consume, &namespace, &topic));
            permitted(&caller).map_err(|refusal| self.0.gateway.status(&refusal))?;
            let messages = Box::pin(self.0.read(request.get_ref(), admission(&request)?)).await;
            self.0.gateway.respond(messages.map(|messages| while_permitted(messages, caller, permitted)))
        }
    }
    peek(PeekRequest) -> PeekResponse: |m| [OnName(Consume, &m.namespace, &m.subscription)], None => peek with admission;
    trace(TraceRequest) -> TraceResponse: |m| [OnName(Consume, &m.namespace, &m.topic)], None => trace with admission;
}

#[tonic::async_trait]
impl Requests for super::Guarded<RequestsService> {
    type OpenInboxStream = Responses<v1::OpenInboxResponse>;

    async fn open_inbox(&self, request: Request<v1::OpenInboxRequest>) -> RpcResult<Self::OpenInboxStream> {
        let caller = caller(&request)?;
        let is_logged_in = |caller: &Caller| caller.with_cache().check_authenticated();
        let replies = self.0.open_inbox(request.get_ref());
        self.0.gateway.respond(replies.map(|replies| while_permitted(replies, caller, is_logged_in)))
    }

    // The address of an inbox cannot be guessed, so knowing it is the permission.
    async fn reply(&self, request: Request<v1::ReplyRequest>) -> RpcResult<v1::ReplyResponse> {
        caller(&request)?;
        self.0.gateway.respond(self.0.reply(request.into_inner()).await.map(|()| v1::ReplyResponse {}))
    }
}
