//! The list of topics: "What arrives, and who receives it?"

use super::Page;
use super::routes::topic_label;
use crate::view::{Button, Count, Level, Pager, Sentence, Verdict, format_rate};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::stats::{Counter, Key};
use quorate_client::v1;
use quorate_topology::{Routing, is_standard_exchange, is_stream_topic};
use quorate_types::Permission::Configure;
use std::time::Duration;

/// A topic counts as discarding messages for this long after the last one.
const DISCARDING_WINDOW: Duration = Duration::from_secs(60);

#[derive(Template)]
#[template(path = "pages/topics.html")]
struct Topics<'a> {
    visit: &'a Visit,
    list: v1::ListTopicsResponse,
    pager: Pager,
    create: Option<Button>,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_leader()?;
    let request = v1::ListTopicsRequest {
        after: visit.params.get("after").to_owned(),
        limit: Pager::ROWS,
        name_contains: visit.params.get("contains").trim().to_owned(),
        ignore_case: true,
        ..Default::default()
    };
    let is_filtered = !request.name_contains.is_empty();
    let list = visit.client.list_topics(request).await?;
    let names = list.topics.iter().map(|topic| topic.name.as_str());
    let pager = Pager::new(visit.url.clone(), names, (list.skipped, list.total), "topic");
    let create = Button::link("Create a topic", visit.link("/actions/create-topic"));
    let create = visit.viewer.may_some(Configure, &visit.vhost).then_some(create);
    let has_own_topics = (list.topics.len() as u64) < list.total
        || list.topics.iter().any(|topic| !is_standard_exchange(&topic.name));
    let is_unused = !is_filtered && !has_own_topics && tracked(visit, &visit.vhost).next().is_none();
    let mut verdict = verdict(visit, is_unused);
    verdict.evidence = verdict.evidence.text(visit.read_only_note(create.is_some()));
    Page::new(verdict, &Topics { visit, list, pager, create })
}

fn verdict(visit: &Visit, is_unused: bool) -> Verdict {
    let question = "What arrives, and who receives it?";
    let link = |topic: &v1::TopicStats| {
        Sentence::default().link(topic_label(&topic.name), visit.link_to("/topic", &topic.name))
    };
    if is_unused {
        return Verdict::new(
            question,
            "No topic is in use yet.",
            "Publishers send messages to a topic, and its queues receive them.",
        );
    }
    if let Some(topic) = discarding(visit, &visit.vhost).next() {
        let answer = link(topic).text(" discards messages because no binding matches them.");
        return Verdict::new(question, answer, "Bind a queue to it, or let it retain its messages.");
    }
    let rates: Vec<_> = tracked(visit, &visit.vhost)
        .filter_map(|topic| Some((publish_rate(visit, &topic.name)?, topic)))
        .collect();
    let total: f64 = rates.iter().map(|(rate, _)| rate).sum();
    let none_discarded = "No topic has discarded a message in the last minute.";
    match rates.into_iter().max_by(|a, b| a.0.total_cmp(&b.0)) {
        None => Verdict::new(
            question,
            "The rates are not known yet.",
            "A new topic has a rate after a second, if it is among the first 1,000.",
        ),
        Some(_) if total == 0.0 => Verdict::new(question, "No messages arrive now.", none_discarded),
        Some((rate, busiest)) => {
            let answer =
                format!("{} messages arrive each second, and none is discarded.", format_rate(Some(total)));
            Verdict::new(
                question,
                answer,
                link(busiest).text(format!(" receives the most: {}/s.", format_rate(Some(rate)))),
            )
        }
    }
}

/// The tracked topics that the viewer may see.
fn tracked<'a>(visit: &'a Visit, vhost: &'a str) -> impl Iterator<Item = &'a v1::TopicStats> {
    let all = visit.sample.vhosts.get(vhost).into_iter().flat_map(|sample| &sample.topics);
    all.filter(|topic| visit.viewer.sees(vhost, &topic.name))
}

/// The topics that have recently discarded a message because no binding matched it.
pub(super) fn discarding<'a>(visit: &'a Visit, vhost: &'a str) -> impl Iterator<Item = &'a v1::TopicStats> {
    tracked(visit, vhost).filter(|topic| topic.unrouted > 0 && is_discarding(visit, vhost, &topic.name))
}

pub(super) fn is_discarding(visit: &Visit, vhost: &str, topic: &str) -> bool {
    let rates = visit.sample.history.rates_over(Key::Topic(vhost, topic), DISCARDING_WINDOW);
    rates.is_some_and(|rates| rates[Counter::Unrouted] > 0.0)
}

pub(super) fn publish_rate(visit: &Visit, topic: &str) -> Option<f64> {
    visit.sample.history.rate(Key::Topic(&visit.vhost, topic), Counter::Published)
}

/// Says who receives the messages of a topic, such as "2 queues and 1 topic".
pub(super) fn receivers(topic: &v1::Topic) -> String {
    let has_alternate = topic.config().alternate_topic.is_some();
    let (queues, topics) =
        (u64::from(topic.bound_queues), u64::from(topic.bound_topics) + u64::from(has_alternate));
    let routes_by_name = topic.config().routing == Routing::Name;

    match (queues, topics) {
        _ if is_stream_topic(&topic.name) => queues.counted("consumer"),
        (_, 0) if routes_by_name => "the queue that the routing key names".to_owned(),
        _ if routes_by_name => {
            format!("the queue that the routing key names, and {}", topics.counted("topic"))
        }
        (0, 0) => "no queue".to_owned(),
        (_, 0) => queues.counted("queue"),
        (0, _) => topics.counted("topic"),
        _ => format!("{} and {}", queues.counted("queue"), topics.counted("topic")),
    }
}

impl Topics<'_> {
    fn rate(&self, topic: &v1::Topic) -> String {
        format_rate(publish_rate(self.visit, &topic.name))
    }

    fn unrouted_level(&self, topic: &v1::Topic) -> Level {
        Level::Warning.when(is_discarding(self.visit, &self.visit.vhost, &topic.name))
    }
}
