//! Queries about topics, subscriptions and producers. Each query is sent to all relevant shards, and their responses
//! are merged.

use crate::auth::AsNode;
use crate::data::gateway::ShardLocation;
use crate::rpc::admin::AdminService;
use crate::rpc::admin::convert::{
    producer_to_proto, subscription_details, subscription_to_proto, topic_details, topic_to_proto,
};
use crate::rpc::admin::merge::{self, page};
use futures::future::join_all;
use quorate_machine::{Machine, OpError, Shard};
use quorate_types::{GroupId, Reason, Refusal, TopicName};
use quorate_wire::v1::admin_client::AdminClient;
use quorate_wire::{self as wire, PEER_BYTES_MAX, refusal_of, v1};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// The response of a shard, or its refusal.
type ShardResult<R> = Result<(ShardLocation, R), Refusal>;

impl AdminService {
    pub(crate) async fn fetch_topics(
        &self,
        r: &v1::ListTopicsRequest,
    ) -> Result<v1::ListTopicsResponse, Refusal> {
        let local = |at: ShardLocation, machine: &Machine| {
            let topics = shard_of(at, machine)?.topics();
            let messages = topics.iter().map(|topic| topic_to_proto(at.group, topic));
            let (topics, has_more) = page(messages, |topic| &topic.name, &r.after, r.limit);
            Ok(v1::ListTopicsResponse { topics, has_more })
        };
        let remote = |mut admin: RemoteAdmin, shard| async move {
            admin.list_topics(v1::ListTopicsRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards(&r.namespace, r.shard).await?;
        let pages = self.query_shards(shards, r.shard, local, remote).await;
        let (topics, has_more) =
            merge_pages(pages, |p| (p.topics, p.has_more), |topic| &topic.name, r.limit)?;
        Ok(v1::ListTopicsResponse { topics: topics.into_iter().map(merge::topic).collect(), has_more })
    }

    pub(crate) async fn fetch_topic(
        &self,
        r: &v1::DescribeTopicRequest,
    ) -> Result<v1::DescribeTopicResponse, Refusal> {
        let name = wire::topic(&r.topic)?;
        let local = |at: ShardLocation, machine: &Machine| {
            let view = shard_of(at, machine)?
                .topic(&name)
                .ok_or_else(|| OpError::TopicNotFound(name.to_string()))?;
            Ok(topic_details(at.group, &view))
        };
        let remote = |mut admin: RemoteAdmin, shard| async move {
            admin.describe_topic(v1::DescribeTopicRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards_of_topic(&r.namespace, r.shard, &name).await?;
        let found = existing(self.query_shards(shards, r.shard, local, remote).await, Reason::TopicNotFound)?;
        // The bindings are the same on all shards. Take them from the home shard, which is first.
        let (mut merged, mut parts) = (None, Vec::new());
        for (at, mut part) in found {
            parts.push((at, part.topic.take().unwrap_or_default()));
            merged.get_or_insert(part);
        }
        Ok(v1::DescribeTopicResponse { topic: Some(merge::topic(parts)), ..merged.unwrap_or_default() })
    }

    pub(crate) async fn fetch_subscriptions(
        &self,
        r: &v1::ListSubscriptionsRequest,
    ) -> Result<v1::ListSubscriptionsResponse, Refusal> {
        let local = |at: ShardLocation, machine: &Machine| {
            let subscriptions = shard_of(at, machine)?.subscriptions();
            let messages = subscriptions.iter().map(|s| subscription_to_proto(at.group, s));
            let (subscriptions, has_more) = page(messages, |s| &s.name, &r.after, r.limit);
            Ok(v1::ListSubscriptionsResponse { subscriptions, has_more })
        };
        let remote = |mut admin: RemoteAdmin, shard| async move {
            admin.list_subscriptions(v1::ListSubscriptionsRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards(&r.namespace, r.shard).await?;
        let pages = self.query_shards(shards, r.shard, local, remote).await;
        let (parts, has_more) = merge_pages(pages, |p| (p.subscriptions, p.has_more), |s| &s.name, r.limit)?;
        let subscriptions = parts.into_iter().map(merge::subscription).collect();
        Ok(v1::ListSubscriptionsResponse { subscriptions, has_more })
    }

    pub(crate) async fn fetch_subscription(
        &self,
        r: &v1::DescribeSubscriptionRequest,
    ) -> Result<v1::DescribeSubscriptionResponse, Refusal> {
        let name = wire::subscription(&r.subscription)?;
        let local = |at: ShardLocation, machine: &Machine| {
            let shard = shard_of(at, machine)?;
            let view =
                shard.subscription(&name).ok_or_else(|| OpError::SubscriptionNotFound(name.clone()))?;
            Ok(subscription_details(at, &view, &shard.consumers_of_subscription(&name)))
        };
        let remote = |mut admin: RemoteAdmin, shard| async move {
            admin.describe_subscription(v1::DescribeSubscriptionRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards(&r.namespace, r.shard).await?;
        let responses = self.query_shards(shards, r.shard, local, remote).await;
        // After an interrupted change, a subscription may exist on only some of the shards.
        Ok(merge::subscription_details(existing(responses, Reason::SubscriptionNotFound)?))
    }

    pub(crate) async fn fetch_producers(
        &self,
        r: &v1::ListProducersRequest,
    ) -> Result<v1::ListProducersResponse, Refusal> {
        let local = |at, machine: &Machine| {
            let messages = machine.producers().map(|producer| producer_to_proto(at, &producer));
            let (producers, has_more) = page(messages, |producer| &producer.name, &r.after, r.limit);
            Ok(v1::ListProducersResponse { producers, has_more })
        };
        let remote = |mut admin: RemoteAdmin, shard| async move {
            admin.list_producers(v1::ListProducersRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards(&r.namespace, r.shard).await?;
        let pages = self.query_shards(shards, r.shard, local, remote).await;
        let (parts, has_more) = merge_pages(pages, |p| (p.producers, p.has_more), |p| &p.name, r.limit)?;
        let producers = parts.into_iter().flatten().map(|(_, producer)| producer).collect();
        Ok(v1::ListProducersResponse { producers, has_more })
    }

    pub(crate) async fn fetch_producer(
        &self,
        r: &v1::DescribeProducerRequest,
    ) -> Result<v1::DescribeProducerResponse, Refusal> {
        let name = wire::producer(&r.producer)?;
        let local = |at, machine: &Machine| {
            let view = machine.producer(&name).ok_or_else(|| OpError::ProducerNotFound(name.clone()))?;
            Ok(v1::DescribeProducerResponse { producer: Some(producer_to_proto(at, &view)) })
        };
        let remote = |mut admin: RemoteAdmin, shard| async move {
            admin.describe_producer(v1::DescribeProducerRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards(&r.namespace, r.shard).await?;
        let found =
            existing(self.query_shards(shards, r.shard, local, remote).await, Reason::ProducerNotFound)?;
        if let [(one, _), (other, _), ..] = &found[..] {
            let (one, other) = (one.place.shard, other.place.shard);
            let text = format!("producer {name} exists on both shard {one} and shard {other}: name a shard");
            return Err(Refusal::new(Reason::WrongShard, text));
        }
        Ok(found.into_iter().next().map(|(_, response)| response).unwrap_or_default())
    }

    /// The shard that a request names, or all shards of the namespace.
    async fn shards(&self, namespace: &str, named: Option<u32>) -> Result<Vec<ShardLocation>, Refusal> {
        let all = self.gateway.shards(namespace).await?;
        match named {
            Some(shard) => Ok(vec![all.by_number(shard)?]),
            None => Ok(all.all().collect()),
        }
    }

    /// The shard that a request names, or all shards that have the topic, its home shard first.
    async fn shards_of_topic(
        &self,
        namespace: &str,
        named: Option<u32>,
        topic: &TopicName,
    ) -> Result<Vec<ShardLocation>, Refusal> {
        let all = self.gateway.shards(namespace).await?;
        if named.is_some() || !all.shards().is_sharded() {
            return Ok(vec![all.given_or_only(named)?]);
        }
        let mut shards = all.home_first(topic);
        if self.is_spread(&all, topic.as_str()).await? != Some(true) {
            shards.truncate(1);
        }
        Ok(shards)
    }

    /// Queries the shards concurrently and returns their responses in the order of `shards`. Each response reflects
    /// every change that was confirmed before the call.
    ///
    /// `local` reads a replica on this node. `remote` sends the request, with the shard number set, to a node that has
    /// a replica. A request that already names a shard (`named`) is never forwarded: nodes that disagree about the
    /// shard's placement would forward it to each other forever.
    async fn query_shards<R, F>(
        &self,
        shards: Vec<ShardLocation>,
        named: Option<u32>,
        local: impl Fn(ShardLocation, &Machine) -> Result<R, Refusal>,
        remote: impl Fn(RemoteAdmin, Option<u32>) -> F,
    ) -> Vec<ShardResult<R>>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let deadline = self.gateway.deadline();
        let (local, remote) = (&local, &remote);
        let responses = shards.into_iter().map(|at| async move {
            let node = if named.is_none() { self.remote_client_for(at.group)? } else { None };
            let response = match node {
                None => self
                    .gateway
                    .current_replica(at.group, deadline)
                    .await?
                    .read(|machine| local(at, machine))?,
                Some(node) => {
                    let response = remote(node, Some(at.place.shard)).await;
                    response.map_err(|status| refusal_of(&status))?.into_inner()
                }
            };
            Ok((at, response))
        });
        join_all(responses).await
    }

    /// A client for a node that has a replica of the group. `None` if this node has one.
    fn remote_client_for(&self, group: GroupId) -> Result<Option<RemoteAdmin>, Refusal> {
        let Some(node) = self.gateway.node_with_replicas(&[group]) else { return Ok(None) };
        let channel = self.gateway.channel(&node.peer_address)?;
        Ok(Some(AdminClient::with_interceptor(channel, AsNode).max_decoding_message_size(PEER_BYTES_MAX)))
    }
}

/// A client for the admin service of another node.
type RemoteAdmin = AdminClient<InterceptedService<Channel, AsNode>>;

fn shard_of(at: ShardLocation, machine: &Machine) -> Result<&Shard, Refusal> {
    let no_shard = || Refusal::invalid(format!("group {} has no topics", at.group));
    machine.shard().ok_or_else(no_shard)
}

/// The items that have one name, each with its shard.
type ItemsOfName<T> = Vec<(ShardLocation, T)>;

/// Merges the shards' pages of a listing with [`merge::pages`]. `split` returns the items of a response and whether
/// more follow.
fn merge_pages<R, T>(
    responses: Vec<ShardResult<R>>,
    split: impl Fn(R) -> (Vec<T>, bool),
    name: impl Fn(&T) -> &str,
    limit: u32,
) -> Result<(Vec<ItemsOfName<T>>, bool), Refusal> {
    let mut pages = Vec::new();
    for response in responses {
        let (at, response) = response?;
        let (items, has_more) = split(response);
        pages.push((items.into_iter().map(|item| (at, item)).collect(), has_more));
    }
    Ok(merge::pages(pages, |(_, item): &(ShardLocation, T)| name(item).to_owned(), limit))
}

/// Drops the shards that refused with the reason `not_found`.
///
/// # Errors
/// Any other refusal, or `not_found` if every shard refused with it.
fn existing<R>(
    responses: Vec<ShardResult<R>>,
    not_found: Reason,
) -> Result<Vec<(ShardLocation, R)>, Refusal> {
    let (mut found, mut missing) = (Vec::new(), None);
    for response in responses {
        match response {
            Err(refusal) if refusal.reason == not_found => missing = Some(refusal),
            response => found.push(response?),
        }
    }
    match missing {
        Some(refusal) if found.is_empty() => Err(refusal),
        _ => Ok(found),
    }
}
