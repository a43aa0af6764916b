//! Runs the Raft groups of one node: connects openraft to Quorate's storage, state machine and network.
//!
//! The [`Registry`] holds the node's [`Group`]s. A proposal to a group returns its replies once a majority has the
//! entry on disk and the entry is applied. The effects of applied entries, such as deliveries, go to the
//! [`EffectSink`].
//!
//! openraft implements the protocol, and this crate performs its I/O. It writes entries and votes to
//! [`quorate_storage`], applies committed batches to [`quorate_machine`], and sends messages to peers over
//! [`quorate_wire`]. This crate defines its own formats for disk and network.
//!
//! All tasks run on the caller's tokio runtime and use only tokio's clock, so a simulation controls their timing and
//! order. The timers are not random: this crate replaces openraft's random election timeouts.

mod blocking;
mod codec;
mod effects;
mod error;
mod group;
mod heartbeats;
mod log_budget;
mod log_store;
mod maintenance;
mod network;
mod options;
pub mod recovery;
mod registry;
mod repair;
mod replica;
mod state_machine;
mod status;
#[cfg(test)]
mod suite;
mod supervisor;
#[cfg(test)]
mod test_support;
mod tick_schedule;
mod timers;
mod type_config;
mod version_record;

pub use blocking::{RecurringWork, run_blocking};
pub use codec::DecodeError;
pub use effects::{EffectSink, GroupEvent};
pub use error::{Failure, MembershipError, ProposeError, StartError};
pub use group::{Group, Proposal, ProposalOutcome};
pub use network::RaftService;
pub use options::ConsensusOptions;
pub use registry::Registry;
pub use replica::{FrozenState, Lag, StateHash};
pub use status::{GroupStatus, Leadership, Members, Role};
pub use supervisor::{Supervisor, TaskPanic, spawn_supervised};
pub use tick_schedule::TickSchedule;
pub use version_record::VersionRecord;
