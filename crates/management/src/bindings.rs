//! `/api/bindings`, and the bindings of one queue or exchange.

use crate::channel;
use crate::error::{ApiError, Reply, no_content, ok};
use crate::exchanges::{NO_ROUTES, is_visible_exchange};
use crate::list::List;
use crate::queues::visible_queues;
use crate::request::ApiRequest;
use axum::http::StatusCode;
use axum::http::header::LOCATION;
use axum::response::IntoResponse;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_amqp::codec::method::{ExchangeBind, ExchangeUnbind, QueueBind, QueueUnbind};
use quorate_amqp::codec::{Method, Table};
use quorate_broker::definitions::fields::Fields;
use quorate_broker::definitions::objects::{arguments_of, binding_json, short_string};
use quorate_broker::{Catalog, Names, VirtualHost};
use quorate_topology::exchange_name;
use quorate_topology::{Binding, Destination, Route};
use quorate_types::{DEFAULT_EXCHANGE, Filter};
use quorate_wire as wire;
use ring::digest::{SHA256, digest};
use serde_json::Value as Json;

/// The characters that are escaped in a `properties_key`, where `~` separates the routing key from the arguments.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// The bytes of a hash that tell the arguments of two bindings apart.
const HASH_BYTES: usize = 9;

/// The role of a queue or exchange in a binding.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Source,
    /// The destination, if that is a queue.
    Queue,
    /// The destination, if that is an exchange.
    Exchange,
}

impl Side {
    fn matches(self, binding: &Json, name: &str) -> bool {
        match self {
            Self::Source => binding["source"] == exchange_name(name),
            Self::Queue => binding["destination"] == name && binding["destination_type"] == "queue",
            Self::Exchange => binding["destination"] == name && binding["destination_type"] == "exchange",
        }
    }
}

/// The two ends that a path names.
#[derive(Clone, Copy)]
pub(crate) struct Ends<'a> {
    host: &'a str,
    source: &'a str,
    side: Side,
    destination: &'a str,
}

impl<'a> Ends<'a> {
    pub(crate) fn of(path: &[&'a str]) -> Option<Self> {
        match *path {
            [_, host, "e", source, "q", destination, ..] => {
                Some(Self { host, source, side: Side::Queue, destination })
            }
            [_, host, "e", source, "e", destination, ..] => {
                Some(Self { host, source, side: Side::Exchange, destination })
            }
            _ => None,
        }
    }

    /// The method that adds or removes a binding between these ends.
    fn method(self, is_bind: bool, key: &'a str, arguments: Table<'a>) -> Result<Method<'a>, ApiError> {
        let source = short_string(exchange_name(self.source))?;
        let destination = short_string(self.destination)?;
        let routing_key = short_string(key)?;

        Ok(match (self.side, is_bind) {
            (Side::Queue, true) => QueueBind {
                exchange: source,
                queue: destination,
                routing_key,
                arguments,
                ..Default::default()
            }
            .into(),
            (Side::Queue, false) => QueueUnbind {
                exchange: source,
                queue: destination,
                routing_key,
                arguments,
                ..Default::default()
            }
            .into(),
            (_, true) => {
                ExchangeBind { source, destination, routing_key, arguments, ..Default::default() }.into()
            }
            (_, false) => {
                ExchangeUnbind { source, destination, routing_key, arguments, ..Default::default() }.into()
            }
        })
    }
}

pub(crate) async fn list(request: &ApiRequest<'_>, host: Option<&str>) -> Reply {
    let mut list = List::new(request).await?;

    for host in request.hosts(host).await? {
        let catalog = request.catalog(&host, Names::All, Names::All, None).await?;
        for binding in visible_bindings(&host, &catalog) {
            list.push(binding).await;
        }
    }

    list.finish()
}

pub(crate) async fn list_of(request: &ApiRequest<'_>, host: &str, side: Side, name: &str) -> Reply {
    let host = request.host(host).await?;
    let catalog = match side {
        Side::Source if name == DEFAULT_EXCHANGE => request.catalog(&host, Names::All, Names::All, NO_ROUTES),
        Side::Source => request.catalog(&host, Names::of([name]), Names::NONE, None),
        Side::Queue | Side::Exchange => request.catalog(&host, Names::All, Names::of([name]), Some(name)),
    };
    let catalog = catalog.await?;

    let exists = match side {
        Side::Queue => visible_queues(&host, &catalog).iter().any(|queue| queue.name == name),
        Side::Source | Side::Exchange => {
            catalog.topics.contains_key(name) && is_visible_exchange(&host, name)
        }
    };
    if !exists {
        return Err(ApiError::NotFound);
    }

    let bindings = visible_bindings(&host, &catalog).filter(|binding| side.matches(binding, name)).collect();
    List::of(request, bindings).await
}

pub(crate) async fn list_between(request: &ApiRequest<'_>, ends: Ends<'_>) -> Reply {
    List::of(request, between(request, &request.host(ends.host).await?, ends).await?).await
}

