//! The list of virtual hosts: "Which virtual host needs attention?" The overview shows its first rows.
//!
//! It reads only the latest sample, so a thousand virtual hosts cause no more calls than one.

use super::Page;
use crate::view::{Button, Count, Pager, Sentence, UNKNOWN, Url, Verdict, format_rate};
use crate::visit::{Failure, ProblemCounts, Visit};
use askama::Template;
use askama::filters::HtmlSafe;
use quorate_client::stats::{Counter, Key, VhostSample};
use quorate_types::{TextFilter, VhostName};
use std::cmp::Reverse;

/// The number of virtual hosts in the overview.
const URGENT_ROWS_MAX: usize = 8;

#[derive(Template)]
#[template(path = "pages/virtual_hosts.html")]
struct VirtualHosts<'a> {
    visit: &'a Visit,
    matching: u64,
    table: HostTable<'a>,
    pager: Pager,
}

/// Virtual hosts with their figures.
#[derive(Template)]
#[template(path = "parts/virtual_hosts.html")]
pub(super) struct HostTable<'a> {
    visit: &'a Visit,
    rows: Vec<Row<'a>>,
    has_actions: bool,
    /// The number of virtual hosts that the viewer may see.
    pub(super) total: u64,
}

impl HtmlSafe for HostTable<'_> {}

struct Row<'a> {
    vhost: &'a str,
    name: &'a str,
    has_leader: bool,
    problems: ProblemCounts,
    /// `None` unless the viewer may see all names, because the figures are sums over them.
    sample: Option<&'a VhostSample>,
}

pub(super) fn page(visit: &Visit) -> Result<Page, Failure> {
    let mut rows = rows(visit);
    let total = rows.len() as u64;
    let mut verdict = verdict(visit, &rows);
    if visit.viewer.is_administrator() {
        verdict.buttons.push(Button::link("Add a virtual host", visit.link("/actions/add-virtual-host")));
    }

    let filter = TextFilter::in_any_case(visit.params.get("contains").trim());
    rows.retain(|row| filter.matches(row.name));
    let matching = rows.len() as u64;

    rows.sort_by_key(|row| row.name);
    rows.retain(|row| row.name > visit.params.get("after"));
    let skipped = matching - rows.len() as u64;
    rows.truncate(Pager::ROWS as usize);

    let pager =
        Pager::new(visit.url.clone(), rows.iter().map(|row| row.name), (skipped, matching), "virtual host");
    let has_actions = rows.iter().any(|row| visit.viewer.administers(row.vhost));
    Page::new(
        verdict,
        &VirtualHosts { visit, matching, table: HostTable { visit, rows, has_actions, total }, pager },
    )
}

/// The virtual hosts with problems, and then the fullest and the busiest. `None` if the viewer sees only one.
pub(super) fn most_urgent(visit: &Visit) -> Option<HostTable<'_>> {
    let mut rows = rows(visit);
    let total = rows.len() as u64;

    rows.sort_by_key(|row| Reverse(row.urgency()));
    rows.truncate(URGENT_ROWS_MAX);

    (total > 1).then_some(HostTable { visit, rows, has_actions: false, total })
}

/// A link to the virtual host in which the most queues are behind. `None` if no queue is.
pub(super) fn furthest_behind(visit: &Visit) -> Option<Sentence> {
    let worst = rows(visit)
        .into_iter()
        .filter(|row| row.problems.behind > 0)
        .max_by_key(|row| row.problems.behind)?;

    Some(Sentence::default().link(worst.name, worst.link(visit, "/queues")))
}

fn rows(visit: &Visit) -> Vec<Row<'_>> {
    let visible = visit.sample.vhosts.iter().filter(|(vhost, _)| visit.viewer.sees_vhost(vhost));

    visible
        .map(|(vhost, sample)| Row {
            vhost,
            name: vhost,
            has_leader: sample.has_leader,
            problems: visit.problem_counts(vhost),
            sample: (sample.has_leader && visit.viewer.sees_all(vhost)).then_some(sample),
        })
        .collect()
}

fn verdict(visit: &Visit, rows: &[Row<'_>]) -> Verdict {
    let question = "Which virtual host needs attention?";
    let troubled = rows.iter().filter(|row| row.needs_attention());

    let Some(worst) = troubled.clone().max_by_key(|row| row.urgency()) else {
        return Verdict::new(
            question,
            "No virtual host needs attention.",
            "No queue is behind, and no message has failed.",
        );
    };
    let answer = Sentence::default().link(worst.name, worst.link(visit, "/")).text(" needs attention.");
    let evidence = match troubled.count() as u64 - 1 {
        0 => "No other virtual host does.".to_owned(),
        others => format!("{} {} too.", others.counted("other virtual host"), others.choose("does", "do")),
    };
    Verdict::new(question, answer, evidence)
}

impl Row<'_> {
    fn needs_attention(&self) -> bool {
        let ProblemCounts { dropping, poisoned, behind, dead_letters } = self.problems;

        !self.has_leader || dropping > 0 || poisoned > 0 || behind > 0 || dead_letters > 0
    }

    /// Compares greater for the row that matters more.
    fn urgency(&self) -> [u64; 7] {
        let totals = self.sample.map(|sample| sample.totals).unwrap_or_default();

        [
            u64::from(!self.has_leader),
            self.problems.dropping,
            self.problems.poisoned,
            self.problems.behind,
            self.problems.dead_letters,
            totals.waiting,
            totals.published,
        ]
    }

    fn link(&self, visit: &Visit, path: &str) -> Url {
        visit.link(path).with("vhost", self.vhost)
    }

    fn queues(&self) -> String {
        self.sample.map_or_else(|| UNKNOWN.to_owned(), |sample| sample.queues_total.grouped())
    }

    fn waiting(&self) -> String {
        self.sample.map_or_else(|| UNKNOWN.to_owned(), |sample| sample.totals.waiting.grouped())
    }
}

impl HostTable<'_> {
    fn link(&self, row: &Row<'_>, path: &str) -> Url {
        row.link(self.visit, path)
    }

    fn publish_rate(&self, row: &Row<'_>) -> String {
        format_rate(
            row.sample.and(self.visit.sample.history.rate(Key::Traffic(row.vhost), Counter::Published)),
        )
    }

    fn delete_button(&self, row: &Row<'_>) -> Option<Button> {
        let can_delete = self.visit.viewer.administers(row.vhost)
            && row.vhost != VhostName::DEFAULT
            && row.sample.is_some();
        let url = self.visit.link_to("/actions/delete-virtual-host", row.name);

        can_delete.then(|| Button::link("Delete", url).about(row.name))
    }
}
