//! The dead letters of all queues: "What failed, and how do I get it going again?"
//!
//! A queue either keeps its dead letters or sends them to a dead-letter topic. In the second case, they are
//! *queued*: they wait in a queue that is bound to that topic, and their *origin* is the queue in which they failed.
//!
//! The live page reads only the dead letters that it lists. On request, the page of one queue scans many more, in order
//! to search them or to group them by cause. That page is not updated.

use super::Page;
use super::message_row::{HEADER_PREFIX, MessageRow, added_header};
use crate::view::{
    Advice, Button, Command, Count, Level, Pager, Sentence, TOKEN_FIELD, Url, Verdict, join_with_and,
    preview, shorten,
};
use crate::visit::{Failure, Search, Selection, Visit, scan};
use askama::Template;
use futures::future::try_join_all;
use quorate_client::stats::Backlog;
use quorate_client::{Message, PeekOptions, PeekPage, PeekedMessage, PeekedState, v1};
use quorate_types::Permission::{Configure, Consume};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

const QUEUES_LISTED_MAX: u32 = 5;
/// The number of dead letters that are listed per [`Source`]: on the page of all queues, and on the page of one.
const ROWS_MAX: u32 = 20;
const ROWS_OF_ONE_MAX: u32 = 100;
/// A scan can find thousands of causes. The page shows the most frequent ones.
const SCANNED_GROUPS_MAX: usize = 20;
/// The buttons of a group select at most this many ranges, so that their URLs stay within the limits of proxies.
const RANGES_MAX: usize = 200;

#[derive(Template)]
#[template(path = "pages/dead_letters.html")]
struct DeadLetters<'a> {
    visit: &'a Visit,
    /// The listed queues whose messages the viewer may read.
    searchable: Vec<&'a str>,
    /// Dead-letter topics that have messages but no queue.
    unread_topics: Vec<Advice>,
    sections: Vec<Section>,
    pager: Pager,
    first_expiry: Option<String>,
}

/// Dead letters with the same origin and reason, or the summary of a queue that has more than are listed.
#[derive(Default)]
struct Section {
    /// Identifies the section from one update of the page to the next.
    id: String,
    heading: String,
    explanation: Sentence,
    buttons: Vec<Button>,
    command: Option<Command>,
    /// Where the selected rows are sent to retry them, and to discard them. Each is `None` if the viewer lacks its
    /// permission, or if the rows are not dead letters.
    retry: Option<Url>,
    discard: Option<Url>,
    rows: Vec<Row>,
}

struct Row {
    number: u64,
    message: MessageRow,
    attempts: u64,
    failed_at: String,
}

/// One kind of dead letters of one queue: either its own or the queued ones.
struct Source<'a> {
    visit: &'a Visit,
    name: &'a str,
    is_queued: bool,
    count: u64,
}

