//! Queries about topics, queues and producers. Each query is sent to all relevant shards, and their responses
//! are merged. The lists of topics and queues are in [`super::listing`].

use crate::admin::hidden_names::as_seen_by;
use crate::admin::hidden_names::may_inspect_topic;
use crate::admin::stopped_links::mark_queues;
use crate::admin::topology::changes::query_spread;
use crate::admin::topology::convert::{owner_to_proto, producer_to_proto, queue_details, topic_details};
use crate::admin::topology::merge::{self, page};
use crate::admin::{RpcResult, remote_result};
use crate::auth::{AsNode, Caller};
use crate::data::gateway::{Gateway, ShardLocation};
use futures::future::join_all;
use quorate_machine::{Machine, OpError, Shard};
use quorate_types::{Reason, Refusal, TopicName};
use quorate_wire::v1::admin_client::AdminClient;
use quorate_wire::{self as wire, PEER_BYTES_MAX, v1};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

/// The response of a shard, or its refusal.
type ShardResult<R> = Result<(ShardLocation, R), Refusal>;

pub(crate) async fn fetch_topic(
    gateway: &Gateway,
    request: &v1::DescribeTopicRequest,
    caller: Caller,
) -> Result<v1::DescribeTopicResponse, Refusal> {
    let name = wire::topic(&request.topic)?;
    let local = |location: ShardLocation, machine: &Machine| {
        let shard = shard_of(location, machine)?;
        let view = shard.topic(&name).ok_or_else(|| OpError::TopicNotFound(name.to_string()))?;

        let stored = shard.topic_declaration(name.as_str()).cloned().unwrap_or_default();
        let mut details = topic_details(location.group, &view, &stored);

        // Messages that are due count as dead letters until they are routed.
        let holder = quorate_machine::delay_queue(name.as_str()).and_then(|queue| shard.queue(&queue));
        details.delayed_messages =
            holder.map_or(0, |queue| queue.counters.ready + queue.counters.delayed + queue.counters.dead);
        Ok(details)
    };
    let remote = |mut admin: RemoteAdmin, shard| async move {
        admin.describe_topic(v1::DescribeTopicRequest { shard, ..request.clone() }).await
    };
    let shards = shards_of_topic(gateway, &request.vhost, request.shard, &name).await?;
    let responses = query_shards(gateway, shards, request.shard, local, remote).await;
    let shard_responses = skip_not_found(responses, Reason::TopicNotFound)?;
    // The bindings are the same on all shards. Take them from the home shard, which is first.
    let (mut merged, mut parts) = (None, Vec::new());
    let mut unrouted_keys = Vec::new();
    for (location, mut part) in shard_responses {
        parts.push((location, part.topic.take().unwrap_or_default()));
        unrouted_keys.append(&mut part.unrouted_keys);
        merged.get_or_insert(part);
    }

    unrouted_keys.sort_by_key(|key| std::cmp::Reverse(key.at_ms));
    if !may_inspect_topic(&caller, &request.vhost, &request.topic) {
        unrouted_keys.clear();
    }

    let details = v1::DescribeTopicResponse {
        topic: Some(merge::topic(parts)),
        unrouted_keys,
        ..merged.unwrap_or_default()
    };
    as_seen_by(details, &caller, &request.vhost)
}

pub(crate) async fn fetch_queue(
    gateway: &Gateway,
    request: &v1::DescribeQueueRequest,
    caller: Caller,
) -> Result<v1::DescribeQueueResponse, Refusal> {
    let name = wire::queue(&request.queue)?;
    let local = |location: ShardLocation, machine: &Machine| {
        let shard = shard_of(location, machine)?;
        let view = shard.queue(&name).ok_or_else(|| OpError::QueueNotFound(name.clone()))?;
        let owner =
            view.config.lifetime.owner.and_then(|owner| owner_to_proto(owner, &machine.node_sessions()));

        let stored = shard.queue_declaration(name.as_str()).cloned().unwrap_or_default();
        let mut details = queue_details(location, &view, &stored, &shard.consumers_of_queue(&name), owner);
        details.key_window_full = shard.is_key_window_full(name.as_str(), machine.limits());

        Ok(details)
    };
    let remote = |mut admin: RemoteAdmin, shard| async move {
        admin.describe_queue(v1::DescribeQueueRequest { shard, ..request.clone() }).await
    };
    let shards = shards(gateway, &request.vhost, request.shard).await?;
    let responses = query_shards(gateway, shards, request.shard, local, remote).await;
    // After an interrupted change, a queue may exist on only some of the shards.
    let mut details = merge::queue_details(skip_not_found(responses, Reason::QueueNotFound)?);
    mark_queues(gateway, &request.vhost, details.queue.as_mut_slice()).await;

    as_seen_by(details, &caller, &request.vhost)
}

pub(crate) async fn fetch_producers(
    gateway: &Gateway,
    request: &v1::ListProducersRequest,
) -> Result<v1::ListProducersResponse, Refusal> {
    let local = |location, machine: &Machine| {
        let messages =
            machine.producers().map(|producer| producer_to_proto(gateway.cluster(), location, &producer));
        let (producers, has_more) = page(messages, |producer| &producer.name, &request.after, request.limit);
        Ok(v1::ListProducersResponse { producers, has_more })
    };
    let remote = |mut admin: RemoteAdmin, shard| async move {
        admin.list_producers(v1::ListProducersRequest { shard, ..request.clone() }).await
    };
    let shards = shards(gateway, &request.vhost, request.shard).await?;
    let mut pages = Vec::new();
    for response in query_shards(gateway, shards, request.shard, local, remote).await {
        let (_, page) = response?;
        pages.push((page.producers, page.has_more));
    }
    let (by_name, has_more) = merge::pages(pages, |producer| producer.name.clone(), request.limit);
    let producers = by_name.into_iter().flatten().collect();
    Ok(v1::ListProducersResponse { producers, has_more })
}

