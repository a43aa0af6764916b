//! Serves `Admin.ListTopics` and `Admin.ListQueues`.
//!
//! A listing takes two steps. It first fetches names or small summaries from every shard, and selects the page from the
//! merged values. It then fetches full descriptions for that page only.

pub(crate) mod catalog;
pub(crate) mod search;
mod selection;
pub(crate) mod shard;

use super::merge::{self, PAGE_MAX};
use super::queries::shards;
use crate::admin::hidden_names::as_seen_by;
use crate::admin::stopped_links::mark_queues;
use crate::auth::{Caller, VisibleNames};
use crate::data::gateway::{Gateway, ShardLocation};
use crate::observe::sessions::is_mqtt_session;
use futures::future::{BoxFuture, try_join_all};
use quorate_consensus::Group;
use quorate_machine::NodeRecord;
use quorate_types::{Reason, Refusal};
use quorate_wire::peer::list_query::Kind;
use quorate_wire::peer::{ListQuery, ListResponse};
use quorate_wire::{self as wire, v1};
use selection::Page;
use std::collections::{BTreeMap, BTreeSet};

/// A search text is cut to this length before it is sent to other nodes. No name is as long, so the result is the same.
const SEARCH_BYTES_MAX: usize = 256;

/// Where a listing reads a shard.
enum Source {
    /// A replica on this node that has applied every operation that was confirmed before the call.
    Local(Group),
    Remote(NodeRecord),
}

pub(crate) fn fetch_topics<'a>(
    gateway: &'a Gateway,
    request: &'a v1::ListTopicsRequest,
    caller: Caller,
) -> BoxFuture<'a, Result<v1::ListTopicsResponse, Refusal>> {
    Box::pin(async move {
        let visible = VisibleNames::new(&caller, caller.grants()?, &request.vhost);
        let sources = sources(gateway, &request.vhost, request.shard).await?;
        let kind =
            if request.dead_letter_topics_only { Kind::DeadLetterTopicNames } else { Kind::TopicNames };
        let responses =
            list_shards(gateway, &sources, query(kind, &request.name_contains, Vec::new())).await?;
        let names = responses.into_iter().flat_map(|(_, response)| response.topic_names);
        let names: Vec<String> = names.filter(|name| visible.contains(name)).collect();
        let page = selection::topics(&names, request);
        let parts =
            fetch_page(gateway, &sources, Kind::Topics, &page, |r| r.topics, |topic| &topic.name).await?;
        let topics = as_seen_by(parts.into_iter().map(merge::topic).collect(), &caller, &request.vhost)?;
        Ok(v1::ListTopicsResponse {
            topics,
            has_more: page.has_more(),
            total: page.total,
            skipped: page.skipped,
        })
    })
}

pub(crate) fn fetch_queues<'a>(
    gateway: &'a Gateway,
    request: &'a v1::ListQueuesRequest,
    caller: Caller,
) -> BoxFuture<'a, Result<v1::ListQueuesResponse, Refusal>> {
    Box::pin(async move {
        let query = query(Kind::Summaries, &request.name_contains, distinct_names(&request.names)?);
        let visible = VisibleNames::new(&caller, caller.grants()?, &request.vhost);
        let sources = sources(gateway, &request.vhost, request.shard).await?;
        let is_listed =
            |name: &str| (!request.names.is_empty() || !is_mqtt_session(name)) && visible.contains(name);

        let mut summaries = Vec::new();
        for (_, response) in list_shards(gateway, &sources, query).await? {
            summaries.reserve(response.summaries.len());
            for summary in response.summaries.iter().filter(|summary| is_listed(&summary.name)) {
                summaries.push(shard::summary_from_proto(summary)?);
            }
        }
        let page = selection::queues(summaries, request, gateway.leader_clock().wall())?;
        let parts = fetch_page(gateway, &sources, Kind::Queues, &page, |r| r.queues, |s| &s.name).await?;

        let mut queues: Vec<v1::Queue> = parts.into_iter().map(merge::queue).collect();
        mark_queues(gateway, &request.vhost, &mut queues).await;

        Ok(v1::ListQueuesResponse {
            queues: as_seen_by(queues, &caller, &request.vhost)?,
            has_more: page.has_more(),
            total: page.total,
            skipped: page.skipped,
        })
    })
}