/// Whether the request asks for a search, or to group all dead letters of a queue.
fn is_scan(visit: &Visit) -> bool {
    let is_wanted = visit.params.given("all").is_some() || !Search::of(&visit.params).is_empty();
    is_wanted && !visit.name().is_empty() && visit.may(Consume, visit.name())
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_leader()?;
    let request = v1::ListQueuesRequest {
        state: v1::QueueState::DeadLetters.into(),
        names: visit.params.find("name").map(str::to_owned).into_iter().collect(),
        after: visit.params.get("after").to_owned(),
        limit: QUEUES_LISTED_MAX,
        ..Default::default()
    };
    let topics =
        v1::ListTopicsRequest { dead_letter_topics_only: true, limit: Pager::ROWS, ..Default::default() };
    let (list, mut topics) =
        tokio::try_join!(visit.client.list_queues(request), visit.client.list_topics(topics))?;
    topics.topics.retain(|topic| topic.dead_letters > 0 && visit.name().is_empty());
    let sections = try_join_all(list.queues.iter().map(|queue| sections(visit, queue))).await?;

    let of_queues = list.queues.iter().map(|found| (Backlog::dead_letters(found.stats()), found.name()));
    let counts: Vec<_> = of_queues
        .chain(topics.topics.iter().map(|topic| (topic.dead_letters, topic.name.as_str())))
        .collect();
    let names = list.queues.iter().map(v1::Queue::name);
    let expiries = list.queues.iter().filter_map(|queue| queue.stats().dead_letters?.oldest_expires_at_ms);
    let mut stalls = list.queues.iter().filter_map(|queue| Some(queue.stats().dead_letters?.stall()));
    let awaits_destination =
        stalls.any(|stall| matches!(stall, v1::StallKind::Full | v1::StallKind::Unrouted));
    let body = DeadLetters {
        visit,
        searchable: names.clone().filter(|name| visit.may(Consume, name)).collect(),
        unread_topics: topics.topics.iter().map(|topic| unread_topic(visit, topic)).collect(),
        sections: sections.into_iter().flatten().collect(),
        pager: Pager::new(visit.url.clone(), names, (list.skipped, list.total), "queue"),
        first_expiry: expiries.min().map(|at| visit.now().time(at)),
    };
    Ok(Page {
        is_live: !is_scan(visit),
        ..Page::new(verdict(visit, &counts, list.total, awaits_destination), &body)?
    })
}

/// `counts` has the number of dead letters in each queue or topic on this page. `queues` is the number of
/// queues with dead letters on all pages.
fn verdict(visit: &Visit, counts: &[(u64, &str)], queues: u64, awaits_destination: bool) -> Verdict {
    let question = "What failed, and how do I get it going again?";
    let listed: u64 = counts.iter().map(|(count, _)| count).sum();
    let answer = match counts {
        [] if queues == 0 => {
            let scope = if visit.name().is_empty() {
                String::new()
            } else {
                format!(" in {}", shorten(visit.name()))
            };
            let evidence = "A message becomes a dead letter when its last attempt fails, or when it is rejected in a queue that keeps rejected messages.";
            return Verdict::new(question, format!("There are no dead letters{scope}."), evidence);
        }
        _ if queues > QUEUES_LISTED_MAX.into() || visit.params.given("after").is_some() => {
            let total = visit.problem_counts(&visit.vhost).dead_letters.max(listed);
            format!("{} failed, in {}.", total.counted("message"), queues.counted("queue"))
        }
        [(count, name)] => format!(
            "{} failed, and {} in {}.",
            count.counted("message"),
            count.choose("waits", "wait"),
            shorten(name)
        ),
        [_, _] | [_, _, _] => {
            let parts =
                counts.iter().map(|(count, name)| format!("{} in {}", count.shortened(), shorten(name)));
            format!("{} failed: {}.", listed.counted("message"), join_with_and(parts))
        }
        _ => format!("{} failed.", listed.counted("message")),
    };
    let evidence = if awaits_destination {
        "Some wait for a full or missing destination, and then continue by themselves. The overview names it."
    } else if counts.iter().any(|(_, name)| visit.may(Configure, name)) {
        "Repair the consumer first, then retry. A retried message goes only to the queue where it failed."
    } else if visit.viewer.is_node_out_of_service {
        "To retry or discard them, open the dashboard of another node."
    } else {
        "To retry or discard them, you need the permission configure."
    };
    Verdict::new(question, answer, evidence)
}

fn unread_topic(visit: &Visit, topic: &v1::Topic) -> Advice {
    let fact =
        Sentence::from("The dead-letter topic ").link(&topic.name, visit.link_to("/topic", &topic.name));
    let fact = fact.text(format!(" retains {}.", topic.dead_letters.counted("dead letter")));
    let create = visit
        .link_to("/actions/create-queue", &topic.name)
        .with("topic", &topic.name)
        .with("start", "earliest");
    let button = visit
        .may(Configure, &topic.name)
        .then(|| Button::link("Create a queue", create).about(format!("for {}", topic.name)));
    let explanation =
        "It has no queue. Create one that starts at the earliest message, and you can retry them here.";
    Advice::new(fact, explanation).level(Level::Warning).button(button)
}