pub(crate) async fn fetch_producer(
    gateway: &Gateway,
    request: &v1::DescribeProducerRequest,
) -> Result<v1::DescribeProducerResponse, Refusal> {
    let name = wire::producer(&request.producer)?;
    let local = |location, machine: &Machine| {
        let view = machine.producer(&name).ok_or_else(|| OpError::ProducerNotFound(name.clone()))?;
        Ok(v1::DescribeProducerResponse {
            producer: Some(producer_to_proto(gateway.cluster(), location, &view)),
        })
    };
    let remote = |mut admin: RemoteAdmin, shard| async move {
        admin.describe_producer(v1::DescribeProducerRequest { shard, ..request.clone() }).await
    };
    let shards = shards(gateway, &request.vhost, request.shard).await?;
    let responses = query_shards(gateway, shards, request.shard, local, remote).await;
    let shard_responses = skip_not_found(responses, Reason::ProducerNotFound)?;
    if let [(one, _), (other, _), ..] = &shard_responses[..] {
        let (one, other) = (one.place.shard, other.place.shard);
        let text = format!("producer {name} exists on both shard {one} and shard {other}: name a shard");
        return Err(Refusal::new(Reason::WrongShard, text));
    }
    Ok(shard_responses.into_iter().next().map(|(_, response)| response).unwrap_or_default())
}

/// The shard that a request names, or all shards of the virtual host.
pub(super) async fn shards(
    gateway: &Gateway,
    vhost: &str,
    named_shard: Option<u32>,
) -> Result<Vec<ShardLocation>, Refusal> {
    let vhost_shards = gateway.shards(vhost).await?;
    match named_shard {
        Some(shard) => Ok(vec![vhost_shards.by_number(shard)?]),
        None => Ok(vhost_shards.all().collect()),
    }
}

/// The shard that a request names, or all shards that have the topic. The topic's home shard, which is derived from
/// its name, comes first.
async fn shards_of_topic(
    gateway: &Gateway,
    vhost: &str,
    named_shard: Option<u32>,
    topic: &TopicName,
) -> Result<Vec<ShardLocation>, Refusal> {
    let vhost_shards = gateway.shards(vhost).await?;
    if named_shard.is_some() || !vhost_shards.shards().is_sharded() {
        return Ok(vec![vhost_shards.given_or_only(named_shard)?]);
    }
    let mut shards = vhost_shards.home_first(topic);
    if query_spread(gateway, &vhost_shards, topic.as_str()).await? != Some(true) {
        shards.truncate(1);
    }
    Ok(shards)
}

/// Queries the shards concurrently and returns their responses in the order of `shards`. Each response reflects
/// every change that was confirmed before the call.
///
/// `local` reads a replica on this node. `remote` sends the request, with the shard number set, to a node that has
/// a replica. A request that already names a shard (`named_shard`) is not forwarded again: nodes that disagree about
/// the shard's placement would forward it to each other forever.
async fn query_shards<R, F: Future<Output = RpcResult<R>>>(
    gateway: &Gateway,
    shards: Vec<ShardLocation>,
    named_shard: Option<u32>,
    local: impl Fn(ShardLocation, &Machine) -> Result<R, Refusal>,
    remote: impl Fn(RemoteAdmin, Option<u32>) -> F,
) -> Vec<ShardResult<R>> {
    let deadline = gateway.deadline();
    let (local, remote) = (&local, &remote);
    let responses = shards.into_iter().map(|location| async move {
        let node = named_shard.is_none().then(|| gateway.node_with_replicas(&[location.group])).flatten();
        let response = match node {
            None => {
                let replica = gateway.caught_up_replica(location.group, deadline).await?;
                replica.read(|machine| local(location, machine))?
            }
            Some(node) => {
                let admin = AdminClient::with_interceptor(gateway.channel(&node.peer_address)?, AsNode);
                let admin = admin.max_decoding_message_size(PEER_BYTES_MAX);
                remote_result(remote(admin, Some(location.place.shard)).await)?
            }
        };
        Ok((location, response))
    });
    join_all(responses).await
}

/// A client for the admin service of another node.
type RemoteAdmin = AdminClient<InterceptedService<Channel, AsNode>>;

fn shard_of(location: ShardLocation, machine: &Machine) -> Result<&Shard, Refusal> {
    let no_shard = || Refusal::invalid(format!("group {} has no topics", location.group));
    machine.shard().ok_or_else(no_shard)
}

/// Drops the shards that refused with the reason `not_found`.
///
/// # Errors
/// Any other refusal, or `not_found` if every shard refused with it.
fn skip_not_found<R>(
    responses: Vec<ShardResult<R>>,
    not_found: Reason,
) -> Result<Vec<(ShardLocation, R)>, Refusal> {
    let (mut shard_responses, mut missing) = (Vec::new(), None);
    for response in responses {
        match response {
            Err(refusal) if refusal.reason == not_found => missing = Some(refusal),
            response => shard_responses.push(response?),
        }
    }
    match missing {
        Some(refusal) if shard_responses.is_empty() => Err(refusal),
        _ => Ok(shard_responses),
    }
}
