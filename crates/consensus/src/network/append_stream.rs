//! An *append stream* is a sequence of requests that openraft sends to one follower.
//!
//! It starts with one gRPC call for each request, on the channel that all groups share. Many streams have only one
//! request, because a new leader searches for the end of the follower's log. A longer stream opens an
//! [`AppendConnection`] during these calls, and continues on it as a [`Pipeline`].

use super::append_connection::AppendConnection;
use super::client::{Client, RpcError};
use super::pipeline::Pipeline;
use crate::codec::{AppendRequest, AppendResponse};
use futures::future::BoxFuture;
use futures::{Stream, StreamExt, stream};

/// Sends `first` and then the requests of `input`. After an error, the caller must stop polling or end `input`.
pub(super) fn responses(
    client: Client,
    first: AppendRequest,
    input: impl Stream<Item = AppendRequest> + Send + Unpin + 'static,
) -> impl Stream<Item = Result<AppendResponse, RpcError>> + Send {
    // A future does nothing until it is polled, so a stream that ends after `first` never connects.
    let transport = Transport::Connecting(Box::pin(AppendConnection::open(client.clone())));
    let state = Box::new(AppendStream { client: client.clone(), input, transport });

    let rest = stream::try_unfold(state, |mut state| async move {
        Ok(state.next_response().await?.map(|response| (response, state)))
    });
    stream::once(Box::pin(async move { client.append(first).await })).chain(rest)
}

struct AppendStream<S> {
    client: Client,
    input: S,
    transport: Transport,
}

enum Transport {
    Connecting(BoxFuture<'static, AppendConnection>),
    Connected(Box<Pipeline>),
}

impl<S: Stream<Item = AppendRequest> + Unpin> AppendStream<S> {
    async fn next_response(&mut self) -> Result<Option<AppendResponse>, RpcError> {
        let Self { client, input, transport } = self;

        loop {
            if let Transport::Connected(pipeline) = transport {
                return pipeline.next_response(input).await;
            }

            let request = tokio::select! {
                biased;
                request = input.next() => request,
                () = transport.connect(client) => continue,
            };
            let Some(request) = request else { return Ok(None) };

            // The call must be answered before the connection is used, or a later request could overtake it.
            let mut call = Box::pin(client.append(request));
            return tokio::select! {
                biased;
                response = &mut call => response.map(Some),
                () = transport.connect(client) => call.await.map(Some),
            };
        }
    }
}

impl Transport {
    /// Waits until the connection is open. Cancel safe.
    async fn connect(&mut self, client: &Client) {
        if let Self::Connecting(connecting) = self {
            let connection = connecting.await;
            *self = Self::Connected(Box::new(Pipeline::new(client.clone(), connection)));
        }
    }
}
