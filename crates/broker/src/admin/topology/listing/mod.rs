//! Serves `Admin.ListTopics` and `Admin.ListQueues` from the replica on this node.
//!
//! A listing selects its page from the names, and reads full descriptions for that page only. Reading the state machine keeps it from
//! applying entries, so sorting and conversions happen afterwards.

pub(crate) mod catalog;
pub(crate) mod figures;
pub(crate) mod search;
mod selection;
pub(crate) mod source;

use super::convert::{queue_to_proto, topic_to_proto};
use super::paging::PAGE_MAX;
use crate::admin::hidden_names::as_seen_by;
use crate::admin::link_admin::LinkAdmin;
use crate::admin::stopped_links::mark_queues;
use crate::data::gateway::Gateway;
use crate::observe::sessions::is_mqtt_session;
use quorate_auth::{Caller, VisibleNames};
use quorate_consensus::{Group, run_blocking};
use quorate_machine::{QueueView, TopicView, VhostState};
use quorate_topology::{Declaration, Settings};
use quorate_types::{Millis, QueueName, Reason, Refusal, TextFilter, TopicName};
use quorate_wire::{self as wire, v1};
use selection::{Page, Ranking};
use std::collections::BTreeSet;

pub(crate) async fn fetch_topics(
    gateway: &Gateway,
    request: &v1::ListTopicsRequest,
    caller: Caller,
) -> Result<v1::ListTopicsResponse, Refusal> {
    let visible = VisibleNames::new(&caller, caller.grants()?, &request.vhost);
    let filter = TextFilter::new(&request.name_contains, request.ignore_case);
    let replica = gateway.replica_of(&request.vhost).await?;

    let mut names: Vec<TopicName> = read(&replica, |state| {
        if request.dead_letter_topics_only {
            state.dead_letter_topic_names().cloned().collect()
        } else {
            state.topic_names().cloned().collect()
        }
    });
    names.retain(|name| filter.matches(name.as_str()) && visible.contains(name.as_str()));
    let page = selection::topics(names, request);

    // One topic can have many megabytes of bindings.
    let topics = run_blocking(|| describe_topics(&replica, &page.names));
    check_may_continue(&page, topics.len())?;
    Ok(v1::ListTopicsResponse {
        topics: as_seen_by(topics, &caller, &request.vhost)?,
        has_more: page.has_more(),
        total: page.total,
        skipped: page.skipped,
    })
}

pub(crate) async fn fetch_queues(
    gateway: &Gateway,
    links: &LinkAdmin,
    request: &v1::ListQueuesRequest,
    caller: Caller,
    now: Millis,
) -> Result<v1::ListQueuesResponse, Refusal> {
    selection::check_request(request)?;
    let names = distinct_names(&request.names)?;
    let visible = VisibleNames::new(&caller, caller.grants()?, &request.vhost);
    let filter = TextFilter::new(&request.name_contains, request.ignore_case);
    let replica = gateway.replica_of(&request.vhost).await?;

    let ranking = read(&replica, |state| {
        if !names.is_empty() {
            Ranking::new(names.iter().filter_map(|name| state.queue_stats(name.as_str())), request, now)
        } else if selection::needs_figures(request) {
            Ranking::new(state.all_queue_stats(), request, now)
        } else {
            Ranking::by_name(state.queue_names())
        }
    });
    let page = ranking.into_page(request, |name| {
        (!names.is_empty() || !is_mqtt_session(name)) && filter.matches(name) && visible.contains(name)
    });

    let mut queues = describe_queues(&replica, &page.names);
    check_may_continue(&page, queues.len())?;
    mark_queues(links, &request.vhost, &mut queues).await;
    Ok(v1::ListQueuesResponse {
        queues: as_seen_by(queues, &caller, &request.vhost)?,
        has_more: page.has_more(),
        total: page.total,
        skipped: page.skipped,
    })
}

fn describe_queues(replica: &Group, names: &[QueueName]) -> Vec<v1::Queue> {
    let views: Vec<_> = read(replica, |state| {
        let views = names.iter().filter_map(|name| state.queue(name));
        views.map(|view| QueueView { declaration: without_annotations(&view.declaration), ..view }).collect()
    });

    views.iter().map(|view| queue_to_proto(replica.id(), view)).collect()
}

fn describe_topics(replica: &Group, names: &[TopicName]) -> Vec<v1::Topic> {
    let views: Vec<_> = read(replica, |state| {
        let with_declaration = |view: TopicView| {
            state.topic_declaration(view.name.as_str()).map(without_annotations).map(|found| (view, found))
        };
        names.iter().filter_map(|name| state.topic(name)).filter_map(with_declaration).collect()
    });

    views.iter().map(|(view, declaration)| topic_to_proto(replica.id(), view, declaration)).collect()
}

/// A client needs a name to continue after.
fn check_may_continue<T>(page: &Page<T>, described: usize) -> Result<(), Refusal> {
    if described == 0 && page.has_more() {
        return Err(Refusal::new(Reason::NotReady, "all items of the page were just deleted: try again"));
    }
    Ok(())
}

/// Validates the queue names of a request, and removes duplicates.
fn distinct_names(names: &[String]) -> Result<BTreeSet<QueueName>, Refusal> {
    if names.len() > PAGE_MAX as usize {
        let text = format!("the request has {} names; the limit is {PAGE_MAX}: split it", names.len());
        return Err(Refusal::invalid(text));
    }
    names.iter().map(|name| wire::queue(name)).collect()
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
