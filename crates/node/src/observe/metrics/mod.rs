//! The `/metrics` page. It combines the data plane's counters with the node's stats, which are read at each scrape.
//!
//! Metric names are stable. A test checks that docs/reference/metrics.md lists each of them with its type and labels.

mod certificates;
mod connections;
mod data;
mod groups;
mod node;
mod page;
mod topics_and_subscriptions;

use crate::observe::stats::NodeStats;
use certificates::Certificates;
pub(crate) use certificates::Expiry;
pub(crate) use connections::Connections;
pub(crate) use data::DataMetrics;
use page::StatsCollector;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::registry::Registry;
use std::fmt;

/// The metrics that are updated while the node runs. All others are read at each scrape.
pub(crate) struct Metrics {
    registry: Registry,
    /// Handles for the data plane.
    pub(crate) data: DataMetrics,
}

impl Metrics {
    /// Creates the metrics. `certificates` has the expiry of each TLS port's certificate.
    pub(crate) fn new(certificates: Vec<(&'static str, Expiry)>) -> Self {
        let mut registry = Registry::default();
        let data = DataMetrics::new(&mut registry);
        registry.register_collector(Box::new(Certificates(certificates)));
        Self { registry, data }
    }

    /// Renders the page as OpenMetrics text. `stats` is `None` while the node is not serving yet.
    pub(crate) fn render(&self, stats: Option<NodeStats>) -> Result<String, fmt::Error> {
        let mut text = String::new();
        encode_registry(&mut text, &self.registry)?;
        if let Some(stats) = stats {
            let mut stats_registry = Registry::default();
            stats_registry.register_collector(Box::new(StatsCollector(stats)));
            encode_registry(&mut text, &stats_registry)?;
        }
        encode_eof(&mut text)?;
        Ok(text)
    }
}

#[cfg(test)]
mod tests;
