//! Answers the queries of a listing from one replica, for this node or for another.

use super::catalog::Catalog;
use crate::admin::topology::convert::{queue_to_proto, topic_to_proto};
use quorate_consensus::{Group, run_blocking};
use quorate_machine::{QueueSummary, Shard, TopicView};
use quorate_topology::{Declaration, Settings};
use quorate_types::{Millis, QueueName, Reason, Refusal, TopicName};
use quorate_wire::peer::list_query::Kind;
use quorate_wire::peer::{self, ListQuery, ListResponse};
use quorate_wire::{self as wire};

/// Answers a query. Reading the state machine blocks it from applying entries, so the results are converted to protobuf
/// after the read.
///
/// # Errors
/// `UPGRADING` if this version does not know the kind of query; `INVALID_ARGUMENT` for a malformed queue name.
pub(crate) fn answer(replica: &Group, query: &ListQuery) -> Result<ListResponse, Refusal> {
    // One topic can have many megabytes of bindings.
    run_blocking(|| build_response(replica, query))
}

fn build_response(replica: &Group, query: &ListQuery) -> Result<ListResponse, Refusal> {
    let names = || query.names.iter().map(String::as_str);
    let matches = |name: &str| name.contains(&query.name_contains);
    let matching = |topics: Vec<TopicName>| {
        topics.iter().map(TopicName::as_str).filter(|name| matches(name)).map(str::to_owned).collect()
    };
    let mut response = ListResponse::default();
    match query.kind() {
        Kind::Summaries => {
            let now = replica.estimated_time();
            let summaries = read(replica, |shard| {
                if query.names.is_empty() {
                    shard.queue_summaries(now)
                } else {
                    names().filter_map(|name| shard.queue_summary(name, now)).collect()
                }
            });
            response.summaries =
                summaries.iter().filter(|s| matches(s.name.as_str())).map(summary_to_proto).collect();
        }
        Kind::Queues => {
            let names: Vec<QueueName> = names().map(wire::queue).collect::<Result<_, _>>()?;
            let views = read(replica, |shard| {
                let with_declaration = |name: &QueueName| {
                    shard.queue(name).zip(shard.queue_declaration(name.as_str()).map(without_annotations))
                };
                names.iter().filter_map(with_declaration).collect()
            });
            response.queues = views
                .iter()
                .map(|(view, declaration)| queue_to_proto(replica.id(), view, declaration))
                .collect();
        }
        Kind::TopicNames => {
            response.topic_names = matching(read(replica, |shard| shard.topic_names().cloned().collect()));
        }
        Kind::DeadLetterTopicNames => {
            response.topic_names =
                matching(read(replica, |shard| shard.dead_letter_topic_names().cloned().collect()));
        }
        Kind::Topics => {
            let views = read(replica, |shard| {
                let with_declaration = |view: TopicView| {
                    shard
                        .topic_declaration(view.name.as_str())
                        .map(without_annotations)
                        .map(|found| (view, found))
                };
                shard.topics_named(names()).into_iter().filter_map(with_declaration).collect()
            });
            response.topics = views
                .iter()
                .map(|(view, declaration)| topic_to_proto(replica.id(), view, declaration))
                .collect();
        }
        Kind::TopicCatalog | Kind::QueueCatalog | Kind::VhostCatalog => {
            let catalog = replica.read(|machine| {
                machine.shard().map(|shard| match query.kind() {
                    Kind::TopicCatalog => Catalog::of_topics(shard, &query.names),
                    Kind::QueueCatalog => Catalog::of_queues(shard, &query.names),
                    _ => Catalog::of_vhost(shard),
                })
            });
            response.catalog =
                serde_json::to_vec(&catalog.unwrap_or_default()).map_err(Refusal::invalid)?.into();
        }
        Kind::Unspecified => {
            return Err(Refusal::new(Reason::Upgrading, "this node does not support the query"));
        }
    }
    Ok(response)
}

fn read<T>(replica: &Group, items: impl FnOnce(&Shard) -> Vec<T>) -> Vec<T> {
    replica.read(|machine| machine.shard().map(items)).unwrap_or_default()
}

fn summary_to_proto(summary: &QueueSummary) -> peer::QueueSummary {
    peer::QueueSummary {
        name: summary.name.as_str().to_owned(),
        unleased: summary.unleased,
        leased: summary.leased,
        dead: summary.dead,
        oldest_due_ms: summary.oldest_due.map(Millis::get),
        dead_letters: summary.dead_letters,
        has_consumers: summary.has_consumers,
        paused: summary.is_paused,
    }
}

pub(super) fn summary_from_proto(summary: &peer::QueueSummary) -> Result<QueueSummary, Refusal> {
    Ok(QueueSummary {
        name: wire::queue(&summary.name)?,
        // A listing neither filters nor sorts by these counters, so they are not sent.
        routed: 0,
        delivered: 0,
        waiting: 0,
        has_recent_drop: false,
        unleased: summary.unleased,
        leased: summary.leased,
        dead: summary.dead,
        oldest_due: summary.oldest_due_ms.map(Millis::new),
        dead_letters: summary.dead_letters,
        has_consumers: summary.has_consumers,
        is_paused: summary.paused,
    })
}

/// The annotations of a whole page would not fit into a response.
fn without_annotations(declaration: &Declaration) -> Declaration {
    Declaration {
        first: Settings::new(),
        current: declaration.current.without_annotations(),
        policies: declaration.policies.clone(),
    }
}
