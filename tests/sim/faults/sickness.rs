//! Failures of one node that last for the rest of a run.

use crate::net::{self, PeerLoss};
use crate::trace;
use crate::world::World;
use std::time::Duration;

/// Maximum latency of each operation of a slow disk.
const SLOW_DISK_LATENCY: Duration = Duration::from_millis(800);

/// A failure that the clients of the other nodes must survive, although nobody repairs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sickness {
    /// The process is killed.
    Killed,
    /// No packet passes between the node and the others.
    Silent,
    /// Packets reach the node, but none leaves it.
    Mute,
    /// Some of its connections pass no data.
    Loses(PeerLoss),
    /// No disk operation finishes.
    HangingDisk,
    /// Each disk operation takes much longer than on the other nodes.
    SlowDisk,
}

impl Sickness {
    /// The kinds that can hit a leader as well as a follower.
    pub const ALL: &[Self] = &[
        Self::Killed,
        Self::Silent,
        Self::Mute,
        Self::Loses(PeerLoss::Inbound),
        Self::Loses(PeerLoss::Outbound),
        Self::Loses(PeerLoss::LargeFrames),
        Self::HangingDisk,
        Self::SlowDisk,
    ];

    pub(crate) fn inject(self, world: &mut World<'_>, node_index: usize) {
        let node = world.cluster.node(node_index);
        let host = node.host.as_str();
        let others = world.cluster.hosts().into_iter().filter(|other| other != host);
        trace::line(format_args!("FAULT {self:?}: {host} for the rest of the run"));

        match self {
            Self::Killed => node.kill(&mut world.sim),
            Self::Silent => others.for_each(|other| world.sim.hold(host, other)),
            Self::Mute => others.for_each(|other| world.sim.partition_oneway(host, other)),
            Self::Loses(loss) => net::lose_peer_traffic(world.sim.lookup(host), loss),
            Self::HangingDisk => node.disk.stall(true),
            Self::SlowDisk => node.disk.set_latency(SLOW_DISK_LATENCY),
        }
    }

    /// The time within which the node's unacked messages must reach another consumer.
    pub(crate) fn move_time_max(self) -> Duration {
        Duration::from_secs(if self == Self::Killed { 1 } else { 15 })
    }

    /// Whether the node can still serve its clients as a follower.
    pub(crate) fn may_keep_clients(self) -> bool {
        matches!(self, Self::SlowDisk | Self::Loses(PeerLoss::SentEntries))
    }
}
