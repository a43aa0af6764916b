//! Passes a request on to a node that has a replica of its virtual host.

use axum::BoxError;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING};
use axum::http::request::Parts as Head;
use axum::response::Response;
use bytes::Bytes;
use futures::future::join;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quorate_broker::{Client, Relay};
use quorate_types::{Reason, Refusal};
use quorate_wire::Connection;
use std::pin::pin;

/// The capacity of each direction between the HTTP client and the relay.
const PIPE_BYTES: usize = 64 << 10;

/// The largest pull has fewer bytes, even if JSON escapes all of them.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// Sends the request through `relay`, and returns the other node's response.
pub(crate) async fn forward(
    relay: Relay,
    client: &Client,
    mut head: Head,
    body: Bytes,
) -> Result<Response, Refusal> {
    // The other node learns the user from the relay, and the body is already complete.
    for name in [AUTHORIZATION, CONNECTION, CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING] {
        head.headers.remove(name);
    }
    let request = Request::from_parts(head, Body::from(body));

    exchange(relay, client, request).await.map_err(|error| {
        let text =
            format!("the node that has the virtual host did not answer, so the outcome is unknown: {error}");
        Refusal::new(Reason::Unavailable, text)
    })
}

async fn exchange(relay: Relay, client: &Client, request: Request) -> Result<Response, BoxError> {
    let (near_end, far_end) = tokio::io::duplex(PIPE_BYTES);
    let (mut sender, connection) = http1::handshake(TokioIo::new(near_end)).await?;

    let mut response = pin!(async move {
        let (mut head, body) = sender.send_request(request).await?.into_parts();
        head.headers.remove(CONNECTION);

        let body = to_bytes(Body::new(body), RESPONSE_BYTES_MAX).await?;
        Ok::<_, BoxError>(Response::from_parts(head, Body::from(body)))
    });

    tokio::select! {
        biased;
        response = &mut response => response,
        _ = join(relay.run(Connection::new(far_end, client.remote), &[]), connection) => response.await,
    }
}
