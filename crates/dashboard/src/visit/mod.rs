//! The context in which a page is rendered or an action runs.

mod failure;
mod sample;
mod scan;
mod search;
mod selection;
mod viewer;

pub(crate) use failure::Failure;
pub(crate) use sample::ViewerSample;
pub(crate) use scan::scan;
pub(crate) use search::Search;
pub(crate) use selection::Selection;
pub(crate) use viewer::Viewer;

use crate::view::{Button, Command, Now, Params, Url};
use quorate_client::stats::{Backlog, VhostSample};
use quorate_client::{Client, Reason, Refusal, v1};
use quorate_types::{Permission, VhostName};
use std::sync::Arc;

/// The parameters that confirm an action.
const FORM_ONLY: [&str; 4] = ["confirm", "later", "shown-object", "shown-amount"];

/// One request of a signed-in user, or one update of an open page.
#[derive(Clone)]
pub(crate) struct Visit {
    /// Calls the node as the viewer, in the visit's virtual host.
    pub(crate) client: Client,
    pub(crate) viewer: Viewer,
    pub(crate) sample: Arc<ViewerSample>,
    pub(crate) vhost: String,
    /// The URL of the request, with the virtual host.
    pub(crate) url: Url,
    /// The parameters of the query string, followed by the fields of the form.
    pub(crate) params: Params,
    /// Whether the request sends a form.
    pub(crate) is_submitted: bool,
}

/// The numbers of queues that drop messages, that have poison messages and that are behind, and the number of dead letters.
pub(crate) struct ProblemCounts {
    pub(crate) dropping: u64,
    pub(crate) poisoned: u64,
    pub(crate) behind: u64,
    pub(crate) dead_letters: u64,
}

impl Visit {
    /// Without the parameter `vhost`, the visit shows one of the virtual hosts that the viewer may see. It prefers
    /// one with a queue that is behind, then one with messages, then one with topics, and then `/`.
    pub(crate) fn new(client: &Client, mut viewer: Viewer, sample: Arc<ViewerSample>, url: Url) -> Self {
        viewer.is_node_out_of_service = sample
            .status
            .nodes
            .iter()
            .any(|node| node.id == sample.status.node && (node.draining || node.standby));

        // A confirmation counts only if the viewer has typed it into a form. Anybody can put one into a link.
        let query = FORM_ONLY.into_iter().fold(url.params().clone(), Params::without);
        let visible = sample.vhosts.iter().filter(|(name, _)| viewer.sees_vhost(name));
        let first = visible.min_by_key(|(name, found)| {
            let is_behind = found.totals.behind > 0 && viewer.sees_all(name);
            (!is_behind, found.totals.published == 0, found.topics_total == 0, *name != VhostName::DEFAULT)
        });
        let vhost = match query.get("vhost") {
            "" => first.map_or(VhostName::DEFAULT, |(name, _)| name.as_str()).to_owned(),
            named => named.to_owned(),
        };
        let url = url.with_params(query.clone()).with("vhost", &vhost);
        Self { client: client.vhost(&vhost), viewer, sample, vhost, url, params: query, is_submitted: false }
    }

    /// The same request in another virtual host.
    pub(crate) fn in_vhost(&self, vhost: &str) -> Self {
        Self { client: self.client.vhost(vhost), vhost: vhost.to_owned(), ..self.clone() }
    }

    /// Adds the fields of a form. Its hidden field `carried` holds further parameters, which its other fields override.
    pub(crate) fn with_form(self, form: &[u8]) -> Self {
        let fields = Params::default().append(form);
        let params = self.params.append(fields.get("carried").as_bytes()).append(form);

        Self { params, is_submitted: true, ..self }
    }

    pub(crate) fn now(&self) -> Now {
        Now(self.sample.clock_ms)
    }

    /// The parameter `name`: the topic, queue, node or connection that the request is about.
    pub(crate) fn name(&self) -> &str {
        self.params.get("name")
    }

    /// The offset of the message that the request is about.
    pub(crate) fn offset(&self) -> Result<u64, Failure> {
        self.params.number("offset").ok_or_else(|| Failure::invalid("the offset is not a number"))
    }

    /// Formats the time of the oldest message, to follow a count. Empty if it is not known.
    pub(crate) fn oldest_from(&self, at_ms: Option<u64>) -> String {
        at_ms.map(|at| format!(", the oldest from {}", self.now().time(at))).unwrap_or_default()
    }

    /// Whether a standby serves the page.
    pub(crate) fn is_on_standby(&self) -> bool {
        let status = &self.sample.status;
        status.nodes.iter().any(|node| node.id == status.node && node.standby)
    }

