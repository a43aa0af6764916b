//! Answers the queries of a listing or a description from one replica, for this node or for another.

use super::catalog::Catalog;
use super::selection::Ranking;
use crate::admin::topology::convert::{
    owner_to_proto, producer_to_proto, queue_details, queue_to_proto, topic_details, topic_to_proto,
};
use crate::admin::topology::paging::page;
use quorate_consensus::{Group, run_blocking};
use quorate_machine::{Machine, QueueStats, QueueView, TopicView, VhostState, delay_queue};
use quorate_topology::{Declaration, Settings};
use quorate_types::{ClusterId, GroupId, QueueName, Reason, Refusal, TextFilter, TopicName};
use quorate_wire::peer::list_query::Kind;
use quorate_wire::peer::{ListQuery, ListResponse};
use quorate_wire::{self as wire, v1};
use std::collections::BTreeMap;

/// Answers a query. Reading the state machine blocks it from applying entries, so the topics and queues of a page are
/// converted to protobuf after the read.
///
/// # Errors
/// `UPGRADING` if this version does not know the kind of query; `INVALID_ARGUMENT` for a malformed name.
pub(crate) fn answer(
    cluster: ClusterId,
    replica: &Group,
    query: &ListQuery,
) -> Result<ListResponse, Refusal> {
    // One topic can have many megabytes of bindings.
    run_blocking(|| build_response(cluster, replica, query))
}

fn build_response(cluster: ClusterId, replica: &Group, query: &ListQuery) -> Result<ListResponse, Refusal> {
    let names = || query.names.iter().map(String::as_str);
    let filter = filter_of(query);
    let matching = |topics: Vec<TopicName>| {
        topics.iter().map(TopicName::as_str).filter(|name| filter.matches(name)).map(str::to_owned).collect()
    };

    let group = replica.id();
    let mut response = ListResponse::default();
    match query.kind() {
        Kind::QueueNames => {
            response = read(replica, |state| Ranking::new(selected(state, query), query)).into_response()
        }
        Kind::Unsettled => response.unsettled = unsettled(replica, query),
        Kind::Queues => response.queues = queues(replica, &query.names)?,
        Kind::TopicNames => {
            response.names = matching(read(replica, |state| state.topic_names().cloned().collect()));
        }
        Kind::DeadLetterTopicNames => {
            response.names =
                matching(read(replica, |state| state.dead_letter_topic_names().cloned().collect()));
        }
        Kind::Topics => response.topics = topics(replica, &query.names),
        Kind::TopicCatalog | Kind::QueueCatalog | Kind::VhostCatalog => {
            let catalog = replica.read(|machine| {
                machine.vhost().map(|state| match query.kind() {
                    Kind::TopicCatalog => Catalog::of_topics(state, &query.names),
                    Kind::QueueCatalog => Catalog::of_queues(state, &query.names),
                    _ => Catalog::of_vhost(state),
                })
            });
            response.catalog =
                serde_json::to_vec(&catalog.unwrap_or_default()).map_err(Refusal::invalid)?.into();
        }
        Kind::TopicDetails => {
            for name in names().map(wire::topic) {
                let name = name?;
                response.topic_details.extend(replica.read(|machine| describe_topic(machine, group, &name)));
            }
        }
        Kind::QueueDetails => {
            for name in names().map(wire::queue) {
                let name = name?;
                response.queues.extend(replica.read(|machine| describe_queue(machine, group, &name)));
            }
        }
        Kind::Producers => {
            for name in names().map(wire::producer) {
                let name = name?;
                let view = replica.read(|machine| machine.producer(&name));
                response.producers.extend(view.map(|view| producer_to_proto(cluster, group, &view)));
            }
        }
        Kind::ProducerPage => {
            (response.producers, response.has_more) = replica.read(|machine| {
                let all = machine.producers().map(|view| producer_to_proto(cluster, group, &view));
                page(all, |producer| &producer.name, &query.after, query.limit)
            });
        }
        Kind::Unspecified => {
            return Err(Refusal::new(Reason::Upgrading, "this node does not support the query"));
        }
    }
    Ok(response)
}

/// The queues that a query selects by their names.
fn selected(state: &VhostState, query: &ListQuery) -> impl Iterator<Item = QueueStats> {
    let all = query.names.is_empty().then(|| state.all_queue_stats()).into_iter().flatten();
    let named = query.names.iter().filter_map(|name| state.queue_stats(name));
    let filter = filter_of(query);

    all.chain(named).filter(move |queue| filter.matches(queue.name.as_str()))
}

fn filter_of(query: &ListQuery) -> TextFilter {
    TextFilter::new(&query.name_contains, query.ignore_case)
}

fn unsettled(replica: &Group, query: &ListQuery) -> BTreeMap<String, u64> {
    let counts: Vec<_> = read(replica, |state| {
        selected(state, query).map(|queue| (queue.name, queue.counters.unsettled())).collect()
    });

    counts.iter().map(|(name, count)| (name.to_string(), *count)).collect()
}

fn queues(replica: &Group, names: &[String]) -> Result<Vec<v1::Queue>, Refusal> {
    let names: Vec<QueueName> = names.iter().map(|name| wire::queue(name)).collect::<Result<_, _>>()?;
    let views: Vec<_> = read(replica, |state| {
        let views = names.iter().filter_map(|name| state.queue(name));
        views.map(|view| QueueView { declaration: without_annotations(&view.declaration), ..view }).collect()
    });

    Ok(views.iter().map(|view| queue_to_proto(replica.id(), view)).collect())
}

fn topics(replica: &Group, names: &[String]) -> Vec<v1::Topic> {
    let views: Vec<_> = read(replica, |state| {
        let with_declaration = |view: TopicView| {
            state.topic_declaration(view.name.as_str()).map(without_annotations).map(|found| (view, found))
        };
        let views = state.topics_named(names.iter().map(String::as_str));
        views.into_iter().filter_map(with_declaration).collect()
    });

    views.iter().map(|(view, declaration)| topic_to_proto(replica.id(), view, declaration)).collect()
}

fn describe_topic(machine: &Machine, group: GroupId, name: &TopicName) -> Option<v1::DescribeTopicResponse> {
    let state = machine.vhost()?;
    let view = state.topic(name)?;

    let stored = state.topic_declaration(name.as_str()).cloned().unwrap_or_default();
    let mut details = topic_details(group, &view, &stored);

    // Messages that are due count as dead letters until they are routed.
    let holder = delay_queue(name.as_str()).and_then(|queue| state.queue_stats(queue.as_str()));
    details.delayed_messages =
        holder.map_or(0, |queue| queue.counters.ready + queue.counters.delayed + queue.counters.dead);
    Some(details)
}

fn describe_queue(machine: &Machine, group: GroupId, name: &QueueName) -> Option<v1::Queue> {
    let state = machine.vhost()?;
    let view = state.queue(name)?;
    let owner = view.config.lifetime.owner.and_then(|owner| owner_to_proto(owner, &machine.node_sessions()));

    let mut details = queue_details(group, &view, &state.consumers_of_queue(name), owner);
    details.key_window_full = state.is_key_window_full(name.as_str(), machine.limits());
    Some(details)
}

fn read<T: Default>(replica: &Group, query: impl FnOnce(&VhostState) -> T) -> T {
    replica.read(|machine| machine.vhost().map(query)).unwrap_or_default()
}

/// The annotations of a whole page would not fit into a response.
fn without_annotations(declaration: &Declaration) -> Declaration {
    Declaration {
        first: Settings::new(),
        current: declaration.current.without_annotations(),
        policies: declaration.policies.clone(),
    }
}
