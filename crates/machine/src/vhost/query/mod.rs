//! Read-only queries on a virtual host: views, statistics, peeking and tracing.
//!
//! A query finds its queue or topic, which then describes itself in the types of this folder.

mod consumers;
pub(super) mod figures;
pub(super) mod peek;
mod purpose;
pub(super) mod queue_stats;
mod queues;
pub(super) mod size;
pub(super) mod stats;
mod topics;
pub(super) mod view;
