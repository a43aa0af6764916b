//! Read-only queries on a virtual host: views, summaries, statistics, peeking and tracing.
//!
//! A query finds its queue or topic, which then describes itself in the types of this folder.

mod consumers;
pub(super) mod peek;
mod purpose;
pub(super) mod queue_state;
mod queues;
pub(super) mod size;
pub(super) mod stats;
pub(super) mod summary;
mod topics;
pub(super) mod view;
