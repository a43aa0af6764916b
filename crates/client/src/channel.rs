//! A gRPC channel to a node, over the network or within this process.

use crate::login::Login;
use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use quorate_wire::{CLIENT_BYTES_MAX, CLIENT_NAME_KEY, InProcess, v1};
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport;

/// A channel to one node. Cheap to clone.
#[derive(Clone)]
pub(crate) enum Channel {
    /// A connection. The credentials and the client's name become headers of every call.
    Network { inner: transport::Channel, name: Option<http::HeaderValue>, login: Option<Login> },
    /// The services of a node in this process.
    InProcess(InProcess),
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
        definitions -> v1::definitions_client::DefinitionsClient<Self>;
        links -> v1::links_client::LinksClient<Self>;
        mqtt -> v1::mqtt_client::MqttClient<Self>;
        publisher -> v1::publisher_client::PublisherClient<Self>;
        quotas -> v1::quotas_client::QuotasClient<Self>;
        reader -> v1::reader_client::ReaderClient<Self>;
        virtual_hosts -> v1::virtual_hosts_client::VirtualHostsClient<Self>;
    }
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = transport::Error;
    type Future = BoxFuture<'static, Result<Self::Response, transport::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), transport::Error>> {
        match self {
            Self::Network { inner, .. } => Service::<http::Request<Body>>::poll_ready(inner, cx),
            Self::InProcess(services) => services.poll_ready(cx).map_err(|never| match never {}),
        }
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        match self {
            Self::Network { inner, name, login } => {
                if let Some(name) = name {
                    request.headers_mut().insert(CLIENT_NAME_KEY, name.clone());
                }
                if let Some(login) = login {
                    login.add_to(request.headers_mut());
                }
                inner.call(request).boxed()
            }
            Self::InProcess(services) => services.call(request).map_err(|never| match never {}).boxed(),
        }
    }
}
