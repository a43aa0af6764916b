//! The leader's side of `Peers.Forward`: receives operations from other nodes, submits them to the group's
//! [`Batcher`], which packs them into log entries, and streams the results back. An operation arrives as an
//! envelope, and a [fragment](quorate_machine::block) with its payloads.

use super::check_link;
use crate::admin::node_status::NodeStatus;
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

/// Maximum number of operations per stream that are unanswered or whose answer is not yet written. Higher than the
/// sending node's own limit.
const IN_FLIGHT_MAX: usize = 16_384;

/// Serves one stream of a peer's gateway. An invalid request ends the response stream with a status.
pub(crate) fn forward(
    local: Arc<NodeStatus>,
    requests: Streaming<ForwardRequest>,
) -> BoxStream<'static, Result<ForwardResponse, Status>> {
    let (answers, answer_rx) = mpsc::unbounded_channel();
    let (end_tx, end_rx) = mpsc::channel(1);
    tokio::spawn(async move {
        let received = tokio::select! {
            biased;
            () = answers.closed() => Ok(()),
            received = receive_operations(&local, requests, &answers) => received,
        };
        if let Err(refusal) = received {
            drop(end_tx.try_send(status_of(&refusal)));
        }
    });
    Box::pin(futures::stream::unfold((answer_rx, end_rx), next_response))
}

/// The state of the response stream: the channel of answers, and the channel of the status that ends the stream.
type ResponseState = (mpsc::UnboundedReceiver<LinkResponse>, mpsc::Receiver<Status>);

async fn next_response(
    (mut answer_rx, mut end_rx): ResponseState,
) -> Option<(Result<ForwardResponse, Status>, ResponseState)> {
    tokio::select! {
        biased;
        answer = answer_rx.recv() => {
            let Some(LinkResponse { id, outcome, window_permit, .. }) = answer else {
                // The receiving task queues its status before it drops its sender of answers.
                return Some((Err(end_rx.try_recv().ok()?), (answer_rx, end_rx)));
            };
            // The answer is about to be written, so release its permit for the next operation.
            drop(window_permit);
            let outcome = match outcome {
                Outcome::Replied(reply) => forward_response::Outcome::Reply(entry::encode_reply(&reply)),
                Outcome::Retry(refusal) => forward_response::Outcome::Error(forward_error(&refusal)),
            };
            Some((Ok(ForwardResponse { id, outcome: Some(outcome) }), (answer_rx, end_rx)))
        }
        Some(status) = end_rx.recv() => {
            // The gateway resends all unanswered operations when it sees the stream end.
            answer_rx.close();
            while answer_rx.try_recv().is_ok() {}
            Some((Err(status), (answer_rx, end_rx)))
        }
    }
}

/// Reads and queues operations until the peer ends the stream.
///
/// # Errors
/// A request is invalid, [`check_link`] refuses the stream, or this node is stopping.
async fn receive_operations(
    local: &NodeStatus,
    mut requests: Streaming<ForwardRequest>,
    answers: &mpsc::UnboundedSender<LinkResponse>,
) -> Result<(), Refusal> {
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let (queue, queue_rx) = mpsc::channel(IN_FLIGHT_MAX);
    tokio::spawn(submit(queue_rx, answers.clone()));
    let mut is_first = true;
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let request = tokio::select! {
            biased;
            () = local.gateway.stopping().cancelled() => return Err(Refusal::new(Reason::Unavailable, "the node is stopping")),
            request = requests.message() => request,
        };
        // If the stream has ended, the peer no longer waits for the answers.
        let Ok(Some(request)) = request else { break };
        // Only the first request of a stream has a link, which names the sender and the intended receiver.
        if std::mem::take(&mut is_first) {
            check_link(local, request.link.as_ref())?;
        }
        let reply =
            ReplyTo { link: 0, id: request.id, answers: answers.clone(), window_permit: Some(permit) };
        accept(&local.gateway, &queue, request, reply)?;
    }
    Ok(())
}

/// Submits a stream's operations to their batchers, in order. While a batcher is full, operations wait in this queue
/// instead of in HTTP/2 buffers, because heartbeats and other groups' operations share the connection. The queue is
/// bounded by `IN_FLIGHT_MAX`.
async fn submit(
    mut queue_rx: mpsc::Receiver<(Batcher, Submission)>,
    answers: mpsc::UnboundedSender<LinkResponse>,
) {
    while let Some((batcher, submission)) = queue_rx.recv().await {
        tokio::select! {
            biased;
            // The stream has ended. The peer resends the remaining operations on a new stream.
            () = answers.closed() => return,
            () = batcher.submit(submission) => {}
        }
    }
}

/// Checks one operation and queues it for its group's batcher. If the group does not run on this node, answers at once
/// that the peer should retry.
fn accept(
    gateway: &Gateway,
    queue: &mpsc::Sender<(Batcher, Submission)>,
    request: ForwardRequest,
    reply: ReplyTo,
) -> Result<(), Refusal> {
    let envelope = entry::decode_envelope(&request.envelope)
        .map_err(|error| Refusal::invalid(format!("cannot decode a peer's operation: {error}")))?;
    check_forwarded(&envelope, &request.fragment)?;
    match gateway.local_group(GroupId::new(request.group)) {
        Ok(local_group) => {
            let submission = Submission { envelope, fragment: request.fragment.into(), reply };
            // Cannot fail: each queued operation holds a permit, and the queue has a slot for every permit.
            let full = || Refusal::new(Reason::Overloaded, "the stream has too many operations in flight");
            queue.try_send((local_group.batcher, submission)).map_err(|_| full())?;
        }
        Err(refusal) => reply.send(Outcome::Retry(refusal)),
    }
    Ok(())
}

/// Validates a forwarded operation instead of trusting the peer. The fragment must have the layout that the operation
/// declares, because applying the entry relies on it.
pub fn check_forwarded(envelope: &Envelope, fragment: &bytes::Bytes) -> Result<(), Refusal> {
    if envelope.origin == Origin::Unnumbered && !envelope.op.opens_or_closes_session() {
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
        let publish_fragment = rest.split_to(rest.len().min(publish.fragment_bytes as usize));
        if publish_fragment.is_empty() {
            continue;
        }
        let count = u32::try_from(publish.count())
            .map_err(|_| Refusal::invalid("the publish has too many messages"))?;
        block::bodies(&publish_fragment, 0, count).map_err(Refusal::invalid)?;
    }
    Ok(())
}
