//! `/api/queues`. A stream is listed as a queue, and the internal queues of its consumers are hidden.

use crate::connections::{self, Selection};
use crate::error::{ApiError, Reply, no_content, ok, stored};
use crate::figures::{QueueTotals, wait_for_rates};
use crate::list::{List, Page, with_fields};
use crate::request::ApiRequest;
use crate::{channel, policies};
use quorate_amqp::codec::TableBuilder;
use quorate_amqp::codec::method::{QueueDeclare, QueueDelete, QueuePurge};
use quorate_amqp::topology::node_name;
use quorate_broker::definitions::fields::Fields;
use quorate_broker::definitions::objects::{arguments_of, object_json, short_string};
use quorate_broker::{Catalog, HideNames, Names, TopicEntry, VirtualHost};
use quorate_machine::{QueueBytes, QueueFigures, QueueView};
use quorate_topology::{Declaration, Family, stream_name, stream_topic};
use quorate_types::{QueueName, Refusal};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::convert::identity;

/// A queue or a stream that the user may see.
pub(crate) struct Queue<'a> {
    pub(crate) name: &'a str,
    declaration: &'a Declaration,
    figures: QueueFigures,
    bytes: QueueBytes,
    /// `None` for a stream.
    view: Option<&'a QueueView>,
}

/// The queues and streams of a catalog, sorted by name.
pub(crate) fn visible_queues<'a>(host: &VirtualHost, catalog: &'a Catalog) -> Vec<Queue<'a>> {
    let mut queues = Vec::new();

    for (name, view) in catalog.queues.iter().filter(|(_, view)| !view.config.queue_type.is_internal()) {
        queues.push(Queue {
            name: name.as_str(),
            declaration: &view.declaration,
            figures: QueueFigures::of_queue(
                view.stats.counters,
                view.stats.dead_letters.unmoved,
                view.stats.consumers.into(),
            ),
            bytes: catalog.queue_bytes.get(name).copied().unwrap_or_default(),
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
            figures: QueueFigures::of_stream(
                topic.received,
                topic.messages,
                topic.unacked,
                topic.routes.len() as u64,
            ),
            bytes: QueueBytes { ready: topic.bytes, leased: 0, total: topic.bytes },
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
        let stats = QueueTotals::of_queue(request, host, self.name, self.figures);
        let dead = self.view.map_or(0, |view| view.stats.counters.dead);

        let mut json = object_json(host.name.as_str(), self.name, Family::Queue, self.declaration);
        json["type"] = self.declaration.type_name(Family::Queue).into();
        json["arguments"]["x-queue-type"] = json["type"].clone();
        json["state"] = if self.is_paused() { "paused" } else { "running" }.into();
        json["messages_dlx"] = self.unmoved().into();
        json["messages_dead"] = (dead - self.unmoved()).into();
        json["exclusive"] = lifetime.owner.is_some().into();
        json["consumers"] = self.figures.consumers.into();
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
            Some(view) => view.stats.credit > view.stats.counters.leased && !self.is_paused(),
            None => self.figures.consumers > 0,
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

/// Selects the page from the names, and reads only its queues in full.
pub(crate) async fn list(request: &ApiRequest<'_>, host: Option<&str>) -> Reply {
    let mut list = List::new(request).await?;
    let hosts = request.hosts(host).await?;
    wait_for_rates(request, &hosts, None).await?;
    if request.parameter("page").is_none() {
        request.wait_for_large_read().await;
    }

    let mut entries = Vec::new();
    for (index, host) in hosts.iter().enumerate() {
        let mut names = Vec::new();
        for name in request.admin.queue_names(host).await? {
            if list.admits(&name).await {
                names.push(name);
            }
        }
        let keys = sort_keys(request, &list, host, names).await?;
        entries.extend(keys.into_iter().map(|(name, key)| (key, (index, name))));
    }

    let Page { items, counts } = list.select_page(entries)?;
    let mut names_by_host = BTreeMap::<usize, Vec<String>>::new();
    items.iter().for_each(|(index, name)| names_by_host.entry(*index).or_default().push(name.clone()));

    let mut texts = BTreeMap::new();
    for (index, names) in names_by_host {
        let found = describe(request, &hosts[index], &names, |queue| list.text_of(&queue)).await?;
        texts.extend(found.into_iter().map(|(name, text)| ((index, name), text)));
    }
    Page { items: items.iter().filter_map(|item| texts.remove(item)).collect(), counts }.into_reply()
}

/// Reads no more of each queue than the requested order needs.
async fn sort_keys(
    request: &ApiRequest<'_>,
    list: &List<'_, '_>,
    host: &VirtualHost,
    names: Vec<String>,
) -> Result<Vec<(String, Json)>, Refusal> {
    match request.parameter("sort") {
        None | Some("vhost") => Ok(names.into_iter().map(|name| (name, Json::Null)).collect()),
        Some("name") => Ok(names.into_iter().map(|name| (name.clone(), name.into())).collect()),
        Some(path) if QueueTotals::has_field(path) => {
            let mut keys = Vec::new();
            for (name, figures) in request.admin.figures(host, &names).await? {
                let mut numbers = QueueTotals::of_queue(request, host, &name, figures).to_json();
                numbers["consumers"] = figures.consumers.into();
                keys.push((name, list.sort_key(&numbers)));
                tokio::task::consume_budget().await;
            }
            Ok(keys)
        }
        Some(_) => {
            request.wait_for_large_read().await;
            describe(request, host, &names, |queue| list.sort_key(&queue)).await
        }
    }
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
    Ok(describe(request, host, &[name.to_owned()], identity).await?.pop().map(|(_, queue)| queue))
}

/// Describes those queues and streams that exist and are visible, and keeps what `reduce` makes of each.
async fn describe<T>(
    request: &ApiRequest<'_>,
    host: &VirtualHost,
    names: &[String],
    reduce: impl Fn(Json) -> T,
) -> Result<Vec<(String, T)>, Refusal> {
    let streams =
        names.iter().filter_map(|name| Some(stream_topic(&QueueName::parse(name).ok()?)?.to_string()));
    let topics = Names::Only(streams.collect());
    let catalog = request.catalog(host, topics, Names::Only(names.to_vec()), None).await?;
    let placement = placement_json(request, host);

    let mut described = Vec::new();
    for queue in visible_queues(host, &catalog) {
        described.push((queue.name.to_owned(), reduce(queue.to_json(request, host, &placement))));
        tokio::task::consume_budget().await;
    }
    Ok(described)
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
