//! Reports whether this node has started and is ready, and collects its statistics, for the health checks, the metrics page
//! and the cluster status. *Group 0* is the Raft group that stores the nodes of the cluster and the placement of all other groups.

use crate::admin::cluster::connections::LocalConnections;
use crate::admin::link_admin::LinkAdmin;
use crate::cluster::drain_wait::DrainWait;
use crate::cluster::health::Fault;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use crate::environment::OpenFiles;
use crate::leader::NodeParts;
use crate::messaging::SessionCheck;
use crate::observe::metrics::LinkStats;
use crate::observe::queue_selection::{QueueSelection, SelectedQueues};
use crate::observe::sessions::is_mqtt_session;
use crate::observe::stats::{GroupStats, NodeStats};
use crate::vhost::links::{LinkReport, LinkState};
use parking_lot::Mutex;
use quorate_auth::AccessControl;
use quorate_consensus::{Group, Lag, Registry};
use quorate_journal::Journal;
use quorate_machine::{DefinitionFiles, Machine, NodeRecord, System, VhostState};
use quorate_storage::Storage;
use quorate_types::{GroupId, Millis, NodeId};
use quorate_wire::ServerTls;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Reads this node's health and statistics from its components.
pub(crate) struct NodeStatus {
    /// The ID and the addresses that this node advertises.
    pub(crate) record: NodeRecord,
    pub(crate) gateway: Gateway,
    pub(crate) parts: Arc<NodeParts>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) links: LinkAdmin,
    pub(crate) sessions: SessionCheck,
    pub(crate) registry: Registry,
    pub(crate) storage: Storage,
    pub(crate) state: ClusterState,
    pub(crate) started: Instant,
    pub(crate) drain_wait: DrainWait,
    pub(crate) connections: LocalConnections,
    /// The TLS settings of the ports that use TLS.
    pub(crate) tls: Vec<ServerTls>,
    /// Empty if the node has no dashboard.
    pub(crate) dashboard_url: String,
    /// `None` if authentication is off.
    pub(crate) access: Option<AccessControl>,
    pub(crate) open_files: fn() -> OpenFiles,
    pub(crate) has_definitions_file: bool,
    /// Why the first user or the definitions file is not in place yet. `None` once both are.
    pub(crate) provisioning: Mutex<Option<String>>,
}

impl NodeStatus {
    /// This node's ID.
    pub(crate) fn me(&self) -> NodeId {
        self.record.node
    }

    /// The record of any node of the cluster. `None` if the node is unknown.
    pub(crate) fn record_of(&self, node: NodeId) -> Option<NodeRecord> {
        self.state.read(|system| system.node(node).cloned())?
    }

    /// How long this node has belonged to its cluster since the process started.
    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Up to `count_max` of the links that this node runs. Blocked links come first, so that their alert fires.
    pub(crate) fn link_stats(&self, count_max: usize) -> Vec<LinkStats> {
        let mut reports = self.links.services.reports();
        reports.sort_by_key(|(_, report)| report.status.state != LinkState::Blocked);

        let stats = reports.into_iter().map(|(vhost, LinkReport { key, status })| LinkStats {
            vhost: vhost.to_string(),
            component: key.kind.component(),
            name: key.name,
            is_blocked: status.state == LinkState::Blocked,
            is_paused: status.state == LinkState::Paused,
            pending: status.pending,
            moved: status.moved,
            discarded: status.discarded,
            failures: status.failures,
        });
        stats.take(count_max).collect()
    }

    /// This node's wall clock.
    pub(crate) fn wall_clock(&self) -> Millis {
        self.parts.leader_clock.wall()
    }

    /// Why the node refuses its current certificate files, if it does.
    pub(crate) fn certificate_error(&self) -> Option<String> {
        self.tls.iter().find_map(ServerTls::reload_error)
    }

    /// Why the node's definitions file is not in force, if it is not.
    pub(crate) fn definitions_error(&self) -> Option<String> {
        self.read_definitions(DefinitionFiles::problem_of)
    }

    /// The objects that the import of the node's definitions file has skipped, if any.
    pub(crate) fn definitions_differences(&self) -> Option<String> {
        self.read_definitions(DefinitionFiles::differences_of)
    }

    /// The cluster still knows the last file of a node whose settings no longer name one.
    fn read_definitions(&self, read: fn(&DefinitionFiles, NodeId) -> Option<&str>) -> Option<String> {
        let text = self.state.read(|system| read(system.definitions(), self.me()).map(str::to_owned))?;

        text.filter(|_| self.has_definitions_file)
    }

    /// The earliest expiry time of this node's certificates and their CAs. `None` without TLS.
    pub(crate) fn certificate_expires_at_ms(&self) -> Option<u64> {
        let seconds = self.tls.iter().filter_map(ServerTls::expiry).min()?;
        Some(u64::try_from(seconds).unwrap_or_default().saturating_mul(1_000))
    }