pub(crate) async fn get(request: &ApiRequest<'_>, ends: Ends<'_>, key: &str) -> Reply {
    ok(&find(request, &request.host(ends.host).await?, ends, key).await?)
}

/// The response names the binding in `Location`, relative to the request's path.
pub(crate) async fn create(request: &ApiRequest<'_>, ends: Ends<'_>) -> Reply {
    let host = request.host(ends.host).await?;
    let body = request.json().await?;
    let key = Fields(&body).optional_text("routing_key")?.unwrap_or_default();
    let arguments = arguments_of(Fields(&body))?;

    channel::call(request, &host, ends.method(true, key, arguments.table())?).await?;

    // The type of the source decides which arguments were stored.
    let catalog = request.catalog(&host, Names::of([ends.source]), Names::NONE, NO_ROUTES).await?;
    let source = catalog.topics.get(ends.source).ok_or(ApiError::NotFound)?;
    let destination = wire::queue(ends.destination)?;
    let binding = Binding::new(
        wire::topic(ends.source)?,
        Destination::Queue(destination.clone()),
        key.to_owned(),
        arguments.table(),
    );
    let selector = binding.selector(source.config.kind)?;

    let key = properties_key(&binding_json(
        host.name.as_str(),
        ends.source,
        &Route::ToQueue(destination, selector),
    ));
    let location = format!("{}/{}", utf8_percent_encode(ends.destination, ESCAPED), key.replace('%', "%25"));
    Ok((StatusCode::CREATED, [(LOCATION, location)]).into_response())
}

pub(crate) async fn delete(request: &ApiRequest<'_>, ends: Ends<'_>, key: &str) -> Reply {
    let host = request.host(ends.host).await?;
    let binding = find(request, &host, ends, key).await?;

    let arguments = arguments_of(Fields(&binding))?;
    channel::call(
        request,
        &host,
        ends.method(false, Fields(&binding).label("routing_key"), arguments.table())?,
    )
    .await?;

    if between(request, &host, ends).await?.contains(&binding) {
        return Err(ApiError::invalid(
            "AMQP cannot name this binding: remove it with `quorate queue unbind`",
        ));
    }
    no_content()
}

/// Some clients do not escape the key a second time for the path, so the plain routing key is accepted too.
async fn find(
    request: &ApiRequest<'_>,
    host: &VirtualHost,
    ends: Ends<'_>,
    key: &str,
) -> Result<Json, ApiError> {
    let bindings = between(request, host, ends).await?;
    let with_key = |key: &str| bindings.iter().find(|binding| binding["properties_key"] == key).cloned();

    with_key(key)
        .or_else(|| with_key(&utf8_percent_encode(key, ESCAPED).to_string()))
        .ok_or(ApiError::NotFound)
}

async fn between(
    request: &ApiRequest<'_>,
    host: &VirtualHost,
    ends: Ends<'_>,
) -> Result<Vec<Json>, ApiError> {
    let Ends { source, destination, .. } = ends;
    let catalog =
        request.catalog(host, Names::of([source]), Names::of([destination]), Some(destination)).await?;
    let connects = |binding: &Json| {
        Side::Source.matches(binding, ends.source) && ends.side.matches(binding, ends.destination)
    };

    Ok(visible_bindings(host, &catalog).filter(connects).collect())
}

/// The bindings of which the user sees both ends. The default exchange comes first.
fn visible_bindings<'a>(
    host: &'a VirtualHost,
    catalog: &'a Catalog,
) -> Box<dyn Iterator<Item = Json> + Send + 'a> {
    let implicit = visible_queues(host, catalog).into_iter().filter_map(|queue| {
        let route = Route::ToQueue(wire::queue(queue.name).ok()?, Filter::exact(queue.name).ok()?.into());
        Some(binding_json(host.name.as_str(), DEFAULT_EXCHANGE, &route))
    });

    let sources = catalog
        .topics
        .iter()
        .filter(|(name, _)| name.as_str() != DEFAULT_EXCHANGE && is_visible_exchange(host, name.as_str()));
    let declared = sources.flat_map(|(name, topic)| {
        topic.routes.iter().map(|route| binding_json(host.name.as_str(), name.as_str(), route))
    });

    let visible = implicit
        .chain(declared)
        .filter(|binding| host.visible.contains(Fields(binding).label("destination")));
    Box::new(visible.map(|mut binding| {
        binding["properties_key"] = properties_key(&binding).into();
        binding
    }))
}

/// Names a binding among those with the same ends.
fn properties_key(binding: &Json) -> String {
    let key = utf8_percent_encode(Fields(binding).label("routing_key"), ESCAPED).to_string();

    match binding["arguments"].to_string().as_str() {
        "{}" if key.is_empty() => "~".to_owned(),
        "{}" => key,
        arguments => format!(
            "{key}~{}",
            URL_SAFE_NO_PAD.encode(&digest(&SHA256, arguments.as_bytes()).as_ref()[..HASH_BYTES])
        ),
    }
}
