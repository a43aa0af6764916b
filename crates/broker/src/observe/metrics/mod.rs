//! The `/metrics` page. It combines the data plane's counters with the node's stats, which are read at each scrape.
//!
//! Metric names are stable. docs/reference/metrics.md is generated from their help texts.

mod data;
#[cfg(test)]
mod generated_docs;
mod groups;
mod links;
mod node;
mod page;
pub(crate) mod rabbitmq;
mod topics_and_queues;

pub(crate) use data::{Connections, ConsumerGuard, DataMetrics};
pub(crate) use links::LinkStats;
pub use rabbitmq::AmqpMeter;

use crate::observe::stats::NodeStats;
use page::Page;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::Registry;
use rabbitmq::RabbitMqScrape;
use std::fmt;

/// The values that are read again for each request of the page.
#[derive(Debug, Default)]
pub(crate) struct Scrape {
    /// The name of each TLS port, and the expiry of its certificate in seconds since 1970.
    pub(crate) certificates: Vec<(&'static str, i64)>,
    /// `None` while the node is not serving yet.
    pub(crate) stats: Option<NodeStats>,
    /// `None` while the node is not serving yet.
    pub(crate) rabbitmq: Option<RabbitMqScrape>,
    pub(crate) links: Vec<LinkStats>,
}

impl Scrape {
    /// Renders the page as OpenMetrics text: first `data`, then these values.
    pub(crate) fn render(self, data: &DataMetrics) -> Result<String, fmt::Error> {
        let (mut registry, mut page) = (Registry::default(), String::new());
        data.clone().register(&mut registry);
        registry.register_collector(Box::new(self));
        text::encode(&mut page, &registry)?;
        Ok(page)
    }
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = Page(encoder);
        let help =
            "Expiry of the port's TLS certificate or its CA, whichever is earlier, in seconds since 1970";
        let expiries = self.certificates.iter().map(|(port, expiry)| ([("port", *port)], *expiry));
        page.gauges("quorate_tls_certificate_expiry_seconds", help, expiries)?;
        if let Some(rabbitmq) = &self.rabbitmq {
            rabbitmq.write(&mut page)?;
        }

        // A halted node has no other stats, and must not escape the alert.
        let help = "1 while this node is ready to serve clients, as /readyz reports";
        page.gauge(
            "quorate_ready",
            help,
            u64::from(self.stats.as_ref().is_some_and(|stats| stats.is_ready)),
        )?;

        let Some(stats) = &self.stats else { return Ok(()) };
        node::write(&mut page, stats)?;
        groups::write(&mut page, &stats.groups)?;
        groups::write_standby_lags(&mut page, stats)?;
        links::write(&mut page, &self.links)?;
        topics_and_queues::write(&mut page, &stats.groups)
    }
}

#[cfg(test)]
mod tests;
