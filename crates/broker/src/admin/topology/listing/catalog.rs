//! Reads the *catalog* of a virtual host, on this node or on another: its topics and queues with their settings,
//! annotations, bindings and counters. The management API and the definitions need all of these for many objects at once.

use super::{Source, query};
use crate::data::gateway::Gateway;
use crate::vhost::host_settings::HostSettings;
use futures::future::BoxFuture;
use quorate_consensus::run_blocking;
use quorate_machine::{
    Entity, QueueBytes, QueueView, VhostConfig, VhostProperties, VhostSetting, VhostState, delay_queue,
};
use quorate_topology::{Declaration, Policy, PolicyKind, Route, TopicConfig, stream_topic};
use quorate_types::mqtt::is_reserved_queue;
use quorate_types::{QueueName, Reason, Refusal, TopicName};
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
    /// The queues that were read, by name. They have no activity, bindings or backfills, because a catalog is always
    /// serialized. The bindings are in [`TopicEntry::routes`].
    pub queues: BTreeMap<QueueName, QueueView>,
    /// The size of the messages in each of these queues.
    pub queue_bytes: BTreeMap<QueueName, QueueBytes>,
    /// Set only in the answer to a query for the settings of the virtual host.
    vhost: Option<(VhostProperties, Vec<Arc<Policy>>)>,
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
        Box::pin(async move {
            let source = Box::pin(Source::find(gateway, vhost)).await?;

            let topics = match topics {
                Names::Only(names) => names,
                Names::All => source.ask(gateway, query(Kind::TopicNames, "", Vec::new())).await?.names,
            };
            let queues = match queues {
                Names::Only(names) => names,
                Names::All => source.ask(gateway, query(Kind::QueueNames, "", Vec::new())).await?.names,
            };

            let mut catalog = Self::default();
            for (kind, names) in [(Kind::TopicCatalog, topics), (Kind::QueueCatalog, queues)] {
                for names in names.chunks(QUERY_NAMES_MAX) {
                    let response = source.ask(gateway, query(kind, "", names.to_vec())).await?;
                    let part = Self::decode(&response.catalog)?;
                    catalog.topics.extend(part.topics);
                    catalog.queues.extend(part.queues);
                    catalog.queue_bytes.extend(part.queue_bytes);

                    tokio::task::yield_now().await;
                }
            }

            Ok(catalog)
        })
    }

    /// Reads the settings of a virtual host, with the guarantee and the errors of [`Self::fetch`].
    pub(crate) async fn fetch_settings(gateway: &Gateway, vhost: &str) -> Result<HostSettings, Refusal> {
        let source = Box::pin(Source::find(gateway, vhost)).await?;
        let response = Box::pin(source.ask(gateway, query(Kind::VhostCatalog, "", Vec::new()))).await?;
        let catalog = Self::decode(&response.catalog)?;
        let (properties, policies) = catalog.vhost.unwrap_or_default();

        let mut config = VhostConfig::default();
        config.properties = properties;
        for policy in policies {
            config.replace(VhostSetting::Policy(policy));
        }
        Ok(HostSettings::new(Arc::new(config)))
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

    pub(super) fn of_vhost(state: &VhostState) -> Self {
        let config = state.vhost_config();
        let policies =
            [PolicyKind::User, PolicyKind::Operator].into_iter().flat_map(|kind| config.policies(kind));

        Self { vhost: Some((config.properties.clone(), policies.cloned().collect())), ..Self::default() }
    }

    pub(crate) fn decode(json: &[u8]) -> Result<Self, Refusal> {
        run_blocking(|| serde_json::from_slice(json)).map_err(|error| {
            Refusal::new(Reason::Upgrading, format!("cannot read the catalog of another node: {error}"))
        })
    }

    pub(super) fn of_topics(state: &VhostState, names: &[String]) -> Self {
        let mut catalog = Self::default();

        for view in state.topics_named(names.iter().map(String::as_str)) {
            let to_queues = view
                .bindings
                .into_iter()
                .filter(|to| !is_reserved_queue(to.queue.as_str()))
                .map(|to| Route::ToQueue(to.queue, to.selector));
            let to_topics =
                view.topic_bindings.into_iter().map(|binding| Route::ToTopic(binding.to, binding.selector));

            let holder = delay_queue(view.name.as_str())
                .and_then(|name| state.queue_stats(name.as_str()))
                .map(|stats| stats.counters);
            let entry = TopicEntry {
                config: view.config,
                delayed: holder.map_or(0, |holder| holder.ready + holder.delayed + holder.dead),
                declaration: state.topic_declaration(view.name.as_str()).cloned().unwrap_or_default(),
                routes: to_queues.chain(to_topics).collect(),
                received: view.published,
                unrouted: view.unrouted,
                messages: view.messages,
                unacked: view.unacked,
                bytes: view.bytes,
            };
            catalog.topics.insert(view.name, entry);
        }

        catalog
    }

    pub(super) fn of_queues(state: &VhostState, names: &[String]) -> Self {
        let mut catalog = Self::default();

        for view in names.iter().filter_map(|name| state.queue(&QueueName::parse(name).ok()?)) {
            let name = view.stats.name.clone();
            let bytes = state.queue_bytes(name.as_str(), SIZE_BLOCKS_MAX / names.len());

            catalog.queue_bytes.insert(name.clone(), bytes.unwrap_or_default());
            catalog.queues.insert(name, view);
        }

        catalog
    }
}
