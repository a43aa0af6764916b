//! The overview: "Is everything safe, and does it flow?"
//!
//! It reads only the latest sample and makes no calls of its own, so it stays fast while the cluster is in trouble.

use super::virtual_hosts::{self, HostTable};
use super::{Page, losses, problems};
use crate::diagnosis::{Explain, NodeState, Safety};
use crate::view::{
    Advice, Button, Command, Count, Figure, Level, Sentence, Sparkline, UNKNOWN, Verdict, format_rate,
    format_rough_duration, shorten,
};
use crate::visit::{Failure, ProblemCounts, Visit};
use askama::Template;
use quorate_client::stats::{Backlog, Counter, Key, VhostSample};
use quorate_client::v1;

/// The number of problems apart from losses, and the number of queues, that the page lists.
const LISTED_MAX: usize = 5;

#[derive(Template)]
#[template(path = "pages/overview.html")]
struct Overview<'a> {
    visit: &'a Visit,
    problems: Vec<Advice>,
    more_problems: u64,
    /// The commands that create the first message. Empty if the virtual host has had one.
    first_steps: Vec<Command>,
    figures: Vec<Figure>,
    furthest_behind: Vec<Backlog>,
    hosts: Option<HostTable<'a>>,
}

pub(super) fn page(visit: &Visit) -> Result<Page, Failure> {
    let vhost = visit.vhost_sample().filter(|found| found.has_leader);
    let is_work_queue = |stats: &&v1::QueueStats| {
        let purpose = stats.health.unwrap_or_default().purpose();
        // The temporary queues of replies are listed only if they are behind.
        let is_ordinary =
            purpose == v1::QueuePurpose::Unspecified && !quorate_topology::is_reserved(&stats.name);

        is_ordinary || Backlog::is_behind_at(stats, visit.sample.clock_ms)
    };
    let tracked = visit.tracked(&visit.vhost).filter(|_| vhost.is_some()).filter(is_work_queue);
    let furthest_behind: Vec<_> =
        tracked.take(LISTED_MAX).map(|stats| visit.backlog(stats.clone())).collect();
    let oldest = visit
        .tracked(&visit.vhost)
        .filter(is_work_queue)
        .map(|stats| visit.backlog(stats.clone()))
        .max_by_key(|backlog| backlog.age_ms);
    let mut others = problems::all(visit);
    let more_problems = others.split_off(others.len().min(LISTED_MAX)).len() as u64;
    let mut problems = Vec::from_iter(losses::all(visit).into_iter().chain(others));
    if let Some(first) = problems.first_mut() {
        first.button = first.button.take().map(Button::primary);
    }

    let mut verdict = Verdict::default();
    if let Some(Safety { is_safe, answer, evidence }) = Safety::of(&visit.sample.status) {
        verdict = Verdict::new("Is everything safe, and does it flow?", answer, evidence);
        if is_safe {
            let (answer, evidence) = flow(visit, vhost, oldest.as_ref());
            verdict.answer = verdict.answer.then(answer);
            verdict.evidence = verdict.evidence.text(evidence);
        }
    }

    let is_unused = vhost.is_some_and(|found| found.totals.published == 0);
    let first_steps = if is_unused { first_steps(visit) } else { Vec::new() };
    // The figures are sums over all names of the virtual host.
    let figures = vhost
        .filter(|_| visit.viewer.sees_all(&visit.vhost))
        .map(|found| figures(visit, found, oldest.as_ref()))
        .unwrap_or_default();
    let hosts = virtual_hosts::most_urgent(visit);

    Page::new(
        verdict,
        &Overview { visit, hosts, problems, more_problems, first_steps, figures, furthest_behind },
    )
}

