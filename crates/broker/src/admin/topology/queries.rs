//! Queries about topics, queues and producers. Each response reflects every change that was confirmed before the call. The
//! lists of topics and queues are in [`super::listing`].

use super::convert::{owner_to_proto, producer_to_proto, queue_details, topic_details};
use super::listing::catalog::delayed_messages;
use super::paging::page;
use crate::admin::hidden_keys::may_read_address;
use crate::admin::hidden_names::as_seen_by;
use crate::admin::link_admin::LinkAdmin;
use crate::admin::stopped_links::mark_queues;
use crate::data::gateway::Gateway;
use quorate_auth::Caller;
use quorate_consensus::run_blocking;
use quorate_machine::{Machine, OpError};
use quorate_types::{QueueName, Refusal, TopicName};
use quorate_wire::{self as wire, v1};
use std::cmp::Reverse;

pub(crate) async fn fetch_topic(
    gateway: &Gateway,
    request: &v1::DescribeTopicRequest,
    caller: Caller,
) -> Result<v1::DescribeTopicResponse, Refusal> {
    let name = wire::topic(&request.topic)?;
    let replica = gateway.replica_of(&request.vhost).await?;

    // One topic can have many megabytes of bindings.
    let details = run_blocking(|| replica.read(|machine| describe_topic(machine, &name)));
    let mut details = details.ok_or_else(|| OpError::TopicNotFound(name.to_string()))?;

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
    links: &LinkAdmin,
    request: &v1::DescribeQueueRequest,
    caller: Caller,
) -> Result<v1::Queue, Refusal> {
    let name = wire::queue(&request.queue)?;
    let replica = gateway.replica_of(&request.vhost).await?;
    let mut queue =
        replica.read(|machine| describe_queue(machine, &name)).ok_or(OpError::QueueNotFound(name))?;

    mark_queues(links, &request.vhost, std::slice::from_mut(&mut queue)).await;

    as_seen_by(queue, &caller, &request.vhost)
}

pub(crate) async fn fetch_producers(
    gateway: &Gateway,
    request: &v1::ListProducersRequest,
) -> Result<v1::ListProducersResponse, Refusal> {
    let replica = gateway.replica_of(&request.vhost).await?;
    let (producers, has_more) = replica.read(|machine| {
        let all = machine.producers().map(|view| producer_to_proto(gateway.cluster(), replica.id(), &view));
        page(all, |producer| &producer.name, &request.after, request.limit)
    });

    Ok(v1::ListProducersResponse { producers, has_more })
}

pub(crate) async fn fetch_producer(
    gateway: &Gateway,
    request: &v1::DescribeProducerRequest,
) -> Result<v1::DescribeProducerResponse, Refusal> {
    let name = wire::producer(&request.producer)?;
    let replica = gateway.replica_of(&request.vhost).await?;
    let view = replica.read(|machine| machine.producer(&name)).ok_or(OpError::ProducerNotFound(name))?;

    Ok(v1::DescribeProducerResponse {
        producer: Some(producer_to_proto(gateway.cluster(), replica.id(), &view)),
    })
}

fn describe_topic(machine: &Machine, name: &TopicName) -> Option<v1::DescribeTopicResponse> {
    let state = machine.vhost()?;
    let details =
        topic_details(machine.group(), &state.topic(name)?, state.topic_declaration(name.as_str())?);

    Some(v1::DescribeTopicResponse { delayed_messages: delayed_messages(state, name.as_str()), ..details })
}

fn describe_queue(machine: &Machine, name: &QueueName) -> Option<v1::Queue> {
    let state = machine.vhost()?;
    let view = state.queue(name)?;
    let owner = view.config.lifetime.owner.and_then(|owner| owner_to_proto(owner, &machine.node_sessions()));

    let mut details = queue_details(machine.group(), &view, &state.consumers_of_queue(name), owner);
    details.key_window_full = state.is_key_window_full(name.as_str(), machine.limits());
    Some(details)
}
