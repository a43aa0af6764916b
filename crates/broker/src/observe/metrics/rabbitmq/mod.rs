//! The series of RabbitMQ's Prometheus plugin that its overview dashboard and the usual alerts read.
//!
//! These queries add up all nodes, so each figure must come from one node only. A queue is reported by the leader of its
//! group, and an event by the node that serves the client.

mod clients;
mod meter;
mod queues;
#[cfg(test)]
mod tests;

pub use meter::AmqpMeter;
pub(crate) use meter::{AmqpTotals, Churn};
pub(crate) use queues::QueueTable;

use super::page::Page;
use crate::environment::OpenFiles;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::Registry;
use std::fmt;
use std::time::Duration;

/// The name of a cluster has this many characters of its ID. They tell apart the clusters of one Prometheus.
const CLUSTER_ID_CHARACTERS: usize = 8;

/// One of RabbitMQ's pages of metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// `/metrics`, with the sums over all queues.
    #[default]
    Aggregated,
    /// `/metrics/per-object`, with the same names and a series for each queue.
    PerObject,
    /// `/metrics/detailed`, with only the requested series. No virtual host stands for all.
    Detailed { families: Families, virtual_hosts: Vec<String> },
}

/// The series of queues that a page has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Families {
    lengths: bool,
    consumers: bool,
    ages: bool,
}

impl Endpoint {
    /// `/metrics/detailed` with this query. As in RabbitMQ, unknown families have no series.
    pub(crate) fn detailed(query: &str) -> Self {
        let mut families = Families::default();
        let mut virtual_hosts = Vec::new();

        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            match (&*name, &*value) {
                ("vhost", _) => virtual_hosts.push(value.to_string()),
                ("family", "queue_coarse_metrics") => families.lengths = true,
                ("family", "queue_consumer_count") => families.consumers = true,
                ("family", "queue_metrics") => {
                    families = Families { consumers: true, ages: true, ..families }
                }
                _ => {}
            }
        }

        Self::Detailed { families, virtual_hosts }
    }

    pub(crate) fn includes(&self, virtual_host: &str) -> bool {
        let Self::Detailed { virtual_hosts, .. } = self else { return true };

        virtual_hosts.is_empty() || virtual_hosts.iter().any(|wanted| wanted == virtual_host)
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Aggregated => "aggregated",
            Self::PerObject => "per-object",
            Self::Detailed { .. } => "detailed",
        }
    }
}

/// The values of one page.
#[derive(Debug, Default)]
pub(crate) struct RabbitMqScrape {
    pub(crate) endpoint: Endpoint,
    pub(crate) cluster: String,
    pub(crate) node: u64,
    pub(crate) uptime: Duration,
    pub(crate) resources: Resources,
    pub(crate) clients: AmqpTotals,
    pub(crate) queues: QueueTable,
    pub(crate) queue_churn: Churn,
}

/// The resources that a node uses, and the limits at which it refuses publishes or connections.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Resources {
    pub(crate) memory_bytes: u64,
    pub(crate) memory_bytes_max: u64,
    pub(crate) is_memory_high: bool,
    pub(crate) disk_free_bytes: u64,
    pub(crate) disk_free_bytes_min: u64,
    pub(crate) is_disk_low: bool,
    pub(crate) files: OpenFiles,
    pub(crate) sockets: u64,
    pub(crate) sockets_max: u64,
}

impl RabbitMqScrape {
    /// Renders a page that has only these series, as OpenMetrics text.
    pub(crate) fn render(self) -> Result<String, fmt::Error> {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));

        let mut page = String::new();
        text::encode(&mut page, &registry)?;
        Ok(page)
    }

    pub(super) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        self.write_identity(page)?;

        match self.endpoint {
            Endpoint::Aggregated => self.queues.write_sums(page)?,
            Endpoint::PerObject => {
                let all = Families { lengths: true, consumers: true, ages: true };
                self.queues.write_each(page, "rabbitmq", all)?;
            }
            Endpoint::Detailed { families, .. } => {
                return self.queues.write_each(page, "rabbitmq_detailed", families);
            }
        }

        page.gauge("rabbitmq_queues", "Queues and streams that this node reports", self.queues.count())?;
        let help = "Queues created, including the internal ones of stream consumers and direct replies";
        page.counter("rabbitmq_queues_created", help, self.queue_churn.opened)?;
        page.counter("rabbitmq_queues_deleted", "Queues deleted", self.queue_churn.closed)?;

        self.write_node(page)?;
        clients::write(page, &self.clients)
    }

    /// Nearly every query of RabbitMQ's dashboards and alerts joins on this series.
    fn write_identity(&self, page: &mut Page<'_>) -> fmt::Result {
        let node = format!("quorate@node-{}", self.node);
        let cluster = format!("quorate-{:.CLUSTER_ID_CHARACTERS$}", self.cluster);
        let labels = [
            ("rabbitmq_node", node.as_str()),
            ("rabbitmq_cluster", cluster.as_str()),
            ("rabbitmq_cluster_permanent_id", self.cluster.as_str()),
            ("rabbitmq_endpoint", self.endpoint.name()),
        ];

        page.gauges(
            "rabbitmq_identity_info",
            "The node and its cluster, as labels; always 1",
            [(labels, 1_u64)],
        )
    }

    fn write_node(&self, page: &mut Page<'_>) -> fmt::Result {
        let versions = [
            ("rabbitmq_version", concat!("quorate-", env!("CARGO_PKG_VERSION"))),
            ("erlang_version", "none"),
        ];
        page.gauges(
            "rabbitmq_build_info",
            "The binary's version, as a label; always 1",
            [(versions, 1_u64)],
        )?;

        let own = &self.resources;
        let gauges = [
            ("rabbitmq_erlang_uptime_seconds", "Time since the node started to serve", self.uptime.as_secs()),
            ("rabbitmq_process_resident_memory_bytes", "Resident memory", own.memory_bytes),
            (
                "rabbitmq_resident_memory_limit_bytes",
                "Memory above which publishes wait",
                own.memory_bytes_max,
            ),
            ("rabbitmq_alarms_memory_used_watermark", "1 while memory is high", own.is_memory_high.into()),
            ("rabbitmq_disk_space_available_bytes", "Free bytes on the data disk", own.disk_free_bytes),
            (
                "rabbitmq_disk_space_available_limit_bytes",
                "Free bytes below which publishes wait",
                own.disk_free_bytes_min,
            ),
            ("rabbitmq_alarms_free_disk_space_watermark", "1 while the disk is low", own.is_disk_low.into()),
            ("rabbitmq_process_open_fds", "Open files and sockets", own.files.used),
            ("rabbitmq_process_max_fds", "Limit on open files and sockets", own.files.limit),
            ("rabbitmq_process_open_tcp_sockets", "Open client connections of all protocols", own.sockets),
            ("rabbitmq_process_max_tcp_sockets", "Limit on client connections", own.sockets_max),
        ];
        gauges.into_iter().try_for_each(|(name, help, value)| page.gauge(name, help, value))
    }
}

impl Collector for RabbitMqScrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.write(&mut Page(encoder))
    }
}
