//! The page of one message: "What happened to it?"

use super::Page;
use super::message_row::{added_header, scheduled_for_ms};
use super::story::{self, Story};
use crate::view::{Button, Command, Count, Fact, Sentence, Url, indent_json, preview, printable, shorten};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::syntax::{Metadata, format_duration};
use quorate_client::trace::format_gaps;
use quorate_client::{Death, Message, StoredMessage, v1};
use quorate_types::DEFAULT_EXCHANGE;
use quorate_types::Permission::{Configure, Consume, Publish};
use quorate_types::message::{Value, is_death_header};

/// The page shows at most this many characters of a payload. It is also the limit in bytes for an argument of the
/// command that publishes a copy: shells accept longer arguments, but they are unreadable.
const PAYLOAD_CHARS_MAX: usize = 16 << 10;
/// The page lists at most this many headers, and this many deaths.
const HEADERS_LISTED_MAX: usize = 100;
/// Each update of the page searches the journal again, so the page updates itself only for a message of at most this age.
const LIVE_AGE_MS_MAX: u64 = 10 * 60 * 1_000;

#[derive(Template)]
#[template(path = "pages/message.html")]
struct MessagePage {
    topic: String,
    story: Story,
    /// The page of the message in the topic to which it was published, if that is another one.
    origin: Option<Url>,
    gaps: String,
    /// `None` if the message is no longer retained.
    content: Option<Content>,
}

struct Content {
    facts: Vec<Fact>,
    deaths: Vec<DeathRow>,
    payload: String,
    download: Url,
    /// The command that publishes a copy. `None` if the key or the headers are binary, too long or otherwise unfit for
    /// a command line.
    copy: Option<Command>,
    copy_needs_file: bool,
}

struct DeathRow {
    death: Death,
    time: String,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_leader()?;
    let topic = visit.name();
    let offset = visit.offset()?;
    let request =
        v1::TraceRequest { topic: topic.to_owned(), offset, linearizable: true, ..Default::default() };

    let mut found = visit.client.trace(request, drop).await?;

    let story = found.stories.pop().unwrap_or_default();
    let stored = visit.client.message_at(topic, offset).await?;

    let question = Sentence::default().link(topic, visit.link_to("/topic", topic));
    let mut verdict =
        story::verdict(visit, question.text(format!(" / {offset}: what happened to this message?")), &story)
            .await;

    let is_scheduled = stored.as_ref().is_some_and(|stored| scheduled_for_ms(stored, visit.now()).is_some());
    let action = |path| visit.link_to(path, topic).with("offset", offset);

    if is_scheduled && story.events.iter().any(|event| event.status.is_some()) && visit.may(Configure, topic)
    {
        verdict.buttons.push(Button::link("Cancel", action("/actions/cancel")));
    }
    if stored.is_some() && (visit.may(Publish, topic) || visit.may(Publish, DEFAULT_EXCHANGE)) {
        verdict.buttons.push(Button::link("Publish a copy", action("/actions/publish-copy")));
    }

    let body = MessagePage {
        topic: shorten(topic),
        content: stored.as_ref().map(|stored| Content::new(visit, stored, action("/payload"))),
        story: Story::new(visit, &story),
        origin: stored.as_ref().and_then(|stored| origin_of(visit, &stored.message)),
        gaps: format_gaps(&found.gaps, |at| visit.now().time(at)),
    };
    let is_live =
        story.events.first().is_some_and(|first| visit.now().0.saturating_sub(first.at_ms) < LIVE_AGE_MS_MAX);
    Ok(Page { is_live, ..Page::new(verdict, &body)? })
}

fn origin_of(visit: &Visit, message: &Message) -> Option<Url> {
    ["dead-letter", "origin"].into_iter().find_map(|kind| {
        let topic =
            added_header(message, &format!("{kind}-topic")).filter(|topic| visit.may(Consume, topic))?;
        let offset = added_header(message, &format!("{kind}-offset"))?.parse().ok()?;

        Some(visit.link_to_message(topic, offset))
    })
}

