//! The page of one topic: "What arrives, and who receives it?"

use super::topic_messages::Messages;
use super::topics::{is_discarding, publish_rate, receivers};
use super::{Page, Tab};
use crate::diagnosis::describe_retention;
use crate::view::{
    Button, Count, Fact, Figure, Level, Sparkline, Url, Verdict, format_duration_ms, format_rate, shorten,
};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::stats::{Counter, Key};
use quorate_client::syntax::{format_binding, format_topic_binding};
use quorate_client::v1;
use quorate_types::Permission::{Configure, Publish};

/// Maximum number of arrows in the drawing of the bindings. `quorate topic describe` lists all of them.
const DRAWN_MAX: usize = 12;
/// Maximum length of a name or filter in the drawing, in characters.
const LABEL_CHARS_MAX: usize = 20;

#[derive(Template)]
#[template(path = "pages/topic.html")]
struct Topic<'a> {
    visit: &'a Visit,
    name: String,
    figures: Vec<Figure>,
    arrows: Vec<Arrow>,
    /// The number of bindings that do not fit into the drawing.
    more_arrows: u64,
    routes_by_name: bool,
    facts: Vec<Fact>,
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

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_shard_leaders()?;
    let mut details = visit.client.describe_topic(visit.name()).await?;
    let topic = details.topic.take().unwrap_or_default();
    let config = topic.config.clone().unwrap_or_default();
    let mut arrows = arrows(visit, &details, &config);
    let more_arrows = arrows.split_off(arrows.len().min(DRAWN_MAX)).len() as u64;
    let messages = Messages::load(visit, &topic).await;
    let body = Topic {
        visit,
        name: shorten(&topic.name),
        figures: figures(visit, &topic),
        arrows,
        more_arrows,
        routes_by_name: config.routing() == v1::Routing::Name,
        facts: facts(&config),
        messages,
    };
    Ok(Page { is_live: !Messages::is_search(visit), ..Page::new(verdict(visit, &topic, &config), &body)? })
}

fn verdict(visit: &Visit, topic: &v1::Topic, config: &v1::TopicConfig) -> Verdict {
    let name = shorten(&topic.name);
    let answer = match publish_rate(visit, &topic.name) {
        _ if is_discarding(visit, &topic.name) => {
            format!("{name} discards messages because no binding matches them.")
        }
        Some(rate) if rate > 0.0 => format!(
            "{} messages arrive each second, and go to {}.",
            format_rate(Some(rate)),
            receivers(topic)
        ),
        _ if topic.next_offset == 0 => {
            format!("No message has arrived yet. It would go to {}.", receivers(topic))
        }
        Some(_) => format!("No messages arrive now. They would go to {}.", receivers(topic)),
        None => format!("Its messages go to {}.", receivers(topic)),
    };
    let evidence = format!(
        "{name} {}.{}",
        describe_retention(config),
        visit.read_only_note(visit.may(Configure, &topic.name))
    );
    let publish =
        Button::link("Publish a test message", visit.link_to("/actions/publish", &topic.name)).primary();
    let bind = Button::link("Bind", visit.link_to("/actions/bind", &topic.name));
    let unbind = Button::link("Remove a binding", visit.link_to("/actions/unbind", &topic.name));
    let may_bind = visit.viewer.may_some(Configure, &visit.namespace);
    let buttons = [
        visit.may(Publish, &topic.name).then_some(publish),
        may_bind.then_some(bind),
        (may_bind && topic.bound_subscriptions + topic.bound_topics > 0).then_some(unbind),
        visit.configure_button("Change settings", "/actions/configure-topic", &topic.name),
        visit.configure_button("Delete", "/actions/delete-topic", &topic.name),
    ];
    let question = Tab::Topics.link(visit).text(format!(" / {name}: what arrives, and who receives it?"));
    Verdict { buttons: buttons.into_iter().flatten().collect(), ..Verdict::new(question, answer, evidence) }
}

fn figures(visit: &Visit, topic: &v1::Topic) -> Vec<Figure> {
    let series =
        |counter| visit.sample.history.rate_series(Key::Topic(&visit.namespace, &topic.name), counter);
    let may_bind = visit.viewer.may_some(Configure, &visit.namespace);
    let remedy = if may_bind { visit.link_to("/actions/bind", &topic.name) } else { visit.link("/access") };
    vec![
        Figure {
            name: "Published",
            value: format_rate(publish_rate(visit, &topic.name)),
            unit: "/s",
            note: match publish_rate(visit, &topic.name) {
                Some(_) => format!("{} so far", topic.next_offset.shortened()),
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
            alert: is_discarding(visit, &topic.name).then_some((Level::Warning, remedy)),
            unit: "",
        },
        Figure {
            name: "Retained",
            value: topic.messages.shortened(),
            note: topic.bytes.size(),
            ..Figure::default()
        },
    ]
}

fn arrows(visit: &Visit, details: &v1::DescribeTopicResponse, config: &v1::TopicConfig) -> Vec<Arrow> {
    let arrow = |filter: String, target: &str, kind: &str, path| Arrow {
        filter,
        target: target.to_owned(),
        kind: kind.to_owned(),
        url: visit.link_to(path, target),
    };
    let subscriptions = details.bindings.iter().map(|binding| {
        let kind = format!("subscription{}", visit.pause_mark(&visit.namespace, &binding.subscription));
        arrow(format_binding(binding), &binding.subscription, &kind, "/subscription")
    });
    let topics = details
        .topic_bindings
        .iter()
        .map(|binding| arrow(format_topic_binding(binding), &binding.to, "topic", "/topic"));
    let alternate = Some(&config.alternate_topic).filter(|name| !name.is_empty());
    let alternate = alternate.map(|name| arrow("all others".to_owned(), name, "alternate topic", "/topic"));
    subscriptions.chain(topics).chain(alternate).collect()
}

fn facts(config: &v1::TopicConfig) -> Vec<Fact> {
    let duration = |ms: Option<u64>| ms.map_or("not set".to_owned(), format_duration_ms);
    let size = |bytes: u64| if bytes == u64::MAX { "unlimited".to_owned() } else { bytes.size() };
    let yes_or_no = |is_set| if is_set { "yes" } else { "no" };

    let mut facts = vec![
        Fact::new("Retention age", duration(config.retention_ms)),
        Fact::new("Retention size", config.retention_bytes.map_or("not set".to_owned(), size)),
        Fact::new("Time to live", duration(config.ttl_ms)),
        Fact::new("Message ID window", duration(config.message_id_window_ms)),
        Fact::new("Compacted", yes_or_no(config.compacted)),
        Fact::new("Spread by key", yes_or_no(config.spread_by_key)),
        Fact::new("Routes by subscription name", yes_or_no(config.routing() == v1::Routing::Name)),
        Fact::new("Deleted when unused", yes_or_no(config.delete_when_unused)),
    ];
    facts.extend(config.internal.then(|| Fact::new("Internal", "yes")));
    facts.extend(config.delayed.then(|| Fact::new("Holds delayed messages", "yes")));
    facts.extend(config.message_ids_max.map(|max| Fact::new("Most message IDs", max.to_string())));
    facts.extend((!config.hash_input.is_empty()).then(|| Fact::new("Hash input", config.hash_input.clone())));
    facts.extend(Fact::annotations(&config.annotations));
    facts
}

/// Cuts a text to the width of a box in the drawing. The template calls this function.
fn label(text: &str) -> String {
    crate::view::printable(text.as_bytes(), LABEL_CHARS_MAX)
}
