//! Handles the first request of a `Consume` stream, which attaches a consumer to a subscription, and then runs the
//! connection. The consumer's *credit* is the number of unsettled messages that it may hold.

use super::connection::Connection;
use super::outbox::Outbox;
use super::permit::Permit;
use crate::auth::CachedCaller;
use crate::data::delivery::{ConsumerChannel, MessageReader};
use crate::data::forwarder::{Numbering, Operation, wait_for_answer};
use crate::data::gateway::{CREDIT_DEFAULT, Gateway, LocalGroup};
use crate::data::quotas::{self, OpenStream};
use crate::net::ConsumerDetails;
use quorate_machine::{ConsumerIdentity, ConsumerMode, ConsumerToken, Op, ShardOp};
use quorate_types::{ConsumerId, Reason, Refusal, Rope, SessionId};
use quorate_wire as wire;
use quorate_wire::v1::{self, consume_request::Request, consume_response::Response};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tonic::Streaming;

/// How long an attach waits for this node's replica to catch up. After that, the client is asked to use another node.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves one stream, from its first request to the detach.
pub(super) async fn serve(
    gateway: Gateway,
    mut requests: Streaming<v1::ConsumeRequest>,
    outbox: Outbox,
    caller: CachedCaller,
) {
    let first = tokio::select! {
        biased;
        () = outbox.tx.closed() => return,
        () = gateway.draining().cancelled_owned() => {
            let refusal = Refusal::new(Reason::Unavailable, "the node is stopping: attach to another node");
            return outbox.end(gateway.status(&refusal));
        }
        first = timeout_at(gateway.deadline(), requests.message()) => first,
    };
    let request = match first {
        Ok(Ok(Some(v1::ConsumeRequest { request: Some(Request::Attach(attach)) }))) => attach,
        Ok(Err(status)) => return outbox.end(status),
        Ok(Ok(_)) | Err(_) => {
            let text = "the first request of a Consume stream must be attach";
            return outbox.end(gateway.status(&Refusal::invalid(text)));
        }
    };
    let user = caller.user().map(str::to_owned);
    // The connection of a proxied call is from a node, so the address that came with the caller has priority.
    let remote = caller.remote().unwrap_or(outbox.admission.details().origin.remote);
    let mut permit = Permit::new(caller, request.namespace.clone(), request.subscription.clone());
    if let Err(refusal) = permit.check() {
        return outbox.end(gateway.status(&refusal));
    }
    let attached = match attach(&gateway, &request, user, remote).await {
        Ok(attached) => attached,
        Err(refusal) => return outbox.end(gateway.status(&refusal)),
    };
    let Attached { local_group, channel, reader, details, credit, open_stream } = attached;
    let consumer = details.id;
    let _listed = outbox.admission.details().list_consumer(details);
    let _count = gateway.metrics().consumer();
    let first = v1::Attached { consumer: consumer.to_string(), node: gateway.me().node.get(), credit };
    outbox.send(Response::Attached(first)).await;
    let shard = (gateway.clone(), local_group.clone());
    let mut connection =
        Connection::new(shard, (channel, reader), (consumer, permit), outbox, request.messages_max);
    let end = connection.serve(requests).await;
    let written = connection.finish(end.err().map(|refusal| gateway.status(&refusal)));
    local_group.delivery.record_disconnect(consumer, written);
    drop(open_stream);
}

/// A consumer whose attach has been committed by the shard.
struct Attached {
    local_group: LocalGroup,
    channel: ConsumerChannel,
    reader: MessageReader,
    details: ConsumerDetails,
    credit: u32,
    /// Counts the stream against the quotas of its namespace and user.
    open_stream: OpenStream,
}

