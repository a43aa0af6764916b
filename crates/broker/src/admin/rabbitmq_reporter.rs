//! Collects the values of RabbitMQ's series on this node.

use super::node_status::NodeStatus;
use crate::cluster::liveness::quorum_age;
use crate::config::Config;
use crate::observe::metrics::rabbitmq::{Endpoint, QueueTable, RabbitMqScrape, Resources};
use quorate_consensus::Group;
use quorate_machine::{QueueLength, VhostState};
use quorate_topology::stream_name;
use std::sync::Arc;
use std::time::Duration;

/// Reports the queues of the virtual hosts that this node leads.
pub(crate) struct RabbitMqReporter {
    /// A follower votes for no other node for this long after it has acknowledged its leader.
    leader_lease: Duration,
}

/// A virtual host that this node leads.
struct LedHost {
    name: Arc<str>,
    group: Group,
}

impl RabbitMqReporter {
    pub(crate) fn new(config: &Config) -> Self {
        Self { leader_lease: config.consensus.election_timeout_max }
    }

    pub(crate) fn scrape(&self, status: &NodeStatus, endpoint: Endpoint) -> RabbitMqScrape {
        let hosts = self.led_hosts(status);

        let mut queues = QueueTable::new(&endpoint);
        let needs_ages = endpoint != Endpoint::Aggregated;
        for host in hosts.iter().filter(|host| endpoint.includes(&host.name)) {
            host.group.read(|machine| {
                if let Some(state) = machine.vhost() {
                    add_queues(&mut queues, &host.name, state, needs_ages);
                }
            });
        }
        queues.keep_longest();

        let queue_churn = *status.parts.metrics.queue_churn.lock();
        let clients = *status.parts.metrics.amqp.lock();
        RabbitMqScrape {
            endpoint,
            cluster: status.gateway.cluster().to_string(),
            node: status.me().get(),
            uptime: status.uptime(),
            resources: self.resources(status),
            clients,
            queues,
            queue_churn,
        }
    }

    /// A leader that is cut off does not learn of its successor. It stops reporting before one can be elected.
    fn led_hosts(&self, status: &NodeStatus) -> Vec<LedHost> {
        let mut groups = status.registry.groups();
        groups.retain(|group| quorum_age(group).is_some_and(|age| age < self.leader_lease));

        let hosts = groups.into_iter().filter_map(|group| {
            let name =
                status.state.read(|system| Some(system.vhost_of(group.id())?.name.as_str().into()))??;

            group.leading_term().map(|_| LedHost { name, group })
        });
        hosts.collect()
    }

    fn resources(&self, status: &NodeStatus) -> Resources {
        let pressure = &status.parts.pressure;
        let shortage = pressure.own();

        Resources {
            memory_bytes: pressure.memory().used_bytes,
            memory_bytes_max: pressure.memory_bytes_max().unwrap_or(0),
            is_memory_high: shortage.memory || !pressure.groups_over_share().is_empty(),
            disk_free_bytes: pressure.free_bytes(),
            disk_free_bytes_min: pressure.disk_free_bytes_min(),
            is_disk_low: shortage.disk,
            files: (status.open_files)(),
            sockets: status.parts.metrics.node_stats().client_connections,
            sockets_max: status.connections.table.established_max() as u64,
        }
    }
}

/// Adds the queues and streams that the management API lists.
fn add_queues(table: &mut QueueTable, virtual_host: &Arc<str>, state: &VhostState, needs_ages: bool) {
    for (name, length) in state.queue_lengths(needs_ages) {
        table.add(virtual_host, name.as_str(), length);
    }

    for topic in state.topic_names() {
        let Some(name) = stream_name(topic.as_str()) else { continue };
        let Some(view) = state.topic(topic) else { continue };

        let length = QueueLength {
            messages: view.messages,
            ready: view.messages,
            unacked: view.unacked,
            consumers: view.bindings.len() as u64,
            oldest_stored: None,
        };
        table.add(virtual_host, name, length);
    }
}
