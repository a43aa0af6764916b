//! The page of one link, "Does it move its messages?", and what other pages say about a link.

use super::{Page, Tab};
use crate::view::{Advice, Button, Command, Count, Fact, Level, Sentence, Url, Verdict, shorten};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_broker::DELETED_OWNER_SUFFIX;
use quorate_client::syntax::format_arguments;
use quorate_client::v1::{self, LinkState};

#[derive(Template)]
#[template(path = "pages/link.html")]
struct Link {
    facts: Vec<Fact>,
    definition: Vec<String>,
    command: Command,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_leader()?;
    let details = visit.client.describe_link(&key_of(visit)).await?;
    let link = details.link.unwrap_or_default();

    let question =
        Tab::Links.link(visit).text(format!(" / {}: does it move its messages?", shorten(link.name())));
    let answer = format!("The {} {}.", title_of(&link), state_of(&link));
    let mut verdict = Verdict::new(question, answer, explain(&link));
    if details.may_change {
        verdict.buttons = buttons(visit, &link);
    }

    let body = Link {
        facts: facts(visit, &link),
        definition: format_arguments(&link.definition),
        command: visit.command("link describe", link.name()),
    };
    Page::new(verdict, &body)
}

/// The link that a request is about.
pub(crate) fn key_of(visit: &Visit) -> v1::LinkKey {
    v1::LinkKey::new(visit.params.given("component").unwrap_or(v1::LinkKey::SHOVEL), visit.name())
}

/// The URL of a page or an action for this link.
pub(super) fn url_of(visit: &Visit, path: &str, link: &v1::Link) -> Url {
    visit.link_to(path, link.name()).with("component", link.component())
}

pub(super) fn level_of(link: &v1::Link) -> Level {
    match link.state() {
        LinkState::Blocked => Level::Bad,
        LinkState::Paused => Level::Warning,
        _ => Level::Warning.when(link.discarded > 0),
    }
}

/// The kind and the name of a link, such as "shovel to-archive".
pub(crate) fn title_of(link: &v1::Link) -> String {
    format!("{} {}", link.kind, shorten(link.name()))
}

/// The rest of a sentence about a link, such as "is blocked".
pub(super) fn state_of(link: &v1::Link) -> String {
    let state = match link.state() {
        LinkState::Unspecified => "runs no task of its own".to_owned(),
        LinkState::Finished => "has finished".to_owned(),
        state => format!("is {}", state.label()),
    };

    match link.discarded {
        0 => state,
        count => format!("{state}, and has discarded {}", count.counted_exactly("message")),
    }
}

/// The entry of a link on the page of the queue that it consumes.
pub(super) fn consumer_fact(visit: &Visit, link: &v1::Link) -> Fact {
    let name = Sentence::from(format!("the {} ", link.kind)).link(link.name(), url_of(visit, "/link", link));

    Fact::new("Consumed by", name.text(format!(", which {}", state_of(link))))
        .note(format!("It moves the messages to {}.", link.destination))
}

/// The remedy for a queue whose messages wait for this link.
pub(super) fn remedy(visit: &Visit, link: &v1::Link) -> Advice {
    let is_resumable = link.state() == LinkState::Paused && visit.viewer.administers(&visit.vhost);
    let (verb, label, path) = if is_resumable {
        ("Resume", "Resume", "/actions/resume-link")
    } else {
        ("Check", "Open the link", "/link")
    };

    Advice::new(format!("{verb} the {}.", title_of(link)), explain(link))
        .level(level_of(link))
        .button(Button::link(label, url_of(visit, path, link)).about(link.name()))
}

fn explain(link: &v1::Link) -> String {
    let moved = link.moved.counted_exactly("message");

    match (link.state(), &link.error) {
        (LinkState::Blocked, _) if link.owner.ends_with(DELETED_OWNER_SUFFIX) => {
            "Its owner was deleted, so it stays blocked. To take it over, save it again under the same name."
                .to_owned()
        }
        (LinkState::Blocked, Some(error)) => {
            format!("It tries again by itself. The last attempt failed: {}.", error.message)
        }
        (LinkState::Paused, _) if !link.pause_reason.is_empty() => format!(
            "It has paused itself, because {}. Its messages wait in its source until you resume it.",
            link.pause_reason
        ),
        (LinkState::Paused, _) => "Its messages wait in its source until you resume it.".to_owned(),
        _ if link.discarded > 0 => format!(
            "It has taken {moved}. No binding of its destination matched {} of them, so they are lost. Bind a queue there, or pause the link.",
            link.discarded.grouped()
        ),
        _ => format!("It has moved {moved}."),
    }
}

fn buttons(visit: &Visit, link: &v1::Link) -> Vec<Button> {
    let post = |label, path| Button::post(label, url_of(visit, path, link));

    let mut buttons = match link.state() {
        LinkState::Finished => Vec::new(),
        LinkState::Paused => vec![post("Resume", "/actions/resume-link").primary()],
        _ => vec![post("Pause", "/actions/pause-link"), post("Restart", "/actions/restart-link")],
    };
    buttons.push(Button::link("Delete", url_of(visit, "/actions/delete-link", link)));
    buttons
}

fn facts(visit: &Visit, link: &v1::Link) -> Vec<Fact> {
    let source = match link.source_queue.as_str() {
        "" => Sentence::from(link.source.clone()),
        queue => Sentence::default().link(&link.source, visit.link_to("/queue", queue)),
    };
    let mut facts = vec![Fact::new("Source", source), Fact::new("Destination", link.destination.clone())];

    if !link.owner.is_empty() {
        facts.push(Fact::new("Owner", link.owner.clone()).note("The link has the permissions of this user."));
    }
    if link.state_since_ms > 0 {
        facts.push(Fact::new("In this state since", visit.now().time(link.state_since_ms)));
    }

    let unless_zero = |number: u64| (number > 0).then_some(number);
    let numbers = [
        ("Node", unless_zero(link.node)),
        ("Moved", Some(link.moved)),
        ("In progress", Some(link.pending)),
        ("Discarded by the exchange", unless_zero(link.discarded)),
        ("Remaining", link.remaining),
    ];
    facts.extend(numbers.into_iter().filter_map(|(name, number)| Some(Fact::new(name, number?.grouped()))));
    facts
}
