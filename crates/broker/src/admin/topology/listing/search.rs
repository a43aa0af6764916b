//! Reads all virtual hosts at once, to find a name or to count their messages.
//!
//! It reads each replica as it is. Asking a majority first would wake a thousand idle groups for one search.

use super::{query, replica};
use crate::admin::read_system;
use crate::admin::topology::paging::PAGE_MAX;
use crate::auth::Requirement::AnyInVhost;
use crate::auth::{Caller, VisibleNames};
use crate::data::gateway::Gateway;
use crate::observe::sessions::is_mqtt_session;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use quorate_machine::{System, VhostView};
use quorate_topology::{is_stream_reader, stream_name};
use quorate_types::mqtt::ClientId;
use quorate_types::{GroupId, Refusal, TextFilter};
use quorate_wire::peer::list_query::Kind;
use quorate_wire::peer::{ListQuery, ListResponse};
use quorate_wire::v1::{self, ObjectKind};
use std::collections::BTreeMap;

/// The virtual hosts that are read at the same time. It hides the latency of other nodes, and bounds the memory.
const IN_FLIGHT_MAX: usize = 8;

/// The matching objects of one virtual host.
struct Found {
    vhost: String,
    objects: Result<Objects, Refusal>,
}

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
    let mut all = scan(gateway, &caller, &request.text).await?;

    while let Some(Found { vhost, objects }) = all.next().await {
        let Ok(objects) = objects else {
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
    let mut virtual_hosts = Vec::new();
    let mut all = scan(gateway, &caller, "").await?;

    while let Some(Found { vhost, objects }) = all.next().await {
        let is_available = objects.is_ok();
        let queues: Vec<u64> = objects.unwrap_or_default().into_values().flatten().collect();

        virtual_hosts.push(v1::VirtualHostSummary {
            vhost,
            is_available,
            queues: queues.len() as u64,
            messages: queues.iter().sum(),
        });
    }

    Ok(v1::SummarizeVhostsResponse { virtual_hosts })
}

/// Finds the visible names that contain `text`, in the order of the virtual hosts.
async fn scan<'a>(
    gateway: &'a Gateway,
    caller: &'a Caller,
    text: &'a str,
) -> Result<BoxStream<'a, Found>, Refusal> {
    let mut views = read_system(gateway, System::usable_vhosts).await?;
    views.retain(|view| caller.may(AnyInVhost(view.name.as_str())));
    views.sort_by(|a, b| a.name.cmp(&b.name));

    let grants = caller.grants()?;
    let mut scans: Vec<BoxFuture<'a, Found>> = Vec::new();
    for view in views {
        let applying =
            grants.iter().filter(|grant| grant.vhost.as_ref().is_none_or(|name| *name == view.name));
        let visible = VisibleNames::new(caller, applying.cloned().collect(), view.name.as_str());

        scans.push(Box::pin(async move {
            let objects = find(gateway, &view, &visible, text).await;
            Found { vhost: view.name.to_string(), objects }
        }));
        tokio::task::consume_budget().await;
    }

    Ok(stream::iter(scans).buffered(IN_FLIGHT_MAX).boxed())
}

async fn find(
    gateway: &Gateway,
    view: &VhostView,
    visible: &VisibleNames,
    text: &str,
) -> Result<Objects, Refusal> {
    let mut objects = Objects::new();
    let filter = TextFilter::in_any_case(text);
    let query = |kind| ListQuery { ignore_case: true, ..query(kind, text, Vec::new()) };

    let virtual_host = view.name.as_str();
    if filter.matches(virtual_host) {
        objects.insert((ObjectKind::VirtualHost, virtual_host.to_owned()), None);
    }

    for (name, messages) in ask(gateway, view.group, query(Kind::Unsettled)).await?.unsettled {
        if !visible.contains(&name) || is_stream_reader(&name) {
            continue;
        }

        if !is_mqtt_session(&name) {
            objects.insert((ObjectKind::Queue, name), Some(messages));
        } else if let Some(client) =
            ClientId::of_queue(&name).filter(|id| !text.is_empty() && filter.matches(id.as_str()))
        {
            objects.insert((ObjectKind::MqttSession, client.to_string()), Some(messages));
        }
    }

    for topic in ask(gateway, view.group, query(Kind::TopicNames)).await?.names {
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

async fn ask(gateway: &Gateway, group: GroupId, query: ListQuery) -> Result<ListResponse, Refusal> {
    tokio::task::yield_now().await;

    match gateway.node_with_replica(group) {
        Some(node) => gateway.list_remote(&node, group, query).await,
        None => replica::answer(gateway.cluster(), &gateway.local_group(group)?.group, &query),
    }
}
