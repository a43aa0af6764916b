//! The links of a virtual host: "Do the links move their messages?"

use super::Page;
use super::link::{level_of, url_of};
use crate::view::{Button, Command, Count, Level, Pager, Url, Verdict, shorten};
use crate::visit::{Failure, Visit};
use askama::Template;
use quorate_client::v1::{self, LinkState};
use std::cmp::Reverse;

#[derive(Template)]
#[template(path = "pages/links.html")]
struct Links {
    rows: Vec<Row>,
    pager: Pager,
    command: Command,
}

struct Row {
    link: v1::Link,
    url: Url,
    level: Level,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    visit.require_leader()?;
    let v1::ListLinksResponse { mut links, may_change } = visit.client.links().await?;

    let mut verdict = Verdict::new(
        "Do the links move their messages?",
        answer(&links, &visit.vhost),
        "A link, such as a shovel, moves messages between queues, servers and applications. The cluster runs it, also \
         after a failover.",
    );
    if may_change {
        verdict.buttons.push(Button::link("Add a shovel", visit.link("/actions/create-shovel")));
    }

    links.sort_by_key(|link| Reverse(level_of(link)));
    let total = links.len() as u64;
    let after = visit.params.get("after");
    let skipped = links.iter().position(|link| link.name() == after).map_or(0, |index| index + 1);

    let shown = links.into_iter().skip(skipped).take(Pager::ROWS as usize);
    let rows: Vec<Row> =
        shown.map(|link| Row { url: url_of(visit, "/link", &link), level: level_of(&link), link }).collect();

    let names = rows.iter().map(|row| row.link.name());
    let pager = Pager::new(visit.url.clone(), names, (skipped as u64, total), "link");
    let command = Command::new("link list").vhost(&visit.vhost);
    Page::new(verdict, &Links { rows, pager, command })
}

/// Names the most urgent state that a link has.
fn answer(links: &[v1::Link], virtual_host: &str) -> String {
    let total = links.len() as u64;
    let count =
        |has_problem: fn(&v1::Link) -> bool| links.iter().filter(|link| has_problem(link)).count() as u64;
    let problems = [
        (count(|link| link.state() == LinkState::Blocked), "is blocked", "are blocked"),
        (count(|link| link.discarded > 0), "has discarded messages", "have discarded messages"),
        (count(|link| link.state() == LinkState::Paused), "is paused", "are paused"),
    ];
    if let Some((count, one, several)) = problems.into_iter().find(|(count, ..)| *count > 0) {
        return format!("{} of {} {}.", count.grouped(), total.counted("link"), count.choose(one, several));
    }

    match total {
        0 => format!("The virtual host {} has no link.", shorten(virtual_host)),
        _ => format!(
            "The virtual host {} has {}, and none is blocked.",
            shorten(virtual_host),
            total.counted("link")
        ),
    }
}
