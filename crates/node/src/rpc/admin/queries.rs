//! Queries about topics, subscriptions and producers: every shard is asked, and their responses are merged.

use crate::auth::AsNode;
use crate::data::gateway::ShardAt;
use crate::rpc::admin::AdminService;
use crate::rpc::admin::merge;
use crate::rpc::admin::view::{
    page, producer_message, subscription_details, subscription_message, topic_details, topic_message,
};
use futures::future::join_all;
use quorate_machine::{Machine, Shard};
use quorate_types::{GroupId, Reason, Refusal, TopicName};
use quorate_wire::v1::admin_client::AdminClient;
use quorate_wire::{self as wire, PEER_BYTES_MAX, refusal_of, v1};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// The response of a shard, or its refusal.
type ShardResult<R> = Result<(ShardAt, R), Refusal>;

impl AdminService {
    pub(crate) async fn fetch_topics(
        &self,
        r: &v1::ListTopicsRequest,
    ) -> Result<v1::ListTopicsResponse, Refusal> {
        let here = |at: ShardAt, machine: &Machine| {
            let topics = shard_of(at, machine)?.topics();
            let messages = topics.iter().map(|topic| topic_message(at.group, topic));
            let (topics, more) = page(messages, |topic| &topic.name, &r.after, r.limit);
            Ok(v1::ListTopicsResponse { topics, more })
        };
        let elsewhere = |mut admin: NodeAdmin, shard| async move {
            admin.list_topics(v1::ListTopicsRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards(&r.namespace, r.shard).await?;
        let pages = self.ask(shards, r.shard, here, elsewhere).await.into_iter().map(|page| {
            page.map(|(at, page)| (page.topics.into_iter().map(|topic| (at, topic)).collect(), page.more))
        });
        let pages = pages.collect::<Result<_, _>>()?;
        let (topics, more) = merge::pages(pages, |(_, topic): &(_, v1::Topic)| topic.name.clone(), r.limit);
        Ok(v1::ListTopicsResponse { topics: topics.into_iter().map(merge::topic).collect(), more })
    }

    pub(crate) async fn fetch_topic(
        &self,
        r: &v1::DescribeTopicRequest,
    ) -> Result<v1::DescribeTopicResponse, Refusal> {
        let name = wire::topic(&r.topic)?;
        let here = |at: ShardAt, machine: &Machine| {
            let view = shard_of(at, machine)?.topic(&name).ok_or_else(|| {
                Refusal::new(Reason::TopicNotFound, format!("there is no topic {name}: create it first"))
            })?;
            Ok(topic_details(at.group, &view))
        };
        let elsewhere = |mut admin: NodeAdmin, shard| async move {
            admin.describe_topic(v1::DescribeTopicRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards_of_topic(&r.namespace, r.shard, &name).await?;
        let found = existing(self.ask(shards, r.shard, here, elsewhere).await, Reason::TopicNotFound)?;
        // The bindings are the same on all shards. They are taken from the home shard, which comes first.
        let (mut whole, mut parts) = (None, Vec::new());
        for (at, mut part) in found {
            parts.push((at, part.topic.take().unwrap_or_default()));
            whole.get_or_insert(part);
        }
        Ok(v1::DescribeTopicResponse { topic: Some(merge::topic(parts)), ..whole.unwrap_or_default() })
    }

    pub(crate) async fn fetch_subscriptions(
        &self,
        r: &v1::ListSubscriptionsRequest,
    ) -> Result<v1::ListSubscriptionsResponse, Refusal> {
        let here = |at: ShardAt, machine: &Machine| {
            let subscriptions = shard_of(at, machine)?.subscriptions();
            let messages = subscriptions.iter().map(|s| subscription_message(at.group, s));
            let (subscriptions, more) = page(messages, |s| &s.name, &r.after, r.limit);
            Ok(v1::ListSubscriptionsResponse { subscriptions, more })
        };
        let elsewhere = |mut admin: NodeAdmin, shard| async move {
            admin.list_subscriptions(v1::ListSubscriptionsRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards(&r.namespace, r.shard).await?;
        let pages = self.ask(shards, r.shard, here, elsewhere).await.into_iter().map(|page| {
            page.map(|(at, page)| (page.subscriptions.into_iter().map(|s| (at, s)).collect(), page.more))
        });
        let pages = pages.collect::<Result<_, _>>()?;
        let (parts, more) = merge::pages(pages, |(_, s): &(_, v1::Subscription)| s.name.clone(), r.limit);
        let subscriptions = parts.into_iter().map(merge::subscription).collect();
        Ok(v1::ListSubscriptionsResponse { subscriptions, more })
    }

    pub(crate) async fn fetch_subscription(
        &self,
        r: &v1::DescribeSubscriptionRequest,
    ) -> Result<v1::DescribeSubscriptionResponse, Refusal> {
        let name = wire::subscription(&r.subscription)?;
        let here = |at: ShardAt, machine: &Machine| {
            let shard = shard_of(at, machine)?;
            let view = shard.subscription(&name).ok_or_else(|| {
                let text = format!("there is no subscription {name}: create it first");
                Refusal::new(Reason::SubscriptionNotFound, text)
            })?;
            Ok(subscription_details(at, &view, &shard.consumers_at(&name)))
        };
        let elsewhere = |mut admin: NodeAdmin, shard| async move {
            admin.describe_subscription(v1::DescribeSubscriptionRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards(&r.namespace, r.shard).await?;
        let responses = self.ask(shards, r.shard, here, elsewhere).await;
        // A change that stopped halfway leaves a subscription on some of the shards.
        Ok(merge::subscription_details(existing(responses, Reason::SubscriptionNotFound)?))
    }

    pub(crate) async fn fetch_producers(
        &self,
        r: &v1::ListProducersRequest,
    ) -> Result<v1::ListProducersResponse, Refusal> {
        let here = |at, machine: &Machine| {
            let messages = machine.producers().map(|producer| producer_message(at, &producer));
            let (producers, more) = page(messages, |producer| &producer.name, &r.after, r.limit);
            Ok(v1::ListProducersResponse { producers, more })
        };
        let elsewhere = |mut admin: NodeAdmin, shard| async move {
            admin.list_producers(v1::ListProducersRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards(&r.namespace, r.shard).await?;
        let pages = self.ask(shards, r.shard, here, elsewhere).await.into_iter();
        let pages = pages.map(|page| page.map(|(_, page)| (page.producers, page.more)));
        let pages = pages.collect::<Result<_, _>>()?;
        let (producers, more) = merge::pages(pages, |p: &v1::Producer| p.name.clone(), r.limit);
        Ok(v1::ListProducersResponse { producers: producers.into_iter().flatten().collect(), more })
    }

    pub(crate) async fn fetch_producer(
        &self,
        r: &v1::DescribeProducerRequest,
    ) -> Result<v1::DescribeProducerResponse, Refusal> {
        let name = wire::producer(&r.producer)?;
        let here = |at, machine: &Machine| {
            let view = machine.producer(&name).ok_or_else(|| {
                let text =
                    format!("there is no producer {name}: it was never opened, expired or was deleted");
                Refusal::new(Reason::ProducerNotFound, text)
            })?;
            Ok(v1::DescribeProducerResponse { producer: Some(producer_message(at, &view)) })
        };
        let elsewhere = |mut admin: NodeAdmin, shard| async move {
            admin.describe_producer(v1::DescribeProducerRequest { shard, ..r.clone() }).await
        };
        let shards = self.shards(&r.namespace, r.shard).await?;
        let found = existing(self.ask(shards, r.shard, here, elsewhere).await, Reason::ProducerNotFound)?;
        if let [(one, _), (other, _), ..] = &found[..] {
            let (one, other) = (one.place.shard, other.place.shard);
            let text =
                format!("there is a producer {name} on shard {one}, and one on shard {other}: name one");
            return Err(Refusal::new(Reason::WrongShard, text));
        }
        Ok(found.into_iter().next().map(|(_, response)| response).unwrap_or_default())
    }

    /// The shard that a request names, or all shards of the namespace.
    async fn shards(&self, namespace: &str, named: Option<u32>) -> Result<Vec<ShardAt>, Refusal> {
        let all = self.gateway.shards(namespace).await?;
        match named {
            Some(shard) => Ok(vec![all.at(shard)?]),
            None => Ok(all.all().collect()),
        }
    }

    /// The shard that a request names, or all shards that have the topic, its home shard first.
    async fn shards_of_topic(
        &self,
        namespace: &str,
        named: Option<u32>,
        topic: &TopicName,
    ) -> Result<Vec<ShardAt>, Refusal> {
        let all = self.gateway.shards(namespace).await?;
        if named.is_some() || !all.shards().are_several() {
            return Ok(vec![all.one(named)?]);
        }
        let mut shards = all.home_first(topic);
        if self.is_spread(&all, topic.as_str()).await? != Some(true) {
            shards.truncate(1);
        }
        Ok(shards)
    }

    /// Asks shards at the same time and returns their responses in the order of `shards`. Each response includes every change that
    /// was confirmed before the call.
    ///
    /// `here` reads a replica on this node. `elsewhere` sends the request to a node that has the shard, which the request then has to
    /// name. A request that names a shard already (`named`) is never sent on: nodes that disagree about where the shard is would send
    /// it to each other without end.
    async fn ask<R, F>(
        &self,
        shards: Vec<ShardAt>,
        named: Option<u32>,
        here: impl Fn(ShardAt, &Machine) -> Result<R, Refusal>,
        elsewhere: impl Fn(NodeAdmin, Option<u32>) -> F,
    ) -> Vec<ShardResult<R>>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let deadline = self.deadline();
        let (here, elsewhere) = (&here, &elsewhere);
        let responses = shards.into_iter().map(|at| async move {
            let node = if named.is_none() { self.node_with(at.group)? } else { None };
            let response = match node {
                None => self.gateway.current(at.group, deadline).await?.read(|machine| here(at, machine))?,
                Some(node) => {
                    let response = elsewhere(node, Some(at.place.shard)).await;
                    response.map_err(|status| refusal_of(&status))?.into_inner()
                }
            };
            Ok((at, response))
        });
        join_all(responses).await
    }

    /// A client of a node that has a replica of the group; `None` if this node has one.
    fn node_with(&self, group: GroupId) -> Result<Option<NodeAdmin>, Refusal> {
        let Some(node) = self.gateway.nearest(&[group]) else { return Ok(None) };
        let channel = self.gateway.channel(&node.peer_address)?;
        Ok(Some(AdminClient::with_interceptor(channel, AsNode).max_decoding_message_size(PEER_BYTES_MAX)))
    }
}

/// The admin service of another node.
type NodeAdmin = AdminClient<InterceptedService<Channel, AsNode>>;

fn shard_of(at: ShardAt, machine: &Machine) -> Result<&Shard, Refusal> {
    let no_shard = || Refusal::new(Reason::InvalidArgument, format!("group {} has no topics", at.group));
    machine.shard().ok_or_else(no_shard)
}

/// Leaves out shards that refused for the reason `not_found`.
///
/// # Errors
/// Any other refusal; and `not_found` if all shards refused for it.
fn existing<R>(responses: Vec<ShardResult<R>>, not_found: Reason) -> Result<Vec<(ShardAt, R)>, Refusal> {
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
