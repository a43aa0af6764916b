//! Reads the *catalog* of a virtual host, on this node or on another: its topics and queues with their settings,
//! annotations, bindings and counters. The management API and the definitions need all of these for many objects at once.

use super::source::{Source, query};
use crate::data::gateway::Gateway;
use crate::vhost::host_settings::HostSettings;
use futures::future::BoxFuture;
use quorate_consensus::{Group, run_blocking};
use quorate_machine::{
    Entity, Machine, QueueBytes, QueueFigures, QueueView, VhostConfig, VhostProperties, VhostSetting,
    VhostState, VhostTotals, delay_queue, figures_of,
};
use quorate_topology::{
    Declaration, Destination, Policy, PolicyKind, Route, STANDARD_EXCHANGES, TopicConfig, stream_topic,
};
use quorate_types::mqtt::is_reserved_queue;
use quorate_types::{QueueName, Reason, Refusal, TopicName};
use quorate_wire::peer::ListQuery;
use quorate_wire::peer::list_query::Kind;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most objects of one query. The state machine is locked while they are copied, and with the largest annotations they still
/// fit into one response.
const QUERY_NAMES_MAX: usize = 250;

/// The blocks that one query examines for the sizes of all its queues. They take a few milliseconds.
const SIZE_BLOCKS_MAX: usize = 10_000;

/// Topics and queues of one virtual host.
#[derive(Default, Serialize, Deserialize)]
pub struct Catalog {
    /// The topics that were read, by name.
    pub topics: BTreeMap<TopicName, TopicEntry>,
    /// The queues that were read, by name. Queues from another node have no activity, bindings or backfills. The bindings are in
    /// [`TopicEntry::routes`].
    pub queues: BTreeMap<QueueName, QueueView>,
    /// The size of the messages in each of these queues.
    pub queue_bytes: BTreeMap<QueueName, QueueBytes>,
    /// Set only in the answer to a query for the settings of the virtual host.
    vhost: Option<(VhostProperties, Vec<Arc<Policy>>)>,
    /// The same. A node of release 0.1.0 leaves it out.
    #[serde(default)]
    pub(super) totals: Option<VhostTotals>,
    /// Set only in the answer to a query for figures.
    #[serde(default)]
    pub(super) figures: Vec<(String, QueueFigures)>,
}

/// A topic in a [`Catalog`].
#[derive(Default, Serialize, Deserialize)]
pub struct TopicEntry {
    /// The behaviour that follows from the declaration.
    pub config: TopicConfig,
    /// The settings and the policies.
    pub declaration: Declaration,
    /// The bindings that start at the topic, without the subscriptions of MQTT clients.
    pub routes: BTreeSet<Route>,
    /// Number of messages that the topic has ever received. `unrouted` of them matched no binding.
    pub received: u64,
    /// Number of messages that matched no binding.
    pub unrouted: u64,
    /// Number of retained messages.
    pub messages: u64,
    /// Number of messages that the consumers of a stream hold.
    pub unacked: u64,
    /// Stored size of the retained messages.
    pub bytes: u64,
    /// Number of messages that the topic holds until they are due.
    pub delayed: u64,
}

/// The topics, or the queues, to read. Names that do not exist are left out.
#[derive(Clone)]
pub enum Names {
    /// Every object of the virtual host.
    All,
    /// The objects with these names.
    Only(Vec<String>),
}

impl Names {
    /// No object.
    pub const NONE: Self = Self::Only(Vec::new());

    /// The objects with these names.
    pub fn of<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        Self::Only(names.into_iter().map(str::to_owned).collect())
    }
}

