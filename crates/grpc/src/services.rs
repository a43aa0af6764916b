//! The services that move messages.

use crate::call::{Responses, RpcResult, admin, admit, respond_with_stream, service};
use crate::{consumer, publisher};
use quorate_broker::Broker;
use quorate_wire::v1::backup_server::{Backup, BackupServer};
use quorate_wire::v1::publisher_server::{Publisher, PublisherServer};
use quorate_wire::v1::reader_server::{Reader, ReaderServer};
use quorate_wire::{CLIENT_BYTES_MAX, unbuffered_stream, v1};
use tonic::body::Body;
use tonic::codegen::http;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::{Request, Response, Streaming};

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::task::{Context, Poll};

pub(crate) fn add_to(routes: Routes, broker: &Broker) -> Routes {
    let services = Services { broker: broker.clone() };

    routes
        .add_service(PublisherServer::new(services.clone()).max_decoding_message_size(CLIENT_BYTES_MAX))
        .add_service(ConsumerService(broker.clone()))
        .add_service(ReaderServer::new(services).max_decoding_message_size(CLIENT_BYTES_MAX))
}

/// The service for backups, which the peer port also offers for `--as-node`.
pub(crate) fn backup(broker: &Broker) -> BackupServer<impl Backup + use<>> {
    BackupServer::new(Services { broker: broker.clone() }).max_decoding_message_size(CLIENT_BYTES_MAX)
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

/// Replaces the generated server, because its streams are many and long-lived: see [`unbuffered_stream`].
#[derive(Clone)]
struct ConsumerService(Broker);

impl NamedService for ConsumerService {
    const NAME: &'static str = v1::consumer_server::SERVICE_NAME;
}

impl tower::Service<http::Request<Body>> for ConsumerService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() != "/quorate.v1.Consumer/Consume" {
            return ready(Ok(tonic::Status::unimplemented("").into_http()));
        }

        ready(Ok(unbuffered_stream::serve(request, CLIENT_BYTES_MAX, |request| {
            let client = admit(&self.0, &request)?;
            Ok(consumer::consume(self.0.clone(), client, request.into_inner()))
        })))
    }
}

service! {
    impl Reader for Services {
        type ReadStream = Responses<v1::ReadResponse>;
        type TailStream = Responses<v1::TailResponse>;

        async fn read(
            &self,
            request: Request<v1::ReadRequest>,
        ) -> RpcResult<Self::ReadStream> {
            let admin = admin(&self.broker, &request)?;
            respond_with_stream(admin.client(), admin.read(request.get_ref()).await)
        }

        async fn tail(&self, request: Request<v1::TailRequest>) -> RpcResult<Self::TailStream> {
            let admin = admin(&self.broker, &request)?;
            respond_with_stream(admin.client(), admin.tail(request.get_ref()).await)
        }
    }

    peek(PeekRequest) -> PeekResponse;
    trace(TraceRequest) -> TraceResponse;
}

service! {
    impl Backup for Services {
        type ExportVhostStream = Responses<v1::BackupPart>;

        async fn export_vhost(
            &self,
            request: Request<v1::ExportVhostRequest>,
        ) -> RpcResult<Self::ExportVhostStream> {
            let admin = admin(&self.broker, &request)?;
            respond_with_stream(admin.client(), admin.export_vhost(request.get_ref()).await)
        }
    }

    begin_restore(BeginRestoreRequest) -> BeginRestoreResponse;
    end_restore(EndRestoreRequest) -> EndRestoreResponse;
    restore_part(RestorePartRequest) -> RestorePartResponse;
}
