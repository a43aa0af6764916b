//! The parts of a node that all links share. The crate `links` defines what a link does.

mod status;

pub use status::{LinkEnds, LinkMonitor, LinkReport, LinkState, LinkStatus, LinkVersion};

use crate::config::links::{Endpoint, LinksConfig};
use crate::environment::Environment;
use crate::net::Outgoing;
use parking_lot::Mutex;
use quorate_auth::AccessControl;
use quorate_machine::{Link, LinkId, LinkKey, LinkKind};
use quorate_types::{Clock, Entropy, GroupId, NodeId, Refusal, VhostName};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use status::Monitored;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// The functions through which the broker understands the definitions of links.
#[derive(Clone, Copy)]
pub struct LinkSyntax {
    /// Validates a definition. Its refusal is `INVALID_ARGUMENT`, and contains no secret.
    pub parse: fn(LinkKind, &Json) -> Result<LinkSummary, Refusal>,
    /// Removes the secrets from a definition, even from an invalid one.
    pub redact: fn(&mut Json),
    /// The name of the queue that a link declares for itself at its source.
    pub own_queue_name: fn(&LinkId) -> String,
    /// Whether the second definition reaches the queues that the first one has declared for itself at its source.
    pub keeps_own_queues: fn(LinkKind, &Json, &Json) -> bool,
}

/// The facts about a valid definition that the broker needs. They contain no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkSummary {
    /// Describes the source for people.
    pub source: String,
    /// Describes the destination for people.
    pub destination: String,
    /// The virtual host of the source, if that is in this cluster.
    pub source_vhost: Option<String>,
    /// Whether `source_vhost` must be the virtual host of the link.
    pub needs_own_vhost: bool,
    /// The queue that the definition names as the source.
    pub source_queue: Option<String>,
    /// Whether that queue must exist in the link's virtual host, because the link cannot declare it.
    pub needs_source_queue: bool,
    /// Whether the link consumes a queue of its own instead.
    pub owns_queue: bool,
    /// The servers that the link connects to.
    pub endpoints: Vec<Endpoint>,
    /// Whether the link uses a stored secret or client certificate. Its owner must then administer the virtual host.
    pub uses_secrets: bool,
    /// The virtual hosts of the ends that are in this cluster.
    pub vhosts: Vec<String>,
    /// The upstreams that an upstream set names.
    pub members: Vec<String>,
}

/// The rows and the statuses of a virtual host's links, as nodes exchange them.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct VhostLinks {
    pub(crate) rows: Vec<Arc<Link>>,
    pub(crate) reports: Vec<LinkReport>,
    /// Whether a deleted link may still have queues.
    pub(crate) is_cleaning_up: bool,
}

/// The services for links on one node, and the statuses of the links that it runs.
pub(crate) struct LinkServices {
    pub(crate) syntax: LinkSyntax,
    pub(crate) outgoing: Outgoing,
    pub(crate) access: Option<AccessControl>,
    pub(crate) entropy: Arc<dyn Entropy>,
    clock: Arc<dyn Clock>,
    node: NodeId,
    monitors: Mutex<BTreeMap<(GroupId, LinkKey), Weak<Monitored>>>,
}

impl VhostLinks {
    /// Whether a shovel has not yet tried to bind the queue that its current definition needs.
    pub(crate) fn has_unprepared(&self, syntax: LinkSyntax) -> bool {
        let prepared = BTreeMap::from_iter(
            self.reports
                .iter()
                .filter_map(|report| Some((&report.key, report.status.prepared_for.as_ref()?))),
        );
        let mut shovels = self.rows.iter().filter(|row| row.key.kind == LinkKind::Shovel);

        shovels.any(|row| {
            prepared.get(&row.key) != Some(&&LinkVersion::of(row))
                && (syntax.parse)(row.key.kind, &row.definition.parse().unwrap_or_default())
                    .is_ok_and(|summary| summary.owns_queue)
        })
    }

    /// Whether a link still runs for its row as it was before a change or its deletion.
    pub(crate) fn runs_former_version(&self) -> bool {
        let rows: BTreeMap<_, _> = self.rows.iter().map(|row| (&row.key, row)).collect();
        let mut running = self.reports.iter().filter_map(|report| report.status.runs_for.as_ref());

        running.any(|version| rows.get(&version.key).is_none_or(|row| LinkVersion::of(row) != *version))
    }
}

impl LinkServices {
    pub(crate) fn new(
        node: NodeId,
        config: LinksConfig,
        syntax: LinkSyntax,
        access: Option<AccessControl>,
        environment: &Environment,
    ) -> Self {
        Self {
            syntax,
            outgoing: Outgoing { config, network: Arc::clone(&environment.external) },
            access,
            entropy: Arc::clone(&environment.entropy),
            clock: Arc::clone(&environment.clock),
            node,
            monitors: Mutex::default(),
        }
    }

    pub(crate) fn new_id(&self) -> LinkId {
        (u128::from(self.entropy.next_u64()) << 64 | u128::from(self.entropy.next_u64())).to_le_bytes()
    }

    /// Lists a new status for a link. It replaces any earlier one.
    pub(crate) fn monitor(&self, vhost: VhostName, group: GroupId, key: LinkKey) -> LinkMonitor {
        let status = LinkStatus { since: self.clock.now(), node: self.node, ..LinkStatus::default() };
        let clock = Arc::clone(&self.clock);
        let monitored = Arc::new(Monitored { vhost, group, key: key.clone(), clock, status: status.into() });

        let mut monitors = self.monitors.lock();
        monitors.retain(|_, monitored| monitored.strong_count() > 0);
        monitors.insert((group, key), Arc::downgrade(&monitored));

        LinkMonitor(monitored)
    }

    /// The statuses of all links that this node runs.
    pub(crate) fn reports(&self) -> Vec<(VhostName, LinkReport)> {
        self.reports_of_groups(|_| true)
    }

    /// The statuses of a virtual host's links. Empty unless this node is its leader.
    pub(crate) fn reports_of(&self, group: GroupId) -> Vec<LinkReport> {
        self.reports_of_groups(|other| other == group).into_iter().map(|(_, report)| report).collect()
    }

    fn reports_of_groups(&self, is_wanted: impl Fn(GroupId) -> bool) -> Vec<(VhostName, LinkReport)> {
        let monitors = self.monitors.lock();
        let running = monitors.values().filter_map(Weak::upgrade).filter(|link| is_wanted(link.group));

        running
            .map(|link| {
                let status = link.status.lock().clone();
                (link.vhost.clone(), LinkReport { key: link.key.clone(), status })
            })
            .collect()
    }
}
