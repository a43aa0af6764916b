//! The setup of a model test case, and all restrictions of the model: [`Case::adapt`] skips the actions that the model
//! does not support, and changes the settings that it cannot follow.

use crate::actions::{Action, Name, Names, Options, Publication, RewriteKind, queue_config};
use crate::common;
use crate::model::vhost::Model;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use quorate_machine::Verdict;
use quorate_topology::{
    Backoff, QueueConfig, QueueKind, QueueType, RetryType, Routing, Settings, TopicConfig, WhenFull,
};

/// The first two topics receive dead letters, and the other two forward messages. No topic does both, because the model
/// cannot easily predict the order and provenance of forwarded dead letters.
pub(crate) const TOPICS: [&str; 4] = ["t", "u", "v", "w"];
pub(crate) const QUEUES: [&str; 2] = ["s", "z"];
pub(crate) const FILTERS: [&str; 7] =
    ["#", "a.*", "b", "#{all:k=v}", "b{all:k=v&other=x}", "exact:b", "all:b"];
pub(crate) const PRODUCERS: [&str; 2] = ["p", "q"];

pub(crate) const NAMES: Names = Names {
    topics: &TOPICS,
    queues: &QUEUES,
    // The last routing key is the name of a queue, for the topic that routes by name.
    routing_keys: &["a.x", "b", "s"],
    filters: &FILTERS,
    producers: &PRODUCERS,
    keys: 2,
    message_ids: 3,
};

/// The model has only one node.
pub(crate) const NODE_ID: u64 = 1;

/// The only topic that can be compacted.
pub(crate) const COMPACTABLE_TOPIC: Name = "t";
/// The only topic with retention or deduplication. It retains everything, so queues can start in its past.
const RETAINING_TOPIC: Name = "u";
/// The only topic that can route by name.
const NAME_ROUTING_TOPIC: Name = "w";
const FORWARDING_TOPICS: [Name; 2] = ["v", "w"];
const NON_FORWARDING_TOPICS: [Name; 2] = ["t", "u"];
/// The filters that the model supports between topics.
const PATTERNS: [Name; 3] = ["#", "a.*", "b"];

/// The initial state of a test case, and the settings that stay the same throughout it.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    /// Whether [`COMPACTABLE_TOPIC`] is compacted.
    pub(crate) compacted: bool,
    /// The routing of [`NAME_ROUTING_TOPIC`].
    routing: Routing,
    /// Whether the initial topics are deleted with their last binding.
    delete_when_unused: bool,
    /// The settings of the first queue. If they are invalid, the case starts without a queue.
    queue: QueueConfig,
    /// If set, a message to `v` reaches the first queue through up to three topics. These are the filters with
    /// which the queue is bound to `v` and to `u`.
    path_filters: Option<[Name; 2]>,
}

prop_compose! {
    pub(crate) fn any_case()(
        compacted in prop::bool::weighted(0.33),
        routing in prop_oneof![2 => Just(Routing::Filters), 1 => Just(Routing::Name)],
        delete_when_unused in prop::bool::weighted(0.2),
        queue in queue_config(&NAMES),
        path_filters in option::of([select(NAMES.filters), select(NAMES.filters)]),
    ) -> Case {
        Case { compacted, routing, delete_when_unused, queue, path_filters }
    }
}

impl Case {
    /// The actions that create the initial state.
    pub(crate) fn setup(&self) -> Vec<Action> {
        let config = TopicConfig { delete_when_unused: self.delete_when_unused, ..TopicConfig::default() };
        let mut actions = TOPICS.map(|topic| Action::create_topic(topic, config.clone())).to_vec();

        actions.extend([
            Action::create_queue("s", self.queue.clone()),
            Action::bind("t", "s", "#"),
            Action::attach("s", 1, 4),
        ]);

        if let Some([direct, forwarded]) = self.path_filters {
            actions.extend([
                Action::BindTopic { from: "v", to: "t", filters: vec!["#"] },
                Action::BindTopic { from: "v", to: "u", filters: vec!["#"] },
                Action::bind("v", "s", direct),
                Action::bind("u", "s", forwarded),
            ]);
        }

        actions
    }

