//! Fault injection: the kinds of faults, and how each one starts and ends.
//!
//! To add a fault, add a [`FaultKind`] and an arm in [`inject`]. A fault that lasts for some time also schedules an
//! [`Undo`], which ends it. [`heal`] runs all scheduled undos immediately.
//!
//! The `inject` function of each submodule returns a description for the trace, or `None` if the fault is not possible
//! at the moment.

mod clients;
mod clock;
mod damage;
mod disk;
mod leader;
mod members;
mod network;
mod process;
mod sickness;

pub(crate) use leader::{DISK_FREE_BYTES_MIN, Shortage, set_shortage};
pub(crate) use network::{Links, stutter};
pub use sickness::Sickness;

use crate::rng::Rng;
use crate::trace;
use crate::world::World;
use std::time::Duration;

/// A kind of fault. Each seed enables a subset ([`crate::plan::Plan::faults`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// `kill -9` of one node.
    Kill,
    /// `kill -9` of a majority.
    KillMajority,
    /// One machine loses power.
    PowerCut,
    /// All machines lose power at the same time.
    PowerCutAll,
    /// SIGTERM: a node transfers leadership, finishes its work and exits.
    Stop,
    /// A node is killed and stays down for several seconds, so that it falls far behind.
    LongOutage,
    /// A node appears frozen: its network traffic is held and its disk is stalled.
    Pause,
    /// One node is partitioned from the other nodes.
    Partition,
    /// Packets between two nodes are dropped in one direction.
    OneWayPartition,
    /// Two nodes cannot reach each other, but both can reach the third.
    BridgePartition,
    /// A leader is partitioned from the other nodes.
    IsolateLeader,
    /// Connections break at random.
    Loss,
    /// Network latency is high, and packets on different connections are reordered.
    Delay,
    /// Disk operations are slow.
    SlowDisk,
    /// Disk operations block until the fault ends.
    StalledDisk,
    /// An fsync fails.
    FailedSync,
    /// A disk is full.
    FullDisk,
    /// A write to the row store fails.
    FailedStore,
    /// Power fails in the middle of a write.
    TornWrite,
    /// A bit in a file flips, and the node is restarted.
    BitFlip,
    /// A bit in a closed log segment flips while the node keeps running.
    BitRot,
    /// A sector of the log becomes unreadable.
    LostSector,
    /// A file is truncated.
    TruncatedFile,
    /// A sector of a file is overwritten with zeros.
    ZeroedSector,
    /// A file or whole directories are deleted.
    DeletedFiles,
    /// The row store is corrupted.
    DamagedStore,
    /// A node restarts with an empty disk, so its replicas must be replaced. Of five nodes, two do.
    Wipe,
    /// A wall clock jumps.
    ClockJump,
    /// A wall clock runs too fast or too slow.
    ClockDrift,
    /// A leader transfers leadership.
    TransferLeader,
    /// A voter is removed. The leader adds it again.
    RemoveVoter,
    /// A host with publishers and consumers crashes and restarts.
    ClientCrash,
    /// The clients are partitioned from one node.
    ClientPartition,
    /// Several files of one disk are damaged or deleted at once.
    DamagedFiles,
    /// A node is paused again and again, and hardly runs in between.
    Stutter,
    /// The link to a node carries few bytes per second.
    NarrowLink,
}

impl FaultKind {
    /// Every kind of fault.
    pub const ALL: &[Self] = &[
        Self::Kill,
        Self::KillMajority,
        Self::PowerCut,
        Self::PowerCutAll,
        Self::Stop,
        Self::LongOutage,
        Self::Pause,
        Self::Partition,
        Self::OneWayPartition,
        Self::BridgePartition,
        Self::IsolateLeader,
        Self::Loss,
        Self::Delay,
        Self::SlowDisk,
        Self::StalledDisk,
        Self::FailedSync,
        Self::FullDisk,
        Self::FailedStore,
        Self::TornWrite,
        Self::BitFlip,
        Self::BitRot,
        Self::LostSector,
        Self::TruncatedFile,
        Self::ZeroedSector,
        Self::DeletedFiles,
        Self::DamagedStore,
        Self::Wipe,
        Self::ClockJump,
        Self::ClockDrift,
        Self::TransferLeader,
        Self::RemoveVoter,
        Self::ClientCrash,
        Self::ClientPartition,
        Self::DamagedFiles,
        Self::Stutter,
        Self::NarrowLink,
    ];
}

