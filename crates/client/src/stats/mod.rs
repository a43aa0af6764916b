//! The statistics of a cluster: samples, rates, and the judgement whether a queue keeps up.
//!
//! The dashboard and the commands show these results, so they agree. Start with [`ClusterSample::take`].

mod activity;
mod backlog;
mod history;
mod sample;
mod vhost;

pub use backlog::{Backlog, Condition};
pub use history::{Counter, History, Key, Rates, Series};
pub use sample::ClusterSample;
pub use vhost::VhostSample;
