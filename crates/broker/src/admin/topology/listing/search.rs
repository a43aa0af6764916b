//! Reads all virtual hosts at once, to find a name or to count their messages.
//!
//! It reads each replica as it is. Asking a majority first would wake a thousand idle groups for one search.

use super::figures::{figures, summary};
use super::source::{HOST_TIMEOUT, HOSTS_AT_ONCE, Source, query, unless_deleted};
use crate::admin::read_system;
use crate::admin::topology::paging::PAGE_MAX;
use crate::data::gateway::Gateway;
use crate::observe::sessions::is_mqtt_session;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use quorate_auth::Requirement::AnyInVhost;
use quorate_auth::{Caller, VisibleNames};
use quorate_machine::{QueueFigures, System, VhostView};
use quorate_topology::{is_stream_reader, stream_name};
use quorate_types::mqtt::ClientId;
use quorate_types::{Refusal, TextFilter};
use quorate_wire::peer::ListQuery;
use quorate_wire::peer::list_query::Kind;
use quorate_wire::v1::{self, ObjectKind};
use std::collections::BTreeMap;
use tokio::time::timeout;

/// A search text is cut to this length before it is sent to other nodes. No name is as long, so the result is the same.
const SEARCH_BYTES_MAX: usize = 256;

/// Objects by kind and name. A queue has its number of messages.
type Objects = BTreeMap<(ObjectKind, String), Option<u64>>;

/// Serves `VirtualHosts.Search`.
pub(crate) async fn search(
    gateway: &Gateway,
    request: &v1::SearchRequest,
    caller: Caller,
) -> Result<v1::SearchResponse, Refusal> {
    let limit = if request.limit == 0 { PAGE_MAX } else { request.limit.min(PAGE_MAX) } as usize;
    let mut response = v1::SearchResponse::default();
    let text = &request.text[..request.text.floor_char_boundary(SEARCH_BYTES_MAX)];
    let mut all = scan(gateway, &caller, text, |source, vhost, visible, text| {
        Box::pin(find(source, vhost, visible, text))
    })
    .await?;

    while let Some((vhost, objects)) = all.next().await {
        let Some(objects) = objects else {
            response.unavailable_vhosts.push(vhost);
            continue;
        };

        for ((kind, name), messages) in objects {
            if response.results.len() == limit {
                return Ok(v1::SearchResponse { has_more: true, ..response });
            }
            response.results.push(v1::SearchResult {
                vhost: vhost.clone(),
                kind: kind.into(),
                name,
                messages,
            });
        }
    }

    Ok(response)
}

/// Serves `VirtualHosts.SummarizeVhosts`.
pub(crate) async fn summarize(
    gateway: &Gateway,
    _: &v1::SummarizeVhostsRequest,
    caller: Caller,
) -> Result<v1::SummarizeVhostsResponse, Refusal> {
    let all = scan(gateway, &caller, "", |source, _, visible, _| Box::pin(summary(source, visible))).await?;

    let summaries = all.map(|(vhost, summary)| {
        let is_available = summary.is_some();
        let QueueFigures { queues, messages, .. } =
            summary.map(|(_, totals)| totals.queues).unwrap_or_default();
        v1::VirtualHostSummary { vhost, is_available, queues, messages }
    });
    Ok(v1::SummarizeVhostsResponse { virtual_hosts: summaries.boxed().collect().await })
}

/// Receives the name of the virtual host, the names that are visible in it, and the text of the search.
type Read<T> =
    for<'a> fn(&'a Source<'a>, &'a str, &'a VisibleNames, &'a str) -> BoxFuture<'a, Result<T, Refusal>>;

/// Reads each visible virtual host, in the order of their names. The result is `None` for one that is unavailable.
async fn scan<'a, T: Send + 'static>(
    gateway: &'a Gateway,
    caller: &'a Caller,
    text: &'a str,
    read: Read<T>,
) -> Result<BoxStream<'a, (String, Option<T>)>, Refusal> {
    let mut views = read_system(gateway, System::usable_vhosts).await?;
    views.retain(|view| caller.may(AnyInVhost(view.name.as_str())));
    views.sort_by(|a, b| a.name.cmp(&b.name));

    let grants = caller.grants()?;
    let mut scans: Vec<BoxFuture<'a, _>> = Vec::new();
    for VhostView { name, group, .. } in views {
        let applying = grants.iter().filter(|grant| grant.vhost.as_ref().is_none_or(|vhost| *vhost == name));
        let visible = VisibleNames::new(caller, applying.cloned().collect(), name.as_str());

        scans.push(Box::pin(async move {
            tokio::task::yield_now().await;
            let attempt =
                || async { read(&Source::of_group(gateway, group)?, name.as_str(), &visible, text).await };
            let found = match timeout(HOST_TIMEOUT, unless_deleted(gateway, name.as_str(), attempt)).await {
                Ok(Ok(found)) => Some(found?),
                Ok(Err(_)) | Err(_) => None,
            };
            Some((name.to_string(), found))
        }));
        tokio::task::consume_budget().await;
    }

    Ok(stream::iter(scans).buffered(HOSTS_AT_ONCE).filter_map(std::future::ready).boxed())
}

async fn find(
    source: &Source<'_>,
    vhost: &str,
    visible: &VisibleNames,
    text: &str,
) -> Result<Objects, Refusal> {
    let mut objects = Objects::new();
    let filter = TextFilter::in_any_case(text);
    let query = |kind| ListQuery { name_contains: text.to_owned(), ignore_case: true, ..query(kind) };

    if filter.matches(vhost) {
        objects.insert((ObjectKind::VirtualHost, vhost.to_owned()), None);
    }

    let mut queues = source.names(query(Kind::QueueNames)).await?;
    queues.retain(|name| visible.contains(name) && !is_stream_reader(name));
    for (name, QueueFigures { messages, .. }) in figures(source, &queues).await? {
        if !is_mqtt_session(&name) {
            objects.insert((ObjectKind::Queue, name), Some(messages));
        } else if let Some(client) =
            ClientId::of_queue(&name).filter(|id| !text.is_empty() && filter.matches(id.as_str()))
        {
            objects.insert((ObjectKind::MqttSession, client.to_string()), Some(messages));
        }
    }

    for topic in source.names(query(Kind::TopicNames)).await? {
        let (kind, name) = match stream_name(&topic) {
            Some(stream) => (ObjectKind::Stream, stream),
            None => (ObjectKind::Exchange, topic.as_str()),
        };
        if visible.contains(&topic) && filter.matches(name) {
            objects.insert((kind, name.to_owned()), None);
        }
    }

    Ok(objects)
}