async fn sections(visit: &Visit, queue: &v1::Queue) -> Result<Vec<Section>, Failure> {
    let mut sections = Vec::new();
    for is_queued in [false, true] {
        let count = Selection::available(queue, is_queued);
        sections.extend(Source { visit, name: queue.name(), is_queued, count }.sections(queue).await?);
    }
    Ok(sections)
}

impl Source<'_> {
    fn selection(&self) -> Selection {
        Selection::new(self.name, self.is_queued)
    }

    /// One section for each origin and reason. If not all dead letters are listed, a summary precedes them.
    async fn sections(&self, queue: &v1::Queue) -> Result<Vec<Section>, Failure> {
        if self.count == 0 {
            return Ok(Vec::new());
        }

        let PeekPage { mut messages, next_position } = self.peek().await?;
        if self.is_queued {
            // Ordinary messages can follow the dead letters.
            messages.truncate(usize::try_from(self.count).unwrap_or(usize::MAX));
        }

        let end = if self.is_queued { queue.next_position } else { queue.next_dead_letter };
        let last = end.saturating_sub(1);
        let oldest = messages.first().filter(|_| self.visit.params.find("from").is_none());
        let mut all = self.selection();
        all.push(oldest.map_or(0, |oldest| oldest.position.min(last)), last);

        let mut groups: BTreeMap<(String, String), Vec<PeekedMessage>> = BTreeMap::new();
        for message in messages.into_iter().filter(|message| message.position < end) {
            groups.entry(self.cause(&message)).or_default().push(message);
        }

        let mut groups: Vec<_> = groups.into_iter().collect();
        let found: u64 = groups.iter().map(|(_, group)| group.len() as u64).sum();
        let is_complete = found >= self.count;

        let summary = if is_scan(self.visit) {
            let summary = self.scan_summary(found, groups.len(), next_position);
            groups.sort_by_key(|(_, group)| Reverse(group.len()));
            groups.truncate(SCANNED_GROUPS_MAX);
            Some(summary)
        } else {
            (!is_complete).then(|| self.summary(&all, next_position))
        };

        let groups =
            groups.iter().map(|((origin, reason), group)| self.group(origin, reason, group, is_complete));
        Ok(summary.into_iter().chain(groups).collect())
    }

    /// The dead letters that the page lists. A later page (parameter `from`) continues only one [`Source`].
    async fn peek(&self) -> Result<PeekPage, Failure> {
        let params = &self.visit.params;
        let is_continued = (params.get("queued") == "true") == self.is_queued;
        let from = params.number::<u64>("from");
        if !self.visit.may(Consume, self.name) || (from.is_some() && !is_continued) {
            return Ok(PeekPage { messages: Vec::new(), next_position: None });
        }

        let options = PeekOptions {
            position: from.unwrap_or_default(),
            limit: if self.visit.name().is_empty() { ROWS_MAX } else { ROWS_OF_ONE_MAX },
            states: self.selection().states(),
            linearizable: false,
        };

        let client = &self.visit.client;
        if !is_scan(self.visit) {
            return Ok(client.peek(self.name, options).await?);
        }

        let search = Search::of(params);
        let mut messages = Vec::new();
        let next_position = scan(client, self.name, options, |peeked| {
            if search.matches(&peeked.stored.message, &peeked.state) {
                messages.push(peeked);
            }
            ControlFlow::Continue(())
        })
        .await?;

        Ok(PeekPage { messages, next_position })
    }

    /// The origin of a dead letter and the reason for its failure. Both are empty for a queued message that is no dead letter.
    fn cause(&self, peeked: &PeekedMessage) -> (String, String) {
        let header =
            |name| preview(added_header(&peeked.stored.message, name).unwrap_or_default().as_bytes());
        match &peeked.state {
            PeekedState::Dead { reason, .. } => (self.name.to_owned(), reason.clone()),
            _ => (header("dead-letter-queue"), header("dead-letter-reason")),
        }
    }

    /// A section without a heading or rows, whose buttons act on `selection`. `amount` ends their labels.
    fn section(&self, selection: &Selection, amount: &str) -> Section {
        let (visit, empty) = (self.visit, self.selection());
        let (may_retry, may_discard) = (selection.may_retry(visit), visit.may(Configure, self.name));
        let object = format!("in {}", self.name);
        let retry = Button::link(format!("Retry {amount}"), selection.url(visit, "/actions/retry"))
            .primary()
            .about(&object);
        let discard = Button::link(format!("Discard {amount}"), selection.url(visit, "/actions/discard"))
            .about(&object);
        Section {
            id: format!("{}:{}", self.name, self.is_queued),
            heading: String::new(),
            explanation: Sentence::default(),
            buttons: [may_retry.then_some(retry), may_discard.then_some(discard)]
                .into_iter()
                .flatten()
                .collect(),
            command: may_retry.then(|| selection.retry_command(visit)),
            retry: may_retry.then(|| empty.url(visit, "/actions/retry")),
            discard: may_discard.then(|| empty.url(visit, "/actions/discard")),
            rows: Vec::new(),
        }
    }

    /// The section for all dead letters, if only some are listed. `next_position` says where the list continues.
    fn summary(&self, all: &Selection, next_position: Option<u64>) -> Section {
        let explanation = if self.visit.may(Consume, self.name) {
            let url = self.visit.link_to("/dead-letters", self.name).with("all", true);
            Sentence::from("Only some of them are listed below, and the others may have other causes. ")
                .link("Group all by cause", url)
                .text(".")
        } else if self.visit.viewer.is_node_out_of_service {
            Sentence::default()
        } else {
            Sentence::from("To see them, you need the permission consume.")
        };

        Section {
            heading: format!("{} has {}", self.label(self.name), self.count.counted("dead letter")),
            explanation: explanation.then(self.next_link("Next messages", next_position)),
            ..self.section(all, &format!("all {}", self.count.grouped()))
        }
    }

    /// Says what a scan has found. It has no buttons, because "all" could be mistaken for all matches.
    fn scan_summary(&self, found: u64, causes: usize, next_position: Option<u64>) -> Section {
        let mut explanation = Sentence::default();
        if causes > SCANNED_GROUPS_MAX {
            explanation = explanation
                .text(format!("These are the {SCANNED_GROUPS_MAX} most frequent of {causes} causes. "));
        }
        if next_position.is_some() || self.visit.params.find("from").is_some() {
            explanation = explanation.text("This page has read only a part of the dead letters.");
        }

        Section {
            id: format!("{}:{}", self.name, self.is_queued),
            heading: format!("Found {} of {}", found.grouped(), self.count.counted("dead letter")),
            explanation: explanation.then(self.next_link("Read the next part", next_position)),
            ..Section::default()
        }
    }

    /// The name of a queue in a heading.
    fn label(&self, name: &str) -> String {
        shorten(name) + self.visit.pause_mark(&self.visit.vhost, name)
    }

    fn next_link(&self, text: &str, next_position: Option<u64>) -> Sentence {
        let Some(from) = next_position else { return Sentence::default() };
        let url = self
            .visit
            .url
            .clone()
            .with("name", self.name)
            .with("after", "")
            .with("queued", self.is_queued)
            .with("from", from);

        Sentence::from(" ").link(text, url)
    }

    fn group(&self, origin: &str, reason: &str, messages: &[PeekedMessage], is_complete: bool) -> Section {
        let mut selection = self.selection();
        let mut selected: u64 = 0;
        for message in messages {
            if selection.ranges.len() == RANGES_MAX {
                break;
            }
            selection.push(message.position, message.position);
            selected += 1;
        }

        let count = messages.len() as u64;
        let amount = match count {
            1 => "1 message".to_owned(),
            _ if selected < count => format!("the first {selected}"),
            _ => format!("{} {count}", if is_complete { "all" } else { "these" }),
        };
        let mut section = self.section(&selection, &amount);

        let counted =
            count.counted(if is_complete || is_scan(self.visit) { "message" } else { "listed message" });
        let name = self.label(origin);
        let heading = match reason {
            "rejected" => format!("{name} rejected {counted}"),
            "max_attempts" => format!("{counted} failed in {name}"),
            "expired" => format!("{counted} expired in {name}"),
            "backlog_full" => format!("{counted} did not fit into {name}"),
            _ => {
                // The node neither retries nor discards these messages. A consumer or a purge removes them.
                section =
                    Section { buttons: Vec::new(), command: None, retry: None, discard: None, ..section };
                format!("{counted} {} published directly to a dead-letter topic", count.choose("was", "were"))
            }
        };
        section.heading = heading;
        section.id += &format!(":{origin}:{reason}").replace(' ', "");
        section.rows = messages
            .iter()
            .take(ROWS_OF_ONE_MAX as usize)
            .map(|message| Row::new(self.visit, message))
            .collect();
        if self.is_queued {
            section.explanation =
                Sentence::from(count.choose("It waits in ", "They wait in ")).name(self.name).text(". ");
        }
        if reason == "expired" && self.is_queued && self.visit.has_never_had_consumer(origin) {
            let doubt = format!(
                "{name} has never had a consumer. If it only delays messages, do not discard them: start the consumer of {}. ",
                shorten(self.name)
            );
            section.explanation = section.explanation.text(doubt);
        }

        let contents: Vec<&Message> = messages.iter().map(|peeked| &peeked.stored.message).collect();
        section.explanation = section.explanation.then(shared_properties(&contents));
        if section.rows.len() < messages.len() {
            section.explanation =
                section.explanation.text(format!(" The first {ROWS_OF_ONE_MAX} are listed."));
        }
        section
    }
}

