//! `/api/queues`. A stream is listed as a queue, and the subscriptions of its consumers are hidden.

use crate::connections::{self, Selection};
use crate::error::{ApiError, Reply, no_content, ok, stored};
use crate::list::{List, with_fields};
use crate::rates::{Counted, Counter, counters_json};
use crate::request::{ApiRequest, node_name};
use crate::{channel, policies};
use quorate_amqp::codec::method::{QueueDelete, QueuePurge};
use quorate_amqp::topology::{stream_name, stream_topic};
use quorate_broker::definitions::fields::Fields;
use quorate_broker::definitions::objects::{arguments_of, queue_json, queue_method, queue_type_name};
use quorate_broker::{Catalog, HideNames, Names, SubscriptionEntry, TopicEntry, VirtualHost};
use quorate_machine::{Annotations, MessageCounters};
use quorate_types::SubscriptionName;
use serde_json::{Value as Json, json};

/// RabbitMQ's names for the counters of [`QueueStats`].
const GAUGES: [&str; 3] = ["messages", "messages_ready", "messages_unacknowledged"];
const EVENTS: [&str; 5] = ["publish", "deliver_get", "deliver", "ack", "redeliver"];

/// A queue or a stream that the user may see.
pub(crate) struct Queue<'a> {
    pub(crate) name: &'a str,
    type_name: &'static str,
    annotations: &'a Annotations,
    counters: MessageCounters,
    consumers: u64,
    /// `None` for a stream.
    subscription: Option<&'a SubscriptionEntry>,
}

/// The numbers of one queue, or their sums.
#[derive(Default)]
pub(crate) struct QueueStats {
    pub(crate) queues: u64,
    pub(crate) consumers: u64,
    counters: [Counter; GAUGES.len() + EVENTS.len()],
}

impl QueueStats {
    pub(crate) fn add(&mut self, request: &ApiRequest<'_>, host: &VirtualHost, queue: &Queue<'_>) {
        // A delayed message, or a dead letter on its way, is not ready. But it is still in the queue.
        let unmoved = queue.subscription.map_or(0, |entry| entry.unmoved);
        let MessageCounters { routed, ready, leased, delayed, acked, redelivered, .. } = queue.counters;
        let delivered = queue.counters.delivered();
        let totals = [
            ready + leased + delayed + unmoved,
            ready,
            leased,
            routed,
            delivered,
            delivered,
            acked,
            redelivered,
        ];

        let mut counters =
            request.api.rates.observe(Counted::Queue(host.group, queue.name.to_owned()), totals);
        for event in &mut counters[GAUGES.len()..] {
            // A total falls when a queue is created again.
            event.rate = event.rate.max(0.0);
        }

        self.queues += 1;
        self.consumers += queue.consumers;
        self.counters.iter_mut().zip(counters).for_each(|(sum, counter)| sum.add(counter));
    }

    pub(crate) fn gauges_json(&self) -> Json {
        counters_json(&GAUGES, &self.counters)
    }

    pub(crate) fn events_json(&self) -> Json {
        counters_json(&EVENTS, &self.counters[GAUGES.len()..])
    }

    /// The gauges, and the events as `message_stats`.
    pub(crate) fn to_json(&self) -> Json {
        let mut json = self.gauges_json();
        json["message_stats"] = self.events_json();

        json
    }
}

/// The queues and streams of a catalog, sorted by name.
pub(crate) fn visible_queues<'a>(host: &VirtualHost, catalog: &'a Catalog) -> Vec<Queue<'a>> {
    let mut queues = Vec::new();

    for (name, entry) in
        catalog.subscriptions.iter().filter(|(_, entry)| !entry.config.queue_type.is_internal())
    {
        queues.push(Queue {
            name: name.as_str(),
            type_name: queue_type_name(entry.config.queue_type),
            annotations: &entry.annotations,
            counters: entry.counters,
            consumers: entry.consumers.into(),
            subscription: Some(entry),
        });
    }
    queues.extend(
        catalog
            .topics
            .iter()
            .filter_map(|(topic, entry)| Some(Queue::of_stream(stream_name(topic.as_str())?, entry))),
    );

    queues.retain(|queue| host.visible.contains(queue.name));
    queues.sort_by_key(|queue| queue.name);
    queues
}

