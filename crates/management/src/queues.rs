//! `/api/queues`. A stream is listed as a queue, and the internal queues of its consumers are hidden.

use crate::connections::{self, Selection};
use crate::error::{ApiError, Reply, no_content, ok, stored};
use crate::list::{List, with_fields};
use crate::rates::{Counted, Counter, counters_json};
use crate::request::ApiRequest;
use crate::{channel, policies};
use quorate_amqp::codec::TableBuilder;
use quorate_amqp::codec::method::{QueueDeclare, QueueDelete, QueuePurge};
use quorate_amqp::topology::node_name;
use quorate_broker::definitions::fields::Fields;
use quorate_broker::definitions::objects::{arguments_of, object_json, short_string};
use quorate_broker::{Catalog, HideNames, Names, TopicEntry, VirtualHost};
use quorate_machine::{MessageCounters, QueueBytes, QueueView};
use quorate_topology::{Declaration, Family, stream_name, stream_topic};
use quorate_types::{QueueName, Refusal};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep_until};

/// RabbitMQ's names for the counters of [`QueueTotals`].
const GAUGES: [&str; 3] = ["messages", "messages_ready", "messages_unacknowledged"];
const EVENTS: [&str; 5] = ["publish", "deliver_get", "deliver", "ack", "redeliver"];

/// A queue or a stream that the user may see.
pub(crate) struct Queue<'a> {
    pub(crate) name: &'a str,
    declaration: &'a Declaration,
    counters: MessageCounters,
    bytes: QueueBytes,
    consumers: u64,
    /// `None` for a stream.
    view: Option<&'a QueueView>,
}

/// The numbers of one queue, or their sums.
#[derive(Default)]
pub(crate) struct QueueTotals {
    pub(crate) queues: u64,
    pub(crate) consumers: u64,
    counters: [Counter; GAUGES.len() + EVENTS.len()],
}

