//! The channels to other nodes, and the validation of links.
//!
//! Every Raft message carries a *link*: the cluster id, the sender and the intended receiver. A node refuses messages
//! for another cluster or another incarnation.

use crate::options::ConsensusOptions;
use crate::tick_schedule::TickSchedule;
use parking_lot::Mutex;
use quorate_types::{ClusterId, Voter};
use quorate_wire::peer::Link;
use quorate_wire::{Connect, member, voter};
use std::collections::BTreeMap;
use std::sync::Arc;
use thiserror::Error;
use tonic::Status;
use tonic::transport::Channel;

/// This node's identity and one channel per peer, shared by all groups.
pub(crate) struct Peers {
    pub(crate) me: Voter,
    cluster: ClusterId,
    pub(crate) connect: Arc<dyn Connect>,
    pub(crate) options: Arc<ConsensusOptions>,
    /// The schedule on which all groups of this node send heartbeats.
    pub(crate) tick_schedule: TickSchedule,
    channels: Mutex<BTreeMap<String, Channel>>,
}

/// Why a frame's link is invalid: it is missing, or names another cluster or receiver.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum LinkError {
    #[error("the frame does not name its sender and receiver")]
    Missing,
    #[error("the frame is for cluster {theirs:?}, this node belongs to {ours}")]
    Cluster { ours: ClusterId, theirs: String },
    #[error("the frame is for {target}, but this node is {me}, which has a different data directory")]
    Target { me: Voter, target: Voter },
}

impl Peers {
    pub(crate) fn new(
        me: Voter,
        cluster: ClusterId,
        connect: Arc<dyn Connect>,
        options: ConsensusOptions,
    ) -> Self {
        let (options, tick_schedule) = (Arc::new(options), TickSchedule::start());
        Self { me, cluster, connect, options, tick_schedule, channels: Mutex::default() }
    }

    /// Returns the channel to an address, creating it on first use. It reconnects automatically.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, Status> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.connect.channel(address, &self.options.channel);
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Returns the link from this node to `target`.
    pub(crate) fn link(&self, target: Voter) -> Link {
        Link {
            cluster_id: self.cluster.to_string(),
            source: Some(member(self.me)),
            target: Some(member(target)),
        }
    }

    /// Checks that a frame is addressed to this cluster, node and incarnation.
    ///
    /// The sender's incarnation is not checked against the membership, because a replica that was offline may know only
    /// an earlier incarnation of its current leader. Raft itself ignores an earlier incarnation, which is no longer a
    /// voter.
    pub(crate) fn check(&self, link: Option<&Link>) -> Result<(), LinkError> {
        let link = link.ok_or(LinkError::Missing)?;
        if ClusterId::parse(&link.cluster_id) != Some(self.cluster) {
            return Err(LinkError::Cluster { ours: self.cluster, theirs: link.cluster_id.clone() });
        }
        let target = link.target.as_ref().map(voter).ok_or(LinkError::Missing)?;
        if target != self.me {
            return Err(LinkError::Target { me: self.me, target });
        }
        Ok(())
    }
}