    /// The current statistics, with at most `shown_max` topics and as many queues.
    pub(crate) fn stats(&self, shown_max: usize) -> NodeStats {
        let (gateway, pressure) = (&self.gateway, &self.parts.pressure);
        let mut topics_max = shown_max;
        let vhosts = self.vhosts();
        let mut selected = if shown_max > 0 { self.select_queues(shown_max) } else { BTreeMap::new() };

        let mut groups = Vec::new();
        for group in self.registry.groups() {
            let both = group.read(|m| m.vhost().map(|s| (s.stats(topics_max), s.mqtt_stats())));
            let (mut stats, mqtt) = both.unwrap_or_default();
            stats.queues_total =
                stats.queues_total.saturating_sub(usize::try_from(mqtt.sessions).unwrap_or(usize::MAX));
            topics_max -= stats.topics.len();

            let pending = gateway.local_group(group.id()).map(|local| local.forwarder.pending_operations());
            groups.push(GroupStats {
                status: group.status(),
                vhost: vhosts.get(&group.id()).cloned().unwrap_or_default(),
                time_ahead: self.time_ahead(&group),
                pending_operations: pending.unwrap_or(0),
                memory_bytes: pressure.footprint_of(group.id()).bytes(),
                stats,
                mqtt,
                largest_backlog: group
                    .read(|machine| machine.vhost().filter(|_| shown_max > 0)?.largest_backlog()),
                queues: selected.remove(&group.id()).unwrap_or_default(),
            });
        }
        let (pending_bytes, pending_bytes_max) = gateway.pending_bytes();
        let shortage = pressure.own();
        let fault = self.parts.health.fault_of(self.me());
        NodeStats {
            cluster: gateway.cluster().to_string(),
            node: self.me().get(),
            machine_version: Machine::VERSION,
            is_ready: self.unready_reason().is_none(),
            definitions_not_applied: self.definitions_error().is_some(),
            started_at: (self.wall_clock().get() / 1_000).saturating_sub(self.uptime().as_secs()),
            memory: pressure.memory(),
            disk_low: shortage.disk,
            memory_high: shortage.memory || !pressure.groups_over_share().is_empty(),
            faults: Fault::ALL.map(|known| (known.code(), fault == Some(known))).into(),
            free_bytes: pressure.free_bytes(),
            journal: self.journal.stats(),
            pending_bytes,
            pending_bytes_max,
            storage: self.storage.stats(),
            standby_lags: self.standby_lags(),
            groups,
        }
    }

    /// The age of the oldest operation that a standby lacks in a group. `None` if this node does not lead the group, or does not
    /// know the lag.
    pub(crate) fn lag_of(&self, standby: &NodeRecord, group: &Group) -> Option<Duration> {
        match group.lag_of(standby.voter()) {
            Lag::None => Some(Duration::ZERO),
            Lag::Since(written_at) => {
                let now = self.wall_clock().max(group.estimated_time());
                Some(Duration::from_millis(now.get().saturating_sub(written_at.get())))
            }
            Lag::Unknown => None,
        }
    }

    fn standby_lags(&self) -> BTreeMap<NodeId, Option<Duration>> {
        let mut groups = self.registry.groups();
        groups.retain(|group| group.leading_term().is_some());
        // Otherwise a standby would report no lag for itself after its cluster is lost.
        if groups.is_empty() {
            return BTreeMap::new();
        }

        let longest_lag = |standby: &NodeRecord| {
            groups
                .iter()
                .try_fold(Duration::ZERO, |longest, group| Some(longest.max(self.lag_of(standby, group)?)))
        };
        let standbys = self.state.read(System::standbys).unwrap_or_default();
        standbys.iter().map(|standby| (standby.node, longest_lag(standby))).collect()
    }

    pub(crate) fn vhosts_over_share(&self) -> Vec<String> {
        let vhosts = self.vhosts();
        let groups = self.parts.pressure.groups_over_share();

        let mut names: Vec<String> = groups.iter().filter_map(|group| vhosts.get(group).cloned()).collect();
        names.dedup();
        names
    }

    fn select_queues(&self, named_max: usize) -> BTreeMap<GroupId, SelectedQueues> {
        let mut selection = QueueSelection::new(named_max, self.wall_clock());

        for group in self.registry.groups() {
            group.read(|machine| {
                let queues = machine.vhost().into_iter().flat_map(VhostState::all_queue_stats);
                let queues = queues.filter(|queue| !is_mqtt_session(queue.name.as_str()));
                queues.for_each(|queue| selection.add(group.id(), queue));
            });
        }

        selection.finish()
    }

    /// How far the time of a group's log is ahead of this node's wall clock.
    pub(crate) fn time_ahead(&self, group: &Group) -> Duration {
        let time = group.read(Machine::now);
        Duration::from_millis(time.get().saturating_sub(self.wall_clock().get()))
    }

    /// The names of the virtual hosts, by group.
    fn vhosts(&self) -> BTreeMap<GroupId, String> {
        let names = self.state.read(|system| {
            let all = system.vhosts().into_iter();
            all.map(|vhost| (vhost.group, vhost.name.to_string())).collect()
        });
        names.unwrap_or_default()
    }
}
