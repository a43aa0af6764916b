//! Serves `Admin.ListTopics` and `Admin.ListQueues`.
//!
//! A listing takes two steps. It first fetches all names in the requested order, and selects the page from them.
//! It then fetches full descriptions for that page only.

pub(crate) mod catalog;
pub(crate) mod replica;
pub(crate) mod search;
mod selection;

use super::paging::PAGE_MAX;
use crate::admin::hidden_names::as_seen_by;
use crate::admin::stopped_links::mark_queues;
use crate::auth::{Caller, VisibleNames};
use crate::data::gateway::Gateway;
use crate::observe::sessions::is_mqtt_session;
use futures::future::BoxFuture;
use quorate_consensus::Group;
use quorate_machine::NodeRecord;
use quorate_types::{GroupId, Reason, Refusal};
use quorate_wire::peer::list_query::Kind;
use quorate_wire::peer::{ListQuery, ListResponse};
use quorate_wire::{self as wire, v1};
use selection::Page;
use std::collections::{BTreeMap, BTreeSet};

/// A search text is cut to this length before it is sent to other nodes. No name is as long, so the result is the same.
const SEARCH_BYTES_MAX: usize = 256;

/// Where a query reads a virtual host.
pub(super) enum Source {
    /// A replica on this node that has applied every operation that was confirmed before the call.
    Local(Group),
    /// Another node, which answers from its own replica and never forwards the query.
    Remote { node: NodeRecord, group: GroupId },
}

impl Source {
    /// Prefers the replica on this node.
    pub(super) async fn find(gateway: &Gateway, vhost: &str) -> Result<Self, Refusal> {
        let group = gateway.group_of(vhost).await?;

        match gateway.node_with_replica(group) {
            Some(node) => Ok(Self::Remote { node, group }),
            None => Ok(Self::Local(gateway.caught_up_replica(group, gateway.deadline()).await?)),
        }
    }

    pub(super) async fn ask(&self, gateway: &Gateway, query: ListQuery) -> Result<ListResponse, Refusal> {
        match self {
            Self::Local(local) => replica::answer(gateway.cluster(), local, &query),
            Self::Remote { node, group } => gateway.list_remote(node, *group, query).await,
        }
    }
}

pub(crate) fn fetch_topics<'a>(
    gateway: &'a Gateway,
    request: &'a v1::ListTopicsRequest,
    caller: Caller,
) -> BoxFuture<'a, Result<v1::ListTopicsResponse, Refusal>> {
    Box::pin(async move {
        let visible = VisibleNames::new(&caller, caller.grants()?, &request.vhost);
        let source = Source::find(gateway, &request.vhost).await?;
        let kind =
            if request.dead_letter_topics_only { Kind::DeadLetterTopicNames } else { Kind::TopicNames };

        let query =
            ListQuery { ignore_case: request.ignore_case, ..query(kind, &request.name_contains, Vec::new()) };
        let mut names = source.ask(gateway, query).await?.names;
        names.retain(|name| visible.contains(name));
        let page = selection::topics(names, request);

        let topics =
            fetch_page(gateway, &source, Kind::Topics, &page, |r| r.topics, |topic| &topic.name).await?;
        Ok(v1::ListTopicsResponse {
            topics: as_seen_by(topics, &caller, &request.vhost)?,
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
        let names = distinct_names(&request.names)?;
        let visible = VisibleNames::new(&caller, caller.grants()?, &request.vhost);
        let source = Source::find(gateway, &request.vhost).await?;
        let is_listed =
            |name: &str| (!request.names.is_empty() || !is_mqtt_session(name)) && visible.contains(name);

        let query = ListQuery {
            now_ms: gateway.leader_clock().wall().get(),
            ..selection::queue_query(request, names, is_listed)?
        };
        let page = selection::queues(source.ask(gateway, query).await?, request.limit, is_listed);

        let mut queues =
            fetch_page(gateway, &source, Kind::Queues, &page, |r| r.queues, v1::Queue::name).await?;
        mark_queues(gateway, &request.vhost, &mut queues).await;

        Ok(v1::ListQueuesResponse {
            queues: as_seen_by(queues, &caller, &request.vhost)?,
            has_more: page.has_more(),
            total: page.total,
            skipped: page.skipped,
        })
    })
}

/// Fetches the descriptions of the names on a page, in its order. Skips names that were deleted after the page was selected.
///
/// # Errors
/// `NOT_READY` if that leaves an empty page before the end of the list: the client would have no name to continue after.
async fn fetch_page<T>(
    gateway: &Gateway,
    source: &Source,
    kind: Kind,
    page: &Page,
    items_of: fn(ListResponse) -> Vec<T>,
    name_of: fn(&T) -> &str,
) -> Result<Vec<T>, Refusal> {
    if page.names.is_empty() {
        return Ok(Vec::new());
    }

    let mut items = items_of(source.ask(gateway, query(kind, "", page.names.clone())).await?);
    let rows: BTreeMap<&str, usize> = page.names.iter().map(String::as_str).zip(0..).collect();
    items.sort_by_cached_key(|item| rows.get(name_of(item)).copied());

    if items.is_empty() && page.has_more() {
        return Err(Refusal::new(Reason::NotReady, "all items of the page were just deleted: try again"));
    }
    Ok(items)
}

pub(super) fn query(kind: Kind, name_contains: &str, names: Vec<String>) -> ListQuery {
    let name_contains = name_contains[..name_contains.floor_char_boundary(SEARCH_BYTES_MAX)].to_owned();
    ListQuery { kind: kind.into(), name_contains, names, ..ListQuery::default() }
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
