//! The page of one topic: "What arrives, and who receives it?"

use super::routes::topic_label;
use super::topic_messages::Messages;
use super::topics::{is_discarding, publish_rate, receivers};
use super::{Page, Tab};
use crate::diagnosis::describe_retention;
use crate::view::{Button, Count, Fact, Figure, Level, Sparkline, Url, Verdict, format_rate, shorten};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::stats::{Counter, Key};
use quorate_client::syntax::{format_binding, format_routing_key, format_topic_binding};
use quorate_client::v1;
use quorate_topology::{Family, Routing, TopicConfig, is_stream_topic};
use quorate_types::Permission::{Configure, Publish};

/// Maximum number of arrows in the drawing of the bindings. `quorate topic describe` lists all of them.
const DRAWN_MAX: usize = 12;

/// Instances of one program make the same mistake, so a few of them suffice.
const CLIENTS_NAMED_MAX: usize = 3;
/// Maximum length of a name or filter in the drawing, in characters.
const LABEL_CHARS_MAX: usize = 20;

#[derive(Template)]
#[template(path = "pages/topic.html")]
struct Topic<'a> {
    visit: &'a Visit,
    name: String,
    /// Such as "fanout exchange", or "stream".
    kind: String,
    figures: Vec<Figure>,
    arrows: Vec<Arrow>,
    /// The number of bindings that do not fit into the drawing.
    more_arrows: u64,
    routes_by_name: bool,
    /// Whether MQTT sessions can receive the messages.
    has_sessions: bool,
    facts: Vec<Fact>,
    unrouted: Vec<UnroutedRow>,
    /// An error if the viewer may not read the topic, the search is invalid, or the read failed.
    messages: Result<Messages, Failure>,
}

/// An arrow in the drawing: a binding, or the route to the alternate topic.
struct Arrow {
    filter: String,
    target: String,
    kind: String,
    url: Url,
}

struct UnroutedRow {
    routing_key: String,
    time: String,
    /// Some connected clients whose last unrouted message had this key.
    clients: String,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_leader()?;
    let mut details = visit.client.describe_topic(visit.name()).await?;
    let topic = details.topic.take().unwrap_or_default();
    let config = topic.config();
    let mut arrows = arrows(visit, &details, &config, &bound_queues(visit, &details).await);
    let more_arrows = arrows.split_off(arrows.len().min(DRAWN_MAX)).len() as u64;
    let messages = Messages::load(visit, &topic).await;
    let body = Topic {
        visit,
        name: shorten(topic_label(&topic.name)),
        kind: kind_of(&topic),
        figures: figures(visit, &topic),
        arrows,
        more_arrows,
        has_sessions: visit.name() == quorate_types::mqtt::TOPIC
            && visit.vhost_sample().is_some_and(|sample| sample.mqtt_sessions > 0),
        routes_by_name: config.routing == Routing::Name,
        facts: facts(&topic),
        unrouted: unrouted_rows(visit, &details.unrouted_keys).await,
        messages,
    };
    Ok(Page { is_live: !Messages::is_search(visit), ..Page::new(verdict(visit, &topic, &config), &body)? })
}

/// The rows are useful without their clients, so a failure is ignored.
async fn unrouted_rows(visit: &Visit, keys: &[v1::UnroutedKey]) -> Vec<UnroutedRow> {
    let mut connections = Vec::new();
    if !keys.is_empty() && visit.viewer.observes_cluster() {
        let request = v1::ListConnectionsRequest { contains: visit.name().to_owned(), ..Default::default() };
        connections = visit.client.list_connections(request).await.unwrap_or_default().connections;
    }

    let rows = keys.iter().map(|key| {
        let address = Some(v1::PublishAddress {
            vhost: visit.vhost.clone(),
            topic: visit.name().to_owned(),
            routing_key: key.routing_key.clone(),
        });
        let senders = connections.iter().filter(|one| one.last_unrouted == address).take(CLIENTS_NAMED_MAX);

        UnroutedRow {
            routing_key: format_routing_key(visit.name(), &key.routing_key),
            time: visit.now().time(key.at_ms),
            clients: Vec::from_iter(senders.map(|one| format!("{} {} {}", one.name, one.user, one.address)))
                .join(", "),
        }
    });
    rows.collect()
}

fn kind_of(topic: &v1::Topic) -> String {
    if is_stream_topic(&topic.name) { topic.type_name() } else { format!("{} exchange", topic.type_name()) }
}

/// The queues in the drawing. It is useful without their types, so a failure is ignored.
async fn bound_queues(visit: &Visit, details: &v1::DescribeTopicResponse) -> Vec<v1::Queue> {
    let names: Vec<String> =
        details.bindings.iter().take(DRAWN_MAX).map(|binding| binding.queue.clone()).collect();
    if names.is_empty() {
        return Vec::new();
    }

    let list = visit.client.list_queues(v1::ListQueuesRequest { names, ..Default::default() }).await;
    list.map(|list| list.queues).unwrap_or_default()
}