impl QueueTotals {
    pub(crate) fn add(&mut self, request: &ApiRequest<'_>, host: &VirtualHost, queue: &Queue<'_>) {
        let MessageCounters { routed, ready, leased, acked, delivered, redelivered, .. } = queue.counters;
        // The unacked messages of a stream are among its ready ones.
        let held = if queue.view.is_some() { queue.counters.messages(queue.unmoved()) } else { ready };
        let totals = [held, ready, leased, routed, delivered, delivered, acked, redelivered];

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

    for (name, view) in catalog.queues.iter().filter(|(_, view)| !view.config.queue_type.is_internal()) {
        queues.push(Queue {
            name: name.as_str(),
            declaration: &view.declaration,
            counters: view.stats.counters,
            bytes: catalog.queue_bytes.get(name).copied().unwrap_or_default(),
            consumers: view.stats.consumers.into(),
            view: Some(view),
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
            declaration: &topic.declaration,
            counters: MessageCounters {
                routed: topic.received,
                ready: topic.messages,
                leased: topic.unacked,
                ..MessageCounters::default()
            },
            bytes: QueueBytes { ready: topic.bytes, leased: 0, total: topic.bytes },
            consumers: topic.routes.len() as u64,
            view: None,
        }
    }

    fn is_paused(&self) -> bool {
        self.view.is_some_and(|view| view.stats.pause.is_some())
    }

    /// Number of dead letters that are on their way to the dead-letter topic.
    fn unmoved(&self) -> u64 {
        self.view.map_or(0, |view| view.stats.dead_letters.unmoved)
    }

    /// `placement` is the [`placement_json`] of the virtual host.
    fn to_json(&self, request: &ApiRequest<'_>, host: &VirtualHost, placement: &Json) -> Json {
        let config = self.view.map(|view| &view.config);
        let lifetime = config.map(|config| config.lifetime).unwrap_or_default();
        let mut stats = QueueTotals::default();
        stats.add(request, host, self);

        let mut json = object_json(host.name.as_str(), self.name, Family::Queue, self.declaration);
        json["type"] = self.declaration.type_name(Family::Queue).into();
        json["arguments"]["x-queue-type"] = json["type"].clone();
        json["state"] = if self.is_paused() { "paused" } else { "running" }.into();
        json["messages_dlx"] = self.unmoved().into();
        json["messages_dead"] = (self.counters.dead - self.unmoved()).into();
        json["exclusive"] = lifetime.owner.is_some().into();
        json["consumers"] = self.consumers.into();
        if let Some(attempts) = config.and_then(|config| config.max_attempts) {
            json["delivery_limit"] = (attempts - 1).into();
        }

        let mut json = with_fields(json, policies::applied_json(self.declaration));
        json.hide_names(&host.visible);

        [placement.clone(), self.backlog_json(), stats.to_json()].into_iter().fold(json, with_fields)
    }

    fn backlog_json(&self) -> Json {
        let oldest_stored = self.view.and_then(|view| view.oldest_stored);
        let can_deliver = match self.view {
            Some(view) => view.stats.credit > self.counters.leased && !self.is_paused(),
            None => self.consumers > 0,
        };

        json!({
            "message_bytes": self.bytes.total,
            "message_bytes_ready": self.bytes.ready,
            "message_bytes_unacknowledged": self.bytes.leased,
            "head_message_timestamp": oldest_stored.map(|time| time.get() / 1_000),
            "consumer_capacity": f64::from(u8::from(can_deliver)),
            "consumer_utilisation": f64::from(u8::from(can_deliver)),
        })
    }
}

/// The fields that all queues of a virtual host share. Every node serves every queue, so `node` is the one that answers.
fn placement_json(request: &ApiRequest<'_>, host: &VirtualHost) -> Json {
    let replicas = request.admin.replicas(host);

    json!({
        "node": node_name(request.me()),
        "leader": replicas.leader.map(node_name),
        "members": Vec::from_iter(replicas.members.iter().map(node_name)),
        "online": Vec::from_iter(replicas.online.iter().map(node_name)),
    })
}

/// Waits until this node knows the rates of one queue, or of all queues of `hosts`. A rate needs two samples, and an autoscaler
/// would act on the rate 0 of a first answer.
pub(crate) async fn wait_for_rates(
    request: &ApiRequest<'_>,
    hosts: &[VirtualHost],
    name: Option<&str>,
) -> Result<(), Refusal> {
    let has_rate_column = |columns: &str| columns.contains("message_stats") || columns.contains("_details");
    if request.flag("disable_stats") || !request.parameter("columns").is_none_or(has_rate_column) {
        return Ok(());
    }

    let rates = &request.api.rates;
    let mut ready_at = Instant::now();
    for host in hosts {
        let object =
            name.map_or(Counted::AllQueues(host.group), |name| Counted::Queue(host.group, name.to_owned()));

        let mut stats = QueueTotals::default();
        if rates.ready_at(&object).is_none() {
            let catalog = read_catalog(request, host, name).await?;
            visible_queues(host, &catalog).iter().for_each(|queue| stats.add(request, host, queue));
        }
        if name.is_none() {
            rates.observe(object.clone(), stats.counters.map(|counter| counter.total));
        }

        ready_at = ready_at.max(rates.ready_at(&object).unwrap_or(ready_at));
    }

    if ready_at > Instant::now() {
        sleep_until(ready_at).await;
    }
    Ok(())
}

pub(crate) async fn list(request: &ApiRequest<'_>, host: Option<&str>) -> Reply {
    let mut list = List::new(request).await?;

    let hosts = request.hosts(host).await?;
    wait_for_rates(request, &hosts, None).await?;

    for host in hosts {
        let catalog = read_catalog(request, &host, None).await?;
        let placement = placement_json(request, &host);

        for queue in visible_queues(&host, &catalog) {
            list.push(queue.to_json(request, &host, &placement)).await;
        }
    }

    list.finish()
}

pub(crate) async fn get(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let host = request.host(host).await?;
    wait_for_rates(request, std::slice::from_ref(&host), Some(name)).await?;
    let mut queue = find(request, &host, name).await?.ok_or(ApiError::NotFound)?;

    let mut consumers = Vec::new();
    if queue["consumers"] != 0 {
        consumers = connections::consumers(request, Selection::Host(host.name.as_str()), Some(name)).await?;
    }
    queue["consumer_details"] = json!(consumers);

    ok(&queue)
}

pub(crate) async fn put(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let host = request.host(host).await?;
    let body = request.json().await?;

    QueueName::check(name).map_err(ApiError::invalid)?;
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
    let catalog = read_catalog(request, host, Some(name)).await?;
    let placement = placement_json(request, host);

    Ok(visible_queues(host, &catalog).first().map(|queue| queue.to_json(request, host, &placement)))
}

/// Reads one queue or stream, or all of them.
async fn read_catalog(
    request: &ApiRequest<'_>,
    host: &VirtualHost,
    name: Option<&str>,
) -> Result<Catalog, Refusal> {
    let Some(name) = name else { return request.catalog(host, Names::All, Names::All).await };

    let stream = QueueName::parse(name).ok().and_then(|name| stream_topic(&name));
    let topics = Names::of(stream.iter().map(|topic| topic.as_str()));
    request.catalog(host, topics, Names::of([name])).await
}

/// The `queue.declare` that creates the queue with these fields.
fn queue_method<'a>(
    name: &'a str,
    fields: Fields<'_>,
    arguments: &'a TableBuilder,
) -> Result<QueueDeclare<'a>, Refusal> {
    Ok(QueueDeclare {
        queue: short_string(name)?,
        durable: fields.flag("durable")?.unwrap_or(true),
        auto_delete: fields.flag("auto_delete")?.unwrap_or(false),
        arguments: arguments.table(),
        ..QueueDeclare::default()
    })
}
