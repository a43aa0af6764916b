//! Runs one gRPC call of a client connection: passes its request to the services and sends their response. The call's
//! buffers are counted (*charged*) against the memory limit for clients.

use super::request_body;
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http_body::Body as _;
use quorate_broker::{Admission, Authenticated, Chunk};
use quorate_wire::InProcess;
use quorate_wire::unbuffered_stream::Unbuffered;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tower::ServiceExt;

/// Roughly the memory of an idle call: its task, its headers and its state in `h2` and tonic.
pub(super) const CALL_BYTES: usize = 8 << 10;

/// tonic keeps a buffer of the size of a stream's largest response. Only a quarter of it is counted, so that the default limit
/// has room for more than a thousand idle readers that once received a full response.
const ENCODE_BUFFER_DIVISOR: usize = 4;

/// Runs a call until its response is complete or the client cancels it.
pub(super) async fn serve(
    services: Authenticated<InProcess>,
    request: Request<RecvStream>,
    respond: SendResponse<Chunk>,
    admission: Arc<Admission>,
) {
    let (head, stream) = request.into_parts();
    let (body, receive) = request_body::split(stream, head.uri.path(), &admission);
    let receive = async {
        receive.await;
        std::future::pending().await
    };
    let request = Request::from_parts(head, Body::new(body));
    let answered = tokio::select! {
        biased;
        // Stop at once: the connection is being closed, and its calls no longer count against the memory limit.
        () = admission.evicted() => return,
        never = receive => never,
        answered = answer(services, request, respond, &admission) => answered,
    };
    if let Err(error) = answered {
        tracing::debug!(%error, "a call ended before its response was complete");
    }
}

async fn answer(
    services: Authenticated<InProcess>,
    request: Request<Body>,
    mut respond: SendResponse<Chunk>,
    admission: &Arc<Admission>,
) -> Result<(), h2::Error> {
    let Ok(response) = tokio::select! {
        biased;
        response = services.oneshot(request) => response,
        reset = poll_fn(|cx| respond.poll_reset(cx)) => return Err(reset?.into()),
    };
    let (head, body) = response.into_parts();
    let keeps_buffer = head.extensions.get::<Unbuffered>().is_none();
    let is_complete = body.is_end_stream();
    let stream = respond.send_response(Response::from_parts(head, ()), is_complete)?;
    if is_complete { Ok(()) } else { send_body(body, stream, keeps_buffer, admission).await }
}

async fn send_body(
    mut body: Body,
    mut stream: SendStream<Chunk>,
    keeps_buffer: bool,
    admission: &Arc<Admission>,
) -> Result<(), h2::Error> {
    let mut encode_buffer = admission.charge(0);
    loop {
        let next = poll_fn(|cx| match stream.poll_reset(cx)? {
            Poll::Ready(reason) => Poll::Ready(Err(h2::Error::from(reason))),
            Poll::Pending => Pin::new(&mut body).poll_frame(cx).map(Ok),
        });
        let frame = match next.await? {
            Some(Ok(frame)) => frame,
            // Only the response body of a proxied call can fail.
            Some(Err(_)) => {
                stream.send_reset(h2::Reason::INTERNAL_ERROR);
                return Ok(());
            }
            None => return stream.send_data(Chunk::new(Bytes::new(), admission), true),
        };
        match frame.into_data() {
            Ok(bytes) if bytes.is_empty() => {}
            Ok(bytes) => {
                if keeps_buffer {
                    encode_buffer.raise_to(bytes.len() / ENCODE_BUFFER_DIVISOR);
                }
                let chunk = Chunk::new(bytes, admission);
                wait_for_window(&mut stream).await?;
                stream.send_data(chunk, false)?;
            }
            Err(frame) => return stream.send_trailers(frame.into_trailers().unwrap_or_default()),
        }
    }
}

/// Waits until the client has read enough of the earlier chunks. `h2` itself would buffer any amount.
async fn wait_for_window(stream: &mut SendStream<Chunk>) -> Result<(), h2::Error> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(h2::Reason::CANCEL)??;
    }
    Ok(())
}
