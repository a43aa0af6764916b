//! An *append stream* is a sequence of requests that openraft sends to one follower.
//!
//! It starts with one gRPC call for each request, on the channel that all groups share. Many streams have only one
//! request, because a new leader searches for the end of the follower's log. A longer stream opens an
//! [`AppendConnection`] during these calls, and continues on it as a [`Pipeline`]. A large request waits for that connection, on which
//! only silence is a failure.
//!
//! openraft purges no entry that a running stream has yet to send. A follower on a slow network could therefore fill the leader's
//! disk. So a stream fails when its follower is too far behind, and that follower receives a snapshot instead.

use super::append_connection::AppendConnection;
use super::client::{Client, RpcError, unreachable};
use super::pipeline::Pipeline;
use crate::codec::{self, AppendRequest, AppendResponse};
use crate::replica::{LogRetentionGuard, Replica};
use futures::future::BoxFuture;
use futures::{Stream, StreamExt, stream};
use openraft::AnyError;
use quorate_types::simulation;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// A larger request could outlast the timeout of a call on a slow network.
const CALL_BYTES_MAX: usize = 32 << 10;

/// The same after a call has failed.
const SMALL_CALL_BYTES_MAX: usize = 1 << 10;

/// Sends `first` and then the requests of `input`. After an error, the caller must stop polling or end `input`.
pub(super) fn responses(
    client: Client,
    first: AppendRequest,
    input: impl Stream<Item = AppendRequest> + Send + Unpin + 'static,
) -> impl Stream<Item = Result<AppendResponse, RpcError>> + Send {
    // A future does nothing until it is polled, so a stream that ends after `first` never connects.
    let transport = Transport::Connecting(Box::pin(AppendConnection::open(client.clone())));
    let state = Box::new(AppendStream { client: client.clone(), first: Some(first), input, transport });
    let responses = stream::try_unfold(state, |mut state| async move {
        Ok::<_, RpcError>(state.next_response().await?.map(|response| (response, state)))
    });
    let mut progress = FollowerProgress { replica: Arc::clone(&client.replica), log_guard: None };

    responses.map(move |response| progress.record(response?))
}

/// Retains the entries that the follower of a stream needs next.
struct FollowerProgress {
    replica: Arc<Replica>,
    log_guard: Option<Arc<LogRetentionGuard>>,
}

impl FollowerProgress {
    /// Fails if the log is to be purged beyond the follower's last entry.
    fn record(&mut self, response: AppendResponse) -> Result<AppendResponse, RpcError> {
        let Ok(Some(matched)) = &response else { return Ok(response) };

        if matched.index < self.replica.purge_target.load(Ordering::Relaxed) {
            simulation::reached("replication to a slow follower stopped");
            return Err(unreachable(AnyError::error("the peer is too far behind: it needs a snapshot")));
        }

        self.log_guard
            .get_or_insert_with(|| self.replica.retain_log_after(matched.index))
            .advance_to(matched.index);
        Ok(response)
    }
}

struct AppendStream<S> {
    client: Client,
    first: Option<AppendRequest>,
    input: S,
    transport: Transport,
}

enum Transport {
    Connecting(BoxFuture<'static, AppendConnection>),
    Connected(Box<Pipeline>),
}

impl<S: Stream<Item = AppendRequest> + Unpin> AppendStream<S> {
    async fn next_response(&mut self) -> Result<Option<AppendResponse>, RpcError> {
        let Self { client, first, input, transport } = self;

        if let Some(first) = first.take() {
            // The follower often cannot use the first request, so its entries must not occupy the network.
            if is_large(client, &first) {
                let probe = AppendRequest { entries: Vec::new(), ..first };
                if let refusal @ Err(_) = Box::pin(client.append(probe)).await? {
                    return Ok(Some(refusal));
                }
            }
            if !transport.queue_if_large(client, &first).await? {
                return Box::pin(client.append(first)).await.map(Some);
            }
        }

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
            if transport.queue_if_large(client, &request).await? {
                continue;
            }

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

fn is_large(client: &Client, request: &AppendRequest) -> bool {
    let max = if client.avoids_calls.load(Ordering::Relaxed) { SMALL_CALL_BYTES_MAX } else { CALL_BYTES_MAX };

    codec::encode_append(request).len() > max
}

impl Transport {
    /// Opens the connection for a large request, and queues it there. Returns whether it did.
    async fn queue_if_large(&mut self, client: &Client, request: &AppendRequest) -> Result<bool, RpcError> {
        if !is_large(client, request) || *client.connect_after.lock() > Some(Instant::now()) {
            return Ok(false);
        }

        // The follower keeps only the newest connection, so an attempt that has begun must end first.
        *self = Self::Connecting(Box::pin(AppendConnection::open(client.clone())));
        let Ok(connection) = Box::pin(AppendConnection::try_open(client)).await else {
            client.avoids_calls.store(false, Ordering::Relaxed);
            return Ok(false);
        };

        let mut pipeline = Box::new(Pipeline::new(client.clone(), connection));
        pipeline.queue(request)?;
        *self = Self::Connected(pipeline);
        Ok(true)
    }

    /// Waits until the connection is open. Cancel safe.
    async fn connect(&mut self, client: &Client) {
        if let Self::Connecting(connecting) = self {
            let connection = connecting.await;
            *self = Self::Connected(Box::new(Pipeline::new(client.clone(), connection)));
        }
    }
}
