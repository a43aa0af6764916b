//! The page of one message: "What happened to it?"

use super::Page;
use super::message_history::{Event, MessageHistory};
use super::message_row::{HEADER_PREFIX, scheduled_for_ms};
use crate::view::{
    Button, Command, Count, Fact, Sentence, Url, Verdict, format_duration_ms, indent_json, preview,
    printable, shorten,
};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::{Message, StoredMessage};
use quorate_types::Permission::Configure;

/// The page shows at most this many characters of a payload. It is also the limit in bytes for an argument of the
/// command that publishes a copy: shells accept longer arguments, but they are unreadable.
const PAYLOAD_CHARS_MAX: usize = 16 << 10;
const HEADERS_LISTED_MAX: usize = 100;

#[derive(Template)]
#[template(path = "pages/message.html")]
struct MessagePage {
    topic: String,
    events: Vec<Event>,
    /// The start of the node's record of settlements, if the message may be older.
    known_since: Option<String>,
    /// `None` if the message is no longer retained.
    content: Option<Content>,
}

struct Content {
    facts: Vec<Fact>,
    payload: String,
    download: Url,
    /// The command that publishes a copy. `None` if the key or the headers are binary, too long or otherwise unfit for
    /// a command line.
    copy: Option<Command>,
    copy_needs_file: bool,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_shard_leaders()?;
    let (topic, shard) = (visit.name(), visit.shard_of_message());
    let offset = visit.offset()?;
    let mut history = MessageHistory::load(visit, topic, shard, offset).await?;
    let is_scheduled =
        history.message.as_ref().is_some_and(|stored| scheduled_for_ms(stored, visit.now()).is_some());
    let action =
        |path| visit.link_to(path, topic).with("offset", offset).with_all("shard", visit.named_shard(shard));
    let mut buttons = std::mem::take(&mut history.buttons);
    if is_scheduled && history.is_unsettled && visit.may(Configure, topic) {
        buttons.push(Button::link("Cancel", action("/actions/cancel")));
    }
    let question = Sentence::default().link(topic, visit.link_to("/topic", topic));
    let question = question.text(format!(" / {offset}: what happened to this message?"));
    let (answer, evidence) = history.verdict();
    let body = MessagePage {
        topic: shorten(topic),
        content: history.message.as_ref().map(|stored| Content::new(visit, stored, action("/payload"))),
        known_since: history.known_since.map(|since| visit.now().time(since)),
        events: history.events,
    };
    Page::new(Verdict { buttons, ..Verdict::new(question, answer, evidence) }, &body)
}

impl Content {
    fn new(visit: &Visit, stored: &StoredMessage, download: Url) -> Self {
        let message = &stored.message;
        let ttl_ms = u64::try_from(message.ttl.as_millis()).unwrap_or(u64::MAX);
        let properties = [
            ("Subject", message.subject.clone()),
            ("Key", preview(&message.key)),
            ("Message ID", preview(message.message_id.as_bytes())),
            (
                "Priority",
                Some(message.priority)
                    .filter(|priority| *priority > 0)
                    .map(|priority| priority.to_string())
                    .unwrap_or_default(),
            ),
            ("Time to live", if ttl_ms > 0 { format_duration_ms(ttl_ms) } else { String::new() }),
            ("Size", (message.payload.len() as u64).size()),
        ];
        let properties = properties
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| Fact::new(name, value));
        let headers = message.headers.iter().take(HEADERS_LISTED_MAX);
        let headers = headers.map(|(name, value)| {
            Fact::new(format!("Header {}", preview(name.as_bytes())), printable(value, 1_000))
        });
        let text = as_argument(&message.payload);
        let command = visit.command("publish", visit.name());
        let command = match text {
            Some(text) => command.argument(text),
            None => command.option("file", "payload.bin"),
        };
        Self {
            facts: properties.chain(headers).collect(),
            payload: text
                .and_then(indent_json)
                .unwrap_or_else(|| printable(&message.payload, PAYLOAD_CHARS_MAX)),
            download,
            copy: with_properties(command, message, ttl_ms),
            copy_needs_file: text.is_none(),
        }
    }
}

/// Returns the bytes as text, if they can be an argument of a command.
fn as_argument(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| text.len() <= PAYLOAD_CHARS_MAX && !text.contains('\0'))
}

/// Adds the options that give a copy the same properties. The copy gets no delay, and no message ID, because the topic
/// could then drop it as a duplicate.
fn with_properties(command: Command, message: &Message, ttl_ms: u64) -> Option<Command> {
    let own_headers = message.headers.iter().filter(|(name, _)| !name.starts_with(HEADER_PREFIX));
    let header = |(name, value): &(String, quorate_client::Bytes)| {
        Some(format!(
            "{}={}",
            as_argument(name.as_bytes()).filter(|name| !name.contains('='))?,
            as_argument(value)?
        ))
    };
    let headers: Vec<String> = own_headers.map(header).collect::<Option<_>>()?;
    let command = command
        .options("subject", Some(&message.subject).filter(|subject| !subject.is_empty()))
        .options("key", Some(as_argument(&message.key)?).filter(|key| !key.is_empty()))
        .options("priority", Some(message.priority).filter(|priority| *priority > 0))
        .options("ttl", (ttl_ms > 0).then(|| format_duration_ms(ttl_ms)));
    (headers.iter().map(String::len).sum::<usize>() <= PAYLOAD_CHARS_MAX)
        .then(|| command.options("header", headers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_has_the_properties_and_only_the_publishers_headers() {
        let message = Message::new("")
            .subject("7.paid")
            .key("k 1")
            .header("a", "b=c")
            .header("quorate-origin-topic", "t");
        let command = with_properties(Command::new("publish"), &message.message_id("7"), 0).unwrap();
        assert_eq!(command.to_string(), "quorate publish --subject 7.paid --key 'k 1' --header a=b=c");
    }

    #[test]
    fn no_command_is_shown_if_it_would_publish_another_message() {
        let messages = [
            Message::new("").key(&b"\xff"[..]),
            Message::new("").header("a=b", "c"),
            Message::new("").header("a", "\0"),
        ];
        assert!(
            messages.iter().all(|message| with_properties(Command::new("publish"), message, 0).is_none())
        );
    }
}
