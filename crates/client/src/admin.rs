//! [`Client`] methods that manage namespaces, topics, subscriptions, bindings and producers.

use crate::channel::Channel;
use crate::client::{CallOutcome, Client};
use crate::error::CallError;
use crate::layout::is_wrong_shard;
use crate::options::{SeekTo, Start};
use quorate_types::Reason;
use quorate_wire::v1::admin_client::AdminClient;
use quorate_wire::{CLIENT_BYTES_MAX, v1};
use std::future::Future;
use tonic::{Response, Status};

/// Page size of list calls: the maximum that nodes allow.
const PAGE_SIZE: u32 = 1_000;

impl Client {
    /// Calls the admin service with retries. `attempt` sends the request to one node.
    pub(crate) async fn admin<Q, T, F, A>(&self, request: Q, attempt: F) -> CallOutcome<T>
    where
        Q: Clone + prost::Message,
        F: Fn(AdminClient<Channel>, Q) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let client = |channel| AdminClient::new(channel).max_decoding_message_size(CLIENT_BYTES_MAX);
        self.call(request, |channel, request| attempt(client(channel), request)).await
    }

    /// Creates a namespace. The number of shards cannot be changed later. Succeeds if the namespace already exists with
    /// the same number of shards.
    ///
    /// # Errors
    /// [`CallError`]: `NAMESPACE_EXISTS`, `INVALID_ARGUMENT`, or no answer.
    pub async fn create_namespace(&self, namespace: &str, shards: u32) -> Result<v1::Namespace, CallError> {
        let request = v1::CreateNamespaceRequest { namespace: namespace.to_owned(), shards };
        let call = self.admin(request, async |mut admin, r| admin.create_namespace(r).await);
        call.await.result.map(|response| response.namespace.unwrap_or_default())
    }

    /// Deletes an empty namespace. After a timeout, the deletion may be incomplete. The namespace then refuses new
    /// topics and subscriptions until it is deleted or created again.
    ///
    /// # Errors
    /// [`CallError`]: `NAMESPACE_NOT_FOUND`, `NAMESPACE_NOT_EMPTY`, or no answer.
    pub async fn delete_namespace(&self, namespace: &str) -> Result<(), CallError> {
        let request = v1::DeleteNamespaceRequest { namespace: namespace.to_owned() };
        let response = self.admin(request, async |mut admin, r| admin.delete_namespace(r).await);
        ignore_not_found_on_retry(response.await, Reason::NamespaceNotFound)
    }

    /// Lists all namespaces, sorted by name.
    ///
    /// # Errors
    /// [`CallError`] when no node answers.
    pub async fn namespaces(&self) -> Result<Vec<v1::Namespace>, CallError> {
        let page = |after| async move {
            let request = v1::ListNamespacesRequest { after, limit: PAGE_SIZE };
            let response = self.admin(request, async |mut admin, r| admin.list_namespaces(r).await);
            response.await.result.map(|page| (page.namespaces, page.has_more))
        };
        all_pages(|item: &v1::Namespace| &item.name, page).await
    }

    /// Creates a topic. Succeeds if it already exists with the same settings.
    ///
    /// # Errors
    /// [`CallError`]: `TOPIC_EXISTS`, `LIMIT_REACHED`, `NAMESPACE_NOT_FOUND`, `INVALID_ARGUMENT`, or no answer.
    pub async fn create_topic(&self, topic: &str, config: v1::TopicConfig) -> Result<(), CallError> {
        let request = v1::CreateTopicRequest {
            namespace: self.namespace_name(),
            topic: topic.to_owned(),
            config: Some(config),
            ..Default::default()
        };
        self.change(request, async |mut admin, r| admin.create_topic(r).await).await.map(drop)
    }

    /// Deletes a topic and its bindings. Subscriptions count its unsettled messages as purged.
    ///
    /// # Errors
    /// [`CallError`]: `TOPIC_NOT_FOUND`, `TOPIC_IN_USE`, or no answer.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), CallError> {
        let request = v1::DeleteTopicRequest {
            namespace: self.namespace_name(),
            topic: topic.to_owned(),
            ..Default::default()
        };
        self.change(request, async |mut admin, r| admin.delete_topic(r).await).await.map(drop)
    }

    /// Returns a topic with its bindings.
    ///
    /// # Errors
    /// [`CallError`]: `TOPIC_NOT_FOUND`, or no answer.
    pub async fn describe_topic(&self, topic: &str) -> Result<v1::DescribeTopicResponse, CallError> {
        let request = v1::DescribeTopicRequest {
            namespace: self.namespace_name(),
            topic: topic.to_owned(),
            shard: self.shard,
        };
        self.admin(request, async |mut admin, r| admin.describe_topic(r).await).await.result
    }

    /// Lists all topics, sorted by name.
    ///
    /// # Errors
    /// [`CallError`]: `NAMESPACE_NOT_FOUND`, or no answer.
    pub async fn topics(&self) -> Result<Vec<v1::Topic>, CallError> {
        let page = |after| async move {
            let request = v1::ListTopicsRequest {
                namespace: self.namespace_name(),
                after,
                limit: PAGE_SIZE,
                shard: self.shard,
            };
            let response = self.admin(request, async |mut admin, r| admin.list_topics(r).await);
            response.await.result.map(|page| (page.topics, page.has_more))
        };
        all_pages(|item: &v1::Topic| &item.name, page).await
    }

    /// Creates a subscription with initial bindings, given as (topic, filter). If the subscription already exists with
    /// the same settings, the bindings are added to it.
    ///
    /// # Errors
    /// [`CallError`]: `SUBSCRIPTION_EXISTS`, `TOPIC_NOT_FOUND`, `LIMIT_REACHED`, `INVALID_ARGUMENT`, or no answer.
    pub async fn create_subscription(
        &self,
        subscription: &str,
        config: v1::SubscriptionConfig,
        bindings: &[(&str, &str)],
    ) -> Result<(), CallError> {
        self.create_subscription_from(subscription, config, bindings, Start::Latest).await
    }

    /// Like [`Client::create_subscription`], but all bindings start at `start`.
    ///
    /// # Errors
    /// [`CallError`]: as `create_subscription`, `BINDING_EXISTS`, or `OFFSET_OUT_OF_RANGE`.
    pub async fn create_subscription_from(
        &self,
        subscription: &str,
        config: v1::SubscriptionConfig,
        bindings: &[(&str, &str)],
        start: Start,
    ) -> Result<(), CallError> {
        let request = v1::CreateSubscriptionRequest {
            namespace: self.namespace_name(),
            subscription: subscription.to_owned(),
            config: Some(config),
            bindings: bindings.iter().map(|&(topic, filter)| binding(topic, subscription, filter)).collect(),
            start: start.to_proto(),
            ..Default::default()
        };
        self.change(request, async |mut admin, r| admin.create_subscription(r).await).await.map(drop)
    }

    /// Deletes a subscription and disconnects its consumers.
    ///
    /// # Errors
    /// [`CallError`]: `SUBSCRIPTION_NOT_FOUND`, or no answer.
    pub async fn delete_subscription(&self, subscription: &str) -> Result<(), CallError> {
        let request = v1::DeleteSubscriptionRequest {
            namespace: self.namespace_name(),
            subscription: subscription.to_owned(),
            ..Default::default()
        };
        self.change(request, async |mut admin, r| admin.delete_subscription(r).await).await.map(drop)
    }

    /// Returns a subscription with its bindings and counters.
    ///
    /// # Errors
    /// [`CallError`]: `SUBSCRIPTION_NOT_FOUND`, or no answer.
    pub async fn describe_subscription(
        &self,
        subscription: &str,
    ) -> Result<v1::DescribeSubscriptionResponse, CallError> {
        let request = v1::DescribeSubscriptionRequest {
            namespace: self.namespace_name(),
            subscription: subscription.to_owned(),
            shard: self.shard,
        };
        self.admin(request, async |mut admin, r| admin.describe_subscription(r).await).await.result
    }

    /// Lists all subscriptions, sorted by name.
    ///
    /// # Errors
    /// [`CallError`]: `NAMESPACE_NOT_FOUND`, or no answer.
    pub async fn subscriptions(&self) -> Result<Vec<v1::Subscription>, CallError> {
        let page = |after| async move {
            let request = v1::ListSubscriptionsRequest {
                namespace: self.namespace_name(),
                after,
                limit: PAGE_SIZE,
                shard: self.shard,
            };
            let response = self.admin(request, async |mut admin, r| admin.list_subscriptions(r).await);
            response.await.result.map(|page| (page.subscriptions, page.has_more))
        };
        all_pages(|item: &v1::Subscription| &item.name, page).await
    }

    /// Returns the state of a producer.
    ///
    /// # Errors
    /// [`CallError`]: `PRODUCER_NOT_FOUND`, or no answer.
    pub async fn describe_producer(&self, producer: &str) -> Result<v1::Producer, CallError> {
        let request = v1::DescribeProducerRequest {
            namespace: self.namespace_name(),
            producer: producer.to_owned(),
            shard: self.shard,
        };
        let call = self.admin(request, async |mut admin, r| admin.describe_producer(r).await);
        call.await.result.map(|response| response.producer.unwrap_or_default())
    }

    /// Lists all producers, sorted by name.
    ///
    /// # Errors
    /// [`CallError`]: `NAMESPACE_NOT_FOUND`, or no answer.
    pub async fn producers(&self) -> Result<Vec<v1::Producer>, CallError> {
        let page = |after| async move {
            let request = v1::ListProducersRequest {
                namespace: self.namespace_name(),
                after,
                limit: PAGE_SIZE,
                shard: self.shard,
            };
            let response = self.admin(request, async |mut admin, r| admin.list_producers(r).await);
            response.await.result.map(|page| (page.producers, page.has_more))
        };
        all_pages(|item: &v1::Producer| &item.name, page).await
    }

    /// Deletes a producer, including its record of used sequence numbers. A client that has it open gets
    /// `PRODUCER_EXPIRED`.
    ///
    /// # Errors
    /// [`CallError`]: `PRODUCER_NOT_FOUND`, or no answer.
    pub async fn delete_producer(&self, producer: &str) -> Result<(), CallError> {
        let request = v1::DeleteProducerRequest {
            namespace: self.namespace_name(),
            producer: producer.to_owned(),
            ..Default::default()
        };
        let delete =
            |mut admin: AdminClient<Channel>, request| async move { admin.delete_producer(request).await };
        let deleted = self.change(request.clone(), delete).await;
        if self.shard.is_some() || !is_wrong_shard(&deleted) {
            return deleted.map(drop);
        }
        let shard = self.describe_producer(producer).await?.shard;
        self.shard_client(shard).change(request, delete).await.map(drop)
    }

    /// Removes the ready and delayed messages of a subscription, and returns their number. If there are more than
    /// 10,000, the rest is removed shortly after the call.
    ///
    /// # Errors
    /// [`CallError`]: `SUBSCRIPTION_NOT_FOUND`, or no answer.
    pub async fn purge_subscription(&self, subscription: &str) -> Result<u64, CallError> {
        let request = v1::PurgeSubscriptionRequest {
            namespace: self.namespace_name(),
            subscription: subscription.to_owned(),
            ..Default::default()
        };
        let change = self.change(request, async |mut admin, r| admin.purge_subscription(r).await);
        change.await.map(|response| response.messages)
    }

    /// Cancels the scheduled message at `offset` of a topic. Returns the number of subscriptions in which it was
    /// cancelled.
    ///
    /// # Errors
    /// [`CallError`]: `NOT_SCHEDULED` if no subscription has the message scheduled, `TOPIC_NOT_FOUND`, or no answer.
    /// The call also times out if a subscription does not reach the message in time.
    pub async fn cancel_scheduled(&self, topic: &str, offset: u64) -> Result<u32, CallError> {
        let (namespace, topic) = (self.namespace_name(), topic.to_owned());
        let request = v1::CancelScheduledRequest { namespace, topic, offset, request_id: None, shard: None };
        let change = self.change(request, async |mut admin, r| admin.cancel_scheduled(r).await);
        change.await.map(|response| response.subscriptions)
    }

    /// Moves a subscription to an offset, a time or a mark. All unsettled messages are removed, including leased ones.
    /// The subscription then receives the retained messages from the new start, in order, even if it had acked them.
    /// Returns the number of messages removed.
    ///
    /// # Errors
    /// [`CallError`]: `SUBSCRIPTION_NOT_FOUND`, `MARK_NOT_FOUND`, `OFFSET_OUT_OF_RANGE`, `INVALID_ARGUMENT`, or no answer.
    pub async fn seek_subscription(&self, subscription: &str, to: SeekTo) -> Result<u64, CallError> {
        let request = v1::SeekSubscriptionRequest {
            namespace: self.namespace_name(),
            subscription: subscription.to_owned(),
            to: to.into_proto(),
            ..Default::default()
        };
        let change = self.change(request, async |mut admin, r| admin.seek_subscription(r).await);
        change.await.map(|response| response.messages)
    }

    /// Saves a subscription's progress for [`SeekTo::Mark`], replacing a mark with the same name. A mark does not
    /// retain messages.
    ///
    /// # Errors
    /// [`CallError`]: `SUBSCRIPTION_NOT_FOUND`, `LIMIT_REACHED`, `INVALID_ARGUMENT`, or no answer.
    pub async fn mark_subscription(&self, subscription: &str, mark: &str) -> Result<(), CallError> {
        let request = v1::MarkSubscriptionRequest {
            namespace: self.namespace_name(),
            subscription: subscription.to_owned(),
            mark: mark.to_owned(),
            ..Default::default()
        };
        self.change(request, async |mut admin, r| admin.mark_subscription(r).await).await.map(drop)
    }

    /// Deletes a mark.
    ///
    /// # Errors
    /// [`CallError`]: `SUBSCRIPTION_NOT_FOUND`, `MARK_NOT_FOUND`, or no answer.
    pub async fn delete_mark(&self, subscription: &str, mark: &str) -> Result<(), CallError> {
        let request = v1::DeleteMarkRequest {
            namespace: self.namespace_name(),
            subscription: subscription.to_owned(),
            mark: mark.to_owned(),
            ..Default::default()
        };
        self.change(request, async |mut admin, r| admin.delete_mark(r).await).await.map(drop)
    }

    /// Binds a subscription to the matching messages that are published from now on. Succeeds if the binding already
    /// exists.
    ///
    /// # Errors
    /// [`CallError`]: `TOPIC_NOT_FOUND`, `SUBSCRIPTION_NOT_FOUND`, `LIMIT_REACHED`, `INVALID_ARGUMENT`, or no answer.
    pub async fn bind(&self, topic: &str, subscription: &str, filter: &str) -> Result<(), CallError> {
        self.bind_from(topic, subscription, filter, Start::Latest).await
    }

    /// Like [`Client::bind`], but starts at `start`. If the binding already exists, no messages are routed again.
    ///
    /// # Errors
    /// [`CallError`]: as `bind`, `BINDING_EXISTS`, or `OFFSET_OUT_OF_RANGE`.
    pub async fn bind_from(
        &self,
        topic: &str,
        subscription: &str,
        filter: &str,
        start: Start,
    ) -> Result<(), CallError> {
        self.add_binding(binding(topic, subscription, filter), start).await
    }

    pub(crate) async fn add_binding(&self, binding: v1::Binding, start: Start) -> Result<(), CallError> {
        let (namespace, binding) = (self.namespace_name(), Some(binding));
        let request =
            v1::BindRequest { namespace, binding, start: start.to_proto(), request_id: None, shard: None };
        self.change(request, async |mut admin, r| admin.bind(r).await).await.map(drop)
    }

    /// Removes a binding. Messages that were already routed stay in the subscription.
    ///
    /// # Errors
    /// [`CallError`]: `BINDING_NOT_FOUND`, `TOPIC_NOT_FOUND`, `SUBSCRIPTION_NOT_FOUND`, or no answer.
    pub async fn unbind(&self, topic: &str, subscription: &str, filter: &str) -> Result<(), CallError> {
        self.remove_binding(binding(topic, subscription, filter)).await
    }

    pub(crate) async fn remove_binding(&self, binding: v1::Binding) -> Result<(), CallError> {
        let request = v1::UnbindRequest {
            namespace: self.namespace_name(),
            binding: Some(binding),
            ..Default::default()
        };
        self.change(request, async |mut admin, r| admin.unbind(r).await).await.map(drop)
    }
}