impl<'a> Queue<'a> {
    fn of_stream(name: &'a str, topic: &'a TopicEntry) -> Self {
        Self {
            name,
            type_name: "stream",
            annotations: &topic.annotations,
            counters: MessageCounters {
                routed: topic.received,
                ready: topic.messages,
                ..MessageCounters::default()
            },
            consumers: topic.routes.len() as u64,
            subscription: None,
        }
    }

    /// Every node serves every queue, so `node` is the one that answers.
    fn to_json(&self, request: &ApiRequest<'_>, host: &VirtualHost) -> Json {
        let config = self.subscription.map(|entry| &entry.config);
        let lifetime = config.map(|config| config.lifetime).unwrap_or_default();
        let mut stats = QueueStats::default();
        stats.add(request, host, self);

        let mut json = queue_json(&host.name, self.name, lifetime.delete_when_unused, self.annotations);
        json["type"] = self.type_name.into();
        json["state"] =
            if self.subscription.is_some_and(|entry| entry.is_paused) { "paused" } else { "running" }.into();
        json["messages_dlx"] = self.subscription.map_or(0, |entry| entry.unmoved).into();
        json["node"] = node_name(request.me()).into();
        json["exclusive"] = lifetime.owner.is_some().into();
        json["consumers"] = self.consumers.into();
        if let Some(attempts) = config.and_then(|config| config.effective().max_attempts) {
            json["delivery_limit"] = (attempts - 1).into();
        }

        let mut json = with_fields(json, policies::applied_json(self.annotations));
        json.hide_names(&host.visible);

        with_fields(json, stats.to_json())
    }
}

pub(crate) async fn list(request: &ApiRequest<'_>, host: Option<&str>) -> Reply {
    let mut list = List::new(request).await?;

    for host in request.hosts(host).await? {
        let catalog = request.catalog(&host, Names::All, Names::All).await?;
        for queue in visible_queues(&host, &catalog) {
            list.push(queue.to_json(request, &host)).await;
        }
    }

    list.finish()
}

pub(crate) async fn get(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let host = request.host(host).await?;
    let mut queue = find(request, &host, name).await?.ok_or(ApiError::NotFound)?;

    let mut consumers = Vec::new();
    if queue["consumers"] != 0 {
        consumers = connections::consumers(request, Selection::Host(&host.name), Some(name)).await?;
    }
    queue["consumer_details"] = json!(consumers);

    ok(&queue)
}

pub(crate) async fn put(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let host = request.host(host).await?;
    let body = request.json().await?;

    SubscriptionName::check(name).map_err(ApiError::invalid)?;
    let arguments = arguments_of(Fields(&body))?;
    let method = queue_method(name, Fields(&body), &arguments)?;

    let is_new = find(request, &host, name).await?.is_none();
    channel::call(request, &host, method.into()).await?;
    stored(is_new)
}

pub(crate) async fn delete(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let host = request.host(host).await?;
    find(request, &host, name).await?.ok_or(ApiError::NotFound)?;

    let method = QueueDelete {
        queue: name.as_bytes(),
        if_unused: request.flag("if-unused"),
        if_empty: request.flag("if-empty"),
        ..QueueDelete::default()
    };
    channel::call(request, &host, method.into()).await?;
    no_content()
}

pub(crate) async fn purge(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let host = request.host(host).await?;
    find(request, &host, name).await?.ok_or(ApiError::NotFound)?;

    channel::call(request, &host, QueuePurge { queue: name.as_bytes(), ..QueuePurge::default() }.into())
        .await?;
    no_content()
}

async fn find(request: &ApiRequest<'_>, host: &VirtualHost, name: &str) -> Result<Option<Json>, ApiError> {
    let stream = SubscriptionName::parse(name).ok().and_then(|name| stream_topic(&name));
    let topics = Names::of(stream.iter().map(|topic| topic.as_str()));

    let catalog = request.catalog(host, topics, Names::of([name])).await?;
    Ok(visible_queues(host, &catalog).first().map(|queue| queue.to_json(request, host)))
}
