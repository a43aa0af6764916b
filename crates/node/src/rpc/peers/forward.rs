//! The leader's side of `Peers.Forward`: receives operations from other nodes' gateways, submits them to the batcher
//! and streams the results back.

use super::check_link;
use crate::cluster::state::ClusterState;
use crate::data::batcher::{Batcher, LinkResponse, Outcome, ReplyTo, Submission};
use crate::data::gateway::Gateway;
use futures::stream::BoxStream;
use quorate_machine::{Envelope, Origin, block, entry};
use quorate_types::{GroupId, Reason, Refusal};
use quorate_wire::peer::{ForwardRequest, ForwardResponse, forward_response};
use quorate_wire::{forward_error, status_of};
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use tonic::{Status, Streaming};

/// Maximum number of operations per stream that are unanswered or whose answer is not yet written. Higher than a
/// forwarder's own limit.
const IN_FLIGHT_MAX: usize = 16_384;

/// The responses of a forward stream.
pub(crate) type ForwardStream = BoxStream<'static, Result<ForwardResponse, Status>>;

/// Serves one stream of a peer's gateway. An invalid request ends the response stream with a status.
pub(crate) fn forward(
    gateway: Gateway,
    state: ClusterState,
    requests: Streaming<ForwardRequest>,
) -> ForwardStream {
    let (answers, answered) = mpsc::unbounded_channel();
    let (end, ended) = mpsc::channel(1);
    tokio::spawn(receive_operations(gateway, state, requests, answers, end));
    Box::pin(futures::stream::unfold((answered, ended), next_response))
}

/// The state of the response stream: the channel of answers, and the channel of the status that ends the stream.
type ResponseState = (mpsc::UnboundedReceiver<LinkResponse>, mpsc::Receiver<Status>);

async fn next_response(
    (mut answered, mut ended): ResponseState,
) -> Option<(Result<ForwardResponse, Status>, ResponseState)> {
    tokio::select! {
        biased;
        answer = answered.recv() => {
            let LinkResponse { id, outcome, window_permit, .. } = answer?;
            // The answer is about to be written, so release its permit for the next operation.
            drop(window_permit);
            let outcome = match outcome {
                Outcome::Replied(reply) => forward_response::Outcome::Reply(entry::encode_reply(&reply)),
                Outcome::Retry(refusal) => forward_response::Outcome::Error(forward_error(&refusal, None)),
            };
            Some((Ok(ForwardResponse { id, outcome: Some(outcome) }), (answered, ended)))
        }
        Some(status) = ended.recv() => {
            // The gateway resends all unanswered operations when it sees the stream end.
            answered.close();
            while answered.try_recv().is_ok() {}
            Some((Err(status), (answered, ended)))
        }
    }
}

/// Reads and queues operations until the stream ends.
async fn receive_operations(
    gateway: Gateway,
    state: ClusterState,
    mut requests: Streaming<ForwardRequest>,
    answers: mpsc::UnboundedSender<LinkResponse>,
    end: mpsc::Sender<Status>,
) {
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let (queue, queued) = mpsc::channel(IN_FLIGHT_MAX);
    tokio::spawn(submit(queued, answers.clone()));
    let mut is_first = true;
    loop {
        let room = tokio::select! {
            biased;
            () = answers.closed() => return,
            room = Arc::clone(&permits).acquire_owned() => match room {
                Ok(room) => room,
                Err(_) => return,
            },
        };
        let request = tokio::select! {
            biased;
            () = answers.closed() => return,
            () = gateway.stopping().cancelled() => {
                let refusal = Refusal::new(Reason::Unavailable, "the node is stopping");
                drop(end.try_send(status_of(&refusal)));
                return;
            }
            request = requests.message() => match request {
                Ok(Some(request)) => request,
                // The peer has closed the stream and no longer waits for the answers.
                Ok(None) | Err(_) => return,
            },
        };
        let reply =
            ReplyTo::Link { link: 0, id: request.id, answers: answers.clone(), window_permit: Some(room) };
        // Only the first request of a stream has a link.
        let checked =
            if is_first { check_link(&gateway, &state, request.link.as_ref()).map(drop) } else { Ok(()) };
        is_first = false;
        if let Err(refusal) = checked.and_then(|()| accept(&gateway, &queue, request, reply)) {
            drop(end.try_send(status_of(&refusal)));
            return;
        }
    }
}

/// Submits a stream's operations to their batchers, in order. While a batcher is full, operations wait in this queue
/// instead of in HTTP/2 buffers, because heartbeats and other groups' operations share the connection. The queue is
/// bounded by `IN_FLIGHT_MAX`.
async fn submit(
    mut queued: mpsc::Receiver<(Batcher, Submission)>,
    answers: mpsc::UnboundedSender<LinkResponse>,
) {
    while let Some((batcher, submission)) = queued.recv().await {
        tokio::select! {
            biased;
            // The stream has ended. The peer resends the remaining operations on a new stream.
            () = answers.closed() => return,
            () = batcher.submit(submission) => {}
        }
    }
}

/// Checks one operation and puts it in the queue for the batcher.
fn accept(
    gateway: &Gateway,
    queue: &mpsc::Sender<(Batcher, Submission)>,
    request: ForwardRequest,
    reply: ReplyTo,
) -> Result<(), Refusal> {
    let envelope = entry::decode_envelope(&request.envelope)
        .map_err(|error| Refusal::invalid(format!("cannot decode a peer's operation: {error}")))?;
    check_operation(&envelope, &request.fragment)?;
    match gateway.local_group(GroupId::new(request.group)) {
        Ok(running) => {
            let submission = Submission { envelope, fragment: request.fragment.into(), reply };
            // Cannot fail: each queued operation holds a permit, and the queue has a slot for every permit.
            let full = || Refusal::new(Reason::Overloaded, "the stream has too many operations in flight");
            queue.try_send((running.batcher, submission)).map_err(|_| full())?;
        }
        Err(refusal) => reply.send(Outcome::Retry(refusal)),
    }
    Ok(())
}

/// Validates a forwarded operation instead of trusting the peer. The fragment must have the layout that the operation
/// declares, because applying the entry relies on it.
pub(crate) fn check_operation(envelope: &Envelope, fragment: &bytes::Bytes) -> Result<(), Refusal> {
    if envelope.origin == Origin::Leader && !envelope.op.opens_or_closes_session() {
        return Err(Refusal::invalid(
            "only operations that open or close a session may omit the sequence number",
        ));
    }
    let expected = envelope.op.fragment_bytes();
    if fragment.len() as u64 != expected {
        let text =
            format!("the fragment has {} bytes, but its operation declares {expected}", fragment.len());
        return Err(Refusal::invalid(text));
    }
    let mut rest = fragment.clone();
    for publish in envelope.op.publishes() {
        let own = rest.split_to(rest.len().min(publish.fragment_bytes as usize));
        if own.is_empty() {
            continue;
        }
        let count = u32::try_from(publish.count())
            .map_err(|_| Refusal::invalid("the publish has too many messages"))?;
        block::bodies(&own, 0, 0, count).map_err(Refusal::invalid)?;
    }
    Ok(())
}