/// Names the routing key and the headers that all messages have, because these often point to the cause.
fn shared_properties(messages: &[&Message]) -> Sentence {
    let [first, others @ ..] = messages else { return Sentence::default() };
    let is_shared =
        !first.routing_key.is_empty() && others.iter().all(|other| other.routing_key == first.routing_key);
    let routing_key = is_shared.then(|| ("the routing key ", first.routing_key.clone()));
    // Only the first few headers are compared, because a message can have a thousand.
    let is_added = |name: &str| {
        [HEADER_PREFIX, "x-death", "x-first-death", "x-last-death"]
            .iter()
            .any(|start| name.starts_with(start))
    };
    let headers = first.headers.iter().take(16).filter(|(name, _)| !is_added(name));
    let headers = headers.filter(|header| others.iter().all(|other| other.headers.contains(header)));
    let headers = headers
        .map(|(name, value)| ("the header ", format!("{}={}", preview(name.as_bytes()), preview(value))));
    let mut sentence = Sentence::default();
    for (kind, value) in routing_key.into_iter().chain(headers).take(3).filter(|_| !others.is_empty()) {
        let start = if sentence.is_empty() { "All have " } else { " and " };
        sentence = sentence.text(start).text(kind).code(value);
    }
    if sentence.is_empty() { sentence } else { sentence.text(".") }
}

impl Row {
    fn new(visit: &Visit, peeked: &PeekedMessage) -> Self {
        let header = |name| added_header(&peeked.stored.message, name).and_then(|value| value.parse().ok());
        let (attempts, failed_ms) = match peeked.state {
            PeekedState::Dead { dead_lettered_at, .. } => (peeked.attempts.into(), dead_lettered_at.get()),
            _ => (header("dead-letter-attempts").unwrap_or_default(), peeked.stored.timestamp.get()),
        };

        let mut message = MessageRow::new(visit, &peeked.topic, &peeked.stored);
        if let PeekedState::Dead { failure, .. } = &peeked.state {
            message.failure.clone_from(failure);
        }

        Self { number: peeked.position, message, attempts, failed_at: visit.now().time(failed_ms) }
    }
}