/// The second halves of the answer and of the evidence, which say whether the messages flow.
fn flow(visit: &Visit, vhost: Option<&VhostSample>, worst: Option<&Backlog>) -> (Sentence, String) {
    if visit.require_leader().is_err() {
        return (" A leader is being elected.".into(), String::new());
    }
    let Some(vhost) = vhost else {
        let name = shorten(&visit.vhost);
        return (
            Sentence::default(),
            format!(" The virtual host {name} does not exist, or you have no permission in it."),
        );
    };
    let ProblemCounts { behind, dead_letters, .. } = visit.problem_counts(&visit.vhost);
    let total = queues_total(visit);
    let evidence = match (behind, total.saturating_sub(behind)) {
        (0, _) | (_, 0) => String::new(),
        (_, 1) => " The other queue is not behind.".to_owned(),
        (_, others) => format!(" The other {} are not behind.", others.counted("queue")),
    };
    let start = Sentence::from(" ");
    if let Some(loss) = losses::headline(visit) {
        return (start.then(loss), String::new());
    }

    if behind == 0
        && let Some(Backlog { stats, .. }) = visit.at_risk().next()
    {
        let name = start.link(&stats.name, visit.link_to("/queue", &stats.name));
        let has_poison = Backlog::poison_messages(&stats) > 0;
        return (
            name.text(if has_poison { " has a poison message." } else { " does not keep up." }),
            evidence,
        );
    }

    if behind == 0
        && let Some(link) = virtual_hosts::furthest_behind(visit)
    {
        return (start.text("Queues are behind in ").then(link).text("."), evidence);
    }

    let delivery_rate = visit.sample.history.rate(Key::Traffic(&visit.vhost), Counter::Delivered);
    let answer = match worst.filter(|worst| worst.is_behind()) {
        Some(worst) if behind == 1 => start
            .link(&worst.stats.name, visit.link_to("/queue", &worst.stats.name))
            .text(format!(" is {} behind.", format_rough_duration(worst.age_ms.unwrap_or_default()))),
        _ if behind > 0 => start
            .link(&behind.counted("queue"), visit.link("/queues"))
            .text(behind.choose(" is behind.", " are behind.")),
        _ if dead_letters > 0 => {
            start.link(&dead_letters.counted("message"), visit.link("/dead-letters")).text(" failed.")
        }
        _ if vhost.totals.published == 0 => start.text("There are no messages yet."),
        _ if total == 0 => start.text("There is no queue yet."),
        _ if delivery_rate.is_some_and(|rate| rate > 0.0) => start.text("Messages flow."),
        _ => start.text("No queue is behind."),
    };
    (answer, evidence)
}

/// The number of queues that the viewer may see. For a viewer who sees only some names, it counts only the
/// tracked ones.
fn queues_total(visit: &Visit) -> u64 {
    match visit.vhost_sample().filter(|_| visit.viewer.sees_all(&visit.vhost)) {
        Some(vhost) => vhost.queues_total,
        None => visit.tracked(&visit.vhost).count() as u64,
    }
}

fn first_steps(visit: &Visit) -> Vec<Command> {
    vec![
        visit.command("topic create", "orders"),
        visit.command("queue create", "packing").argument("orders"),
        visit.command("publish", "orders").argument("a book"),
    ]
}

fn figures(visit: &Visit, vhost: &VhostSample, worst: Option<&Backlog>) -> Vec<Figure> {
    let (history, now) = (&visit.sample.history, visit.now());
    let (traffic, amounts) = (Key::Traffic(&visit.vhost), Key::Amounts(&visit.vhost));
    let rate = |name, counter, targets: String| {
        let (series, rate) = (history.rate_series(traffic, counter), history.rate(traffic, counter));
        let peak = series.iter().map(|(_, rate)| *rate).fold(0.0, f64::max);
        let note = match rate {
            None => "measuring".to_owned(),
            Some(rate) if rate >= 0.8 * peak => format!("to {targets}"),
            Some(_) => format!("to {targets}, peak {}/s", format_rate(Some(peak))),
        };
        let history = Some(Sparkline::of_rate(&series, now));
        Figure { name, value: format_rate(rate), unit: "/s", note, alert: None, history }
    };
    let amount = |name, counter, value: u64| {
        let history = Some(Sparkline::of_amount(&history.value_series(amounts, counter), now));
        Figure { name, value: value.shortened(), history, ..Figure::default() }
    };
    let oldest = worst.filter(|worst| worst.age_ms.is_some());
    let waiting = Figure {
        note: oldest.map_or_else(
            || "none waits for a consumer".to_owned(),
            |oldest| format!("oldest: {}, in {}", oldest.oldest(), shorten(&oldest.stats.name)),
        ),
        alert: oldest
            .filter(|oldest| oldest.is_behind())
            .map(|oldest| (oldest.level(), visit.link("/queues"))),
        ..amount("Waiting", Counter::Waiting, vhost.totals.waiting)
    };
    let count = vhost.totals.dead_letters;
    let earlier =
        history.value_series(amounts, Counter::DeadLetters).first().map_or(0.0, |(_, count)| *count);
    let dead_letters = Figure {
        note: match count as f64 - earlier {
            added if added > 0.0 => format!("{added} more than at the start of the chart"),
            _ => if count == 0 { "none" } else { "not increasing" }.to_owned(),
        },
        alert: (count > 0).then(|| (Level::Warning, visit.link("/dead-letters"))),
        ..amount("Dead letters", Counter::DeadLetters, count)
    };
    let published = rate("Published", Counter::Published, vhost.topics_total.counted("topic"));
    vec![
        published,
        rate("Delivered", Counter::Delivered, vhost.queues_total.counted("queue")),
        waiting,
        dead_letters,
    ]
}

impl Overview<'_> {
    /// The publish rate of a node. Like `quorate top`, it needs the permission to administer the cluster.
    fn publish_rate(&self, node: &v1::Node) -> String {
        let rate = self.visit.sample.history.rate(Key::Node(node.id), Counter::Published);
        format_rate(rate.filter(|_| self.visit.viewer.observes_cluster()))
    }
}