impl Catalog {
    /// Reads objects of a virtual host. The result reflects every change that was confirmed before the call. The caller
    /// must check permissions.
    ///
    /// # Errors
    /// `VHOST_NOT_FOUND`, `VHOST_RESTORING`, or a retryable refusal.
    pub(crate) fn fetch<'a>(
        gateway: &'a Gateway,
        vhost: &'a str,
        topics: Names,
        queues: Names,
    ) -> BoxFuture<'a, Result<Self, Refusal>> {
        Self::fetch_routes_to(gateway, vhost, topics, queues, None)
    }

    /// Like [`Self::fetch`]. With a `destination`, the topics need not have their other bindings.
    pub(crate) fn fetch_routes_to<'a>(
        gateway: &'a Gateway,
        vhost: &'a str,
        topics: Names,
        queues: Names,
        destination: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Self, Refusal>> {
        Box::pin(async move {
            let source = Source::find(gateway, vhost).await?;
            let mut catalog = Self::default();

            for (names, all, kind) in [
                (topics, Kind::TopicNames, Kind::TopicCatalog),
                (queues, Kind::QueueNames, Kind::QueueCatalog),
            ] {
                let names = match names {
                    Names::Only(names) => names,
                    Names::All => source.names(query(all)).await?,
                };
                let query = ListQuery { routes_to: destination.map(str::to_owned), ..query(kind) };
                catalog.add(&source, &query, &names).await?;
            }
            Ok(catalog)
        })
    }

    /// Reads the settings of a virtual host, with the guarantee and the errors of [`Self::fetch`].
    pub(crate) async fn fetch_settings(gateway: &Gateway, vhost: &str) -> Result<HostSettings, Refusal> {
        let source = Box::pin(Source::find(gateway, vhost)).await?;

        Ok(Box::pin(source.part(query(Kind::VhostCatalog))).await?.into_settings())
    }

    /// The contents of a virtual host after its creation.
    pub(crate) fn of_new_vhost() -> Self {
        let topics = STANDARD_EXCHANGES.into_iter().filter_map(|(name, _)| {
            let declaration = Declaration::of_standard_exchange(name)?;
            let entry =
                TopicEntry { config: declaration.topic_config(), declaration, ..TopicEntry::default() };
            Some((TopicName::parse(name).ok()?, entry))
        });

        Self { topics: topics.collect(), ..Self::default() }
    }

    /// Adds the answers to a query about `names`.
    pub(super) async fn add(
        &mut self,
        source: &Source<'_>,
        query: &ListQuery,
        names: &[String],
    ) -> Result<(), Refusal> {
        for names in names.chunks(QUERY_NAMES_MAX) {
            let part = source.part(ListQuery { names: names.to_vec(), ..query.clone() }).await?;
            self.topics.extend(part.topics);
            self.queues.extend(part.queues);
            self.queue_bytes.extend(part.queue_bytes);
            self.figures.extend(part.figures);

            if names.len() == QUERY_NAMES_MAX {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    pub(super) fn into_settings(self) -> HostSettings {
        let (properties, policies) = self.vhost.unwrap_or_default();

        let mut config = VhostConfig::default();
        config.properties = properties;
        for policy in policies {
            config.replace(VhostSetting::Policy(policy));
        }
        HostSettings::new(Arc::new(config))
    }

    /// The name of a queue also finds a stream.
    pub(crate) fn declaration(&self, object: &Entity) -> Option<&Declaration> {
        match object {
            Entity::Topic(name) => self.topics.get(name).map(|topic| &topic.declaration),
            Entity::Queue(name) => self
                .queues
                .get(name)
                .map(|queue| &queue.declaration)
                .or_else(|| self.declaration(&Entity::Topic(stream_topic(name)?))),
        }
    }

    /// Answers a query from a replica on this node.
    pub(super) fn read(replica: &Group, query: &ListQuery) -> Self {
        let read = || replica.read(|machine| Self::of(machine, query)).unwrap_or_default();

        // One topic can have many megabytes of bindings.
        if query.kind() == Kind::TopicCatalog && query.routes_to.is_none() {
            run_blocking(read)
        } else {
            read()
        }
    }

    pub(crate) fn decode(json: &[u8]) -> Result<Self, Refusal> {
        run_blocking(|| serde_json::from_slice(json)).map_err(|error| {
            Refusal::new(Reason::Upgrading, format!("cannot read the catalog of another node: {error}"))
        })
    }

    fn of(machine: &Machine, query: &ListQuery) -> Option<Self> {
        let state = machine.vhost()?;
        let names = query.names.iter();
        let mut catalog = Self::default();

        match query.kind() {
            Kind::TopicCatalog => {
                let destination = query.routes_to.as_deref();
                catalog.topics = names.filter_map(|name| TopicEntry::of(state, name, destination)).collect();
            }
            Kind::QueueCatalog => {
                for view in names.filter_map(|name| state.queue(&QueueName::parse(name).ok()?)) {
                    let name = view.stats.name.clone();
                    let bytes = state.queue_bytes(name.as_str(), SIZE_BLOCKS_MAX / query.names.len());

                    catalog.queue_bytes.insert(name.clone(), bytes.unwrap_or_default());
                    catalog.queues.insert(name, view);
                }
            }
            Kind::Figures => {
                catalog.figures =
                    names.filter_map(|name| Some((name.clone(), figures_of(state, name)?))).collect();
            }
            _ => {
                let config = state.vhost_config();
                let policies = [PolicyKind::User, PolicyKind::Operator]
                    .into_iter()
                    .flat_map(|kind| config.policies(kind));
                catalog.vhost = Some((config.properties.clone(), policies.cloned().collect()));
                catalog.totals = machine.totals();
            }
        }
        Some(catalog)
    }
}

impl TopicEntry {
    fn of(state: &VhostState, name: &str, destination: Option<&str>) -> Option<(TopicName, Self)> {
        let stats = state.topic_stats(name)?;
        let mut entry = Self {
            config: state.topic_config(name)?.clone(),
            declaration: state.topic_declaration(name).cloned().unwrap_or_default(),
            received: stats.published,
            unrouted: stats.unrouted,
            messages: stats.messages,
            bytes: stats.bytes,
            delayed: delayed_messages(state, name),
            ..Self::default()
        };

        if let Some(destination) = destination {
            entry.routes = routes_between(state, name, destination);
        } else {
            let view = state.topic(&stats.name)?;
            let to_queues = view.bindings.into_iter().map(|to| Route::ToQueue(to.queue, to.selector));
            let to_topics =
                view.topic_bindings.into_iter().map(|binding| Route::ToTopic(binding.to, binding.selector));
            entry.routes = to_queues.chain(to_topics).collect();
            entry.unacked = view.unacked;
        }

        entry
            .routes
            .retain(|route| !matches!(route, Route::ToQueue(queue, _) if is_reserved_queue(queue.as_str())));
        Some((stats.name, entry))
    }
}

/// Number of messages that a topic holds until they are due. A due message counts as a dead letter until it is routed.
pub(in crate::admin::topology) fn delayed_messages(state: &VhostState, topic: &str) -> u64 {
    let holder = delay_queue(topic).and_then(|queue| state.queue_stats(queue.as_str()));

    holder.map_or(0, |queue| queue.counters.ready + queue.counters.delayed + queue.counters.dead)
}

/// The bindings from a topic to the queue, the stream and the topic that are called `name`.
fn routes_between(state: &VhostState, source: &str, name: &str) -> BTreeSet<Route> {
    let queue = QueueName::parse(name).ok();
    let topics = queue.as_ref().and_then(stream_topic).into_iter().chain(TopicName::parse(name).ok());
    let mut routes = BTreeSet::new();

    for destination in topics.map(Destination::Exchange).chain(queue.map(Destination::Queue)) {
        let selectors = state.selectors_between(source, &destination).into_iter().cloned();
        routes.extend(selectors.map(|selector| match &destination {
            Destination::Queue(queue) => Route::ToQueue(queue.clone(), selector),
            Destination::Exchange(topic) => Route::ToTopic(topic.clone(), selector),
        }));
    }
    routes
}
