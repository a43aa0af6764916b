//! `/api/exchanges`. In a path, the default exchange is named `amq.default`.

use crate::error::{ApiError, Reply, no_content, ok, stored};
use crate::list::{List, with_fields};
use crate::rates::{Counted, counters_json};
use crate::request::ApiRequest;
use crate::{channel, policies};
use quorate_amqp::codec::TableBuilder;
use quorate_amqp::codec::method::{ExchangeDeclare, ExchangeDelete};
use quorate_broker::definitions::fields::Fields;
use quorate_broker::definitions::objects::{arguments_of, object_json, short_string};
use quorate_broker::{HideNames, Names, TopicEntry, VirtualHost};
use quorate_topology::{Family, exchange_name, is_stream_topic};
use quorate_types::{DEFAULT_EXCHANGE, Refusal};
use serde_json::Value as Json;

/// No binding has a destination without a name.
pub(crate) const NO_ROUTES: Option<&str> = Some("");

/// Whether the user sees the topic as an exchange.
pub(crate) fn is_visible_exchange(host: &VirtualHost, topic: &str) -> bool {
    !is_stream_topic(topic) && host.visible.contains(topic)
}

pub(crate) async fn list(request: &ApiRequest<'_>, host: Option<&str>) -> Reply {
    let mut list = List::new(request).await?;

    for host in request.hosts(host).await? {
        let mut topics =
            Vec::from_iter(request.catalog(&host, Names::All, Names::NONE, NO_ROUTES).await?.topics);
        topics.retain(|(name, _)| is_visible_exchange(&host, name.as_str()));
        topics.sort_by_key(|(name, _)| name.as_str() != DEFAULT_EXCHANGE);

        for (name, topic) in topics {
            list.push(describe(request, &host, name.as_str(), &topic)).await;
        }
    }

    list.finish()
}

pub(crate) async fn get(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let host = request.host(host).await?;

    ok(&find(request, &host, name).await?.ok_or(ApiError::NotFound)?)
}

pub(crate) async fn put(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let host = request.host(host).await?;
    let body = request.json().await?;

    let arguments = arguments_of(Fields(&body))?;
    let method = exchange_method(exchange_name(name), Fields(&body), &arguments)?;

    let is_new = find(request, &host, name).await?.is_none();
    channel::call(request, &host, method.into()).await?;
    stored(is_new)
}

pub(crate) async fn delete(request: &ApiRequest<'_>, host: &str, name: &str) -> Reply {
    let host = request.host(host).await?;
    find(request, &host, name).await?.ok_or(ApiError::NotFound)?;

    let method = ExchangeDelete {
        exchange: name.as_bytes(),
        if_unused: request.flag("if-unused"),
        ..ExchangeDelete::default()
    };
    channel::call(request, &host, method.into()).await?;
    no_content()
}

async fn find(request: &ApiRequest<'_>, host: &VirtualHost, name: &str) -> Result<Option<Json>, ApiError> {
    let catalog = request.catalog(host, Names::of([name]), Names::NONE, NO_ROUTES).await?;
    let topic = catalog.topics.get(name).filter(|_| is_visible_exchange(host, name));

    Ok(topic.map(|topic| describe(request, host, name, topic)))
}

fn describe(request: &ApiRequest<'_>, host: &VirtualHost, name: &str, topic: &TopicEntry) -> Json {
    let totals = [topic.received, topic.received.saturating_sub(topic.unrouted)];
    let counters = request.api.rates.observe(Counted::Exchange(host.group, name.to_owned()), totals);

    let mut json = with_fields(
        object_json(host.name.as_str(), name, Family::Topic, &topic.declaration),
        policies::applied_json(&topic.declaration),
    );
    json.hide_names(&host.visible);
    if topic.config.has_delays {
        json["messages_delayed"] = topic.delayed.into();
    }
    json["message_stats"] = counters_json(&["publish_in", "publish_out"], &counters);

    json
}

/// The `exchange.declare` that creates the exchange with these fields.
fn exchange_method<'a>(
    name: &'a str,
    fields: Fields<'a>,
    arguments: &'a TableBuilder,
) -> Result<ExchangeDeclare<'a>, Refusal> {
    Ok(ExchangeDeclare {
        exchange: short_string(name)?,
        kind: short_string(fields.optional_text("type")?.unwrap_or("direct"))?,
        durable: fields.flag("durable")?.unwrap_or(true),
        auto_delete: fields.flag("auto_delete")?.unwrap_or(false),
        internal: fields.flag("internal")?.unwrap_or(false),
        arguments: arguments.table(),
        ..ExchangeDeclare::default()
    })
}
