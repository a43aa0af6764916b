//! [`Client`] methods that manage virtual hosts, topics, queues, bindings and producers.

use crate::client::Client;
use crate::error::{CallError, is_refused};
use crate::options::Start;
use quorate_topology::Settings;
use quorate_types::Reason;
use quorate_wire::v1;

/// Page size of list calls: the maximum that nodes allow.
const PAGE_SIZE: u32 = 1_000;

impl Client {
    /// Creates a virtual host. Succeeds if it already exists.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, or no answer.
    pub async fn create_vhost(&self, vhost: &str) -> Result<v1::Vhost, CallError> {
        let request = v1::CreateVhostRequest { vhost: vhost.to_owned(), ..Default::default() };
        let response = self.call(request, async |node, r| node.admin().create_vhost(r).await).await?;
        Ok(response.vhost.unwrap_or_default())
    }

    /// Deletes an empty virtual host. After a timeout, the deletion may be incomplete. The virtual host then refuses new
    /// topics and queues until it is deleted or created again.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, `VHOST_NOT_EMPTY`, or no answer.
    pub async fn delete_vhost(&self, vhost: &str) -> Result<(), CallError> {
        let request = v1::DeleteVhostRequest { vhost: vhost.to_owned(), ..Default::default() };
        self.request_vhost_deletion(request).await.map(drop)
    }

    pub(crate) async fn request_vhost_deletion(
        &self,
        request: v1::DeleteVhostRequest,
    ) -> Result<v1::DeleteVhostResponse, CallError> {
        let may_delete = !request.dry_run;
        let (result, retried) =
            self.call_reporting_retry(request, async |node, r| node.admin().delete_vhost(r).await).await;
        // If the delete was retried, the earlier attempt may have succeeded.
        if may_delete && retried && is_refused(&result, Reason::VhostNotFound) {
            Ok(Default::default())
        } else {
            result
        }
    }

    /// Lists all virtual hosts, sorted by name.
    ///
    /// # Errors
    /// [`CallError`] when no node answers.
    pub async fn vhosts(&self) -> Result<Vec<v1::Vhost>, CallError> {
        let page = |after| async move {
            let request = v1::ListVhostsRequest { after, limit: PAGE_SIZE };
            let page = self.call(request, async |node, r| node.admin().list_vhosts(r).await).await?;
            Ok((page.vhosts, page.has_more))
        };
        all_pages(|item: &v1::Vhost| &item.name, page).await
    }

    /// Creates a topic. Succeeds if it already exists with the same settings.
    ///
    /// # Errors
    /// [`CallError`]: `TOPIC_EXISTS`, `LIMIT_REACHED`, `VHOST_NOT_FOUND`, `INVALID_ARGUMENT`, or no answer.
    pub async fn create_topic(&self, topic: &str, settings: Settings) -> Result<(), CallError> {
        let (vhost, topic) = self.full_name(topic);
        let request =
            v1::CreateTopicRequest { vhost, topic, settings: settings.to_texts(), ..Default::default() };
        self.change(request, async |node, r| node.admin().create_topic(r).await).await.map(drop)
    }

