//! Read-only queries on a virtual host: views, summaries, statistics, peeking and tracing.

pub(super) mod peek;
pub(super) mod queue_state;
pub(super) mod size;
pub(super) mod stats;
pub(super) mod summary;
pub(super) mod trace;
pub(super) mod view;
