//! The services that move messages.

use crate::call::{Responses, RpcResult, admin, admit, respond_with_stream};
use crate::{consumer, publisher, service};
use quorate_broker::Broker;
use quorate_wire::v1::backup_server::{Backup, BackupServer};
use quorate_wire::v1::consumer_server::{Consumer, ConsumerServer};
use quorate_wire::v1::publisher_server::{Publisher, PublisherServer};
use quorate_wire::v1::reader_server::{Reader, ReaderServer};
use quorate_wire::v1::requests_server::{Requests, RequestsServer};
use quorate_wire::{CLIENT_BYTES_MAX, v1};
use tonic::service::Routes;
use tonic::{Request, Response, Streaming};

pub(crate) fn add_to(routes: Routes, broker: &Broker) -> Routes {
    let services = Services { broker: broker.clone() };

    routes
        .add_service(PublisherServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(ConsumerServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(ReaderServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(RequestsServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(BackupServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
}

#[derive(Clone)]
struct Services {
    broker: Broker,
}

service! {
    impl Publisher for Services {
        type PublishStreamStream = Responses<v1::PublishResponse>;

        async fn publish(&self, request: Request<v1::PublishRequest>) -> RpcResult<v1::PublishResponse> {
            let client = admit(&self.broker, &request)?;
            publisher::publish(&self.broker, client, request.into_inner()).await
        }

        async fn publish_stream(
            &self,
            request: Request<Streaming<v1::PublishRequest>>,
        ) -> RpcResult<Self::PublishStreamStream> {
            let client = admit(&self.broker, &request)?;
            Ok(Response::new(publisher::publish_stream(self.broker.clone(), client, request.into_inner())))
        }
    }

    open_session(OpenSessionRequest) -> OpenSessionResponse;
    open_producer(OpenProducerRequest) -> OpenProducerResponse;
    close_session(CloseSessionRequest) -> CloseSessionResponse;
}

#[tonic::async_trait]
impl Consumer for Services {
    type ConsumeStream = Responses<v1::ConsumeResponse>;

    async fn consume(
        &self,
        request: Request<Streaming<v1::ConsumeRequest>>,
    ) -> RpcResult<Self::ConsumeStream> {
        let client = admit(&self.broker, &request)?;
        Ok(Response::new(consumer::consume(self.broker.clone(), client, request.into_inner())))
    }
}

service! {
    impl Reader for Services {
        type ReadStream = Responses<v1::ReadResponse>;

        async fn read(
            &self,
            request: Request<v1::ReadRequest>,
        ) -> RpcResult<Self::ReadStream> {
            let admin = admin(&self.broker, &request)?;
            respond_with_stream(admin.client(), admin.read(request.get_ref()).await)
        }
    }

    peek(PeekRequest) -> PeekResponse;
    trace(TraceRequest) -> TraceResponse;
}

service! {
    impl Requests for Services {
        type OpenInboxStream = Responses<v1::OpenInboxResponse>;

        async fn open_inbox(
            &self,
            request: Request<v1::OpenInboxRequest>,
        ) -> RpcResult<Self::OpenInboxStream> {
            let admin = admin(&self.broker, &request)?;
            respond_with_stream(admin.client(), admin.open_inbox(request.get_ref()).await)
        }
    }

    reply(ReplyRequest) -> ReplyResponse;
}

service! {
    impl Backup for Services {
        type ExportShardStream = Responses<v1::BackupPart>;

        async fn export_shard(
            &self,
            request: Request<v1::ExportShardRequest>,
        ) -> RpcResult<Self::ExportShardStream> {
            let admin = admin(&self.broker, &request)?;
            respond_with_stream(admin.client(), admin.export_shard(request.get_ref()).await)
        }
    }

    begin_restore(BeginRestoreRequest) -> BeginRestoreResponse;
    end_restore(EndRestoreRequest) -> EndRestoreResponse;
    restore_part(RestorePartRequest) -> RestorePartResponse;
}
