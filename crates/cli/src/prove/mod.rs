//! The test behind `quorate prove`, which checks the delivery guarantees on real nodes.
//!
//! A *trial* publishes and consumes through all nodes while they are killed and paused. Then it restarts all nodes that
//! are down, waits for the remaining deliveries, reads the topic back and counts the violations.
//!
//! `faults` plans the faults and `nemesis` injects them. `publishers` and `consumers` generate the load and record
//! every result in the `history`, where the `checker` verifies it. `audit` checks the final state of the cluster.
//! `amqp` and `mqtt` generate the same load over those protocols.

mod amqp;
mod audit;
mod checker;
mod connector;
mod consumers;
mod exclusive;
mod faults;
mod history;
mod mqtt;
mod nemesis;
mod pacer;
mod payload;
mod publishers;
mod report;
mod trial;
mod verdict;
mod workers;

pub(crate) use nemesis::Nemesis;

pub(crate) use report::Report;
pub(crate) use trial::{Protocol, Trial, TrialOptions};
pub(crate) use workers::work;
