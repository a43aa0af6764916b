//! A deterministic simulator: runs the production nodes and clients on simulated networks, disks and clocks.
//!
//! A seed determines a [`Plan`]. [`run`] forms a cluster, injects the plan's faults while clients use the
//! cluster, ends all faults, and checks the invariants. The same seed always gives the same run, byte for byte.
//!
//! - `cluster`: the nodes as simulated hosts. They call the real `Node::start`.
//! - `faults`: fault injection, one file per area.
//! - `workload`: publishers, consumers, readers and an administrator, which use the public client, and AMQP and MQTT clients.
//! - `oracle`: the invariant checks, one file per invariant.
//! - `operator`: another kind of run, in which faults strike any set of nodes, and an operator follows the status.
//! - `promotion`: stops a standby at a random moment, and checks its promotion.
//! - `scenario`: scripted tests, for situations that random seeds are unlikely to produce.

#![cfg(feature = "simulator")]

mod bugs;
mod clock;
mod cluster;
mod determinism;
mod faults;
mod memory;
mod net;
mod operator;
mod oracle;
mod own_process;
mod plan;
mod pool;
mod probes;
mod promotion;
mod rng;
mod run;
mod scenario;
mod survivors;
mod trace;
mod upgrade;
mod workload;
mod world;

pub use bugs::{BUGS, Detection, PlantedBug, find_bug};
pub use faults::{FaultKind, Sickness};
pub use net::PeerLoss;
pub use operator::OPERATOR_PROBES;
pub use oracle::Violation;
pub use plan::Plan;
pub use pool::Pool;
pub use probes::{PROBES, missing_probes};
pub use run::{Report, RunOptions, run};
pub use scenario::Scenario;
pub use upgrade::PREVIOUS_VERSION;
pub use world::ClientTask;