pub(crate) fn binding(topic: &str, subscription: &str, filter: &str) -> v1::Binding {
    v1::Binding {
        topic: topic.to_owned(),
        subscription: subscription.to_owned(),
        filter: filter.to_owned(),
        headers: None,
    }
}

/// Fetches all pages of a listing. `fetch_page` returns the items after a name, and whether more follow.
async fn all_pages<T, F, A>(name_of: impl Fn(&T) -> &str, fetch_page: F) -> Result<Vec<T>, CallError>
where
    F: Fn(String) -> A,
    A: Future<Output = Result<(Vec<T>, bool), CallError>>,
{
    let mut all: Vec<T> = Vec::new();
    loop {
        let (items, has_more) = fetch_page(all.last().map(&name_of).unwrap_or_default().to_owned()).await?;
        let is_last = !has_more || items.is_empty();
        all.extend(items);
        if is_last {
            return Ok(all);
        }
    }
}

/// Treats "not found" as success if a delete was retried, because the earlier attempt may have succeeded.
fn ignore_not_found_on_retry<T>(response: CallOutcome<T>, not_found_reason: Reason) -> Result<(), CallError> {
    match response.result {
        Err(CallError::Refused(refusal)) if response.retried && refusal.reason == not_found_reason => Ok(()),
        result => result.map(|_| ()),
    }
}