    /// The sentence that tells a viewer why a page has no buttons. Empty if the viewer may make changes.
    pub(crate) fn read_only_note(&self, may_configure: bool) -> &'static str {
        // The layout already explains why the node is out of service.
        if may_configure || self.viewer.is_node_out_of_service {
            ""
        } else {
            " To make changes, you need the permission configure."
        }
    }

    /// The sample of the virtual host, if it exists and the viewer may see it.
    pub(crate) fn vhost_sample(&self) -> Option<&VhostSample> {
        self.sample.vhosts.get(&self.vhost).filter(|_| self.viewer.sees_vhost(&self.vhost))
    }

    /// Fails if the node gives the viewer only the status of the cluster.
    pub(crate) fn require_current_users(&self) -> Result<(), Failure> {
        self.viewer.outdated_users.clone().map_or(Ok(()), |refusal| Err(Failure::Refused(refusal)))
    }

    /// Fails at once if calls to the virtual host would wait for an election.
    pub(crate) fn require_leader(&self) -> Result<(), Failure> {
        let lacks_leader = self.vhost_sample().is_some_and(|found| !found.has_leader);
        if lacks_leader { Err(Failure::NoLeader) } else { Ok(()) }
    }

    /// The tracked queues of a virtual host that the viewer may see, furthest behind first.
    /// See [`quorate_client::stats::ClusterSample`].
    pub(crate) fn tracked<'a>(&'a self, vhost: &'a str) -> impl Iterator<Item = &'a v1::QueueStats> {
        let all = self.sample.vhosts.get(vhost).into_iter().flat_map(|found| &found.queues);
        all.filter(move |stats| self.viewer.sees(vhost, &stats.name))
    }

    /// The mark that follows the name of a tracked queue if it is paused. Otherwise empty.
    pub(crate) fn pause_mark(&self, vhost: &str, name: &str) -> &'static str {
        let mut all = self.sample.vhosts.get(vhost).into_iter().flat_map(|found| &found.queues);
        let is_paused = all.any(|stats| stats.pause.is_some() && stats.name == name);

        if is_paused && self.viewer.sees(vhost, name) { " (paused)" } else { "" }
    }

    /// The health of a tracked queue of the virtual host. Any other queue counts as a work queue without dead letters.
    pub(crate) fn health_of(&self, name: &str) -> v1::QueueHealth {
        self.tracked(&self.vhost)
            .find(|stats| stats.name == name)
            .and_then(|stats| stats.health)
            .unwrap_or_default()
    }

    /// Whether no consumer has ever attached to a queue of the virtual host. `false` unless the queue is tracked.
    pub(crate) fn has_never_had_consumer(&self, name: &str) -> bool {
        let stats = self.tracked(&self.vhost).find(|stats| stats.name == name);

        stats.and_then(|stats| stats.activity.as_ref()).is_some_and(|activity| activity.last_progress_ms == 0)
    }

    /// The tracked queues whose consumers fail or are too slow, although they are not behind yet.
    pub(crate) fn at_risk(&self) -> impl Iterator<Item = Backlog> {
        self.tracked(&self.vhost).map(|stats| self.backlog(stats.clone())).filter(Backlog::is_at_risk)
    }

    /// The tracked queues of a virtual host that have recently dropped messages, the worst first.
    pub(crate) fn dropping<'a>(&'a self, vhost: &'a str) -> impl Iterator<Item = &'a v1::QueueStats> {
        self.tracked(vhost).filter(|stats| Backlog::is_dropping_at(stats, self.sample.clock_ms))
    }

    /// Counts the problems in a virtual host, among the queues that the viewer may see.
    pub(crate) fn problem_counts(&self, vhost: &str) -> ProblemCounts {
        let is_behind = |stats: &&v1::QueueStats| Backlog::is_behind_at(stats, self.sample.clock_ms);
        let behind = self.tracked(vhost).filter(is_behind).count() as u64;
        let dropping = self.dropping(vhost).count() as u64;
        let poisoned = self.tracked(vhost).filter(|stats| Backlog::poison_messages(stats) > 0).count() as u64;

        match self.sample.vhosts.get(vhost).filter(|_| self.viewer.sees_all(vhost)) {
            // The totals also cover the queues that are not tracked.
            Some(found) => ProblemCounts {
                dropping,
                poisoned,
                behind: behind.max(found.totals.behind),
                dead_letters: found.totals.dead_letters,
            },
            None => ProblemCounts {
                dropping,
                poisoned,
                behind,
                dead_letters: self.tracked(vhost).map(Backlog::dead_letters).sum(),
            },
        }
    }

    pub(crate) fn backlog(&self, stats: v1::QueueStats) -> Backlog {
        Backlog::new(stats, &self.vhost, &self.sample)
    }

    /// Whether the viewer has a permission for a topic or queue of the virtual host.
    pub(crate) fn may(&self, permission: Permission, name: &str) -> bool {
        self.viewer.may(permission, &self.vhost, name)
    }

    /// Fails with `PERMISSION_DENIED` unless the viewer has the permission, so that a form or a list that the node
    /// would refuse is not shown.
    pub(crate) fn require(&self, permission: Permission, name: &str) -> Result<(), Failure> {
        self.require_that(self.may(permission, name), &format!("{permission} for {name:?}"))
    }

    pub(crate) fn require_administrator(&self) -> Result<(), Failure> {
        self.require_that(self.viewer.is_administrator(), "administer for the cluster")
    }

    pub(crate) fn require_that(&self, is_permitted: bool, permission: &str) -> Result<(), Failure> {
        let text =
            || format!("user {} may not do this: it needs the permission {permission}", self.viewer.user);
        if is_permitted {
            Ok(())
        } else if self.viewer.is_node_out_of_service {
            Err(Failure::OutOfService)
        } else {
            Err(Failure::Refused(Refusal::new(Reason::PermissionDenied, text())))
        }
    }

    /// A link to a page or an action in the same virtual host.
    pub(crate) fn link(&self, path: &str) -> Url {
        self.url.root().url(path).with("vhost", &self.vhost)
    }

    /// A link to a page or an action, with the parameter `name` (see [`Visit::name`]).
    pub(crate) fn link_to(&self, path: &str, name: &str) -> Url {
        self.link(path).with("name", name)
    }

    pub(crate) fn link_to_message(&self, topic: &str, offset: u64) -> Url {
        self.link_to("/message", topic).with("offset", offset)
    }

    /// A button that opens the form of an action, if the viewer may configure `name`.
    pub(crate) fn configure_button(&self, label: &str, path: &str, name: &str) -> Option<Button> {
        self.may(Permission::Configure, name).then(|| Button::link(label, self.link_to(path, name)))
    }

    /// A command for a topic or queue of the virtual host.
    pub(crate) fn command(&self, subcommand: &str, name: &str) -> Command {
        Command::new(subcommand).argument(name).vhost(&self.vhost)
    }
}
