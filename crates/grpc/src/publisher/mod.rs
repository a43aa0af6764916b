//! `quorate.v1.Publisher`: publishing, as a unary call or on a [`stream`].
//!
//! [`encode`] validates the messages of a request. The broker publishes them, and [`reply`] turns the outcome into the response.

mod encode;
#[cfg(test)]
mod fuzz;
mod reply;
mod request;
mod stream;

pub(crate) use stream::serve as publish_stream;

use crate::call::{REQUEST, RpcResult};
use quorate_broker::{Broker, Client, OpenOptions, Sequence, VhostClient};
use quorate_types::{Reason, Refusal};
use quorate_wire::{status_of, v1, with_retry_after};
use reply::Pending;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::Response;

pub(crate) async fn publish(
    broker: &Broker,
    client: Client,
    request: v1::PublishRequest,
) -> RpcResult<v1::PublishResponse> {
    let opened = if request.session == 0 && request.sequence == 0 {
        open_vhost(broker, &client, &request, REQUEST).await
    } else {
        Err(Refusal::invalid(
            "Publish uses the node's session: leave session and sequence 0, or use PublishStream",
        ))
    };
    let pending = match opened {
        Ok(vhost) => submit(&vhost, request).await,
        Err(refusal) => Pending::refused(&client, refusal),
    };

    let retry_after = pending.retry_after();
    let outcomes = pending.outcomes().await;
    match (outcomes.single_refusal(), retry_after) {
        (Some(refusal), Some(wait)) => Err(with_retry_after(status_of(refusal), wait)),
        (Some(refusal), None) => Err(status_of(refusal)),
        (None, _) => Ok(Response::new(outcomes.response(0))),
    }
}

/// Opens the virtual host of a request.
async fn open_vhost(
    broker: &Broker,
    client: &Client,
    request: &v1::PublishRequest,
    options: OpenOptions,
) -> Result<Arc<VhostClient>, Refusal> {
    let vhost = broker.vhost(client, &request.vhost).await.map_err(|refusal| match refusal.reason {
        // The refused request does not use up its sequence number, and SESSION_NOT_FOUND is the only reason that
        // signals this. The client then tries to open a new session, which is refused with PERMISSION_DENIED.
        Reason::PermissionDenied if request.session != 0 => {
            Refusal::new(Reason::SessionNotFound, refusal.message)
        }
        _ => refusal,
    })?;

    vhost.open(options).await
}

async fn submit(vhost: &Arc<VhostClient>, request: v1::PublishRequest) -> Pending {
    let sequence =
        (request.session != 0).then_some(Sequence { session: request.session, number: request.sequence });
    let encoded = encode::encode(&request, vhost.limits(), &find_denied(vhost, &request));
    // The publish may wait for a quota, and only the encoded messages are needed.
    drop(request);

    let publish = Ok(vhost.publish(encoded, sequence).await);
    Pending { group: vhost.group(), batch_messages_max: vhost.batch_messages_max(), publish }
}

/// The topics to which the client may not publish, by their index. The other topics of the request are still stored.
fn find_denied(vhost: &VhostClient, request: &v1::PublishRequest) -> BTreeMap<usize, Refusal> {
    let mut denied = BTreeMap::new();
    if vhost.client().caller.user().is_none() || !request::has_publishes(request) {
        return denied;
    }

    // Each check can scan the user's grants. A request with more topics is refused as a whole when it is encoded.
    let topics_max = vhost.limits().machine.publish_messages_max as usize;
    for (index, (topic, messages, _)) in request::publishes(request).take(topics_max).enumerate() {
        // A name that is not UTF-8 is also refused when it is encoded.
        let topic = std::str::from_utf8(topic).unwrap_or_default();

        if let Err(refusal) = vhost.check_messages(topic, messages) {
            denied.insert(index, refusal);
        }
    }
    denied
}
