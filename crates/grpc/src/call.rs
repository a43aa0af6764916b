//! Translates between a gRPC call and the broker: the client on the way in, and refusals on the way out.

use futures::TryStreamExt;
use futures::stream::BoxStream;
use quorate_broker::{Admin, Broker, Caller, Client, MessageForm, OpenOptions};
use quorate_types::Refusal;
use quorate_wire::{CLIENT_NAME_KEY, ConnectionInfo, sanitize_client_name, status_of};
use std::sync::Arc;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status};

/// How a stream uses a virtual host.
pub(crate) const STREAM: OpenOptions = OpenOptions {
    client_retries: true,
    is_long_lived: true,
    administrators_impersonate: true,
    form: MessageForm::Grpc,
};
/// How a unary call uses a virtual host.
pub(crate) const REQUEST: OpenOptions = OpenOptions { is_long_lived: false, ..STREAM };

/// The result of a gRPC method.
pub(crate) type RpcResult<T> = Result<Response<T>, Status>;

/// The response stream of a gRPC method.
pub(crate) type Responses<T> = BoxStream<'static, Result<T, Status>>;

/// Implements a gRPC service for a type with the field `broker`. The braces hold handwritten items. Each line after them
/// passes a call to the method of [`Admin`] with the same name, or with the name after `=`. The reason after `|` is an ordinary
/// answer, which is neither counted nor logged: programs describe an object to learn whether it exists.
macro_rules! service {
    (
        impl $service:ident for $type:ident { $($handwritten:tt)* }
        $($method:ident($request:ident) -> $response:ident $(| $answer:ident)? $(= $target:ident)?;)*
    ) => {
        #[tonic::async_trait]
        impl $service for $type {
            $($handwritten)*

            $(async fn $method(
                &self,
                request: tonic::Request<quorate_wire::v1::$request>,
            ) -> $crate::call::RpcResult<quorate_wire::v1::$response> {
                let admin = $crate::call::admin(&self.broker, &request)?;
                let result = $crate::call::service!(@call admin, request, $($target)? $method).await;
                result.map(tonic::Response::new).map_err(|refusal| {
                    $(if refusal.reason == quorate_types::Reason::$answer {
                        return quorate_wire::status_of(&refusal);
                    })?
                    $crate::call::refuse(admin.client(), &refusal)
                })
            })*
        }
    };
    (@call $admin:ident, $request:ident, $target:ident $($method:ident)?) => {
        $admin.$target($request.get_ref())
    };
}
pub(crate) use service;

/// The broker's calls, on behalf of the sender of a request.
///
/// # Errors
/// `NOT_READY` or `UNAUTHENTICATED`.
pub(crate) fn admin<R>(broker: &Broker, request: &Request<R>) -> Result<Admin, Status> {
    broker.admin(client_of(request.metadata(), request.extensions())).map_err(|refusal| status_of(&refusal))
}

/// The sender of a request. Fails like [`admin`].
pub(crate) fn admit<R>(broker: &Broker, request: &Request<R>) -> Result<Client, Status> {
    let client = client_of(request.metadata(), request.extensions());
    broker.admit(&client).map_err(|refusal| status_of(&refusal))?;
    Ok(client)
}

/// Reports a refusal, and converts it to the status that ends the call.
pub(crate) fn refuse(client: &Client, refusal: &Refusal) -> Status {
    client.report_refusal(refusal);
    status_of(refusal)
}

pub(crate) fn respond_with_stream<T: 'static>(
    client: &Client,
    result: Result<BoxStream<'static, Result<T, Refusal>>, Refusal>,
) -> RpcResult<Responses<T>> {
    let responses = result.map_err(|refusal| refuse(client, &refusal))?;
    let client = client.clone();

    Ok(Response::new(Box::pin(responses.map_err(move |refusal| refuse(&client, &refusal)))))
}

/// The sender of a request, who may not be authenticated.
pub(crate) fn client_of(metadata: &MetadataMap, extensions: &Extensions) -> Client {
    let caller = extensions.get().cloned().unwrap_or(Caller::Anonymous);
    // Only the calls that nodes make to each other arrive without an admission.
    let mut client = match extensions.get() {
        Some(admission) => Client::new(caller, Arc::clone(admission)),
        None => Client::internal(caller),
    };

    // A proxy's connection carries the calls of many clients.
    let of_call = extensions.get::<ConnectionInfo>().map(|connection| connection.remote);
    client.remote = client.caller.remote().or(of_call).unwrap_or(client.remote);
    if let Some(name) = metadata.get(CLIENT_NAME_KEY) {
        client.name = sanitize_client_name(name.as_bytes()).into();
    }
    client
}
