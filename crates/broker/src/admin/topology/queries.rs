//! Queries about topics, queues and producers. Each response reflects every change that was confirmed before the call. The
//! lists of topics and queues are in [`super::listing`].

use super::listing::{Source, query};
use crate::admin::hidden_keys::may_read_address;
use crate::admin::hidden_names::as_seen_by;
use crate::admin::stopped_links::mark_queues;
use crate::auth::Caller;
use crate::data::gateway::Gateway;
use quorate_machine::OpError;
use quorate_types::Refusal;
use quorate_wire::peer::list_query::Kind;
use quorate_wire::peer::{ListQuery, ListResponse};
use quorate_wire::{self as wire, v1};
use std::cmp::Reverse;

pub(crate) async fn fetch_topic(
    gateway: &Gateway,
    request: &v1::DescribeTopicRequest,
    caller: Caller,
) -> Result<v1::DescribeTopicResponse, Refusal> {
    let name = wire::topic(&request.topic)?;
    let mut response = fetch_named(gateway, &request.vhost, Kind::TopicDetails, name.as_str()).await?;
    let mut details = response.topic_details.pop().ok_or_else(|| OpError::TopicNotFound(name.to_string()))?;

    details.unrouted_keys.sort_by_key(|key| Reverse(key.at_ms));
    details.unrouted_keys.retain(|key| {
        let address = v1::PublishAddress {
            vhost: request.vhost.clone(),
            topic: request.topic.clone(),
            routing_key: key.routing_key.clone(),
        };
        may_read_address(&caller, &address)
    });

    as_seen_by(details, &caller, &request.vhost)
}

pub(crate) async fn fetch_queue(
    gateway: &Gateway,
    request: &v1::DescribeQueueRequest,
    caller: Caller,
) -> Result<v1::Queue, Refusal> {
    let name = wire::queue(&request.queue)?;
    let mut response = fetch_named(gateway, &request.vhost, Kind::QueueDetails, name.as_str()).await?;
    let mut queue = response.queues.pop().ok_or(OpError::QueueNotFound(name))?;

    mark_queues(gateway, &request.vhost, std::slice::from_mut(&mut queue)).await;

    as_seen_by(queue, &caller, &request.vhost)
}

pub(crate) async fn fetch_producers(
    gateway: &Gateway,
    request: &v1::ListProducersRequest,
) -> Result<v1::ListProducersResponse, Refusal> {
    let query = ListQuery {
        kind: Kind::ProducerPage.into(),
        after: request.after.clone(),
        limit: request.limit,
        ..ListQuery::default()
    };

    let source = Source::find(gateway, &request.vhost).await?;
    let ListResponse { producers, has_more, .. } = source.ask(gateway, query).await?;
    Ok(v1::ListProducersResponse { producers, has_more })
}

pub(crate) async fn fetch_producer(
    gateway: &Gateway,
    request: &v1::DescribeProducerRequest,
) -> Result<v1::DescribeProducerResponse, Refusal> {
    let name = wire::producer(&request.producer)?;
    let mut response = fetch_named(gateway, &request.vhost, Kind::Producers, name.as_str()).await?;
    let producer = response.producers.pop().ok_or(OpError::ProducerNotFound(name))?;

    Ok(v1::DescribeProducerResponse { producer: Some(producer) })
}

async fn fetch_named(
    gateway: &Gateway,
    vhost: &str,
    kind: Kind,
    name: &str,
) -> Result<ListResponse, Refusal> {
    let source = Source::find(gateway, vhost).await?;

    source.ask(gateway, query(kind, "", vec![name.to_owned()])).await
}
