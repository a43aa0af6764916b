//! The search for a message by its ID or its routing key: "Where did it go?"
//!
//! A long search shows its progress, and continues with the next request. Its whole state is in the URL, so any node can answer that.

use super::story::{self, Story};
use super::{Page, Tab};
use crate::diagnosis::{describe_fates, losses};
use crate::view::{Button, Command, Sentence, Url, Verdict, shorten};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::syntax::{format_routing_key, parse_routing_key, parse_time};
use quorate_client::trace::{MISSING_ID_ADVICE, NOT_FOUND_ADVICE, add_result, format_gaps};
use quorate_client::{Millis, v1};
use std::cmp::Reverse;
use std::time::Duration;
use tokio::time::Instant;

/// A search that has found nothing shows its progress after this time.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(700);

/// With this many messages, the search does not continue in further virtual hosts.
const STORIES_MAX: usize = 100;

#[derive(Template)]
#[template(path = "pages/trace.html")]
struct TracePage<'a> {
    visit: &'a Visit,
    /// Newest first.
    stories: Vec<FoundMessage>,
    older: Option<Url>,
    gaps: String,
    command: Command,
}

struct FoundMessage {
    vhost: String,
    fate: String,
    story: Story,
}

/// The messages that the viewer looks for.
#[derive(Clone, Copy)]
enum Wanted<'a> {
    Id(&'a str),
    RoutingKey { topic: &'a str, text: &'a str },
}

impl<'a> Wanted<'a> {
    fn of(visit: &'a Visit) -> Result<Self, Failure> {
        match (visit.params.given("find"), visit.params.given("topic")) {
            (Some(id), _) => Ok(Self::Id(id.trim())),
            (None, Some(topic)) => {
                Ok(Self::RoutingKey { topic: topic.trim(), text: visit.params.get("key") })
            }
            (None, None) => Err(Failure::invalid("type a message ID, or an exchange and a routing key")),
        }
    }

    fn request(self) -> v1::TraceRequest {
        match self {
            Self::Id(id) => v1::TraceRequest { id: id.to_owned().into(), ..Default::default() },
            Self::RoutingKey { topic, text } => v1::TraceRequest {
                topic: topic.to_owned(),
                routing_key: Some(parse_routing_key(topic, text)),
                ..Default::default()
            },
        }
    }

    /// The URL that starts this search.
    fn url(self, visit: &Visit) -> Url {
        match self {
            Self::Id(id) => visit.link("/trace").with("find", id),
            Self::RoutingKey { topic, text } => visit.link("/trace").with("topic", topic).with("key", text),
        }
    }

    fn command(self, vhost: &str) -> Command {
        let command = match self {
            Self::Id(id) => Command::new("trace").argument(id),
            Self::RoutingKey { topic, text } => {
                Command::new("trace").option("topic", topic).option("routing-key", text)
            }
        };
        command.vhost(vhost)
    }

    fn noun(self) -> &'static str {
        match self {
            Self::Id(_) => "ID",
            Self::RoutingKey { .. } => "routing key",
        }
    }

    fn question(self, vhost: Option<&str>) -> Sentence {
        let subject = match self {
            Self::Id(id) => Sentence::default().name(id),
            Self::RoutingKey { text, .. } => Sentence::from("the message with the key ").name(text),
        };
        let place = vhost.map(|name| format!(" in virtual host {}", shorten(name))).unwrap_or_default();

        Sentence::from("Where did ").then(subject).text(format!(" go{place}?"))
    }

    fn not_found(self) -> Verdict {
        let (name, explanation) = match self {
            Self::Id(id) => (
                format!("\"{}\"", shorten(id)),
                format!(
                    "The journal has no message with exactly this ID that you may see. {MISSING_ID_ADVICE}"
                ),
            ),
            Self::RoutingKey { topic, text } => (
                format_routing_key(topic, &shorten(&parse_routing_key(topic, text))),
                format!(
                    "The journal has no message that was published to {} with exactly this key.",
                    shorten(topic)
                ),
            ),
        };

        Verdict::new(
            "Where is it?",
            format!("No message was found for {name}."),
            format!("{explanation} {NOT_FOUND_ADVICE}"),
        )
    }
}