/// The source of the shard that a request names, or of every shard of the virtual host.
async fn sources(
    gateway: &Gateway,
    vhost: &str,
    named_shard: Option<u32>,
) -> Result<Vec<(ShardLocation, Source)>, Refusal> {
    let deadline = gateway.deadline();
    let source = |location: ShardLocation| async move {
        let source = match gateway.node_with_replicas(&[location.group]) {
            Some(node) => Source::Remote(node),
            None => Source::Local(gateway.caught_up_replica(location.group, deadline).await?),
        };
        Ok((location, source))
    };
    try_join_all(shards(gateway, vhost, named_shard).await?.into_iter().map(source)).await
}

/// Queries the shards concurrently, and returns their responses in the order of `sources`.
async fn list_shards(
    gateway: &Gateway,
    sources: &[(ShardLocation, Source)],
    query: ListQuery,
) -> Result<Vec<(ShardLocation, ListResponse)>, Refusal> {
    let mut responses = Vec::new();
    for (location, source) in sources {
        let query = &query;
        responses.push(async move {
            let response = match source {
                Source::Local(replica) => shard::answer(replica, query)?,
                Source::Remote(node) => gateway.list_remote(node, location.group, query.clone()).await?,
            };
            Ok((*location, response))
        });
    }
    try_join_all(responses).await
}

/// Fetches the descriptions of the names on a page, each from all shards that have it. Skips names that were deleted
/// after the page was selected.
///
/// # Errors
/// `NOT_READY` if that leaves an empty page before the end of the list: the client would have no name to continue after.
async fn fetch_page<T>(
    gateway: &Gateway,
    sources: &[(ShardLocation, Source)],
    kind: Kind,
    page: &Page,
    items_of: fn(ListResponse) -> Vec<T>,
    name_of: fn(&T) -> &String,
) -> Result<Vec<Vec<(ShardLocation, T)>>, Refusal> {
    if page.names.is_empty() {
        return Ok(Vec::new());
    }
    let responses = list_shards(gateway, sources, query(kind, "", page.names.clone())).await?;
    let rows: BTreeMap<&String, usize> = page.names.iter().zip(0..).collect();
    let mut parts: Vec<Vec<_>> = page.names.iter().map(|_| Vec::new()).collect();
    for (location, response) in responses {
        for item in items_of(response) {
            if let Some(&row) = rows.get(name_of(&item)) {
                parts[row].push((location, item));
            }
        }
    }
    parts.retain(|parts| !parts.is_empty());
    if parts.is_empty() && page.has_more() {
        return Err(Refusal::new(Reason::NotReady, "all items of the page were just deleted: try again"));
    }
    Ok(parts)
}

fn query(kind: Kind, name_contains: &str, names: Vec<String>) -> ListQuery {
    let name_contains = name_contains[..name_contains.floor_char_boundary(SEARCH_BYTES_MAX)].to_owned();
    ListQuery { kind: kind.into(), name_contains, names }
}

/// Validates the queue names of a request, and removes duplicates.
fn distinct_names(names: &[String]) -> Result<Vec<String>, Refusal> {
    if names.len() > PAGE_MAX as usize {
        let text = format!("the request has {} names; the limit is {PAGE_MAX}: split it", names.len());
        return Err(Refusal::invalid(text));
    }
    let names = names.iter().map(|name| wire::queue(name)).collect::<Result<BTreeSet<_>, _>>()?;
    Ok(names.iter().map(ToString::to_string).collect())
}
