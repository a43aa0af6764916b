//! Metrics, statistics and traces.

pub(crate) mod metrics;
pub(crate) mod queue_selection;
pub(crate) mod sessions;
pub(crate) mod stats;
pub(crate) mod traces;
