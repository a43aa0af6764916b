//! The production implementation of [`Routes`]. It opens *links*, which carry operations to a group's leader in order:
//! to the local batcher if this node leads, otherwise over a `Peers.Forward` stream.

use super::link::{Link, LinkEvents, Request, Route, Routes, TaskGuard, link_response};
use crate::cluster::peer_pool::PeerPool;
use crate::data::batcher::{Batcher, Outcome};
use futures::StreamExt;
use quorate_consensus::{Group, Leadership};
use quorate_machine::{Machine, entry};
use quorate_types::{BootId, ClusterId, GroupId, Reason, Refusal, Voter};
use quorate_wire::peer::{self, ForwardRequest, forward_response};
use quorate_wire::{PEER_BYTES_MAX, member, refusal_of, refusal_of_forward, vectored_body};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// Finds one group's leader through the local replica, and opens links to it.
pub(crate) struct GroupRoutes {
    /// The local replica.
    pub(crate) group: Group,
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
            Leadership { leader: Some(leader), leader_address: Some(address), .. } if leader != self.me => {
                Some(Route::Remote { leader, address })
            }
            _ => None,
        }
    }

    fn newest_boot(&self) -> Option<BootId> {
        let newest_own_boot =
            |m: &Machine| m.node_sessions().iter().filter(|s| s.node == self.me.node).map(|s| s.boot).max();
        self.group.read(newest_own_boot)
    }

    fn changed(&self) -> watch::Receiver<Leadership> {
        self.group.leadership()
    }

    fn open(&self, route: &Route, link: u64, events: LinkEvents) -> Result<Link, Refusal> {
        match route {
            Route::Local => Ok(Link::local(self.batcher.clone(), link, events, self.in_flight_ops_max)),
            Route::Remote { leader, address } => {
                let channel = self.peers.channel(address)?;
                let (requests, rx) = mpsc::channel(self.in_flight_ops_max + 1);
                let link_header = peer::Link {
                    cluster_id: self.cluster.to_string(),
                    source: Some(member(self.me)),
                    target: Some(member(*leader)),
                };
                let stream = Stream { group: self.group.id(), link, events, link_header: Some(link_header) };
                Ok(Link { requests, _task: TaskGuard(tokio::spawn(stream.run(channel, rx))) })
            }
        }
    }
}

/// The gRPC path of the `Forward` method.
const FORWARD_PATH: &str = "/quorate.peer.v1.Peers/Forward";

/// One `Peers.Forward` stream.
struct Stream {
    group: GroupId,
    link: u64,
    events: LinkEvents,
    link_header: Option<peer::Link>,
}

impl Stream {
    async fn run(mut self, mut channel: Channel, requests: mpsc::Receiver<Request>) {
        let (group, mut link_header) = (self.group, self.link_header.take());
        let requests = ReceiverStream::new(requests).map(move |Request { id, envelope, fragment }| {
            let request = ForwardRequest {
                link: link_header.take(),
                id,
                group: group.get(),
                envelope: entry::encode_envelope(&envelope),
                ..ForwardRequest::default()
            };
            request.with_fragment(fragment)
        });
        let refusal = match vectored_body::stream(&mut channel, FORWARD_PATH, requests, PEER_BYTES_MAX).await
        {
            Ok(responses) => self.relay_responses(responses).await,
            Err(status) => refusal_of(&status),
        };
        drop(self.events.broken.send((self.link, refusal)));
    }

    /// Passes responses to the forwarder until the stream ends, and returns the reason why it ended.
    async fn relay_responses(&self, mut responses: tonic::Streaming<peer::ForwardResponse>) -> Refusal {
        loop {
            let response = match responses.message().await {
                Ok(Some(response)) => response,
                Ok(None) => return super::link::link_lost(),
                Err(status) => return refusal_of(&status),
            };
            let outcome = match response.outcome {
                Some(forward_response::Outcome::Reply(reply)) => match entry::decode_reply(&reply) {
                    Ok(reply) => Outcome::Replied(reply),
                    Err(error) => {
                        return Refusal::new(
                            Reason::Unavailable,
                            format!("cannot decode a peer's reply: {error}"),
                        );
                    }
                },
                Some(forward_response::Outcome::Error(error)) => Outcome::Retry(refusal_of_forward(&error)),
                None => {
                    return Refusal::new(Reason::Unavailable, "the leader sent an answer without an outcome");
                }
            };
            if self.events.answers.send(link_response(self.link, response.id, outcome)).is_err() {
                return super::link::link_lost();
            }
        }
    }
}