    /// Deletes a topic with its bindings and its retained messages. Messages that were already routed stay in their
    /// queues.
    ///
    /// # Errors
    /// [`CallError`]: `TOPIC_NOT_FOUND`, `TOPIC_IN_USE`, or no answer.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), CallError> {
        let (vhost, topic) = self.full_name(topic);
        let request = v1::DeleteTopicRequest { vhost, topic, ..Default::default() };
        self.change(request, async |node, r| node.admin().delete_topic(r).await).await.map(drop)
    }

    /// Like [`Client::delete_topic`], unless the topic has a binding to a queue or to another topic.
    ///
    /// # Errors
    /// [`CallError`]: as `delete_topic`, or `TOPIC_HAS_BINDINGS`.
    pub async fn delete_topic_if_unused(&self, topic: &str) -> Result<(), CallError> {
        let (vhost, topic) = self.full_name(topic);
        let request = v1::DeleteTopicRequest { vhost, topic, if_unused: true, ..Default::default() };
        self.change(request, async |node, r| node.admin().delete_topic(r).await).await.map(drop)
    }

    /// Returns a topic with its bindings.
    ///
    /// # Errors
    /// [`CallError`]: `TOPIC_NOT_FOUND`, or no answer.
    pub async fn describe_topic(&self, topic: &str) -> Result<v1::DescribeTopicResponse, CallError> {
        let (vhost, topic) = self.full_name(topic);
        let request = v1::DescribeTopicRequest { vhost, topic };
        self.call(request, async |node, r| node.admin().describe_topic(r).await).await
    }

    /// Returns a topic without its bindings. `None` if it does not exist, or if the user may not see it.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, `INVALID_ARGUMENT`, or no answer.
    pub async fn find_topic(&self, topic: &str) -> Result<Option<v1::Topic>, CallError> {
        let found = self.describe_topic(topic).await;
        if is_refused(&found, Reason::TopicNotFound) || is_refused(&found, Reason::PermissionDenied) {
            return Ok(None);
        }

        Ok(found?.topic)
    }

    /// Returns one page of the topics for which the user has a permission. The client sets `vhost`.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, or no answer.
    pub async fn list_topics(
        &self,
        request: v1::ListTopicsRequest,
    ) -> Result<v1::ListTopicsResponse, CallError> {
        let request = v1::ListTopicsRequest { vhost: self.vhost_name(), ..request };
        self.call(request, async |node, r| node.admin().list_topics(r).await).await
    }

    /// Lists all topics for which the user has a permission, sorted by name.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, or no answer.
    pub async fn topics(&self) -> Result<Vec<v1::Topic>, CallError> {
        self.topics_containing("").await
    }

    /// Like [`Client::topics`], for the topics whose names contain `text`.
    ///
    /// # Errors
    /// As [`Client::topics`].
    pub async fn topics_containing(&self, text: &str) -> Result<Vec<v1::Topic>, CallError> {
        let page = |after| async move {
            let name_contains = text.to_owned();
            let request =
                v1::ListTopicsRequest { after, name_contains, limit: PAGE_SIZE, ..Default::default() };
            let page = self.list_topics(request).await?;
            Ok((page.topics, page.has_more))
        };
        all_pages(|item: &v1::Topic| &item.name, page).await
    }

    /// Creates a queue with initial bindings, given as (topic, filter). It does all of that or nothing. The type is `standard`
    /// unless the settings name another. If the queue already has the given settings, it only gets the bindings.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_EXISTS`, `TOPIC_NOT_FOUND`, `LIMIT_REACHED`, `INVALID_ARGUMENT`, or no answer.
    pub async fn create_queue(
        &self,
        queue: &str,
        settings: Settings,
        bindings: &[(&str, &str)],
    ) -> Result<(), CallError> {
        self.create_queue_from(queue, settings, bindings, Start::Latest).await
    }

    /// Like [`Client::create_queue`], but all bindings start at `start`.
    ///
    /// # Errors
    /// [`CallError`]: as `create_queue`, `BINDING_EXISTS`, or `OFFSET_OUT_OF_RANGE`.
    pub async fn create_queue_from(
        &self,
        queue: &str,
        settings: Settings,
        bindings: &[(&str, &str)],
        start: Start,
    ) -> Result<(), CallError> {
        let bindings = bindings.iter().map(|&(topic, filter)| binding(topic, queue, filter)).collect();
        self.create_queue_with(queue, settings, bindings, start).await
    }

    /// Like [`Client::create_queue_from`], for bindings with any kind of filter.
    ///
    /// # Errors
    /// [`CallError`]: as `create_queue_from`.
    pub async fn create_queue_with(
        &self,
        queue: &str,
        settings: Settings,
        bindings: Vec<v1::Binding>,
        start: Start,
    ) -> Result<(), CallError> {
        let request = v1::CreateQueueRequest {
            vhost: self.vhost_name(),
            queue: queue.to_owned(),
            settings: settings.to_texts(),
            bindings,
            start: start.to_proto(),
            ..Default::default()
        };
        self.change(request, async |node, r| node.admin().create_queue(r).await).await.map(drop)
    }

    /// Deletes a queue unless it has consumers or waiting messages. The check and the deletion are one step.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_EMPTY`, `QUEUE_IN_USE`, `QUEUE_NOT_FOUND`, or no answer.
    pub async fn delete_empty_queue(&self, queue: &str) -> Result<(), CallError> {
        let (vhost, queue) = self.full_name(queue);
        let request =
            v1::DeleteQueueRequest { vhost, queue, if_unused: true, if_empty: true, ..Default::default() };
        self.change(request, async |node, r| node.admin().delete_queue(r).await).await.map(drop)
    }

    /// Deletes a queue and disconnects its consumers.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_FOUND`, or no answer.
    pub async fn delete_queue(&self, queue: &str) -> Result<(), CallError> {
        let (vhost, queue) = self.full_name(queue);
        let request = v1::DeleteQueueRequest { vhost, queue, ..Default::default() };
        self.change(request, async |node, r| node.admin().delete_queue(r).await).await.map(drop)
    }

    /// Returns a queue with its bindings and counters.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_FOUND`, or no answer.
    pub async fn describe_queue(&self, queue: &str) -> Result<v1::Queue, CallError> {
        let (vhost, queue) = self.full_name(queue);
        let request = v1::DescribeQueueRequest { vhost, queue };
        self.call(request, async |node, r| node.admin().describe_queue(r).await).await
    }

    /// Returns one page of the queues for which the user has a permission. The client sets `vhost`.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, `INVALID_ARGUMENT`, or no answer.
    pub async fn list_queues(
        &self,
        request: v1::ListQueuesRequest,
    ) -> Result<v1::ListQueuesResponse, CallError> {
        let request = v1::ListQueuesRequest { vhost: self.vhost_name(), ..request };
        self.call(request, async |node, r| node.admin().list_queues(r).await).await
    }

    /// Lists all queues for which the user has a permission, sorted by name.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, or no answer.
    pub async fn queues(&self) -> Result<Vec<v1::Queue>, CallError> {
        let page = |after| async move {
            let request = v1::ListQueuesRequest { after, limit: PAGE_SIZE, ..Default::default() };
            let page = self.list_queues(request).await?;
            Ok((page.queues, page.has_more))
        };
        all_pages(v1::Queue::name, page).await
    }

    /// Returns the state of a producer.
    ///
    /// # Errors
    /// [`CallError`]: `PRODUCER_NOT_FOUND`, or no answer.
    pub async fn describe_producer(&self, producer: &str) -> Result<v1::Producer, CallError> {
        let (vhost, producer) = self.full_name(producer);
        let request = v1::DescribeProducerRequest { vhost, producer };
        let response = self.call(request, async |node, r| node.admin().describe_producer(r).await).await?;
        Ok(response.producer.unwrap_or_default())
    }

    /// Lists all producers, sorted by name.
    ///
    /// # Errors
    /// [`CallError`]: `VHOST_NOT_FOUND`, or no answer.
    pub async fn producers(&self) -> Result<Vec<v1::Producer>, CallError> {
        let page = |after| async move {
            let vhost = self.vhost_name();
            let request = v1::ListProducersRequest { vhost, after, limit: PAGE_SIZE };
            let page = self.call(request, async |node, r| node.admin().list_producers(r).await).await?;
            Ok((page.producers, page.has_more))
        };
        all_pages(|item: &v1::Producer| &item.name, page).await
    }

    /// Deletes a producer, including its record of used sequence numbers. A client that has it open gets
    /// `PRODUCER_EXPIRED`.
    ///
    /// # Errors
    /// [`CallError`]: `PRODUCER_NOT_FOUND`, or no answer.
    pub async fn delete_producer(&self, producer: &str) -> Result<(), CallError> {
        let (vhost, producer) = self.full_name(producer);
        let request = v1::DeleteProducerRequest { vhost, producer, ..Default::default() };
        self.change(request, async |node, r| node.admin().delete_producer(r).await).await.map(drop)
    }

    /// Removes the ready and delayed messages of a queue, and returns their number. A large purge finishes
    /// shortly after the call, and the queue delivers nothing until then.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_FOUND`, or no answer.
    pub async fn purge_queue(&self, queue: &str) -> Result<u64, CallError> {
        let (vhost, queue) = self.full_name(queue);
        let request = v1::PurgeQueueRequest { vhost, queue, ..Default::default() };
        Ok(self.change(request, async |node, r| node.admin().purge_queue(r).await).await?.messages)
    }

    /// Like [`Client::purge_queue`], but only for messages below `position`. Pass
    /// [`v1::Queue::next_position`] to keep the messages that have arrived since you described the queue.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_FOUND`, `LIMIT_REACHED`, or no answer.
    pub async fn purge_queue_before(&self, queue: &str, position: u64) -> Result<u64, CallError> {
        let (vhost, queue) = self.full_name(queue);
        let before_position = Some(position);
        let request = v1::PurgeQueueRequest { vhost, queue, before_position, ..Default::default() };
        Ok(self.change(request, async |node, r| node.admin().purge_queue(r).await).await?.messages)
    }

    /// Stops the deliveries of a queue until [`Client::resume_queue`]. Consumers stay attached and can
    /// settle the messages that they hold. Does nothing if the queue is already paused.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_FOUND`, or no answer.
    pub async fn pause_queue(&self, queue: &str) -> Result<(), CallError> {
        let (vhost, queue) = self.full_name(queue);
        let request = v1::PauseQueueRequest { vhost, queue, ..Default::default() };
        self.change(request, async |node, r| node.admin().pause_queue(r).await).await.map(drop)
    }

    /// Resumes the deliveries of a queue. Does nothing if the queue is not paused.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_FOUND`, or no answer.
    pub async fn resume_queue(&self, queue: &str) -> Result<(), CallError> {
        let (vhost, queue) = self.full_name(queue);
        let request = v1::ResumeQueueRequest { vhost, queue, ..Default::default() };
        self.change(request, async |node, r| node.admin().resume_queue(r).await).await.map(drop)
    }

    /// Cancels the scheduled message at `offset` of a topic. Returns the number of queues in which it was
    /// cancelled.
    ///
    /// # Errors
    /// [`CallError`]: `NOT_SCHEDULED` if no queue has the message scheduled, `TOPIC_NOT_FOUND`, or no answer.
    /// The call also times out if a queue does not reach the message in time.
    pub async fn cancel_scheduled(&self, topic: &str, offset: u64) -> Result<u32, CallError> {
        let (vhost, topic) = self.full_name(topic);
        let request = v1::CancelScheduledRequest { vhost, topic, offset, request_id: None };
        Ok(self.change(request, async |node, r| node.admin().cancel_scheduled(r).await).await?.queues)
    }

    /// Moves a queue to another start in its topics. All unsettled messages are removed, including leased ones.
    /// The queue then receives the retained messages from the new start, in order, even if it had acked them.
    /// [`Start::Offset`] needs exactly one bound topic. Returns the number of messages removed.
    ///
    /// # Errors
    /// [`CallError`]: `QUEUE_NOT_FOUND`, `OFFSET_OUT_OF_RANGE`, `INVALID_ARGUMENT`, or no answer.
    pub async fn seek_queue(&self, queue: &str, to: Start) -> Result<u64, CallError> {
        let (vhost, queue) = self.full_name(queue);
        let to = to.to_seek_target();
        let request = v1::SeekQueueRequest { vhost, queue, to, ..Default::default() };
        Ok(self.change(request, async |node, r| node.admin().seek_queue(r).await).await?.messages)
    }

    /// Counts the unsettled messages that [`Self::seek_queue`] would remove and not deliver again. Changes nothing.
    ///
    /// # Errors
    /// As for [`Self::seek_queue`].
    pub async fn preview_seek(&self, queue: &str, to: Start) -> Result<u64, CallError> {
        let (vhost, queue) = self.full_name(queue);
        let to = to.to_seek_target();
        let request = v1::SeekQueueRequest { vhost, queue, to, dry_run: true, ..Default::default() };
        Ok(self.change(request, async |node, r| node.admin().seek_queue(r).await).await?.messages)
    }

    /// Binds a queue to the matching messages that are published from now on. Succeeds if the binding already
    /// exists.
    ///
    /// # Errors
    /// [`CallError`]: `TOPIC_NOT_FOUND`, `QUEUE_NOT_FOUND`, `LIMIT_REACHED`, `INVALID_ARGUMENT`, or no answer.
    pub async fn bind(&self, topic: &str, queue: &str, filter: &str) -> Result<(), CallError> {
        self.bind_from(topic, queue, filter, Start::Latest).await
    }

    /// Like [`Client::bind`], but starts at `start`. If the binding already exists, no messages are routed again.
    ///
    /// # Errors
    /// [`CallError`]: as `bind`, `BINDING_EXISTS`, or `OFFSET_OUT_OF_RANGE`.
    pub async fn bind_from(
        &self,
        topic: &str,
        queue: &str,
        filter: &str,
        start: Start,
    ) -> Result<(), CallError> {
        self.add_binding(binding(topic, queue, filter), start).await
    }

    /// Like [`Client::bind_from`], for a binding with any kind of filter.
    ///
    /// # Errors
    /// [`CallError`]: as `bind_from`.
    pub async fn add_binding(&self, binding: v1::Binding, start: Start) -> Result<(), CallError> {
        let (vhost, binding) = (self.vhost_name(), Some(binding));
        let request = v1::BindRequest { vhost, binding, start: start.to_proto(), request_id: None };
        self.change(request, async |node, r| node.admin().bind(r).await).await.map(drop)
    }

    /// Removes a binding. Messages that were already routed stay in the queue.
    ///
    /// # Errors
    /// [`CallError`]: `BINDING_NOT_FOUND`, `TOPIC_NOT_FOUND`, `QUEUE_NOT_FOUND`, or no answer.
    pub async fn unbind(&self, topic: &str, queue: &str, filter: &str) -> Result<(), CallError> {
        self.remove_binding(binding(topic, queue, filter)).await
    }

    /// Like [`Client::unbind`], for a binding with any kind of filter, such as one that a description lists.
    ///
    /// # Errors
    /// [`CallError`]: as `unbind`.
    pub async fn remove_binding(&self, binding: v1::Binding) -> Result<(), CallError> {
        let (vhost, binding) = (self.vhost_name(), Some(binding));
        let request = v1::UnbindRequest { vhost, binding, ..Default::default() };
        self.change(request, async |node, r| node.admin().unbind(r).await).await.map(drop)
    }
}

pub(crate) fn binding(topic: &str, queue: &str, filter: &str) -> v1::Binding {
    let (topic, queue, filter) = (topic.to_owned(), queue.to_owned(), filter.to_owned());
    v1::Binding { topic, queue, filter, ..Default::default() }
}

/// Fetches all pages of a listing. `fetch_page` returns the items after a name, and whether more follow.
async fn all_pages<T, A>(
    name_of: impl Fn(&T) -> &str,
    fetch_page: impl Fn(String) -> A,
) -> Result<Vec<T>, CallError>
where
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