    /// Returns a similar action that the model can follow, or `None` if the model does not support this kind of action.
    pub(crate) fn adapt(&self, mut action: Action, model: &Model) -> Option<Action> {
        if !self.supports(&action) {
            return None;
        }

        if model.queues.values().any(|queue| evicts_in_order(&queue.config)) {
            without_delay(&mut action);
        }
        if model.queues.values().any(|queue| queue.config.backlog.is_set()) {
            without_late_settlements(&mut action);
            without_expiry_on_arrival(&mut action);
        }

        match &mut action {
            Action::CreateTopic { topic, config, annotations } => {
                *config = self.adapt_topic_config(topic, config);
                *annotations = Settings::new();
            }
            Action::ConfigureTopic { topic, config } => {
                // An automatically created dead-letter topic keeps its initial settings.
                if model.auto_created.contains(*topic) {
                    *topic = FORWARDING_TOPICS[0];
                }
                *config = self.adapt_topic_config(topic, config);
            }
            Action::BindTopic { from, filters, .. } => {
                *from = restrict(from, &TOPICS, &FORWARDING_TOPICS);
                *filters = vec![restrict(filters[0], &FILTERS, &PATTERNS)];
            }
            Action::UnbindTopic { from, filter, .. } => {
                *from = restrict(from, &TOPICS, &FORWARDING_TOPICS);
                *filter = restrict(filter, &FILTERS, &PATTERNS);
            }
            Action::CreateQueue { config, annotations, .. } => {
                self.adapt_queue_config(config);
                *annotations = Settings::new();
            }
            Action::Bind { topic, start_offset, create_topic, .. } => {
                *start_offset = start_offset.filter(|_| *topic == RETAINING_TOPIC);
                *create_topic = false;
            }
            Action::Publish { publications, .. } | Action::Commit { publications, .. } => {
                publications.iter_mut().for_each(adapt_publication);
            }
            // Only these topics have scheduled messages.
            Action::Cancel { topic, .. } => *topic = restrict(topic, &TOPICS, &NON_FORWARDING_TOPICS),
            // The model does not check for reversed ranges.
            Action::Settle { settlements, .. } => {
                for settlement in settlements.iter_mut().filter(|range| range.last < range.first) {
                    std::mem::swap(&mut settlement.first, &mut settlement.last);
                }
            }
            _ => {}
        }

        Some(action)
    }

    fn supports(&self, action: &Action) -> bool {
        match action {
            Action::StartNode { node_id } => *node_id == NODE_ID,
            // Sparse compaction changes byte shares, which the model cannot follow. Only test cases with a compacted
            // topic have no byte limits.
            Action::Rewrite { kind: RewriteKind::SparseCompaction } => self.compacted,
            // Retries have a model test of their own.
            Action::Retry { .. } => false,
            Action::ExpireNode { .. }
            | Action::SetNodeFailure { .. }
            | Action::CloseForRestore { .. }
            | Action::OpenClient { .. }
            | Action::CloseClient { .. }
            | Action::ConfigureQueue { .. }
            | Action::PrepareRewrite { .. }
            | Action::StaleScan
            | Action::StaleDeadLetters
            | Action::StaleCompaction
            | Action::StaleMove => false,
            _ => true,
        }
    }

    fn adapt_topic_config(&self, topic: Name, config: &TopicConfig) -> TopicConfig {
        let mut adapted =
            TopicConfig { delete_when_unused: config.delete_when_unused, ..TopicConfig::default() };

        if topic == COMPACTABLE_TOPIC {
            adapted.compacted = self.compacted;
        }
        if topic == RETAINING_TOPIC {
            adapted.retention_bytes = Some(u64::MAX);
            adapted.message_id_window = config.message_id_window;
        }
        if topic == NAME_ROUTING_TOPIC {
            adapted.routing = self.routing;
        }
        if FORWARDING_TOPICS.contains(&topic) {
            adapted.alternate_topic = config.alternate_topic.clone();
        }

        adapted
    }

