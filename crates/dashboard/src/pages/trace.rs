//! The search for a message by its ID: "Where did it go?"
//!
//! A long search shows its progress, and continues with the next request. Its whole state is in the URL, so any node can answer that.

use super::Page;
use super::story::{self, Story};
use crate::view::{Button, Command, Sentence, Url, Verdict, shorten};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::trace::{NOT_FOUND_ADVICE, add_result, format_gaps};
use quorate_client::v1;
use std::cmp::Reverse;
use std::time::Duration;
use tokio::time::Instant;

/// A search that has found nothing shows its progress after this time.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(700);

/// With this many messages, the search does not continue in further virtual hosts.
const STORIES_MAX: usize = 100;

#[derive(Template)]
#[template(path = "pages/trace.html")]
struct TracePage {
    /// Newest first, each with its virtual host.
    stories: Vec<(String, Story)>,
    older: Option<Url>,
    gaps: String,
    command: Command,
}

/// Searches the selected virtual host first, and then the others, to which a link may have moved the message.
pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let id = Some(visit.params.get("find").trim())
        .filter(|id| !id.is_empty())
        .ok_or_else(|| Failure::invalid("type a message ID"))?;
    let vhosts = vhosts_to_search(visit);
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
            id: id.to_owned().into(),
            cursor,
            linearizable: vhost == visit.vhost,
            until_ms: visit.params.number("until"),
            ..Default::default()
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
            return Ok(progress(visit, percent, part, cursor.as_ref(), &all.gaps));
        }
    }

    all.has_more |= part < vhosts.len();
    stories.sort_by_key(|(_, story)| Reverse(published_at(story)));
    result(visit, id, &stories, &all)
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
    percent: usize,
    part: usize,
    cursor: Option<&v1::TraceCursor>,
    gaps: &[v1::JournalGap],
) -> Page {
    let next = visit
        .link("/trace")
        .with("find", visit.params.get("find"))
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
    Page { is_live: false, continues_at: Some(next), ..page }
}

fn result(
    visit: &Visit,
    id: &str,
    stories: &[(&str, v1::MessageStory)],
    found: &v1::TraceResponse,
) -> Result<Page, Failure> {
    // The publisher of a refused message or a duplicate has sent it more than once.
    let lost = stories.iter().find(|(_, story)| {
        story::first_loss(story).is_some_and(|loss| !["refused", "duplicate"].contains(&loss.cause.as_str()))
    });
    let mut verdict = match lost.or(stories.first()) {
        Some((vhost, story)) => {
            let question = Sentence::from("Where did ")
                .name(id)
                .text(format!(" go in virtual host {}?", shorten(vhost)));
            story::verdict(&visit.in_vhost(vhost), question, story)
        }
        None => Verdict::new(
            "Where is it?",
            format!("No message was found for \"{}\".", shorten(id)),
            format!("The journal has no message with exactly this ID that you may see. {NOT_FOUND_ADVICE}"),
        ),
    };
    if found.has_more {
        verdict.evidence =
            verdict.evidence.text(" Many messages have this ID, and only the newest were searched.");
    } else if stories.len() > 1 {
        verdict.evidence = verdict.evidence.text(format!(" {} messages have this ID.", stories.len()));
    }

    let oldest = stories.last().filter(|_| found.has_more);
    let body = TracePage {
        stories: stories
            .iter()
            .map(|(vhost, story)| (shorten(vhost), Story::new(&visit.in_vhost(vhost), story)))
            .collect(),
        older: oldest
            .map(|(_, story)| visit.link("/trace").with("find", id).with("until", published_at(story))),
        gaps: format_gaps(&found.gaps, |at| visit.now().time(at)),
        command: visit
            .in_vhost(lost.or(stories.first()).map_or(&visit.vhost, |(vhost, _)| vhost))
            .command("trace", id),
    };
    Ok(Page { is_live: false, ..Page::new(verdict, &body)? })
}

fn published_at(story: &v1::MessageStory) -> u64 {
    story.events.first().map_or(0, |event| event.at_ms)
}
