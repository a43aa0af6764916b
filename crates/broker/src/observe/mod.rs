//! Metrics, statistics and traces.

pub(crate) mod metrics;
pub(crate) mod stats;
pub(crate) mod subscription_report;
pub(crate) mod traces;