async fn attach(
    gateway: &Gateway,
    request: &v1::Attach,
    user: Option<String>,
    remote: SocketAddr,
) -> Result<Attached, Refusal> {
    let deadline = gateway.deadline();
    let subscription = wire::subscription(&request.subscription)?;
    let credit = validate_credit(request.credit, gateway)?;
    // Do not lease more messages than will be sent, so that other consumers can have the rest.
    let credit_cap = u32::try_from(request.messages_max).unwrap_or(u32::MAX);
    let credit = if credit_cap == 0 { credit } else { credit.min(credit_cap) };
    let identity = identity(request)?;
    let location = gateway.shard(&request.namespace, request.shard).await?;
    let (group, namespace) = (location.group, wire::namespace(&request.namespace)?);
    let local_group = gateway.serving_group(group)?;
    let open_stream = gateway.quotas().open_stream(quotas::quota_keys(&namespace, user.as_deref()))?;
    wait_deliverable(gateway, &local_group, deadline).await?;
    let number = gateway.next_consumer_number();
    // Register before submitting the attach, because the first leases can arrive before the answer.
    let channel = local_group.delivery.register(number);
    let consumer = ConsumerId { session: SessionId::NONE, number };
    let reader = MessageReader::new(local_group.delivery.replica()).for_subscription(subscription.clone());
    let priority = request.priority;
    let op = Op::Shard(ShardOp::Attach {
        consumer,
        subscription: subscription.clone(),
        credit,
        priority,
        identity,
        mode: ConsumerMode::Normal,
    });
    let operation = Operation { numbering: Numbering::Gateway, op, fragment: Rope::new() };
    let pending =
        local_group.forwarder.submit(operation).inspect_err(|_| local_group.delivery.forget(number))?;
    let answer = wait_for_answer(pending, deadline, group).await;
    if let Err(refusal) = answer.reply {
        if refusal.is_retryable() {
            // The attach may still be committed. When this node next compares the shard's consumers with its own
            // connections, it finds this consumer without a connection and detaches it.
            local_group.delivery.record_abandoned_attach(number);
        } else {
            local_group.delivery.forget(number);
        }
        return Err(refusal);
    }
    let id = ConsumerId { session: answer.session, number };
    local_group.delivery.record_attach(id);
    let (shard, last_ack) = (location.place.shard, Arc::clone(&channel.last_ack));
    let details = ConsumerDetails { id, namespace, subscription, shard, group, user, remote, last_ack };
    Ok(Attached { local_group, channel, reader, details, credit, open_stream })
}

/// Validates a requested credit. 0 selects the default.
///
/// # Errors
/// `INVALID_ARGUMENT` if the credit exceeds the maximum.
pub(super) fn validate_credit(given: u32, gateway: &Gateway) -> Result<u32, Refusal> {
    let max = gateway.limits().machine.credit_max;
    match given {
        0 => Ok(CREDIT_DEFAULT),
        given if given <= max => Ok(given),
        given => Err(Refusal::invalid(format!("the credit is {given}; it must be 1 to {max}"))),
    }
}

/// The consumer's identity, or `None` if the request has none.
fn identity(request: &v1::Attach) -> Result<Option<ConsumerIdentity>, Refusal> {
    if request.identity.is_empty() {
        return Ok(None);
    }
    Ok(Some(ConsumerIdentity { token: parse_consumer_token(&request.identity)?, epoch: request.epoch }))
}

/// Parses the token that identifies a consumer across connections.
///
/// # Errors
/// `INVALID_ARGUMENT` if the token has the wrong length. Shorter tokens could collide.
pub(in crate::rpc) fn parse_consumer_token(given: &[u8]) -> Result<ConsumerToken, Refusal> {
    given.try_into().map_err(|_| {
        let (given, wanted) = (given.len(), ConsumerIdentity::TOKEN_BYTES);
        let text = format!("the identity has {given} bytes; it must have {wanted} random bytes");
        Refusal::invalid(text)
    })
}

/// Waits until this node may deliver: the leader has answered a recent heartbeat, and the local replica has all
/// confirmed entries. Otherwise, after a start or a partition, messages leased to the consumer would remain unsent
/// until their leases expire.
async fn wait_deliverable(
    gateway: &Gateway,
    local_group: &LocalGroup,
    deadline: Instant,
) -> Result<(), Refusal> {
    let mut changed = gateway.liveness().changed();
    let deliverable = async {
        while !local_group.delivery.replica().may_deliver() {
            if changed.changed().await.is_err() {
                return;
            }
        }
    };
    timeout_at(deadline, deliverable).await.map_err(|_| {
        let text = "this node cannot reach the shard's leader: attach to another node, or try again";
        Refusal::new(Reason::Unavailable, text)
    })?;
    let catch_up_deadline = deadline.min(Instant::now() + CATCH_UP_TIMEOUT);
    let current = Box::pin(gateway.caught_up_replica(local_group.forwarder.group(), catch_up_deadline)).await;
    current.map(drop).map_err(|_| {
        let text =
            "this node has not caught up with the shard's leader: attach to another node, or try again";
        Refusal::new(Reason::Unavailable, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn identity_must_be_empty_or_sixteen_bytes() {
        let of = |bytes: &'static [u8]| {
            identity(&v1::Attach { identity: Bytes::from_static(bytes), epoch: 3, ..v1::Attach::default() })
        };
        assert_eq!(of(b""), Ok(None));
        let (token, epoch) = (*b"0123456789abcdef", 3);
        assert_eq!(of(b"0123456789abcdef"), Ok(Some(ConsumerIdentity { token, epoch })));
        assert_eq!(of(b"0123456789abcde").map_err(|r| r.reason), Err(Reason::InvalidArgument));
        assert_eq!(of(b"0123456789abcdefg").map_err(|r| r.reason), Err(Reason::InvalidArgument));
    }
}