impl Content {
    fn new(visit: &Visit, stored: &StoredMessage, download: Url) -> Self {
        let message = &stored.message;
        let deaths = message.deaths().into_iter().take(HEADERS_LISTED_MAX);
        let deaths: Vec<_> =
            deaths.map(|death| DeathRow { time: visit.now().time(death.time.get()), death }).collect();

        let headers = message.headers.iter().filter(|(name, _)| deaths.is_empty() || !describes_death(name));
        let headers = headers.take(HEADERS_LISTED_MAX).map(|(name, value)| {
            Fact::new(format!("Header {}", preview(name.as_bytes())), printable(value, 1_000))
        });
        let facts = option_facts(message).chain(property_facts(visit, message)).chain(headers).collect();

        let text = as_argument(&message.payload);
        let command = visit.command("publish", visit.name());
        let command = match text {
            Some(text) => command.argument(text),
            None => command.option("file", "payload.bin"),
        };

        Self {
            facts,
            deaths,
            payload: text
                .and_then(indent_json)
                .unwrap_or_else(|| printable(&message.payload, PAYLOAD_CHARS_MAX)),
            download,
            copy: with_properties(command, &message.fresh_copy()),
            copy_needs_file: text.is_none(),
        }
    }
}

/// Whether a header repeats what the table of deaths and the history show.
fn describes_death(header: &str) -> bool {
    is_death_header(header.as_bytes())
        || (header.starts_with("quorate-dead-letter-") && !header.ends_with("-failure"))
}

fn option_facts(message: &Message) -> impl Iterator<Item = Fact> {
    // The AMQP properties have their own priority and expiration.
    let is_native = message.amqp_properties.is_empty();
    let priority = (is_native && message.priority > 0).then(|| message.priority.to_string());
    let ttl = (is_native && !message.ttl.is_zero()).then(|| format_duration(message.ttl));

    let options = [
        ("Routing key", message.routing_key.clone()),
        ("Key", preview(&message.key)),
        ("Message ID", preview(message.message_id.as_bytes())),
        ("Priority", priority.unwrap_or_default()),
        ("Time to live", ttl.unwrap_or_default()),
        ("Size", (message.payload.len() as u64).size()),
    ];
    options.into_iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| Fact::new(name, value))
}

fn property_facts(visit: &Visit, message: &Message) -> Vec<Fact> {
    let values = message.properties().unwrap_or_default().values();

    let facts = values.map(|(name, value)| {
        let fact = Fact::new(name, printable(&value.to_text().unwrap_or_default(), 1_000));
        match value {
            Value::Timestamp(seconds) => fact.note(visit.now().time(seconds.saturating_mul(1_000))),
            _ => fact,
        }
    });
    facts.collect()
}

/// Returns the bytes as text, if they can be an argument of a command.
fn as_argument(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| text.len() <= PAYLOAD_CHARS_MAX && !text.contains('\0'))
}

/// Adds the options that publish a message with the routing key, key, headers and properties of `copy`.
fn with_properties(command: Command, copy: &Message) -> Option<Command> {
    let Metadata { headers, properties } = Metadata::of(copy)?;
    if headers.iter().map(String::len).sum::<usize>() > PAYLOAD_CHARS_MAX {
        return None;
    }

    let is_native = properties.is_empty();
    Some(
        command
            .options("routing-key", Some(&copy.routing_key).filter(|routing_key| !routing_key.is_empty()))
            .options("key", Some(as_argument(&copy.key)?).filter(|key| !key.is_empty()))
            .options("priority", (is_native && copy.priority > 0).then_some(copy.priority))
            .options("ttl", (is_native && !copy.ttl.is_zero()).then(|| format_duration(copy.ttl)))
            .options("header", headers)
            .options("property", properties),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_has_the_properties_and_only_the_publishers_headers() {
        let message = Message::new("")
            .routing_key("7.paid")
            .key("k 1")
            .header("a", "b=c")
            .header("quorate-origin-topic", "t");
        let command =
            with_properties(Command::new("publish"), &message.message_id("7").fresh_copy()).unwrap();
        assert_eq!(command.to_string(), "quorate publish --routing-key 7.paid --key 'k 1' --header a=b=c");
    }

    #[test]
    fn no_command_is_shown_if_it_would_publish_another_message() {
        let messages = [
            Message::new("").key(&b"\xff"[..]),
            Message::new("").header("a=b", "c"),
            Message::new("").header("a", "\0"),
        ];
        assert!(messages.iter().all(|message| with_properties(Command::new("publish"), message).is_none()));
    }
}
