//! The production implementation of [`Routes`]. It opens links, which carry operations to a group's leader in
//! order: to the local batcher if this node leads, otherwise over a `Peers.Forward` stream.

use super::link::{Link, LinkEvents, Request, Route, Routes, TaskGuard, link_lost, link_response};
use crate::cluster::peer_pool::PeerPool;
use crate::data::batcher::{Batcher, Outcome};
use crate::data::group_version::GroupVersion;
use futures::StreamExt;
use quorate_consensus::spawn_supervised;
use quorate_consensus::{Group, Leadership};
use quorate_machine::{Machine, RenderedReply, entry};
use quorate_types::{BootId, ClusterId, Reason, Refusal, Voter};
use quorate_wire::peer::{self, ForwardRequest, forward_response};
use quorate_wire::{PEER_BYTES_MAX, Traffic, member, refusal_of, refusal_of_forward, vectored_body};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// Finds one group's leader through the local replica, and opens links to it.
pub(crate) struct GroupRoutes {
    /// The local replica.
    pub(crate) group: Group,
    /// The version of that replica.
    pub(crate) version: GroupVersion,
    /// The local batcher, used while this node leads.
    pub(crate) batcher: Batcher,
    /// Connections to the other nodes.
    pub(crate) peers: Arc<PeerPool>,
    /// The cluster ID, sent in the first request of each stream.
    pub(crate) cluster: ClusterId,
    /// This node's ID and incarnation.
    pub(crate) me: Voter,
    /// Maximum number of operations in flight per link.
    pub(crate) in_flight_ops_max: usize,
}

impl Routes for GroupRoutes {
    fn route(&self) -> Option<Route> {
        let leadership = self.group.leadership().borrow().clone();
        match leadership {
            Leadership { is_leader: true, .. } => Some(Route::Local),
            Leadership { leader: Some(leader), .. } if leader != self.me => Some(Route::Remote { leader }),
            _ => None,
        }
    }

    fn newest_boot(&self) -> Option<BootId> {
        let newest_own_boot =
            |m: &Machine| m.node_sessions().iter().filter(|s| s.node == self.me.node).map(|s| s.boot).max();
        self.group.read(newest_own_boot)
    }

    fn machine_version(&self) -> u32 {
        self.version.get()
    }

    fn changed(&self) -> watch::Receiver<Leadership> {
        self.group.leadership()
    }

    fn open(&self, route: &Route, link: u64, events: LinkEvents) -> Link {
        let Route::Remote { leader } = route else {
            return Link::local(self.batcher.clone(), link, events, self.in_flight_ops_max);
        };
        let mut channel = self.peers.channel(leader.node, Traffic::Bulk);
        let (requests, receiver) = mpsc::channel(self.in_flight_ops_max + 1);
        let (group, source, target) = (self.group.id().get(), Some(member(self.me)), Some(member(*leader)));
        let mut header = Some(peer::Link { cluster_id: self.cluster.to_string(), source, target });
        let encoded = ReceiverStream::new(receiver).map(move |Request { id, envelope, fragment }| {
            let envelope = entry::encode_envelope(&envelope);
            let request = ForwardRequest { link: header.take(), id, group, envelope, ..Default::default() };
            request.with_fragment(fragment)
        });
        let task = async move {
            let opened = vectored_body::stream(&mut channel, FORWARD_PATH, encoded, PEER_BYTES_MAX).await;
            let refusal = relay_responses(opened, link, &events).await.err().unwrap_or_else(link_lost);
            drop(events.broken.send((link, refusal)));
        };
        Link { requests, _task: TaskGuard(spawn_supervised("forwarding link", task)) }
    }
}

/// The gRPC path of the `Forward` method.
const FORWARD_PATH: &str = "/quorate.peer.v1.Peers/Forward";

/// Passes the responses of a link to the forwarder until the stream ends or fails.
async fn relay_responses(
    opened: Result<Streaming<peer::ForwardResponse>, Status>,
    link: u64,
    events: &LinkEvents,
) -> Result<(), Refusal> {
    let mut responses = opened.map_err(|status| refusal_of(&status))?;
    while let Some(response) = responses.message().await.map_err(|status| refusal_of(&status))? {
        let outcome = match response.outcome {
            Some(forward_response::Outcome::Reply(reply)) => Outcome::Replied(reply_from_peer(&reply)?),
            Some(forward_response::Outcome::Error(error)) => Outcome::Retry(refusal_of_forward(&error)),
            None => {
                let text = "the leader sent an answer without an outcome";
                return Err(Refusal::new(Reason::Unavailable, text));
            }
        };
        events.answers.send(link_response(link, response.id, outcome)).map_err(|_| link_lost())?;
    }
    Ok(())
}

/// Decodes the state machine's reply as another node sent it.
///
/// # Errors
/// `UNAVAILABLE` if the bytes are not a reply.
pub(crate) fn reply_from_peer(bytes: &[u8]) -> Result<RenderedReply, Refusal> {
    entry::decode_reply(bytes)
        .map_err(|error| Refusal::new(Reason::Unavailable, format!("cannot decode a peer's reply: {error}")))
}
