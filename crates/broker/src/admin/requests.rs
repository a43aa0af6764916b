//! `quorate.v1.Requests`: request/reply. A requester opens an *inbox*, a stream on one node. A responder sends its
//! reply to the inbox's address through any node.

use crate::admin::node_status::NodeStatus;
use crate::admin::{Responses, remote_result};
use crate::data::gateway::Gateway;
use crate::data::inboxes::{Address, Inboxes, no_inbox};
use futures::{StreamExt, stream};
use quorate_types::{Reason, Refusal, simulation};
use quorate_wire::v1::open_inbox_response::Response as InboxEvent;
use quorate_wire::{peer, v1};
use std::time::Duration;
use tokio::time::timeout;

/// Maximum encoded size of a reply. It is lower than that of a stored message, because replies wait in memory.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// How long another node may take to put a reply into its inbox.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens an inbox. The stream yields its address, and then its replies until the node drains.
pub(crate) fn open_inbox(
    gateway: &Gateway,
    inboxes: &Inboxes,
    request: &v1::OpenInboxRequest,
) -> Result<Responses<v1::OpenInboxResponse>, Refusal> {
    let token = request.token[..].try_into();
    let token = token.map_err(|_| Refusal::invalid("the token must have 16 random bytes"))?;
    let inbox = inboxes.open(token)?;
    let address = Address { node: gateway.me().node, inbox: inbox.id }.to_string();
    let opened = stream::iter([InboxEvent::Opened(v1::InboxOpened { address })]);
    let replies = stream::unfold(inbox, |mut inbox| async move {
        Some((InboxEvent::Reply(inbox.replies.recv().await?.reply), inbox))
    });
    let events = opened.chain(replies.take_until(gateway.draining().cancelled_owned()));
    Ok(events.map(|event| Ok(v1::OpenInboxResponse { response: Some(event) })).boxed())
}

/// Puts a reply into its inbox, on this node or on another.
pub(crate) async fn reply(
    local: &NodeStatus,
    inboxes: &Inboxes,
    request: v1::ReplyRequest,
) -> Result<v1::ReplyResponse, Refusal> {
    let gateway = &local.gateway;
    let address: Address = request.address.parse()?;
    let mut message = request.message.unwrap_or_default();
    // No AMQP client receives a reply, and the requester must not see a `user_id` that was not checked.
    message.amqp_properties.clear();

    let bytes = prost::Message::encoded_len(&message);
    if bytes > REPLY_BYTES_MAX {
        let text = format!("the reply has {bytes} bytes as encoded; the limit is {REPLY_BYTES_MAX}");
        return Err(Refusal::new(Reason::MessageTooLarge, text));
    }
    let reply = v1::InboxReply { correlation_id: request.correlation_id, message: Some(message) };
    if address.node == gateway.me().node {
        return inboxes.put(address.inbox, reply).map(|()| v1::ReplyResponse {});
    }
    let target = local.record_of(address.node).ok_or_else(no_inbox)?;
    let request = peer::ReplyRequest {
        link: Some(gateway.link(target.voter())),
        token: address.inbox.to_vec().into(),
        reply: prost::Message::encode_to_vec(&reply).into(),
    };
    simulation::reached("reply put into another node's inbox");
    let mut peer = gateway.peer(&target.peer_address)?;
    match timeout(FORWARD_TIMEOUT, peer.reply(request)).await {
        Ok(result) => remote_result(result).map(|_| v1::ReplyResponse {}),
        Err(_) => {
            let text = format!("node {} did not accept the reply in time: it may be down", address.node);
            Err(Refusal::new(Reason::Unavailable, text))
        }
    }
}
