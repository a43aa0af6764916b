//! The context in which a page is rendered or an action runs.

mod failure;
mod scan;
mod search;
mod selection;
mod viewer;

pub(crate) use failure::Failure;
pub(crate) use scan::scan;
pub(crate) use search::Search;
pub(crate) use selection::Selection;
pub(crate) use viewer::Viewer;

use crate::view::{Button, Command, Now, Params, Url};
use quorate_client::stats::{Backlog, ClusterSample, NamespaceSample};
use quorate_client::{Client, Reason, Refusal, Shards, v1};
use quorate_types::{NamespaceName, Permission};
use std::sync::Arc;

/// One request of a signed-in user, or one update of an open page.
pub(crate) struct Visit {
    /// Calls the node as the viewer, in the visit's namespace.
    pub(crate) client: Client,
    pub(crate) viewer: Viewer,
    pub(crate) sample: Arc<ClusterSample>,
    pub(crate) namespace: String,
    /// The URL of the request, with the namespace.
    pub(crate) url: Url,
    /// The parameters of the query string, followed by the fields of the form.
    pub(crate) params: Params,
    /// Whether the request sends a form.
    pub(crate) is_submitted: bool,
}

/// The numbers of queues that are behind, and of dead letters.
pub(crate) struct ProblemCounts {
    pub(crate) behind: u64,
    pub(crate) dead_letters: u64,
}

impl Visit {
    /// Without the parameter `namespace`, the visit shows one of the namespaces that the viewer may see. It prefers
    /// one with a queue that is behind, then one with messages, then one with topics, and then `default`.
    pub(crate) fn new(
        client: &Client,
        mut viewer: Viewer,
        sample: Arc<ClusterSample>,
        (path, query): (&str, Params),
    ) -> Self {
        viewer.is_node_out_of_service = sample
            .status
            .nodes
            .iter()
            .any(|node| node.id == sample.status.node && (node.draining || node.standby));

        // A confirmation counts only if the viewer has typed it into a form. Anybody can put one into a link.
        let query = query.without("confirm");
        let visible = sample.namespaces.iter().filter(|(name, _)| viewer.sees_namespace(name));
        let first = visible.min_by_key(|(name, found)| {
            let is_behind = found.totals.behind > 0 && viewer.sees_all(name);
            (
                !is_behind,
                found.totals.published == 0,
                found.topics_total == 0,
                *name != NamespaceName::DEFAULT,
            )
        });
        let namespace = match query.get("namespace") {
            "" => first.map_or(NamespaceName::DEFAULT, |(name, _)| name.as_str()).to_owned(),
            named => named.to_owned(),
        };
        let url = Url::new(path, query.clone()).with("namespace", &namespace);
        Self {
            client: client.namespace(&namespace),
            viewer,
            sample,
            namespace,
            url,
            params: query,
            is_submitted: false,
        }
    }

    pub(crate) fn with_form(self, form: &[u8]) -> Self {
        Self { params: self.params.append(form), is_submitted: true, ..self }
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

    /// The sample of the namespace, if it exists and the viewer may see it.
    pub(crate) fn namespace_sample(&self) -> Option<&NamespaceSample> {
        self.sample.namespaces.get(&self.namespace).filter(|_| self.viewer.sees_namespace(&self.namespace))
    }

    /// Fails at once if calls to the namespace would wait for an election.
    pub(crate) fn require_shard_leaders(&self) -> Result<(), Failure> {
        let lacks_leader = self.namespace_sample().is_some_and(|found| found.shards_without_leader > 0);
        if lacks_leader { Err(Failure::NoLeader) } else { Ok(()) }
    }

    /// The number of shards of the namespace.
    pub(crate) fn shards(&self) -> u32 {
        self.namespace_sample().map_or(1, |found| found.shards)
    }

    /// A shard's number for a link or a command. `None` if the namespace has only one shard.
    pub(crate) fn named_shard(&self, shard: u32) -> Option<u32> {
        (self.shards() > 1).then_some(shard)
    }

    /// The client for [`Visit::shard_of_message`].
    pub(crate) fn shard_client(&self) -> Client {
        self.client.on_shard(self.shard_of_message())
    }

    /// The shard of the message that the request is about: the named one, or else the home shard of its topic.
    pub(crate) fn shard_of_message(&self) -> u32 {
        let home = Shards::new(self.shards()).map(|shards| shards.home_shard(self.name()));
        self.params.number("shard").unwrap_or(home.unwrap_or_default())
    }

    /// The description of a queue on each of its shards, with the number of the shard. Each shard counts its own
    /// positions, so the merged description `whole` cannot give them.
    pub(crate) async fn parts_of(&self, whole: &v1::Queue) -> Result<Vec<(u32, v1::Queue)>, Failure> {
        if whole.shards.is_empty() {
            return Ok(vec![(0, whole.clone())]);
        }
        let describe = async |shard: u32| {
            let part = self.client.on_shard(shard).describe_queue(&whole.name).await?;
            Ok((shard, part.queue.unwrap_or_default()))
        };
        let shards: Vec<u32> = whole.shards.iter().map(|part| part.shard).collect();
        futures::future::try_join_all(shards.into_iter().map(describe)).await
    }

    /// The tracked queues of a namespace that the viewer may see, furthest behind first.
    /// See [`ClusterSample`].
    pub(crate) fn tracked<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a v1::QueueStats> {
        let all = self.sample.namespaces.get(namespace).into_iter().flat_map(|found| &found.queues);
        all.filter(move |stats| self.viewer.sees(namespace, &stats.name))
    }

    /// The mark that follows the name of a tracked queue if it is paused. Otherwise empty.
    pub(crate) fn pause_mark(&self, namespace: &str, name: &str) -> &'static str {
        let mut all = self.sample.namespaces.get(namespace).into_iter().flat_map(|found| &found.queues);
        let is_paused = all.any(|stats| stats.pause.is_some() && stats.name == name);

        if is_paused && self.viewer.sees(namespace, name) { " (paused)" } else { "" }
    }