fn verdict(visit: &Visit, topic: &v1::Topic, config: &TopicConfig) -> Verdict {
    let name = shorten(topic_label(&topic.name));
    let answer = match publish_rate(visit, &topic.name) {
        _ if is_discarding(visit, &visit.vhost, &topic.name) => {
            format!("{name} discards messages because no binding matches them.")
        }
        Some(rate) if rate > 0.0 => format!(
            "{} messages arrive each second, and go to {}.",
            format_rate(Some(rate)),
            receivers(topic)
        ),
        _ if topic.published == 0 => {
            format!("No message has arrived yet. It would go to {}.", receivers(topic))
        }
        Some(_) => format!("No messages arrive now. They would go to {}.", receivers(topic)),
        None => format!("Its messages go to {}.", receivers(topic)),
    };
    let evidence = format!(
        "This {} {}.{}",
        kind_of(topic),
        describe_retention(config),
        visit.read_only_note(visit.may(Configure, &topic.name))
    );
    let publish =
        Button::link("Publish a test message", visit.link_to("/actions/publish", &topic.name)).primary();
    let bind = Button::link("Bind", visit.link_to("/actions/bind", &topic.name));
    let unbind = Button::link("Remove a binding", visit.link_to("/actions/unbind", &topic.name));
    let may_bind = visit.viewer.may_some(Configure, &visit.vhost);
    let buttons = [
        visit.may(Publish, &topic.name).then_some(publish),
        may_bind.then_some(bind),
        (may_bind && topic.bound_queues + topic.bound_topics > 0).then_some(unbind),
        visit.configure_button("Change settings", "/actions/configure-topic", &topic.name),
        visit.configure_button("Delete", "/actions/delete-topic", &topic.name),
    ];
    let question = Tab::Topics.link(visit).text(format!(" / {name}: what arrives, and who receives it?"));
    Verdict { buttons: buttons.into_iter().flatten().collect(), ..Verdict::new(question, answer, evidence) }
}

fn figures(visit: &Visit, topic: &v1::Topic) -> Vec<Figure> {
    let series = |counter| visit.sample.history.rate_series(Key::Topic(&visit.vhost, &topic.name), counter);
    let may_bind = visit.viewer.may_some(Configure, &visit.vhost);
    let remedy = if may_bind { visit.link_to("/actions/bind", &topic.name) } else { visit.link("/access") };
    vec![
        Figure {
            name: "Published",
            value: format_rate(publish_rate(visit, &topic.name)),
            unit: "/s",
            note: match publish_rate(visit, &topic.name) {
                Some(_) => format!("{} so far", topic.published.shortened()),
                None => "measuring".to_owned(),
            },
            history: Some(Sparkline::of_rate(&series(Counter::Published), visit.now())),
            alert: None,
        },
        Figure {
            name: "Unrouted",
            value: topic.unrouted.shortened(),
            note: "discarded so far, because no binding matched".to_owned(),
            history: Some(Sparkline::of_rate(&series(Counter::Unrouted), visit.now())),
            alert: is_discarding(visit, &visit.vhost, &topic.name).then_some((Level::Warning, remedy)),
            unit: "",
        },
        Figure {
            name: "Stored",
            value: topic.messages.shortened(),
            note: topic.bytes.size(),
            ..Figure::default()
        },
    ]
}

fn arrows(
    visit: &Visit,
    details: &v1::DescribeTopicResponse,
    config: &TopicConfig,
    bound: &[v1::Queue],
) -> Vec<Arrow> {
    let arrow = |filter: String, target: &str, kind: &str, path| Arrow {
        filter,
        target: target.to_owned(),
        kind: kind.to_owned(),
        url: visit.link_to(path, target),
    };
    let queues = details.bindings.iter().map(|binding| {
        let queue = bound.iter().find(|queue| queue.name() == binding.queue);
        let queue_type = queue.map(|queue| format!("{} ", queue.type_name())).unwrap_or_default();
        let kind = format!("{queue_type}queue{}", visit.pause_mark(&visit.vhost, &binding.queue));
        arrow(format_binding(binding), &binding.queue, &kind, "/queue")
    });
    let topics = details.topic_bindings.iter().map(|binding| {
        let kind = if is_stream_topic(&binding.to) { "stream" } else { "exchange" };
        arrow(format_topic_binding(binding), &binding.to, kind, "/topic")
    });
    let alternate = config.alternate_topic.as_ref().map(|name| name.as_str());
    let alternate =
        alternate.map(|name| arrow("all others".to_owned(), name, "alternate exchange", "/topic"));
    queues.chain(topics).chain(alternate).collect()
}

fn facts(topic: &v1::Topic) -> Vec<Fact> {
    let mut facts = vec![Fact::new("Type", topic.type_name())];
    facts.extend(Fact::settings(&topic.settings(), Family::Topic, &topic.policies));
    facts
}

/// Cuts a text to the width of a box in the drawing. The template calls this function.
fn label(text: &str) -> String {
    crate::view::printable(text.as_bytes(), LABEL_CHARS_MAX)
}