    fn adapt_queue_config(&self, config: &mut QueueConfig) {
        // A topic that forwards messages must not receive dead letters.
        if let Some(topic) = &mut config.dead_letter_topic
            && FORWARDING_TOPICS.contains(&topic.as_str())
        {
            *topic = common::topic(RETAINING_TOPIC);
        }

        // `machine/destinations.rs` tests these settings, and dead letters that wait for a full queue.
        config.queue_type = QueueType::Standard;
        config.dead_letter_at_least_once = false;
        config.message_id_window = None;
        if self.queue.dead_letter_topic.is_none() {
            config.dead_letter_topic = None;
            config.dead_letter_routing_key = None;
        } else if config.backlog.is_set() && config.backlog.when_full == WhenFull::RejectPublish {
            config.backlog.when_full = WhenFull::DropOldest;
        }

        // The model evicts after all grants, so it cannot follow an eviction that ends the wait for a backoff. See also
        // `without_delay`.
        if evicts_in_order(config) {
            config.backoff = Backoff::None;
            config.retry_type = config.retry_type.and(Some(RetryType::Disabled));
        }

        // Compaction changes a message's share of its block, so the model cannot follow byte limits.
        if self.compacted {
            config.dead_letters.bytes_max = u64::MAX;

            if config.backlog.bytes_max.take().is_some() {
                config.backlog.messages_max.get_or_insert(3);
            }
        }
    }
}

/// Whether the queue can evict a message that holds back later ones.
fn evicts_in_order(config: &QueueConfig) -> bool {
    config.backlog.evicts_oldest() && config.kind != QueueKind::Shared
}

/// Turns the action's nacks with a delay into plain ones.
fn without_delay(action: &mut Action) {
    let verdicts: Vec<&mut Verdict> = match action {
        Action::Settle { settlements, .. } => settlements.iter_mut().map(|one| &mut one.verdict).collect(),
        Action::SettleHeld { lease } => vec![&mut lease.verdict],
        Action::Commit { leases, .. } => leases.iter_mut().map(|lease| &mut lease.verdict).collect(),
        _ => Vec::new(),
    };

    for verdict in verdicts.into_iter().filter(|verdict| matches!(verdict, Verdict::NackAfter { .. })) {
        *verdict = Verdict::Nack;
    }
}

/// In a queue with a limit, only acks precede the publishes of their commit. The model cannot tell which grants came before the
/// other settlements. `backlog_interactions.txt` tests those.
fn without_late_settlements(action: &mut Action) {
    if let Action::Commit { leases, publications, .. } = action
        && !publications.is_empty()
    {
        leases.iter_mut().for_each(|lease| lease.verdict = Verdict::Ack);
    }
}

/// A full queue expires and evicts while messages arrive, which the model does afterwards. `machine/admission.rs` has a model
/// for messages that expire on arrival.
fn without_expiry_on_arrival(action: &mut Action) {
    let (Action::Publish { publications, .. } | Action::Commit { publications, .. }) = action else { return };
    let runs = publications.iter_mut().flat_map(|publication| &mut publication.runs);

    for run in runs.filter(|run| run.options.ttl_ms > 0) {
        run.options.ttl_ms = run.options.ttl_ms.max(2);
        run.options.deliver_at_ms = 0;
    }
}

/// The model has no tombstones, and does not forward messages that have options.
fn adapt_publication(publication: &mut Publication) {
    for run in &mut publication.runs {
        run.options.tombstone = false;
    }

    if publication.runs.iter().any(|run| run.options != Options::default()) {
        publication.topic = restrict(publication.topic, &TOPICS, &NON_FORWARDING_TOPICS);
    }
}

/// Maps one of `all` names to one of the `allowed` names, as evenly as possible.
fn restrict(name: Name, all: &[Name], allowed: &[Name]) -> Name {
    let index = all.iter().position(|other| *other == name).unwrap();
    allowed[index % allowed.len()]
}