/// An action that ends a fault. Nodes and client hosts are identified by index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Undo {
    /// Start a node that is down.
    Start(usize),
    /// Restart a client host.
    StartClients(usize),
    /// Unblock these (sender, receiver) links.
    Unblock(Vec<(String, String)>),
    /// Deliver the held traffic between this host and all others.
    Release(String),
    /// Stop breaking connections.
    EndLoss,
    /// Restore the normal network latency.
    EndDelay,
    /// Restore the normal latency of a disk.
    EndSlowDisk(usize),
    /// Let a stalled disk continue.
    Unstall(usize),
    /// Restore the capacity of a full disk.
    EndFullDisk(usize),
    /// End the time in which a stuttering node runs. Its release is already scheduled.
    Freeze(usize),
    /// Restore the speed of a narrow link.
    EndNarrowLink,
}

/// Injects a fault. Does nothing if the fault is not possible at the moment.
pub(crate) fn inject(world: &mut World<'_>, kind: FaultKind, rng: &mut Rng) {
    let injected = match kind {
        FaultKind::Kill
        | FaultKind::KillMajority
        | FaultKind::PowerCut
        | FaultKind::PowerCutAll
        | FaultKind::Stop
        | FaultKind::LongOutage => process::inject(world, kind, rng),
        FaultKind::TornWrite
        | FaultKind::Wipe
        | FaultKind::BitFlip
        | FaultKind::TruncatedFile
        | FaultKind::ZeroedSector
        | FaultKind::DeletedFiles
        | FaultKind::DamagedFiles
        | FaultKind::DamagedStore => damage::inject(world, kind, rng),
        FaultKind::BitRot | FaultKind::LostSector => damage::inject_while_running(world, kind, rng),
        FaultKind::Pause
        | FaultKind::Partition
        | FaultKind::OneWayPartition
        | FaultKind::BridgePartition
        | FaultKind::IsolateLeader
        | FaultKind::Loss
        | FaultKind::Delay
        | FaultKind::Stutter
        | FaultKind::NarrowLink
        | FaultKind::ClientPartition => network::inject(world, kind, rng),
        FaultKind::SlowDisk
        | FaultKind::StalledDisk
        | FaultKind::FailedSync
        | FaultKind::FullDisk
        | FaultKind::FailedStore => disk::inject(world, kind, rng),
        FaultKind::ClockJump | FaultKind::ClockDrift => clock::inject(world, kind, rng),
        FaultKind::TransferLeader | FaultKind::RemoveVoter => members::inject(world, kind, rng),
        FaultKind::ClientCrash => clients::inject(world, rng),
    };
    if let Some(description) = injected {
        world.faults += 1;
        trace::line(format_args!("FAULT {kind:?}: {description}"));
    }
}

/// Ends one fault.
pub(crate) fn undo(world: &mut World<'_>, undo: &Undo) {
    match undo {
        Undo::Start(index) => process::start(world, *index),
        Undo::StartClients(index) => clients::start(world, *index),
        Undo::Unblock(links) => network::unblock(world, links),
        Undo::Release(host) => network::release(world, host),
        Undo::Freeze(index) => network::freeze_for_stutter(world, *index),
        Undo::EndNarrowLink => crate::net::narrow_link(None),
        Undo::EndLoss => network::set_loss(world, 0.0),
        Undo::EndDelay => network::end_delay(world),
        Undo::EndSlowDisk(index) => disk::set_latency(world, *index, Duration::ZERO),
        Undo::Unstall(index) => disk::unstall(world, *index),
        Undo::EndFullDisk(index) => disk::restore_capacity(world, *index),
    }
}

/// Ends all faults and starts every node and client host that is down.
pub(crate) fn heal(world: &mut World<'_>) {
    for (_, action) in std::mem::take(&mut world.undos) {
        undo(world, &action);
    }
    for index in 0..world.cluster.nodes.len() {
        process::start(world, index);
    }
}