    /// The health of a tracked queue of the namespace. Any other queue counts as a work queue without dead letters.
    pub(crate) fn health_of(&self, name: &str) -> v1::QueueHealth {
        self.tracked(&self.namespace)
            .find(|stats| stats.name == name)
            .and_then(|stats| stats.health)
            .unwrap_or_default()
    }

    /// Whether no consumer has ever attached to a queue of the namespace. `false` unless the queue is tracked.
    pub(crate) fn has_never_had_consumer(&self, name: &str) -> bool {
        let stats = self.tracked(&self.namespace).find(|stats| stats.name == name);

        stats.and_then(|stats| stats.activity.as_ref()).is_some_and(|activity| activity.last_progress_ms == 0)
    }

    /// The tracked queues whose consumers fail or are too slow, although they are not behind yet.
    pub(crate) fn at_risk(&self) -> impl Iterator<Item = Backlog> {
        let used = self.tracked(&self.namespace).filter(|stats| stats.routed > stats.acked);

        used.map(|stats| self.backlog(stats.clone())).filter(Backlog::is_at_risk)
    }

    /// Counts the problems in a namespace, among the queues that the viewer may see.
    pub(crate) fn problem_counts(&self, namespace: &str) -> ProblemCounts {
        let is_behind = |stats: &&v1::QueueStats| Backlog::is_behind_at(stats, self.sample.clock_ms);
        let behind = self.tracked(namespace).take_while(is_behind).count() as u64;
        match self.sample.namespaces.get(namespace).filter(|_| self.viewer.sees_all(namespace)) {
            // The totals also cover the queues that are not tracked.
            Some(found) => ProblemCounts {
                behind: behind.max(found.totals.behind),
                dead_letters: found.totals.dead_letters,
            },
            None => ProblemCounts {
                behind,
                dead_letters: self.tracked(namespace).map(Backlog::dead_letters).sum(),
            },
        }
    }

    pub(crate) fn backlog(&self, stats: v1::QueueStats) -> Backlog {
        Backlog::new(stats, &self.namespace, &self.sample)
    }

    /// Whether the viewer has a permission for a topic or queue of the namespace.
    pub(crate) fn may(&self, permission: Permission, name: &str) -> bool {
        self.viewer.may(permission, &self.namespace, name)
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

    /// A link to a page or an action in the same namespace.
    pub(crate) fn link(&self, path: &str) -> Url {
        Url::new(path, Params::default()).with("namespace", &self.namespace)
    }

    /// A link to a page or an action, with the parameter `name` (see [`Visit::name`]).
    pub(crate) fn link_to(&self, path: &str, name: &str) -> Url {
        self.link(path).with("name", name)
    }

    pub(crate) fn link_to_message(&self, topic: &str, shard: u32, offset: u64) -> Url {
        self.link_to("/message", topic).with("offset", offset).with_all("shard", self.named_shard(shard))
    }

    /// A button that opens the form of an action, if the viewer may configure `name`.
    pub(crate) fn configure_button(&self, label: &str, path: &str, name: &str) -> Option<Button> {
        self.may(Permission::Configure, name).then(|| Button::link(label, self.link_to(path, name)))
    }

    /// A command for a topic or queue of the namespace.
    pub(crate) fn command(&self, subcommand: &str, name: &str) -> Command {
        Command::new(subcommand).argument(name).namespace(&self.namespace)
    }
}
