//! The search in all virtual hosts: "Where is it?"

use super::Page;
use crate::view::{Button, Command, Count, Url, Verdict, join_with_and, shorten};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::syntax::format_object_kind;
use quorate_client::v1::{self, ObjectKind};
use quorate_topology::stream_topic;
use quorate_types::QueueName;

/// A user would not read more rows. A longer text finds the others.
const RESULTS_MAX: u32 = 200;

/// The page names this many virtual hosts that did not answer.
const UNAVAILABLE_NAMED_MAX: usize = 5;

#[derive(Template)]
#[template(path = "pages/search.html")]
struct Search<'a> {
    rows: Vec<Row<'a>>,
    command: Command,
}

struct Row<'a> {
    name: &'a str,
    url: Url,
    kind: &'static str,
    virtual_host: &'a str,
    messages: String,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let text = visit.params.get("find").trim();
    let found = visit.client.search(text, RESULTS_MAX).await?;

    let count = found.results.len() as u64;
    if count == 0 && found.unavailable_vhosts.is_empty() && !text.is_empty() {
        return super::trace::page(visit).await;
    }

    let answer = match count {
        0 => format!("No name contains \"{}\".", shorten(text)),
        _ if found.has_more => format!("More than {count} names contain \"{}\".", shorten(text)),
        _ => format!(
            "{} {} \"{}\".",
            count.counted("name"),
            count.choose("contains", "contain"),
            shorten(text)
        ),
    };
    let evidence = match found.unavailable_vhosts.as_slice() {
        [] => "The search covers the queues, streams, exchanges and MQTT clients of all virtual hosts that you may see."
            .to_owned(),
        all => format!(
            "The result is incomplete: {} did not answer, such as {}.",
            (all.len() as u64).counted("virtual host"),
            join_with_and(all.iter().take(UNAVAILABLE_NAMED_MAX).map(String::as_str))
        ),
    };

    let rows = found.results.iter().map(|result| Row::new(visit, result)).collect();
    let body = Search { rows, command: Command::new("search").argument(text) };
    let buttons =
        vec![Button::link("Look for a message with this ID", visit.link("/trace").with("find", text))];
    Ok(Page {
        is_live: false,
        ..Page::new(Verdict { buttons, ..Verdict::new("Where is it?", answer, evidence) }, &body)?
    })
}

impl<'a> Row<'a> {
    fn new(visit: &Visit, result: &'a v1::SearchResult) -> Self {
        let url = match result.kind() {
            ObjectKind::Queue => visit.link_to("/queue", &result.name),
            ObjectKind::Exchange => visit.link_to("/topic", &result.name),
            ObjectKind::MqttSession => visit.link_to("/mqtt-session", &result.name),
            ObjectKind::Stream => {
                let topic = QueueName::parse(&result.name).ok().as_ref().and_then(stream_topic);
                visit.link("/topic").with_all("name", topic)
            }
            ObjectKind::VirtualHost | ObjectKind::Unspecified => visit.link("/"),
        };

        Self {
            name: &result.name,
            url: url.with("vhost", &result.vhost),
            kind: format_object_kind(result.kind()),
            virtual_host: &result.vhost,
            messages: result.messages.map(u64::grouped).unwrap_or_default(),
        }
    }
}
