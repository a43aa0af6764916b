//! The test behind `quorate prove`, which checks the delivery guarantees on real nodes.
//!
//! A [`Trial`] publishes and consumes through all nodes of a [`Cluster`] while a [`Nemesis`] kills and pauses them. Then it
//! restarts all nodes that are down, waits for the remaining deliveries, reads the topic back and counts the violations in a
//! [`Report`]. The caller starts the cluster and displays the trial's [`Progress`].
//!
//! `faults` plans the faults and `nemesis` injects them. `publishers` and `consumers` generate the load and record
//! every result in the `history`, where the `checker` verifies it. `audit` checks the final state of the cluster.
//! `amqp` and `mqtt` generate the same load over those protocols.

mod amqp;
mod audit;
mod checker;
mod cluster;
mod connector;
mod consumers;
mod error;
mod exclusive;
mod faults;
mod history;
mod mqtt;
mod nemesis;
mod pacer;
mod payload;
mod progress;
mod publishers;
mod report;
mod trial;
mod verdict;
mod workers;

pub use cluster::Cluster;
pub use error::ProveError;
pub use nemesis::Nemesis;
pub use progress::Progress;
pub use report::Report;
pub use trial::{Protocol, Trial, TrialOptions};
pub use verdict::Counts;
pub use workers::work;
