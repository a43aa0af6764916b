//! `quorate.v1.Requests`: request/reply. A requester opens an *inbox*, a stream on one node. A responder sends its
//! reply to the inbox's address through any node.

use crate::data::gateway::Gateway;
use crate::data::inboxes::{Address, InboxReceiver, Inboxes, no_inbox};
use crate::rpc::Responses;
use futures::{StreamExt, stream};
use quorate_types::{GroupId, NodeId, Reason, Refusal, Voter, simulation};
use quorate_wire::v1::open_inbox_response::Response as InboxEvent;
use quorate_wire::{peer, refusal_of, v1};
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How long another node may take to put a reply into its inbox.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves `quorate.v1.Requests`.
pub(crate) struct RequestsService {
    pub(super) gateway: Gateway,
    pub(super) inboxes: Inboxes,
}

impl RequestsService {
    /// Opens an inbox. The stream yields its address, and then its replies until the node drains.
    pub(super) fn open_inbox(
        &self,
        request: &v1::OpenInboxRequest,
    ) -> Result<Responses<v1::OpenInboxResponse>, Refusal> {
        let token = request.token[..].try_into();
        let token = token.map_err(|_| Refusal::invalid("the token must have 16 random bytes"))?;
        let inbox = self.inboxes.open(token)?;
        let address = Address { node: self.gateway.me().node, inbox: inbox.id }.to_string();
        let opened = stream::iter([InboxEvent::Opened(v1::InboxOpened { address })]);
        let events = opened.chain(stream::unfold((inbox, self.gateway.draining()), next_reply));
        Ok(events.map(|event| Ok(v1::OpenInboxResponse { response: Some(event) })).boxed())
    }

    pub(super) async fn reply(&self, request: v1::ReplyRequest) -> Result<(), Refusal> {
        let address: Address = request.address.parse()?;
        let message = request.message.unwrap_or_default();
        let bytes = prost::Message::encoded_len(&message);
        let max = self.gateway.limits().machine.message_bytes_max;
        if bytes > max as usize {
            let text = format!("the reply has {bytes} bytes as encoded; the limit is {max}");
            return Err(Refusal::new(Reason::MessageTooLarge, text));
        }
        let reply = v1::InboxReply { correlation_id: request.correlation_id, message: Some(message) };
        if address.node == self.gateway.me().node {
            return self.inboxes.put(address.inbox, reply);
        }
        let (target, peer_address) = self.peer(address.node).ok_or_else(no_inbox)?;
        let request = peer::ReplyRequest {
            link: Some(self.gateway.link(target)),
            token: address.inbox.to_vec().into(),
            reply: prost::Message::encode_to_vec(&reply).into(),
        };
        simulation::reached("reply put into another node's inbox");
        let mut peer = self.gateway.peer(&peer_address)?;
        match timeout(FORWARD_TIMEOUT, peer.reply(request)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) => Err(refusal_of(&status)),
            Err(_) => {
                let text = format!("node {} did not accept the reply in time: it may be down", address.node);
                Err(Refusal::new(Reason::Unavailable, text))
            }
        }
    }

    /// The current incarnation and the peer address of a node.
    fn peer(&self, node: NodeId) -> Option<(Voter, String)> {
        let system = self.gateway.local_group(GroupId::SYSTEM).ok()?.group;
        let nodes = system.read(|m| m.system().map(|system| system.nodes()))?;
        let record = nodes.into_iter().find(|record| record.node == node)?;
        Some((record.voter(), record.peer_address))
    }
}

/// The state of an inbox stream: the inbox, and the signal that the node is draining.
type State = (InboxReceiver, CancellationToken);

async fn next_reply((mut inbox, draining): State) -> Option<(InboxEvent, State)> {
    let reply = tokio::select! {
        biased;
        () = draining.cancelled() => return None,
        waiting = inbox.replies.recv() => waiting?.reply,
    };
    Some((InboxEvent::Reply(reply), (inbox, draining)))
}
