//! A gRPC channel to a node that adds the client's credentials to every call.

use crate::credentials::Credentials;
use quorate_wire::{CLIENT_BYTES_MAX, v1};
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport;

/// A channel that sets the `authorization` header of every call. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Channel {
    pub(crate) inner: transport::Channel,
    pub(crate) credentials: Option<Credentials>,
}

/// Defines one method per gRPC service. It returns the service's client, which accepts responses of the maximum size.
macro_rules! service_clients {
    ($($method:ident -> $client:ty;)*) => {$(
        pub(crate) fn $method(self) -> $client {
            <$client>::new(self).max_decoding_message_size(CLIENT_BYTES_MAX)
        }
    )*};
}

impl Channel {
    service_clients! {
        access -> v1::access_client::AccessClient<Self>;
        admin -> v1::admin_client::AdminClient<Self>;
        backup -> v1::backup_client::BackupClient<Self>;
        cluster -> v1::cluster_client::ClusterClient<Self>;
        consumer -> v1::consumer_client::ConsumerClient<Self>;
        publisher -> v1::publisher_client::PublisherClient<Self>;
        quotas -> v1::quotas_client::QuotasClient<Self>;
        reader -> v1::reader_client::ReaderClient<Self>;
        requests -> v1::requests_client::RequestsClient<Self>;
    }
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = transport::Error;
    type Future = <transport::Channel as Service<http::Request<Body>>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), transport::Error>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.inner, cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if let Some(credentials) = &self.credentials {
            request.headers_mut().insert(http::header::AUTHORIZATION, credentials.header());
        }
        self.inner.call(request)
    }
}
