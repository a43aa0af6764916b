//! Reads the *catalog* of a virtual host, on this node or on another: its topics and queues with their settings,
//! annotations, bindings and counters. The management API and the definitions need all of these for many objects at once.

use super::{Source, query};
use crate::data::gateway::Gateway;
use crate::vhost::host_settings::HostSettings;
use futures::future::BoxFuture;
use quorate_consensus::run_blocking;
use quorate_machine::{
    ConsumerMode, Entity, MessageCounters, QueueBytes, VhostConfig, VhostProperties, VhostSetting,
    VhostState, delay_queue,
};
use quorate_topology::{Declaration, Policy, PolicyKind, QueueConfig, Route, TopicConfig, stream_topic};
use quorate_types::mqtt::is_reserved_queue;
use quorate_types::{Millis, QueueName, Reason, Refusal, TopicName};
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
    /// The queues that were read, by name.
    pub queues: BTreeMap<QueueName, QueueEntry>,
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

/// A queue in a [`Catalog`].
#[derive(Serialize, Deserialize)]
pub struct QueueEntry {
    /// The behaviour that follows from the declaration.
    pub config: QueueConfig,
    /// The settings and the policies.
    pub declaration: Declaration,
    /// Number of messages in each state.
    pub counters: MessageCounters,
    /// Number of attached consumers.
    pub consumers: u32,
    /// Number of dead letters that are on their way to the dead-letter topic.
    pub unmoved: u64,
    /// Whether an operator has paused the deliveries.
    pub is_paused: bool,
    /// The size of the messages.
    pub bytes: QueueBytes,
    /// When the oldest unsettled message was stored.
    pub oldest_stored: Option<Millis>,
    /// Number of messages that the consumers can hold together.
    pub credit: u64,
    /// The ID of the active consumer, if only one is active at a time.
    pub active_consumer: Option<String>,
    /// Whether the only consumer keeps others out.
    pub has_exclusive_consumer: bool,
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
                Names::All => source.ask(gateway, query(Kind::TopicNames, "", Vec::new())).await?.topic_names,
            };
            let queues = match queues {
                Names::Only(names) => names,
                Names::All => {
                    let summaries =
                        source.ask(gateway, query(Kind::Summaries, "", Vec::new())).await?.summaries;
                    summaries.into_iter().map(|summary| summary.name).collect()
                }
            };

            let mut catalog = Self::default();
            for (kind, names) in [(Kind::TopicCatalog, topics), (Kind::QueueCatalog, queues)] {
                for names in names.chunks(QUERY_NAMES_MAX) {
                    let response = source.ask(gateway, query(kind, "", names.to_vec())).await?;
                    let part = Self::decode(&response.catalog)?;
                    catalog.topics.extend(part.topics);
                    catalog.queues.extend(part.queues);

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
                .and_then(|name| state.queue_summary(name.as_str(), Default::default()));
            let entry = TopicEntry {
                config: view.config,
                delayed: holder.map_or(0, |holder| holder.unleased + holder.dead),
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
            let only_consumer =
                (view.consumers == 1).then(|| state.consumers_of_queue(&view.name).pop()).flatten();
            let entry = QueueEntry {
                config: view.config,
                unmoved: view.dead_letters.unmoved,
                is_paused: view.pause.is_some(),
                declaration: state.queue_declaration(view.name.as_str()).cloned().unwrap_or_default(),
                counters: view.counters,
                consumers: view.consumers,
                bytes: state
                    .queue_bytes(view.name.as_str(), SIZE_BLOCKS_MAX / names.len())
                    .unwrap_or_default(),
                oldest_stored: view.oldest_stored,
                credit: view.credit,
                active_consumer: view.active.map(|id| id.to_string()),
                has_exclusive_consumer: only_consumer.is_some_and(|one| one.mode == ConsumerMode::Exclusive),
            };
            catalog.queues.insert(view.name, entry);
        }

        catalog
    }
}
