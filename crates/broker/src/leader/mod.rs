//! Background work of the node that leads a group: timers, membership, handovers, and maintenance of stored messages.

mod backfill;
pub(crate) mod balancing;
mod block_work;

mod cooldown;
mod dead_letters;
pub(crate) mod handover;
mod links;
mod machine_version;
mod membership;

mod node_sessions;
mod placement;
mod policies;
mod queue_churn;
mod rewrite;

mod tasks;
mod unfit;
mod wills;

pub(crate) use block_work::NodeParts;
pub(crate) use cooldown::Cooldown;
pub(crate) use handover::Handover;
pub use links::{LinkTerm, RunLinks};
pub(crate) use tasks::LeaderTasks;
