//! Handles the first request of a `Consume` stream, which attaches a consumer to a queue, and then
//! runs the connection.

use super::connection::Connection;
use super::outbox::Outbox;
use super::settle;
use crate::call::{STREAM, refuse};
use quorate_broker::{AttachRequest, Broker, CREDIT_DEFAULT, Client, Consumer, OpenOptions, RequestLimits};
use quorate_machine::{ConsumerIdentity, ConsumerMode, ConsumerToken, LeaseRange};
use quorate_types::{DIRECT_REPLY_TO, QueueName, Reason, Refusal};
use quorate_wire::v1::consume_request::Request;
use quorate_wire::v1::consume_response::Response;
use quorate_wire::{self as wire, v1};
use tokio::time::timeout;
use tonic::Streaming;

/// Serves one stream, from its first request to the detach.
pub(super) async fn serve(
    broker: Broker,
    client: Client,
    mut requests: Streaming<v1::ConsumeRequest>,
    outbox: Outbox,
) {
    let first = tokio::select! {
        biased;
        () = outbox.tx.closed() => return,
        () = broker.draining().cancelled_owned() => {
            let refusal = Refusal::new(Reason::Unavailable, "the node is stopping: attach to another node");
            return outbox.end(refuse(&client, &refusal));
        }
        first = timeout(broker.config().operation_timeout, requests.message()) => first,
    };
    let request = match first {
        Ok(Ok(Some(v1::ConsumeRequest { request: Some(Request::Attach(attach)) }))) => attach,
        Ok(Err(status)) => return outbox.end(status),
        Ok(Ok(_)) | Err(_) => {
            let text = "the first request of a Consume stream must be attach";
            return outbox.end(refuse(&client, &Refusal::invalid(text)));
        }
    };

    let Attached { consumer, credit, queue } = match attach(&broker, &client, &request).await {
        Ok(attached) => attached,
        Err(refusal) => return outbox.end(refuse(&client, &refusal)),
    };

    let node = broker.config().node.get();
    let attached = v1::Attached {
        consumer: consumer.id().to_string(),
        node,
        credit,
        kept: consumer.kept(),
        queue: queue.to_string(),
    };
    outbox.send(Response::Attached(attached)).await;

    Connection::new(consumer, outbox, &request).serve(requests).await;
}

/// A consumer whose attach has been committed by the virtual host.
struct Attached {
    consumer: Consumer,
    credit: u32,
    queue: QueueName,
}

async fn attach(broker: &Broker, client: &Client, request: &v1::Attach) -> Result<Attached, Refusal> {
    let vhost = broker.vhost(client, &request.vhost).await?;

    // A reply queue belongs to its stream, so a retry cannot continue with it.
    let wants_replies = request.queue == DIRECT_REPLY_TO;
    let vhost = vhost.open(OpenOptions { client_retries: !wants_replies, ..STREAM }).await?;

    let named = wire::queue(&request.queue)?;
    let credit = validate_credit(request.credit, vhost.limits())?;
    // Do not lease more messages than will be sent, so that other consumers can have the rest.
    let credit_cap = u32::try_from(request.messages_max).unwrap_or(u32::MAX);
    let credit = if credit_cap == 0 { credit } else { credit.min(credit_cap) };
    let identity = identity(request)?;
    let held = held_leases(request)?;

    let queue = if wants_replies { broker.create_reply_queue(&vhost).await? } else { named.clone() };
    let attach = AttachRequest {
        permission_name: (!wants_replies).then_some(named),
        queue: queue.clone(),
        credit,
        priority: request.priority,
        identity,
        mode: ConsumerMode::Normal,
        held,
    };
    Ok(Attached { consumer: vhost.attach(attach).await?, credit, queue })
}

/// Validates a requested credit. 0 selects the default.
///
/// # Errors
/// `INVALID_ARGUMENT` if the credit exceeds the maximum.
pub(super) fn validate_credit(given: u32, limits: &RequestLimits) -> Result<u32, Refusal> {
    let max = limits.machine.credit_max;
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

/// The leases that the consumer wants to keep.
fn held_leases(request: &v1::Attach) -> Result<Vec<LeaseRange>, Refusal> {
    if request.identity.is_empty() && (request.keep_leases || !request.held.is_empty()) {
        return Err(Refusal::invalid("only a consumer with an identity can keep its leases: set identity"));
    }
    settle::check_count(request.held.len())?;

    Ok(request
        .held
        .iter()
        .map(|&v1::LeaseRange { first, last, attempt }| LeaseRange { first, last, attempt })
        .collect())
}

/// Parses the token that identifies a consumer across connections.
///
/// # Errors
/// `INVALID_ARGUMENT` if the token has the wrong length. Shorter tokens could collide.
pub(crate) fn parse_consumer_token(given: &[u8]) -> Result<ConsumerToken, Refusal> {
    given.try_into().map_err(|_| {
        let (given, wanted) = (given.len(), ConsumerIdentity::TOKEN_BYTES);
        let text = format!("the identity has {given} bytes; it must have {wanted} random bytes");
        Refusal::invalid(text)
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
