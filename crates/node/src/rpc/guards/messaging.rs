//! Required permissions for the messaging services: `quorate.v1.Publisher`, `Consumer`, `Reader` and `Requests`.

use super::stream::while_permitted;
use super::{caller, guarded};
use crate::auth::Caller;
use crate::auth::Requirement::{AnyInNamespace, OnName, OnSomeName};
use crate::rpc::{ConsumerService, PublisherService, ReaderService, RequestsService};
use quorate_types::Permission::{Consume, Publish};
use quorate_wire::status_of;
use quorate_wire::v1::{
    self, consumer_server::Consumer, publisher_server::Publisher, reader_server::Reader,
    requests_server::Requests,
};
use tonic::{Request, Response, Status, Streaming};

pub(crate) type AnyPublisher =
    dyn Publisher<PublishStreamStream = <PublisherService as Publisher>::PublishStreamStream>;
pub(crate) type AnyConsumer = dyn Consumer<ConsumeStream = <ConsumerService as Consumer>::ConsumeStream>;
pub(crate) type AnyReader = dyn Reader<ReadStream = <ReaderService as Reader>::ReadStream>;
pub(crate) type AnyRequests = dyn Requests<OpenInboxStream = <RequestsService as Requests>::OpenInboxStream>;

guarded! {
    Publisher for AnyPublisher; {
        type PublishStreamStream = <PublisherService as Publisher>::PublishStreamStream;

        // The service checks each topic and subscription that the request names.
        async fn publish(
            &self,
            request: Request<v1::PublishRequest>,
        ) -> Result<Response<v1::PublishResponse>, Status> {
            caller(&request)?;
            self.0.publish(request).await
        }

        // The service checks each request of the stream.
        async fn publish_stream(
            &self,
            request: Request<Streaming<v1::PublishRequest>>,
        ) -> Result<Response<Self::PublishStreamStream>, Status> {
            caller(&request)?;
            self.0.publish_stream(request).await
        }
    }
    // Any permission is enough, because admin changes use sessions too.
    open_session(OpenSessionRequest) -> OpenSessionResponse: |m| [AnyInNamespace(&m.namespace)], None;
    open_producer(OpenProducerRequest) -> OpenProducerResponse: |m| [OnSomeName(Publish, &m.namespace)], None;
    close_session(CloseSessionRequest) -> CloseSessionResponse: |m| [AnyInNamespace(&m.namespace)], None;
}

#[tonic::async_trait]
impl Consumer for super::Guarded<AnyConsumer> {
    type ConsumeStream = <ConsumerService as Consumer>::ConsumeStream;

    // The service checks the subscription that the first request names.
    async fn consume(
        &self,
        request: Request<Streaming<v1::ConsumeRequest>>,
    ) -> Result<Response<Self::ConsumeStream>, Status> {
        caller(&request)?;
        self.0.consume(request).await
    }
}

guarded! {
    Reader for AnyReader; {
        type ReadStream = <ReaderService as Reader>::ReadStream;

        async fn read(&self, request: Request<v1::ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
            let caller = caller(&request)?;
            let (namespace, topic) = (request.get_ref().namespace.clone(), request.get_ref().topic.clone());
            let permitted = move |caller: &Caller| caller.check(OnName(Consume, &namespace, &topic));
            permitted(&caller).map_err(|refusal| status_of(&refusal))?;
            Ok(self.0.read(request).await?.map(|messages| while_permitted(messages, caller, permitted)))
        }
    }
    peek(PeekRequest) -> PeekResponse: |m| [OnName(Consume, &m.namespace, &m.subscription)], None;
    trace(TraceRequest) -> TraceResponse: |m| [OnName(Consume, &m.namespace, &m.topic)], None;
}

guarded! {
    Requests for AnyRequests; {
        type OpenInboxStream = <RequestsService as Requests>::OpenInboxStream;

        async fn open_inbox(
            &self,
            request: Request<v1::OpenInboxRequest>,
        ) -> Result<Response<Self::OpenInboxStream>, Status> {
            let caller = caller(&request)?;
            let is_logged_in = |caller: &Caller| caller.with_cache().check_authenticated();
            Ok(self.0.open_inbox(request).await?.map(|replies| while_permitted(replies, caller, is_logged_in)))
        }
    }
    // The address of an inbox cannot be guessed, so knowing it is the permission.
    reply(ReplyRequest) -> ReplyResponse: |_m| [], None;
}