/// A search for an ID continues in the other virtual hosts, to which a link may have moved the message.
pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let wanted = Wanted::of(visit)?;
    let until = visit
        .params
        .given("until")
        .map(|text| parse_time(text.trim()))
        .transpose()
        .map_err(Failure::invalid)?;
    let vhosts = match wanted {
        Wanted::Id(_) => vhosts_to_search(visit),
        Wanted::RoutingKey { .. } => vec![visit.vhost.as_str()],
    };
    let started_at = Instant::now();

    let mut part = visit.params.number("part").unwrap_or(0);
    let mut cursor = visit.params.number("index").map(|index| v1::TraceCursor {
        index,
        at_ms: visit.params.number("at").unwrap_or(0),
        ..Default::default()
    });
    let mut all = v1::TraceResponse {
        gaps: visit.params.all("gap").filter_map(parse_gap).collect(),
        ..Default::default()
    };

    let mut stories = Vec::new();

    while let Some(&vhost) = vhosts.get(part)
        && stories.len() < STORIES_MAX
    {
        let request = v1::TraceRequest {
            cursor,
            linearizable: vhost == visit.vhost,
            until_ms: until.map(Millis::get),
            ..wanted.request()
        };
        let mut found = match visit.client.vhost(vhost).trace_step(request).await {
            Ok(found) => found,
            Err(error) if vhost == visit.vhost => return Err(error.into()),
            Err(_) => v1::TraceResponse {
                gaps: vec![v1::JournalGap { from_ms: 0, until_ms: visit.now().0 }],
                ..Default::default()
            },
        };
        stories.extend(found.stories.drain(..).map(|story| (vhost, story)));

        found.gaps.extend(found.next.iter_mut().flat_map(|next| next.gaps.drain(..)));
        cursor = add_result(&mut all, found);
        part += usize::from(cursor.is_none());

        if stories.is_empty()
            && !all.has_more
            && started_at.elapsed() > PROGRESS_INTERVAL
            && part < vhosts.len()
        {
            let percent =
                (100 * part + cursor.as_ref().map_or(0, |next| next.percent as usize)) / vhosts.len();
            return Ok(progress(visit, wanted, percent, part, cursor.as_ref(), &all.gaps));
        }
    }

    all.has_more |= part < vhosts.len();
    stories.sort_by_key(|(_, story)| Reverse(published_at(story)));
    result(visit, wanted, &stories, &all).await
}

fn vhosts_to_search(visit: &Visit) -> Vec<&str> {
    let names = visit.sample.vhosts.keys().map(String::as_str);
    let mut vhosts = Vec::from_iter(names.filter(|name| visit.viewer.sees_vhost(name)));

    vhosts.sort_by_key(|name| *name != visit.vhost);
    vhosts
}

fn parse_gap(text: &str) -> Option<v1::JournalGap> {
    let (from, until) = text.split_once('-')?;

    Some(v1::JournalGap { from_ms: from.parse().ok()?, until_ms: until.parse().ok()? })
}

fn progress(
    visit: &Visit,
    wanted: Wanted<'_>,
    percent: usize,
    part: usize,
    cursor: Option<&v1::TraceCursor>,
    gaps: &[v1::JournalGap],
) -> Page {
    let next = wanted
        .url(visit)
        .with("until", visit.params.get("until"))
        .with("part", part)
        .with_all("index", cursor.map(|next| next.index))
        .with_all("at", cursor.map(|next| next.at_ms))
        .with_all("gap", gaps.iter().map(|gap| format!("{}-{}", gap.from_ms, gap.until_ms)));

    let verdict = Verdict::new(
        "Where did the message go?",
        format!("Searched {percent} % of the journal."),
        "The search continues.",
    );
    let page =
        Page::without_body(Verdict { buttons: vec![Button::link("Continue", next.clone())], ..verdict });
    Page { is_live: false, continues_at: Some(next), tab: Some(Tab::Topics), ..page }
}

async fn result(
    visit: &Visit,
    wanted: Wanted<'_>,
    stories: &[(&str, v1::MessageStory)],
    found: &v1::TraceResponse,
) -> Result<Page, Failure> {
    // The publisher of a refused message has learnt of it, and has probably sent it again.
    let needs_attention = |(vhost, story): &&(&str, v1::MessageStory)| {
        losses(story).any(|loss| loss.cause != "refused")
            || story::first_dead_letter(&visit.in_vhost(vhost), story).is_some()
    };
    let chosen = stories.iter().find(needs_attention).or(stories.first());

    let mut verdict = match chosen {
        Some((vhost, story)) => {
            story::verdict(&visit.in_vhost(vhost), wanted.question(Some(vhost)), story).await
        }
        None => wanted.not_found(),
    };
    let messages = Vec::from_iter(stories.iter().map(|(vhost, story)| {
        let there = visit.in_vhost(vhost);
        FoundMessage {
            vhost: shorten(vhost),
            fate: story::fate(&there, story),
            story: Story::new(&there, story),
        }
    }));

    let noun = wanted.noun();
    if messages.len() > 1 {
        let fates = Vec::from_iter(messages.iter().rev().map(|message| message.fate.clone()));
        verdict.answer =
            format!("{} messages have this {noun}. {}", fates.len(), describe_fates(&fates)).into();
        verdict.question = wanted.question(None);
        verdict.evidence = "They are numbered in the order in which they were published.".into();
    }
    if found.has_more {
        verdict.evidence = verdict
            .evidence
            .text(format!(" Many messages have this {noun}, and only the newest were searched."));
    }

    let oldest = stories.last().filter(|_| found.has_more);
    let body = TracePage {
        visit,
        stories: messages,
        older: oldest.map(|(_, story)| wanted.url(visit).with("until", published_at(story))),
        gaps: format_gaps(&found.gaps, |at| visit.now().time(at)),
        command: wanted.command(chosen.map_or(&visit.vhost, |(vhost, _)| vhost)),
    };
    Ok(Page { is_live: false, tab: Some(Tab::Topics), ..Page::new(verdict, &body)? })
}

fn published_at(story: &v1::MessageStory) -> u64 {
    story.events.first().map_or(0, |event| event.at_ms)
}
